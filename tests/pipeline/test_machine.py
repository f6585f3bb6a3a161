"""Limits of containers and services, in control groups laid out as Linux does."""

import errno
import os
import resource
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from pipeline import machine
from pipeline.api.display import ListenerDisplay
from pipeline.api.launch import Launch
from pipeline.config import RunOptions
from pipeline.errors import SourceError
from pipeline.worker import Failure, judge_stage
from tests.support.media import numbered, write_video
from tests.support.paths import ROOT

MB = 1_000_000
VERSION_2 = {
    "cgroup": "0::/system.slice/reel3d.service\n",
    "mountinfo": "1 0 8:1 / / rw - ext4 sda rw\n2 1 0:9 / {}/g rw shared:4 - cgroup2 none rw\n",
    "g/system.slice/cpu.max": "250000 100000\n",
    "g/system.slice/memory.max": f"{900 * MB}\n",
    "g/system.slice/memory.current": f"{800 * MB}\n",
    "g/system.slice/memory.stat": f"anon 1\nactive_file {100 * MB}\ninactive_file {200 * MB}\n",
    "g/system.slice/reel3d.service/cpu.max": "max 100000\n",
    "g/system.slice/reel3d.service/memory.max": "max\n",
}
"""A service within a slice that has the limits."""
VERSION_1 = {
    "cgroup": "5:memory:/docker/1f\n3:cpu,cpuacct:/docker/1f\n2:cpuset:/other\n0::/\n",
    "mountinfo": "2 1 0:8 /docker/1f {0}/c rw - cgroup cgroup rw,cpu,cpuacct\n"
    "3 1 0:9 /docker/1f {0}/m rw - cgroup cgroup rw,memory\n",
    "c/cpu.cfs_quota_us": "250000\n",
    "c/cpu.cfs_period_us": "100000\n",
    "m/memory.limit_in_bytes": f"{900 * MB}\n",
    "m/memory.usage_in_bytes": f"{800 * MB}\n",
    "m/memory.stat": f"active_file 0\ntotal_active_file {MB}\ntotal_inactive_file {299 * MB}\n",
}
"""A container whose own groups are mounted."""
UNLIMITED = VERSION_1 | {
    "c/cpu.cfs_quota_us": "-1\n",
    "m/memory.limit_in_bytes": "9223372036854771712\n",
}


def within(files: dict[str, str], folder: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    """Put this process into control groups on a host with 64 cores."""
    for name, text in files.items():
        (folder / name).parent.mkdir(parents=True, exist_ok=True)
        (folder / name).write_text(text.format(folder))
    monkeypatch.setattr(machine, "PROC", folder)
    monkeypatch.setattr(os, "sched_getaffinity", lambda _: set(range(64)))


@pytest.mark.parametrize("files", [VERSION_1, VERSION_2])
def test_limits_count_instead_of_the_host(
    files: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    within(files, tmp_path, monkeypatch)
    assert machine.cpu_count() == RunOptions().threads == 3
    assert machine.memory() == (900 * MB, 400 * MB)


@pytest.mark.parametrize("files", [UNLIMITED, {}])
def test_without_limits_the_host_counts(
    files: dict[str, str], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    within(files, tmp_path, monkeypatch)
    assert machine.cpu_count() == 64
    assert machine.memory().total_bytes == psutil.virtual_memory().total


@pytest.mark.parametrize(
    ("files", "preset", "warned"),
    [(VERSION_2, "default", True), (VERSION_2, "understand", False), ({}, "default", False)],
)
def test_too_little_memory_is_reported_before_the_run(
    files: dict[str, str],
    preset: str,
    warned: bool,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    within(files, tmp_path, monkeypatch)
    display = ListenerDisplay(None)
    with pytest.raises(SourceError):
        list(Launch([str(tmp_path / "none.mp4")], preset=preset, out=tmp_path / "o").run(display))
    assert ("only 0.9 GB of memory may be used here" in caplog.text) == warned


@pytest.mark.parametrize(
    ("error", "why"),
    [
        (MemoryError(), "there is not enough memory"),
        (OSError(errno.EMFILE, "Too many open files"), "too many files are open"),
        (RuntimeError("can't start new thread"), "no further thread"),
        (BlockingIOError(errno.EAGAIN, "of a socket"), "a bug in flow/dis"),
    ],
)
def test_a_limit_that_is_reached_is_not_called_a_bug(error: Exception, why: str) -> None:
    assert judge_stage(Failure.of(error), "flow/dis", one_clip=True).why.startswith(why)


def test_a_process_that_cannot_be_started(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(*_: object) -> None:
        raise BlockingIOError(errno.EAGAIN, "Resource temporarily unavailable")

    # The limit of processes does not apply to root.
    monkeypatch.setattr(subprocess, "_fork_exec", refuse)
    with pytest.raises(BlockingIOError) as raised:
        subprocess.run(["true"], check=True)
    assert "--pids-limit" in machine.exhausted(raised.value)


@pytest.mark.slow
@pytest.mark.parametrize("most", [8, 12])
def test_the_command_with_too_few_file_descriptors(most: int, tmp_path: Path) -> None:
    film = write_video(tmp_path / "film.mp4", map(numbered, range(10)))
    done = subprocess.run(
        [sys.executable, "-m", "pipeline.cli", "run", str(film), "--out", str(tmp_path / "out")],
        cwd=ROOT,
        preexec_fn=lambda: resource.setrlimit(resource.RLIMIT_NOFILE, (most, most)),
        capture_output=True,
        text=True,
        check=False,
    )
    assert "ulimit -n" in done.stderr
    assert "Traceback" not in done.stderr
    assert done.returncode in (2, 3, 4)
