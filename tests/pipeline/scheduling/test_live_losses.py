"""What the scheduler records when stages of a camera fail, or the folder of a source does."""

import errno
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any

import pytest

from pipeline.config import RunConfig
from pipeline.errors import DiskFull
from pipeline.lifecycle import PreparedRun, build_manifest
from pipeline.storage import RunFolder
from pipeline.telemetry import SilentListener
from tests.pipeline.scheduling.test_scheduler import GROWING
from tests.support.faulty_backend import Faults
from tests.support.faulty_run import FaultyRun, film, outcome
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


@pytest.mark.parametrize("seconds", [0.001, 2.0])
def test_a_stage_that_is_slower_than_the_camera_is_named(
    seconds: float, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    heard: list[tuple[str, str]] = []
    monkeypatch.setattr(SilentListener, "on_warning", lambda _, *line: heard.append(line))
    monkeypatch.setattr(RunConfig, "live", True)
    source = film(tmp_path, frames=41, camera=True)
    faults = Faults(slow={"action/scripted": seconds})
    FaultyRun([source], tmp_path / "out", faults, live=True).go()
    slow = [stage for stage, text in heard if "slower than the camera" in text]
    assert slow == (["action/scripted"] if seconds > 1 else [])


@pytest.mark.parametrize("write", ["clip", "processed", "skipped", "total", "record", "complete"])
def test_a_folder_that_cannot_be_written_ends_only_its_own_source(
    write: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def full(*_: Any) -> None:
        raise DiskFull("no space is left there")

    good = film(tmp_path)
    job = FaultyRun([film(tmp_path, "bad"), good], tmp_path / "out")
    writer = job.prepared[0].folder if hasattr(RunFolder, write) else job.streams[0]._journal
    monkeypatch.setattr(writer, write, full)
    error, _ = job.go()
    assert isinstance(error, DiskFull)
    assert not (tmp_path / "out" / "bad" / "manifest.json").exists()
    FaultyRun([good], tmp_path / "alone").go()
    assert outcome(tmp_path / "out" / "film") == outcome(tmp_path / "alone" / "film")


def test_a_disconnected_disk_ends_only_its_own_source(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def stale(*_: Any) -> None:
        raise OSError(errno.ESTALE, "Stale file handle")

    job = FaultyRun([film(tmp_path, "bad"), film(tmp_path)], tmp_path / "out")
    monkeypatch.setattr(job.prepared[0].folder, "describe", stale)
    error, good = job.go()
    assert "was disconnected" in str(error)
    assert good.exit_code == 0


def test_files_that_are_deleted_before_the_end_are_losses(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    def emptied_before(prepared: PreparedRun, *more: Any) -> dict[str, Any]:
        for path in prepared.folder.path.glob("[!.]*"):
            path.unlink()
        return build_manifest(prepared, *more)

    monkeypatch.setattr("pipeline.cluster.stream_run.build_manifest", emptied_before)
    (result,) = FaultyRun([film(tmp_path)], tmp_path / "out").go()
    assert result.exit_code == 4
    assert {why for _, why in result.losses} == {"it was deleted or moved during the run"}
    assert all((result.folder / one["path"]).exists() for one in result.manifest["artifacts"])
