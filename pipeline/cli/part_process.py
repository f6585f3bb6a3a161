"""One part of a camera run of days, made by a process of its own.

The parent starts `python -m pipeline.cli.part_process`, and both exchange lines:

- The first line to the child is the arguments of `Launch` as JSON. The child checks them, loads
  what it needs, and answers `ready`.
- The second line begins the part. The end of the input ends the camera, and the child finishes the
  run folder; so it does if the parent is killed.
- The child says `clip` for each clip of frames, `closed` when it has released the camera, and
  `failed …` before it exits with an error. It passes on the warnings of its stages as `warned …`,
  and their losses as `lost …`.
"""

from __future__ import annotations

import json
import math
import os
import signal
import subprocess
import sys
import threading
import time
from collections import deque
from contextlib import suppress
from pathlib import Path
from typing import IO, Any

from pipeline.cli.process_exit import exit_unless_finished
from pipeline.cli.standard_streams import guard_stderr
from pipeline.config import ConfigFile
from pipeline.contract.wall_clock import started_at
from pipeline.errors import DiskFull, Reel3dError
from pipeline.signals import start_child
from pipeline.telemetry import Meter, SilentListener, configure
from pipeline.worker import keep_freed, keep_stopping_sources

__all__ = ["PartProcess"]

NICENESS = 10
"""Of a part that is finished while the next one is recorded; see `nice(1)`."""

LAST_WORDS_S = 1.0


class PartProcess:
    """The process of a part, as seen by its parent."""

    def __init__(self, folder: Path, arguments: dict[str, Any]) -> None:
        """Start it; it loads its libraries and waits for `begin`.

        Args:
            folder: Run folder of the part.
            arguments: Arguments of `Launch` as plain data, without `out`.
        """
        self.folder = folder
        self.begun = self.ends = self.gives_way = False
        self.ready = False
        """Whether it can begin at once."""
        self.closed = False
        """Whether it has released the camera, and only finishes the run folder."""
        self.clip_at = -math.inf
        """When it last had a clip of frames (`time.monotonic`, s)."""
        self.failure = ""
        """Why it failed, one line."""
        self.disk_full = False
        self.problems = deque[tuple[str, bool]]()
        """What its stages have reported, one line each, and whether a result is missing for it."""
        self.first_frame_at = math.nan
        """`started_ns` by `time.monotonic`, s, once that is known."""
        self._started_ns: int | None = None
        self._process = start_child(
            "pipeline.cli.part_process",
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
            # For `kill` and `give_way`. In a session of its own, `nice` would have no effect.
            process_group=0,
        )
        self._reader = threading.Thread(target=self._listen, name="part", daemon=True)
        self._reader.start()
        # An address may hold a login, and command lines are public.
        self._tell(json.dumps({**arguments, "out": str(folder)}))

    @property
    def started_ns(self) -> int | None:
        """When its first frame came, ns since 1970; None before."""
        if self._started_ns is None and (started_ns := started_at(self.folder)) is not None:
            self.first_frame_at = time.monotonic() - (time.time_ns() - started_ns) / 1e9
            self._started_ns = started_ns
        return self._started_ns

    def begin(self) -> None:
        """Open the camera."""
        self.begun = True
        self._tell("begin")

    def end_camera(self) -> None:
        """Ask it to release the camera and to finish the run folder, if it has begun."""
        if self.ends:
            return
        self.ends = True
        assert self._process.stdin is not None
        with suppress(OSError):
            self._process.stdin.close()

    def give_way(self) -> None:
        """Lower the priority of everything that it computes."""
        self.gives_way = True
        for process in Path("/proc").glob("[0-9]*"):
            # It may end at any moment.
            with suppress(OSError, ValueError):
                if os.getpgid(int(process.name)) != self._process.pid:
                    continue
                # `nice` is a property of each thread on Linux.
                for thread in (process / "task").iterdir():
                    os.setpriority(os.PRIO_PROCESS, int(thread.name), NICENESS)

    def poll(self) -> int | None:
        """Return the exit code; None while it runs."""
        code = self._process.poll()
        if code is not None:
            # After a failure, its workers would go on writing to a folder that may be deleted now.
            self.kill()
            if code < 0 and not self.failure:
                self.failure = f"it was ended by {signal.Signals(-code).name}"
        return code

    def kill(self) -> None:
        """End it at once, with all that it started."""
        with suppress(ProcessLookupError):
            os.killpg(self._process.pid, signal.SIGKILL)
        self._process.wait()
        assert self._process.stdin is not None
        with suppress(OSError):
            self._process.stdin.close()
        self._reader.join(LAST_WORDS_S)

    def _tell(self, line: str) -> None:
        assert self._process.stdin is not None
        # If it has ended, its exit code is noticed.
        with suppress(OSError):
            self._process.stdin.write(line + "\n")
            self._process.stdin.flush()

    def _listen(self) -> None:
        output = self._process.stdout
        assert output is not None
        for line in output:
            word, _, text = line.strip().partition(" ")
            if word == "ready":
                self.ready = True
            elif word == "clip":
                self.clip_at = time.monotonic()
            elif word == "closed":
                self.closed = True
            elif word in ("warned", "lost"):
                self.problems.append((text, word == "lost"))
            elif word in ("failed", "full"):
                self.failure, self.disk_full = text, word == "full"
        output.close()


class _CameraListener(SilentListener):
    """Reports problems to the parent, and when the camera is free again."""

    def __init__(self, tell: IO[str]) -> None:
        self._tell = tell
        self._warned: set[tuple[str, str]] = set()

    def on_position(self, seconds: float, total_s: float | None) -> None:
        """Report that frames arrive."""
        del seconds, total_s
        _say(self._tell, "clip")

    def on_warning(self, stage: str, text: str) -> None:
        """Pass a warning on, once."""
        if (stage, text) not in self._warned:
            self._warned.add((stage, text))
            _say(self._tell, f"warned {stage}: {text}")

    def on_stage_end(self, stage: str, state: str, meter: Meter) -> None:
        """The decoder ends when its process has released the camera."""
        del state
        for text in meter.warnings:
            self.on_warning(stage, text)
        for loss in meter.losses:
            _say(self._tell, f"lost {stage}: {loss.what} not made: {loss.why}")
        if stage.startswith("decode/"):
            _say(self._tell, "closed")


def _say(tell: IO[str], line: str) -> None:
    # The part is finished even if the parent was killed.
    with suppress(OSError):
        # In one piece, since stages report from several threads.
        tell.write(" ".join(line.splitlines()) + "\n")
        tell.flush()


def _end_camera_when_told(lines: IO[bytes]) -> None:
    lines.read()
    keep_stopping_sources()


def main() -> int:
    """Make a part as the parent says; return the exit code."""
    from pipeline.api import Launch
    from pipeline.api.display import ListenerDisplay

    guard_stderr()
    configure()
    keep_freed()
    tell, sys.stdout = sys.stdout, sys.stderr
    # Not buffered, since a thread that waits for a buffer would hold up the end of the process.
    lines: Any = open(0, "rb", buffering=0, closefd=False)  # noqa: SIM115
    try:
        given = json.loads(lines.readline())
        config = given.pop("config")
        launch = Launch(
            [given.pop("source")],
            config=None if config is None else ConfigFile(*config),
            out=Path(given.pop("out")),
            **given,
        )
        _say(tell, "ready")
        if not lines.readline():
            return 0
        threading.Thread(target=_end_camera_when_told, args=(lines,), daemon=True).start()
        (outcome,) = launch.run(ListenerDisplay(_CameraListener(tell)))
    except Reel3dError as error:
        _say(tell, f"{'full' if isinstance(error, DiskFull) else 'failed'} {error}")
        return error.exit_code
    return outcome.exit_code


if __name__ == "__main__":
    exit_unless_finished(exit_code := main())
    sys.exit(exit_code)
