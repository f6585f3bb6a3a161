"""`reel3d watch` on a film that a server plays as a camera would, seen from outside.

Each state of the watched files is kept by a hard link when it appears, and read after the run, so
that measuring takes nothing from the run.
"""

from __future__ import annotations

import json
import os
import re
import shutil
import subprocess
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field
from pathlib import Path

import psutil

from benchmarks.camera import began_at, watch
from tests.support.rtsp_server import Loopback

__all__ = [
    "CLOUD",
    "LIBRARIES",
    "LOOK_S",
    "TRAJECTORY",
    "Processes",
    "State",
    "Usage",
    "Watched",
    "watched",
]

TRAJECTORY, CLOUD = "trajectory.tum", "points.ply"
LOOK_S = 0.05
IDENTIFY_S = 4.0
"""Time between two looks at the libraries of the processes, which takes CPU time from the run."""
PATIENCE_S = 300
"""Longest time that a command may take after the end of the film."""
LIBRARIES = {
    "pycolmap": "poses",
    "libtorch": "splats",
    "libavcodec": "decoder",
}
"""Child processes have no names, but load libraries; the first one here that they load counts."""
ACTORS = ("ray::Stage", "ray::Camera")
"""Prefixes of the process names of the cluster runner's workers."""


@dataclass(frozen=True)
class State:
    """A state of a file."""

    at_s: float
    """When it appeared, since the film began."""
    path: Path


@dataclass(frozen=True)
class Usage:
    """What each process has used up to some time."""

    at_s: float
    """Since the film began."""
    cpu_s: dict[str, float]
    memory_mb: dict[str, float]
    """Resident memory without pages of files, which the system takes back at any time; shared
    memory counts in each process that has read it. Ray's object store counts once instead, with
    the pages that were ever written."""
    sum_ms: float
    """CPU time of a sum that is always the same: how fast the machine is now."""


@dataclass(frozen=True)
class Watched:
    """A run that has ended."""

    folder: Path
    """Its run folder."""
    seconds: float
    """How long the camera was followed."""
    code: int
    """Exit code."""
    usage: list[Usage] = field(default_factory=list)
    states: dict[str, list[State]] = field(default_factory=dict)
    """States of each watched file, the last one as it is now."""


class Processes:
    """A command and its children."""

    def __init__(self, command: subprocess.Popen[str]) -> None:
        self._main = psutil.Process(command.pid)
        self._names = {command.pid: "main"}
        self._cpu_s: dict[int, float] = {}
        self._identify_at_s = 0.0

    def usage(self, at_s: float) -> Usage:
        """Return what has been used; the CPU time of processes that ended stays."""
        memory_mb: dict[int, float] = {}
        store: dict[str, float] = {}
        identify = at_s >= self._identify_at_s
        if identify:
            self._identify_at_s = at_s + IDENTIFY_S
        with suppress(psutil.Error):
            for process in [self._main, *self._main.children(recursive=True)]:
                with suppress(psutil.Error, OSError):
                    times = process.cpu_times()
                    self._cpu_s[process.pid] = times.user + times.system
                    memory_mb[process.pid] = _memory_mb(process.pid, "RssAnon")
                    if process.name() == "raylet":
                        store["object store"] = _store_mb(process.pid)
                    elif not process.name().startswith(ACTORS):
                        memory_mb[process.pid] += _memory_mb(process.pid, "RssShmem")
                    if identify:
                        self._identify(process)
        start = time.thread_time()
        sum(range(300_000))
        sum_ms = 1000 * (time.thread_time() - start)
        return Usage(at_s, self._by_name(self._cpu_s), self._by_name(memory_mb) | store, sum_ms)

    def actors(self) -> list[psutil.Process]:
        """Return the workers of the cluster runner, oldest first."""
        found = [
            one for one in self._main.children(recursive=True) if one.name().startswith(ACTORS)
        ]
        return sorted(found, key=psutil.Process.create_time)

    def kill(self, name: str) -> None:
        """Kill the child with one of the names of `LIBRARIES`."""
        for child in self._main.children():
            self._identify(child)
            if self._names.get(child.pid) == name:
                child.kill()
                return
        raise LookupError(f"the command has no process for {name}")

    def _identify(self, process: psutil.Process) -> None:
        pid = process.pid
        # A child may load its library late.
        if pid != self._main.pid:
            maps = Path(f"/proc/{pid}/maps").read_text()
            if found := [name for library, name in LIBRARIES.items() if library in maps]:
                # Every actor loads FFmpeg.
                actor = found[0] == "decoder" and process.name().startswith(ACTORS)
                self._names[pid] = "other workers" if actor else found[0]

    def _by_name(self, values: dict[int, float]) -> dict[str, float]:
        total: dict[str, float] = {}
        for pid, value in values.items():
            name = self._names.get(pid, "other")
            total[name] = total.get(name, 0.0) + value
        return total


def _memory_mb(pid: int, kind: str) -> float:
    status = Path(f"/proc/{pid}/status").read_text()
    return sum(map(int, re.findall(rf"{kind}:\s+(\d+)", status))) * 1024 / 1e6


def _store_mb(raylet: int) -> float:
    """Return the memory of Ray's object store.

    The raylet's own shared memory says nothing about it: that rises with each page that it
    touches for the first time, although a worker has allocated the page long before.
    """
    for descriptor in sorted(Path(f"/proc/{raylet}/fd").iterdir(), key=lambda one: int(one.name)):
        with suppress(FileNotFoundError):
            if descriptor.readlink().name.startswith("plasma"):
                return descriptor.stat().st_blocks * 512 / 1e6
    return 0.0


def watched(
    film: Path,
    folder: Path,
    seconds: float,
    *words: str,
    files: tuple[str, ...] = (TRAJECTORY, CLOUD),
    every_s: float = 0.5,
    **options: object,
) -> Watched:
    """Follow a film for some time, and wait until the command has ended.

    Args:
        film: H.264.
        folder: Replaced by the run, the kept states, and `seen.json`: when each state appeared, and
            what each process used over time.
        seconds: How long to follow it.
        words: Further words of the command.
        files: Files of the run folder whose states are kept.
        every_s: Time between two measurements of CPU and memory.
        options: Of the server.

    Raises:
        RuntimeError: The command never connected, or took too long to end.
    """
    shutil.rmtree(folder, ignore_errors=True)
    (folder / "states").mkdir(parents=True)
    run = Watched(folder / "run", seconds, 0, states={name: [] for name in files})
    known: dict[str, tuple[int, int]] = {}
    with Loopback(film, **options) as server:
        command = watch(
            server.url(), run.folder, "--for", f"{seconds:g}", *words, stdout=subprocess.DEVNULL
        )
        try:
            began = began_at(server, command)
            processes = Processes(command)
            while command.poll() is None:
                at_s = time.time() - began
                if at_s > seconds + PATIENCE_S:
                    raise RuntimeError(f"it has not ended {PATIENCE_S} s after the film")
                for name in files:
                    _keep(run, name, at_s, known)
                if not run.usage or at_s - run.usage[-1].at_s >= every_s:
                    run.usage.append(processes.usage(at_s))
                time.sleep(LOOK_S)
            at_s = time.time() - began
        finally:
            _end(command)
    for name in files:
        _keep(run, name, at_s, known)
    times = {name: [state.at_s for state in states] for name, states in run.states.items()}
    seen = {"states_s": times, "usage": [asdict(usage) for usage in run.usage]}
    (folder / "seen.json").write_text(json.dumps(seen), encoding="utf-8")
    return Watched(run.folder, seconds, command.returncode, run.usage, run.states)


def _keep(run: Watched, name: str, at_s: float, known: dict[str, tuple[int, int]]) -> None:
    """Link a file if it has changed."""
    states = run.states[name]
    kept = run.folder.parent / "states" / f"{len(states):05d}-{name}"
    with suppress(FileNotFoundError):
        now = (run.folder / name).stat()
        if (now.st_ino, now.st_mtime_ns) != known.get(name):
            os.link(run.folder / name, kept)
            linked = kept.stat()
            known[name] = linked.st_ino, linked.st_mtime_ns
            states.append(State(at_s, kept))


def _end(command: subprocess.Popen[str]) -> None:
    if command.poll() is None:
        command.terminate()
        try:
            command.wait(20)
        except subprocess.TimeoutExpired:
            command.kill()
            command.wait()
