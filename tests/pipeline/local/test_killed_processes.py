"""Processes of a local run that are killed while a camera runs."""

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pyarrow.parquet as pq
import pytest

from pipeline.config import load
from pipeline.contract import Source
from pipeline.lifecycle import run
from pipeline.telemetry import SilentListener
from tests.support.on_ray import SCRIPTED, film, misbehaving

QUICK = ("splat.model=none", "report.model=none", "export.storyboard=none", "export.preview=none")
GROWING = ("keyframe.step=0.013", "pose.features=400", "sample.clip_s=0.3")


def stages(folder: Path) -> dict[str, Any]:
    rows = json.loads((folder / "manifest.json").read_text())["stages"]
    return {row["step"]: row for row in rows if row["step"] != "export"}


class Killer(SilentListener):
    """Kills the newest process of the run when a stage reports something for the first time."""

    def __init__(self, *names: str) -> None:
        self.left = list(names)

    def _kill(self, name: str) -> None:
        if name in self.left:
            self.left.remove(name)
            children = psutil.Process().children()
            workers = [c for c in children if "pipeline.worker" in " ".join(c.cmdline())]
            max(workers, key=psutil.Process.create_time).kill()

    def on_position(self, seconds: float, total_s: float | None) -> None:
        self._kill("decode/camera")

    def on_progress(self, stage: str, done: float, total: float, note: str) -> None:
        self._kill(stage)


@pytest.fixture
def watch(short_film: Path, tmp_path: Path) -> Callable[..., dict[str, Any]]:
    def watched(killer: Killer, *words: str, preset: str = "live") -> dict[str, Any]:
        source = Source(uri=str(short_film), shown="film", name="film")
        words = ("decode.model=camera", *words)
        config = load(preset=preset, overrides=words, uri=source.uri)
        run(source, config, tmp_path / "out", killer)
        assert not killer.left
        return stages(tmp_path / "out")

    return watched


@pytest.mark.slow
def test_a_camera_is_read_on_and_every_frame_accounted_for(
    watch: Callable[..., dict[str, Any]], tmp_path: Path
) -> None:
    words = (*QUICK[1:], "export.flow_video=none", "sample.model=dense", "sample.clip_s=0.5")
    made = watch(Killer("decode/camera"), *words, preset="understand")
    (loss,) = made["decode"]["losses"]
    assert loss["why"] == "the process that read the camera died, and was started again"
    figures = made["decode"]["metrics"]
    parts = [figures[f"{name}_frames"] for name in ("processed", "dropped", "failed")]
    assert sum(parts) == figures["received_frames"] == 60
    table = pq.read_table(tmp_path / "out" / "frames.parquet").to_pydict()
    assert made["sample"]["items"] == len(table["pts_s"])
    steps_s = np.diff(table["pts_s"])
    assert (steps_s > 0).all()
    # What the process took with it is reported, and a new shot begins there.
    gap = int(np.argmax(np.diff(table["shot"])))
    begin, _, end, _ = loss["what"].split()
    assert float(begin) == pytest.approx(table["pts_s"][gap], abs=0.051)
    assert float(end) == pytest.approx(table["pts_s"][gap + 1], abs=0.051)
    # A busy machine drops further frames. Nothing is missing that was not counted.
    assert len(table["index"]) == figures["processed_frames"]
    lines = (tmp_path / "out" / "events.jsonl").read_text().splitlines()
    assert len(set(lines)) == len(lines) >= 2


@pytest.mark.slow
def test_a_place_goes_on_growing(watch: Callable[..., dict[str, Any]]) -> None:
    """Poses lose their process while the surface of a state of the place is made."""
    made = watch(Killer("fuse/tsdf"), *QUICK, *GROWING)
    for step in ("pose", "depth", "fuse"):
        assert (made[step]["state"], made[step]["losses"]) == ("made", [])
    assert made["fuse"]["metrics"]["points"] > 1000


@pytest.mark.parametrize("words", [("fragile", "kill"), ("growing", "raise")], ids="/".join)
def test_a_place_is_made_in_the_end_whatever_its_states_do(
    words: tuple[str, str], tmp_path: Path
) -> None:
    source, (model, accident) = film(tmp_path), words
    words = (f"pose.model={model}", f"pose.accident={accident}")
    with misbehaving():
        config = load(file=SCRIPTED, overrides=words, uri=source.uri)
        run(source, config, tmp_path / "out", SilentListener())
    made = stages(tmp_path / "out")["pose"]
    assert (made["state"], made["losses"]) == ("made", [])
    assert (tmp_path / "out" / "cloud.txt").exists()
