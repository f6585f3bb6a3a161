"""Parts of a camera run follow one another, whatever happens to one of them."""

import errno
import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from pathlib import Path
from typing import Any

import pytest

from pipeline.cli import recorder as module
from pipeline.cli.part_process import PartProcess
from pipeline.cli.recorder import PartSchedule, Recorder
from pipeline.contract.event_feed import FEED, append_to_feed
from pipeline.contract.wall_clock import utc_text
from pipeline.errors import DiskFull, SourceError, UsageError
from pipeline.storage import Limit, Recording


class Clock:
    """Stands in for `time`."""

    now = 1000.0

    def monotonic(self) -> float:
        return self.now


class Part:
    """Stands in for the process of a part."""

    made: list["Part"]

    def __init__(self, folder: Path, arguments: dict[str, Any]) -> None:
        self.overrides = arguments["overrides"]
        self.folder = folder
        self.begun = self.ends = self.gives_way = self.ready = self.closed = self.killed = False
        self.failure, self.disk_full = "", False
        self.problems = deque[tuple[str, bool]]()
        self.started_ns: int | None = None
        self.first_frame_at = 0.0
        self.code: int | None = None
        self.clip_at = math.inf
        (folder / ".reel3d").mkdir(parents=True)
        self.made.append(self)

    def begin(self) -> None:
        self.begun = True

    def end_camera(self) -> None:
        self.ends = True

    def give_way(self) -> None:
        self.gives_way = True

    def poll(self) -> int | None:
        return self.code

    def kill(self) -> None:
        self.killed = True

    def fail(self, code: int, why: str, *, disk_full: bool = False) -> None:
        self.code, self.failure, self.disk_full = code, why, disk_full


class Stage:
    """A recorder whose clock and processes the test controls."""

    def __init__(self, path: Path, **options: Any) -> None:
        self.clock = Clock()
        self.said: list[str] = []
        self.recording = Recording(path, "rtsp://gate/live")
        schedule = PartSchedule(Limit("1h", seconds=3600), options.pop("keep", None))
        self.recorder = Recorder(
            self.recording,
            "gate",
            {"overrides": ["decode.wait_s=300"]},
            schedule,
            one_connection=options.pop("one_connection", False),
            say=self.said.append,
            warn=self.said.append,
        )

    def after(self, seconds: float) -> list[Part]:
        self.clock.now += seconds
        # What one step decides is done in the next.
        for _ in range(3):
            self.recorder._step()
        return Part.made


@pytest.fixture
def stage(tmp_path: Path, monkeypatch: pytest.MonkeyPatch):
    Part.made = []
    monkeypatch.setattr(module, "PartProcess", Part)
    made: list[Stage] = []

    def make(**options: Any) -> Stage:
        made.append(Stage(tmp_path / f"yard{len(made)}", **options))
        monkeypatch.setattr(module, "time", made[-1].clock)
        return made[-1]

    yield make
    for each in made:
        each.recording.close()


def test_the_next_part_has_a_frame_before_the_last_one_ends(stage) -> None:
    yard = stage()
    (first,) = yard.after(0)
    assert first.begun
    first.started_ns = 1
    yard.after(10)
    assert len(yard.after(3580)) == 1
    _, second = yard.after(11)
    assert second.begun
    assert [part.overrides[-1] for part in (first, second)] == [
        "decode.wait_s=300",
        "decode.wait_s=0",
    ]
    assert not first.ends
    yard.after(60)
    assert not first.ends, "until the next one has a frame"
    second.started_ns = 2
    yard.after(0)
    assert first.ends
    assert not first.gives_way
    first.closed = True
    yard.after(0)
    assert first.gives_way
    assert not second.gives_way
    first.code = 4
    yard.after(0)
    yard.recorder.ending.set()
    assert yard.recorder._step()
    assert second.ends
    second.closed, second.code = True, 0
    assert not yard.recorder._step()
    assert not second.gives_way, "nothing is recorded meanwhile"
    assert yard.recorder._exit_code == 4


def test_a_camera_with_one_connection_is_passed_on(stage) -> None:
    yard = stage(one_connection=True)
    (first,) = yard.after(0)
    first.started_ns = 1
    yard.after(0)
    _, second = yard.after(3600)
    assert not second.begun
    assert not first.ends, "until the next process is ready"
    second.ready = True
    yard.after(0)
    assert first.ends
    assert not second.begun
    first.closed = True
    yard.after(0)
    assert second.begun


def test_a_camera_that_refuses_a_second_connection_is_passed_on(stage) -> None:
    yard = stage()
    (first,) = yard.after(0)
    first.started_ns = 1
    yard.after(0)
    _, second = yard.after(3600)
    for _ in range(2):
        assert Part.made[-1].begun
        Part.made[-1].fail(3, "cannot read it: it refuses this stream (4xx)")
        *_, third = yard.after(0)
    assert third is not second
    assert not third.begun
    third.ready = True
    yard.after(0)
    assert first.ends
    first.closed = True
    yard.after(0)
    assert third.begun
    assert "cannot connect beside this one (cannot read it: it refuses" in yard.said[-1]


@pytest.mark.parametrize("down_s", [3590, 3599])
def test_a_part_goes_on_until_an_outage_is_over(stage, down_s: float) -> None:
    """It reconnects within seconds; a new process is only tried every minute in the end."""
    yard = stage()
    (first,) = yard.after(0)
    first.started_ns = 1
    yard.after(0)
    first.clip_at = yard.clock.now + down_s
    yard.after(3600)
    for _ in range(610):
        for attempt in Part.made[1:]:
            attempt.fail(3, "cannot read it: nothing listens there")
        yard.after(1)
    assert 10 <= len(Part.made) <= 12, "every minute, in case the part hangs"
    assert first in yard.recorder._latest, "its events are compared with those of the next"
    first.clip_at = yard.clock.now
    assert yard.after(0)[-1].begun
    assert Part.made[-1] is not first
    assert not first.ends
    assert yard.said == [f"recording {first.folder}"]


def test_the_newest_part_and_files_that_were_added_later_stay(stage) -> None:
    yard = stage(keep=Limit("1MB", bytes=0))
    (first,) = yard.after(0)
    first.started_ns = 1
    (first.folder / "events.jsonl").write_bytes(bytes(100_000))
    yard.after(100)
    first.fail(-9, "it was ended by SIGKILL")
    yard.after(0)
    (first.folder / "notes.txt").touch()
    yard.after(2)[-1].fail(3, "cannot read it: nothing listens there")
    yard.after(20)
    assert (first.folder / "events.jsonl").exists()
    yard.after(20)[-1].started_ns = 2
    yard.after(0)
    yard.after(20)
    assert [path.name for path in first.folder.iterdir()] == ["notes.txt"]


def test_a_part_goes_on_if_the_next_one_finds_its_options_invalid(stage) -> None:
    yard = stage()
    (first,) = yard.after(0)
    first.started_ns = 1
    yard.after(0)
    yard.after(3600)[-1].fail(2, "there is no file yard.yaml")
    assert len(yard.after(0)) == 2
    assert "cannot begin (there is no file yard.yaml), so this one goes on" in yard.said[-1]
    assert yard.after(3)[2].begun
    assert not first.ends


def test_a_part_that_cannot_be_deleted_is_passed_over(
    stage, monkeypatch: pytest.MonkeyPatch
) -> None:
    def denied(path: Path) -> None:
        raise PermissionError(errno.EACCES, "Permission denied", path)

    yard = stage(keep=Limit("1MB", bytes=0))
    (old := yard.recording.new_part()).mkdir()
    (old / "points.ply").write_bytes(bytes(100_000))
    with monkeypatch.context() as patch:
        patch.setattr("pipeline.storage.recording.remove", denied)
        yard.after(0)
        yard.after(20)
    assert yard.said == [
        f"cannot delete all of {old} (Permission denied); --keep no longer counts it"
    ]


def test_a_crash_costs_one_part_and_many_are_not_made_in_a_row(stage) -> None:
    yard = stage()
    (first,) = yard.after(0)
    first.started_ns = 1
    yard.after(1000)
    first.fail(-9, "it was ended by SIGKILL")
    yard.after(0)
    assert "is incomplete: it was ended by SIGKILL" in yard.said[-1]
    starts = []
    for _ in range(2000):
        if len(yard.after(1)) > len(starts) + 1:
            starts.append(yard.clock.now)
            Part.made[-1].fail(3, "cannot read it: nothing listens there")
    assert 30 < len(starts) < 45, "every minute in the end"
    assert sum("it is tried again until it works" in text for text in yard.said) == 1
    yard.after(60)
    Part.made[-1].started_ns = 5
    yard.after(0)
    assert yard.recorder._current is Part.made[-1]


def test_a_camera_that_never_works_is_an_error(stage) -> None:
    for code, error in ((3, SourceError), (2, UsageError)):
        yard = stage()
        yard.after(0)
        Part.made[-1].fail(code, "cannot read it: nothing listens there")
        with pytest.raises(error, match="nothing listens there"):
            yard.after(0)


def test_a_full_disk_costs_the_oldest_part_where_the_user_allows_it(stage) -> None:
    yard = stage(keep=Limit("50GB", bytes=50 * 10**9))
    for number in range(2):
        part = yard.after(3600)[-1]
        part.started_ns = number
        yard.after(0)
    first, second = Part.made[:2]
    first.closed, first.code = True, 0
    yard.after(0)
    second.fail(2, "cannot write x: no space is left there; free some", disk_full=True)
    yard.after(0)
    assert not first.folder.exists()
    assert "the disk is full" in yard.said[-2]
    assert yard.said[-1].endswith("is incomplete: cannot write x: no space is left there")
    yard.after(61)
    third = Part.made[-1]
    assert third is not second
    third.fail(2, "cannot write x: no space is left there", disk_full=True)
    second.folder.rename(second.folder.parent / "moved")
    with pytest.raises(DiskFull, match="no space is left"):
        yard.after(0)


def test_the_budget_holds_after_the_last_part_was_finished(stage) -> None:
    yard = stage(keep=Limit("1MB", bytes=10**6))
    for number in range(2):
        yard.after(3600)[-1].started_ns = number
        yard.after(0)
    first, second = Part.made
    yard.recorder.ending.set()
    for part in (first, second):
        (part.folder / "splats.ply").write_bytes(bytes(600_000))
        part.closed, part.code = True, 0
    yard.after(0)
    assert (first.folder.exists(), second.folder.exists()) == (False, True)


def test_parts_that_fail_together_on_a_full_disk_cost_one_deletion(stage) -> None:
    yard = stage(keep=Limit("50GB", bytes=50 * 10**9))
    for number in range(2):
        yard.after(3600)[-1].started_ns = number
        yard.after(0)
    for part in Part.made:
        part.fail(2, "cannot write x: no space is left there", disk_full=True)
    yard.after(0)
    assert [part.folder.exists() for part in Part.made] == [False, True]
    assert yard.after(61)[2].begun


@pytest.mark.parametrize("step_s", [0, -600, 600])
def test_each_event_is_delivered_by_one_part(stage, step_s: int) -> None:
    yard = stage()
    (first,) = yard.after(0)
    first.started_ns, first.first_frame_at = 0, 50.0
    yard.after(0)
    second = yard.after(3600)[-1]
    second.started_ns, second.first_frame_at = (3600 + step_s) * 10**9, 3650.0

    def delivered(part: Part, start_s: float) -> bool:
        start = utc_text((part.started_ns or 0) + round(start_s * 1e9))
        event = {"part": part.folder.name, "start_s": start_s, "start_utc": start}
        return yard.recorder._is_no_repeat(event)

    # A clock that is set forward leaves a gap in the time of a part.
    end_s = 3600 + max(step_s, 0)
    assert delivered(first, end_s - 0.1)
    assert not delivered(first, end_s + 0.1)
    first.folder = first.folder.with_name("2999")
    assert delivered(second, 0.1)
    assert delivered(second, 5000)


@pytest.mark.parametrize("method", ["new_part", "prune"])
def test_a_passing_fault_of_the_disk_does_not_end_the_recording(
    stage, monkeypatch: pytest.MonkeyPatch, method: str
) -> None:
    yard = stage(keep=Limit("50GB", bytes=50 * 10**9))
    (first,) = yard.after(0)
    first.started_ns = 1
    yard.after(0)

    def fail(*_: object) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    with monkeypatch.context() as patch:
        patch.setattr(yard.recording, method, fail)
        yard.after(3600)
        yard.after(60)
    assert sum("Input/output error" in text for text in yard.said) == 1
    assert yard.after(60)[1].begun


def test_a_finished_part_gives_way_with_all_its_threads() -> None:
    code = (
        "import subprocess, threading, time\n"
        "threading.Thread(target=time.sleep, args=[60]).start()\n"
        "subprocess.Popen(['sleep', '60']); print(flush=True); time.sleep(60)"
    )
    with subprocess.Popen(
        [sys.executable, "-c", code], process_group=0, stdout=subprocess.PIPE
    ) as process:
        assert process.stdout is not None
        process.stdout.readline()
        part = PartProcess.__new__(PartProcess)
        part._process = process
        part.give_way()
        nice = [
            os.getpriority(os.PRIO_PROCESS, int(thread.name))
            for folder in Path("/proc").glob("[0-9]*")
            if group_of(int(folder.name)) == process.pid
            for thread in (folder / "task").iterdir()
        ]
        os.killpg(process.pid, signal.SIGKILL)
    assert nice == [10, 10, 10]


def group_of(pid: int) -> int:
    try:
        return os.getpgid(pid)
    except ProcessLookupError:
        return 0


def test_output_that_stalls_holds_up_nothing(stage, monkeypatch: pytest.MonkeyPatch) -> None:
    yard = stage()
    monkeypatch.setattr(yard.clock, "sleep", time.sleep, raising=False)
    release = threading.Event()
    got: list[str] = []

    def live() -> None:
        while not Part.made:
            time.sleep(0.01)
        (part,) = Part.made
        text = json.dumps({"label": "pan", "start_utc": utc_text(5)}) + "\n"
        (part.folder / FEED).parent.mkdir(exist_ok=True)
        append_to_feed(part.folder, [text])
        part.started_ns = 1
        while not got:
            time.sleep(0.01)
        yard.recorder.ending.set()
        while not part.ends:
            time.sleep(0.01)
        part.code = 0
        time.sleep(0.3)
        release.set()

    thread = threading.Thread(target=live)
    thread.start()
    blocked: list[str] = []
    code = yard.recorder.run([lambda line: blocked.append(str(release.wait()) + line), got.append])
    thread.join()
    (part,) = Part.made
    assert code == 0
    assert got[0].startswith('{"source": "gate", "part": "')
    assert got[1:] == [str(part.folder)]
    assert blocked == [f"True{line}" for line in got]


def test_the_workers_of_a_failed_part_end_with_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    late = tmp_path / "late"
    script = f"(sleep 1; touch {late}) >/dev/null & exit 2"
    monkeypatch.setattr(
        "pipeline.cli.part_process.start_child",
        lambda _, **options: subprocess.Popen(["sh", "-c", script], **options),
    )
    part = PartProcess(tmp_path, {})
    while part.poll() is None:
        time.sleep(0.01)
    late.unlink(missing_ok=True)
    time.sleep(1.5)
    assert not late.exists()


def test_the_part_of_a_usb_camera_goes_on_while_it_is_unplugged(stage) -> None:
    yard = stage(one_connection=True)
    (first,) = yard.after(0)
    first.started_ns, first.clip_at = 1, yard.clock.now
    yard.after(0)
    assert len(yard.after(4000)) == 1
    first.clip_at = yard.clock.now
    assert len(yard.after(1)) == 2


def test_a_part_is_finished_although_the_next_one_finds_its_options_invalid(stage) -> None:
    yard = stage(one_connection=True)
    (first,) = yard.after(0)
    first.started_ns = 1
    yard.after(0)
    second = yard.after(3600)[-1]
    second.ready = True
    yard.after(0)
    first.closed = True
    yard.after(0)
    second.fail(2, "there is no file of weights")
    yard.after(0)
    assert "no file of weights" in yard.said[-1]
    first.code = 0
    yard.after(60)[-1].fail(2, "there is no file of weights")
    with pytest.raises(UsageError, match="weights"):
        yard.after(0)
