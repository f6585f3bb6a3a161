"""A live source whose reader dies with its process, and another one that continues."""

import json
import time
from pathlib import Path
from typing import Any

import pytest

from pipeline.contract import Context, Source
from stages.decode.camera import Config, Model
from tests.stages.decode.test_played_file import figures
from tests.support.media import Reported, numbered, write_video
from tests.support.rtsp_server import Loopback


@pytest.fixture(scope="module")
def film(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Three seconds of pictures at 30 fps, a keyframe every third of a second."""
    path = tmp_path_factory.mktemp("films") / "numbered.mp4"
    return write_video(path, map(numbered, range(90)), options={"g": "10"})


def continued(uri: str, away_s: float, **options: Any) -> tuple[list[Any], list[Any], Reported]:
    """Read a second, leave the reader as a dead process does, and read the rest with another."""
    source = Source(uri=uri, shown="film", name="film")
    first, second, reported = Model(Config(**options)), Model(Config(**options)), Reported()
    first.open(Context())
    dead, before = first.process(source), list[Any]()
    for frame in dead.scan():
        before.append(frame)
        if frame.pts_ns > 1e9:
            break
    # It has been on the disk.
    state = json.loads(json.dumps(first.snapshot()))
    dead.close()
    time.sleep(away_s)
    second.open(Context(report=reported.events.append))
    second.restore(state)
    reader = second.process(source)
    after = [frame for _ in range(2) for frame in reader.scan()]
    reader.close()
    return before, after, reported


@pytest.mark.slow
@pytest.mark.parametrize("away_s", [0.0, 1.5])
def test_a_played_file_goes_on_where_it_is_by_then(film: Path, away_s: float) -> None:
    before, after, reported = continued(str(film), away_s)
    dropped = after[0].index - before[-1].index - 1
    # Starting another reader takes time as well, on a busy machine also that of some pictures.
    assert (dropped > 20) == (away_s > 0)
    assert [f.index for f in after] == list(range(after[0].index, 90))
    assert all(f.pts_ns == pytest.approx(f.index * 1e9 / 30, abs=2e6) for f in after)
    said = figures(reported)
    assert said["received_frames"] == 90
    assert said["dropped_frames"] == dropped
    assert said["processed_frames"] == len(before) + len(after)


@pytest.mark.slow
def test_the_time_and_the_numbers_of_a_camera_continue(film: Path) -> None:
    with Loopback(film, loop=True) as server:
        before, after, reported = continued(server.url(), 0.5, for_s=2.5)
    assert after[0].index > before[-1].index
    assert after[0].pts_ns - before[-1].pts_ns > 0.5e9
    assert 2.0 < after[-1].pts_ns / 1e9 < 5
    said = figures(reported)
    assert said["processed_frames"] == len(before) + len(after)
    parts = [said[f"{name}_frames"] for name in ("processed", "dropped", "failed")]
    assert sum(parts) == said["received_frames"]
    assert (said["segments"], said["reconnects"]) == (2, 1)


@pytest.mark.slow
def test_a_camera_that_answers_slowly_is_continued_too(film: Path) -> None:
    with Loopback(film, loop=True, answer_after=1.2) as server:
        before, after, _ = continued(server.url(), 0, read_s=0.6, connect_s=5, for_s=9)
    assert after[0].index > before[-1].index


@pytest.mark.slow
def test_a_camera_keeps_the_size_of_its_images(film: Path, tmp_path: Path) -> None:
    """It sends larger ones to the second reader."""
    images = (numbered(n).repeat(2, axis=0).repeat(2, axis=1) for n in range(90))
    larger = write_video(tmp_path / "larger.mp4", images, options={"g": "10"})
    with Loopback(film, larger, loop=True) as server:
        before, after, reported = continued(server.url(), 0.0, for_s=4)
    assert after[0].rgb().shape == before[0].rgb().shape
    assert any("its pictures change from 160x96 to 320x192" in one for one in reported.warnings)
