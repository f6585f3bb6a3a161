"""Runs one job in a process of its own, and prints its progress as JSON lines.

The first line of its standard input is the job: `{"source": …, "out": …, "preset": …, …}`. A
further line ends its camera. It is interrupted when the input ends, so that it does not outlive the
server.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
from pathlib import Path
from typing import Any

from pipeline.api import Launch
from pipeline.api.display import ListenerDisplay
from pipeline.errors import NotResumable, Reel3dError
from pipeline.storage import free_folder
from pipeline.telemetry import Meter
from pipeline.worker import keep_stopping_sources

__all__ = ["main"]

WAIT_S = 10**9
"""Time to wait for a camera that has worked before, s; in effect unlimited, as in any outage."""


class _Printed:
    """A `ProgressListener` that prints."""

    def __init__(self) -> None:
        self._warned: set[tuple[str, str]] = set()

    def on_stage_start(self, stage: str) -> None:
        """Print that a stage begins."""
        _tell(event="stage", stage=stage, state="running")

    def on_position(self, seconds: float, total_s: float | None) -> None:
        """Print how much of the source has been decoded."""
        _tell(event="position", reached_s=round(seconds, 2), total_s=total_s)

    def on_progress(self, stage: str, done: float, total: float, note: str) -> None:
        """Ignore it: positions and stages are enough for a list of jobs."""

    def on_warning(self, stage: str, text: str) -> None:
        """Print a warning, once."""
        if (stage, text) not in self._warned:
            self._warned.add((stage, text))
            _tell(event="warning", stage=stage, text=text)

    def on_stage_end(self, stage: str, state: str, meter: Meter) -> None:
        """Print that a stage has ended."""
        _tell(event="stage", stage=stage, state=state)


def _tell(**event: Any) -> None:
    print(json.dumps(event, ensure_ascii=False), flush=True)


def _follow_server(end_cameras: threading.Event) -> None:
    # Not through `sys.stdin`, whose lock would be held when the interpreter exits.
    while os.read(0, 1):
        end_cameras.set()
    os.kill(os.getpid(), signal.SIGINT)


def _stop_camera(end_cameras: threading.Event) -> None:
    end_cameras.wait()
    keep_stopping_sources()


def main(wanted: dict[str, Any]) -> int:
    """Run the job; return the exit code."""
    end_cameras = threading.Event()
    for follow in (_follow_server, _stop_camera):
        threading.Thread(target=follow, args=[end_cameras], name="server", daemon=True).start()
    out = Path(wanted["out"])

    def job(*, resume: bool) -> int:
        # After a power failure, the camera may return later than the server. A run that is
        # resumed must keep its options.
        waits = wanted["camera_worked"] and not resume
        launch = Launch(
            [wanted["source"]],
            preset=wanted["preset"],
            overrides=[f"decode.wait_s={WAIT_S}"] if waits else [],
            options=wanted["options"],
            out=out,
            resume=resume,
            runner="local" if wanted["address"] is None else "cluster",
            address=wanted["address"],
        )
        launch.end_cameras = end_cameras
        (outcome,) = launch.run(ListenerDisplay(_Printed()))
        return outcome.exit_code

    try:
        try:
            return job(resume=out.exists() and any(out.iterdir()))
        except NotResumable:
            kept = out.rename(free_folder(out.parent, f"{out.name}-interrupted"))
            text = f"what the camera showed before the restart is kept as the run {kept.name}"
            _tell(event="warning", stage="decode/camera", text=text)
            return job(resume=False)
    except Reel3dError as error:
        _tell(event="error", text=str(error))
        return error.exit_code


if __name__ == "__main__":
    with open(0, "rb", buffering=0, closefd=False) as server:
        line = server.readline()
    sys.exit(main(json.loads(line)))
