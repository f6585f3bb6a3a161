"""What is reported about a place or a stretch that no later state holds, by both runners."""

from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pipeline.config import load
from pipeline.contract.places import BEGINNING, CUT_SHORT
from pipeline.lifecycle import run
from pipeline.scheduling.backend import TaskResult
from pipeline.telemetry import SilentListener
from pipeline.telemetry.meter import Meter
from pipeline.worker import Opened
from tests.pipeline.scheduling.test_scheduler import GROWING
from tests.support.faulty_backend import Faults
from tests.support.faulty_run import FaultyRun, film, outcome
from tests.support.on_ray import SCRIPTED, misbehaving

FRAMES, CLIPS = 25, 12


@pytest.fixture(autouse=True)
def scripted_stages() -> Iterator[None]:
    with misbehaving():
        yield


def in_both_runners(folder: Path, *words: str) -> dict[str, Any]:
    """Return the outcome of a growing place, which must not depend on the runner."""
    source, words = film(folder, frames=FRAMES), (*GROWING, *words)
    FaultyRun([source], folder / "cluster", None, *words).go()
    config = load(file=SCRIPTED, overrides=words, uri=source.uri)
    run(source, config, folder / "local", SilentListener())
    cluster, local = (outcome(folder / name) for name in ("cluster/film", "local"))
    assert cluster["exit"] == local["exit"]
    assert cluster["stages"]["depth/scripted"][2:4] == local["stages"]["depth/scripted"][2:4]
    return local


@pytest.mark.parametrize(
    ("fails_at", "leaves", "lost"),
    [(BEGINNING, BEGINNING, True), (BEGINNING, BEGINNING + 1, False), (3, 3, False)],
    ids=["its last state", "an earlier state", "a false start"],
)
def test_a_place_that_is_left_without_depth_is_a_loss(
    fails_at: int, leaves: int, lost: bool, tmp_path: Path
) -> None:
    made = in_both_runners(tmp_path, f"depth.fails_at={fails_at}", f"pose.leaves=[{leaves}]")
    assert made["stages"]["depth/scripted"][3] == lost * [(CUT_SHORT, f"only {fails_at} views")]
    assert made["exit"] == 4 * lost


def test_a_missed_state_that_the_finished_place_lacks_is_a_loss(tmp_path: Path) -> None:
    made = in_both_runners(tmp_path, "depth.fails_growing=true", "pose.leaves_at_end=true")
    assert [what for what, _ in made["stages"]["depth/scripted"][3]] == [CUT_SHORT]


def test_a_missed_state_whose_first_view_is_dropped_is_a_loss(tmp_path: Path) -> None:
    assert in_both_runners(tmp_path, "depth.fails_at=9", "pose.drops_first=9")["exit"] == 4


@pytest.mark.parametrize("leaves", [[], [3], [9]])
def test_warnings_about_the_depth_of_a_left_place_stay(leaves: list[int], tmp_path: Path) -> None:
    made = in_both_runners(tmp_path, "depth.warns=true", f"pose.leaves={leaves}")
    earlier = ["in the earlier place of 0.0-0.6 s, 9 views"] if leaves == [9] else []
    assert made["stages"]["depth/scripted"][2] == [*earlier, f"{CLIPS} views"]


def test_warnings_about_a_left_place_outlast_their_worker(tmp_path: Path) -> None:
    words = (*GROWING, "depth.warns=true", "pose.leaves=[9]")
    job = FaultyRun([film(tmp_path, frames=FRAMES)], tmp_path / "out", None, *words)
    (stream,) = job.scheduler.streams
    (depth,) = (one for one in stream.dataflow.stages if one.name == "depth/scripted")
    while not depth.planned.meter.earlier:
        job.scheduler.step(2.0)
    job.backend._dies(job.backend.processes[stream.pools[depth.index].workers[0].number], "killed")
    job.go()
    warnings = outcome(tmp_path / "out" / "film")["stages"]["depth/scripted"][2]
    assert warnings == ["in the earlier place of 0.0-0.6 s, 9 views", f"{CLIPS} views"]


def test_warnings_about_a_left_place_go_when_it_is_continued(tmp_path: Path) -> None:
    made = in_both_runners(tmp_path, "depth.warns=true", "pose.leaves=[9]", "pose.returns=true")
    assert [text for text in made["stages"]["depth/scripted"][2] if "9 views" in text] == []


@pytest.mark.parametrize("drops", [[], [4]])
def test_keyframes_of_a_file_that_never_reach_the_poses_are_a_loss(
    drops: list[int], tmp_path: Path
) -> None:
    faults, words = Faults(vanishes={("pose/growing", "film")}), f"keyframe.drops={drops}"
    FaultyRun([film(tmp_path)], tmp_path / "out", faults, *GROWING, words).go()
    losses = outcome(tmp_path / "out" / "film")["stages"]["pose/growing"][3]
    assert [what for what, _ in losses] == len(drops) * [CUT_SHORT]


def test_keyframes_of_a_file_on_which_the_poses_fail_are_a_loss(tmp_path: Path) -> None:
    in_both_runners(tmp_path, "pose.accident=raise", "keyframe.drops=[4]")
    for folder in ("cluster/film", "local"):
        losses = outcome(tmp_path / folder)["stages"]["pose/growing"][3]
        assert [what for what, _ in losses] == [CUT_SHORT]


def test_a_later_worker_does_not_replace_the_warnings_about_the_finished_place(
    tmp_path: Path,
) -> None:
    job = FaultyRun([film(tmp_path)], tmp_path / "out", None, *GROWING, "pose.warns=true")
    (stream,) = job.scheduler.streams
    (pose,) = (one for one in stream.dataflow.stages if one.name == "pose/growing")
    while not pose.persisting:
        job.scheduler.step(2.0)
    job.scheduler._account(stream, TaskResult(outcome=Opened(), meters={pose.name: Meter()}))
    warnings = list(pose.planned.meter.warnings)
    job.go()
    assert warnings == ["finished"]
