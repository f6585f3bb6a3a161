"""A file played as a camera: the same frames as from the file, each when it is due."""

import math
import threading
import time
from collections import deque
from collections.abc import Iterator
from contextlib import closing
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from pipeline.contract import Metric
from pipeline.errors import SourceError
from stages.decode._camera import played_file
from stages.decode._options import CameraOptions
from stages.decode._video.decoder import PictureDecoder
from tests.support.media import Reported, numbered, read, write_video


def played(path: Path, reported: Reported, **options: Any) -> list[list[tuple[int, int, float]]]:
    """Index, time and arrival (s) of each frame, segment by segment."""
    began = time.monotonic()
    reader = read(path, "camera", reported, **options)
    assert (reader.probe.kind, reader.probe.frames, reader.probe.duration_s) == (
        "camera",
        None,
        None,
    )
    found: list[list[tuple[int, int, float]]] = []
    while got := [(f.index, f.pts_ns, time.monotonic() - began) for f in reader.scan()]:
        found.append(got)
    reader.close()
    return found


def figures(reported: Reported) -> dict[str, float]:
    return {event.name: event.value for event in reported.events if isinstance(event, Metric)}


def test_frames_are_those_of_the_file_at_its_real_speed(tmp_path: Path) -> None:
    # A phone held upright, which films fewer pictures in the dark.
    ticks = np.cumsum([0, *[33] * 20, *[66] * 10]).tolist()
    images = (numbered(n) for n in range(31))
    path = write_video(tmp_path / "phone.mp4", images, ticks=ticks, rotation_deg=90)
    reported, file = Reported(), read(path)
    # The file plays from when it is opened.
    began = time.monotonic()
    live = read(path, "camera", reported)
    for one, other in zip(live.scan(), file.scan(), strict=True):
        assert (one.index, one.pts_ns, one.keyframe) == (other.index, other.pts_ns, other.keyframe)
        assert np.array_equal(one.rgb(), other.rgb())
        assert time.monotonic() - began > one.pts_ns / 1e9 - 0.3
    assert time.monotonic() - began < 5
    assert list(live.scan()) == [], "the end of the file is the end of the stream"
    live.close()
    assert figures(reported)["received_frames"] == 31
    assert (reported.warnings, reported.losses) == ([], [])


def test_a_segment_ends_at_a_long_gap_of_dropped_frames_only(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Frames are due when the test says so: a stall of the machine would drop others."""
    due = threading.Semaphore(1)
    monkeypatch.setattr(played_file.FilePlayer, "_wait", lambda _: due.acquire(timeout=20))
    monkeypatch.setattr(played_file, "LATE_S", math.inf)
    monkeypatch.setattr("stages.decode._camera.live_reader.GAP_S", 0.3)
    # Nothing is missing in the pause after the fifth frame.
    ticks = [*range(0, 500, 100), *range(900, 3400, 100)]
    path = write_video(tmp_path / "film.mkv", map(numbered, range(30)), ticks=ticks)
    reported = Reported()
    with closing(read(path, "camera", reported, buffer_frames=6)) as reader:
        first = list[int]()
        for frame in reader.scan():
            first.append(frame.index)
            due.release(22 if frame.index == 7 else 1)
            while frame.index == 7 and not reader._feed.finished:
                time.sleep(0.01)
        assert first == list(range(8))
        assert [frame.index for frame in reader.scan()] == list(range(24, 30))
    assert "after 1.1 s were dropped or damaged; events end at such a gap" in reported.warnings[0]
    due.release(30)
    (slow,) = played(path, Reported(), max_fps=1)
    assert len(slow) > 2, "unwanted frames make no gap"


def test_a_pause_of_the_recorder_is_not_waited_for(tmp_path: Path) -> None:
    ticks = [*range(0, 1000, 40), *range(3_600_000, 3_601_000, 40)]
    path = write_video(tmp_path / "paused.mkv", map(numbered, range(50)), ticks=ticks)
    reported = Reported()
    first, second = played(path, reported)
    assert [len(first), len(second)] == [25, 25]
    assert second[0][1] == 3600 * 10**9, "time is that of the file"
    assert second[-1][2] < 8
    assert "its clock jumps" in reported.warnings[0]


@pytest.mark.slow
def test_decoding_that_is_too_slow_costs_frames_and_not_time(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    path = write_video(tmp_path / "film.mp4", map(numbered, range(120)), options={"g": "10"})
    reported = Reported()
    decode = PictureDecoder.decode

    def slowly(*words: Any, **more: Any) -> Iterator[Any]:
        time.sleep(0.08)
        return decode(*words, **more)

    monkeypatch.setattr(PictureDecoder, "decode", slowly)
    (got,) = played(path, reported)
    said = figures(reported)
    assert said["received_frames"] == 120
    assert said["dropped_frames"] == 120 - len(got) > 40
    assert max(at - pts_ns / 1e9 for _, pts_ns, at in got) < 3, "it fell behind"
    assert got[-1][0] > 100


def test_frames_that_were_due_during_a_restart_are_not_blamed_on_the_chain(tmp_path: Path) -> None:
    path = write_video(tmp_path / "film.mp4", map(numbered, range(61)), options={"g": "10"})
    player = played_file.FilePlayer(read(path), deque(), CameraOptions())
    player.resume(replace(player.passed(), at=time.time() - 10, segments=1))
    player.start()
    assert player.first_received.wait(30)
    player.close()
    assert (player.skipped, player.overrun) == (60, 0)


def test_it_ends_when_asked_and_refuses_what_is_no_film(tmp_path: Path) -> None:
    path = write_video(tmp_path / "film.mp4", map(numbered, range(150)), options={"g": "10"})
    reported, began = Reported(), time.monotonic()
    (got,) = played(path, reported, for_s=2, max_fps=10)
    assert time.monotonic() - began > 1.9
    # Every other frame; after a stall of the machine only the first, since late ones are skipped.
    assert len(got) <= 32
    assert figures(reported)["dropped_frames"] == figures(reported)["received_frames"] - len(got)
    reader = read(path, "camera")
    assert next(iter(reader.scan())).index == 0
    reader.stop()
    assert list(reader.scan()) == []
    reader.close()
    (tmp_path / "notes.mp4").write_text("no film\n")
    for name, why in (("none.mp4", "no such file"), ("notes.mp4", "it holds text")):
        with pytest.raises(SourceError, match=why):
            read(tmp_path / name, "camera")
