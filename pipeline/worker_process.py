"""Starts the Python process of a worker, if possible before it is known what it will do.

Python and the libraries of a worker take about a second to load, and so does the command itself.
`prestart` loads both at the same time: with two cores, `reel3d run` is half a second faster. This
module therefore imports little.
"""

from __future__ import annotations

import atexit
import os
import re
import socket
import subprocess
import tempfile
from contextlib import suppress
from dataclasses import dataclass

from pipeline.errors import OutputError
from pipeline.machine import exhausted
from pipeline.native_threads import SETTINGS
from pipeline.signals import start_child

__all__ = ["WorkerProcess", "end_unused", "prestart", "take_process"]


@dataclass(frozen=True, eq=False)
class WorkerProcess:
    """A process that runs `pipeline.worker`, and what connects it to this one."""

    process: subprocess.Popen[bytes]
    connection: socket.socket
    """Carries requests and replies."""
    stopper: socket.socket
    """Asks it to stop reading the source."""
    log: int
    """Descriptor of what it prints, a file without a name."""

    def last_line(self) -> str:
        """Return the last line that it printed, or an empty string."""
        text = os.pread(self.log, 2**20, 0).decode(errors="replace")
        # The dump of a fatal error ends with a list of modules. A signal is named anyway.
        text, _, fatal = text.partition("Fatal Python error: ")
        reason = fatal.partition("\n")[0]
        lines = (text + (reason if ": " in reason else "")).strip().splitlines()
        # What COLMAP logs as information is no reason for a failure.
        lines = [line for line in lines if not re.match(r"I\d{8} ", line)]
        return lines[-1] if lines else ""

    def end(self) -> None:
        """End it by force."""
        self.process.kill()
        self.process.wait()
        self.connection.close()
        self.stopper.close()
        os.close(self.log)


_ahead: list[WorkerProcess] = []


def prestart(*modules: str) -> None:
    """Start a process for the next worker, which already imports some modules."""
    atexit.register(end_unused)
    # What fails now fails again when the worker is needed, and is reported then.
    with suppress(OSError, OutputError):
        _ahead.append(_start(modules))


def take_process() -> WorkerProcess:
    """Return a process for a worker: one that was started before, or a new one."""
    return _ahead.pop() if _ahead else _start(())


def end_unused() -> None:
    """End the processes of `prestart` that no worker has taken."""
    while _ahead:
        _ahead.pop().end()


def _start(modules: tuple[str, ...]) -> WorkerProcess:
    try:
        log, name = tempfile.mkstemp()
    except OSError as error:
        advice = exhausted(error) or "free some space, or let TMPDIR name another folder"
        raise OutputError(f"cannot write a temporary file ({error.strerror}); {advice}") from error
    os.unlink(name)
    ours, theirs = socket.socketpair()
    stopper, stopped = socket.socketpair()
    pair = [theirs.fileno(), stopped.fileno()]
    try:
        process = start_child(
            "pipeline.worker",
            *map(str, pair),
            *modules,
            pass_fds=pair,
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            env={**SETTINGS, **os.environ},
        )
    finally:
        theirs.close()
        stopped.close()
    return WorkerProcess(process, ours, stopper, log)
