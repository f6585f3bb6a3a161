"""What the scheduler records when stages of a camera fail."""

import time
from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.pipeline.scheduling.test_scheduler import GROWING
from tests.support.faulty_backend import Faults
from tests.support.faulty_run import FaultyRun, film
from tests.support.on_ray import misbehaving


@pytest.fixture(autouse=True)
def scripted_stages() -> Iterator[None]:
    with misbehaving():
        yield


@pytest.mark.parametrize("leaves", [[], [4]])
def test_a_failure_on_a_state_is_a_loss_only_if_no_later_one_holds_it(
    leaves: list[int], tmp_path: Path
) -> None:
    source, faults = film(tmp_path, frames=21, camera=True), Faults(slow={"sample/scripted": 5.0})
    words = (*GROWING, "fuse.bug_at=4", "pose.archived=[4]", f"pose.leaves={leaves}")
    FaultyRun([source], tmp_path / "out", faults, *words, live=True).go()
    text = (tmp_path / "out/film/errors.jsonl").read_text()
    assert text.count("the end of an earlier place") == text.count("\n") == len(leaves)
    assert ("Traceback" in text) == bool(leaves)


def test_the_losses_of_a_camera_are_listed_while_it_runs(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pipeline.lifecycle.TABLES_EVERY_S", 0.02)
    source, errors = film(tmp_path, frames=101, camera=True), tmp_path / "out/film/errors.jsonl"
    run = FaultyRun([source], tmp_path / "out", Faults(), "flow.fault=bug", "flow.at=10", live=True)
    while run.streams[0].dataflow.produced < 30:
        run.scheduler.step(2.0)
    end = time.monotonic() + 20
    while time.monotonic() < end and not (listed := errors.exists() and errors.read_text()):
        time.sleep(0.02)
    run.go()
    assert "a poisonous clip" in listed
