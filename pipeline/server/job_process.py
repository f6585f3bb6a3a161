"""Runs one job in a process of its own, and prints its progress as JSON lines.

python -m pipeline.server.job_process '{"source": …, "out": …, "preset": …, "options": …, …}'

It is interrupted when its standard input ends, so that it does not outlive the server.
"""

from __future__ import annotations

import json
import os
import signal
import sys
import threading
from functools import partial
from pathlib import Path
from typing import Any

from pipeline.api import run
from pipeline.errors import NotResumable, Reel3dError
from pipeline.storage import free_folder
from pipeline.telemetry import Meter

__all__ = ["main"]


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


def _end_with_server() -> None:
    # Not through `sys.stdin`, whose lock would be held when the interpreter exits.
    os.read(0, 1)
    os.kill(os.getpid(), signal.SIGINT)


def main(wanted: dict[str, Any]) -> int:
    """Run the job; return the exit code."""
    threading.Thread(target=_end_with_server, name="server", daemon=True).start()
    out = Path(wanted["out"])
    job = partial(
        run,
        wanted["source"],
        preset=wanted["preset"],
        out=out,
        runner="local" if wanted["address"] is None else "cluster",
        address=wanted["address"],
        listener=_Printed(),
        **wanted["options"],
    )
    try:
        try:
            return job(resume=out.exists() and any(out.iterdir())).exit_code
        except NotResumable:
            kept = out.rename(free_folder(out.parent, f"{out.name}-interrupted"))
            text = f"what the camera showed before the restart is kept as the run {kept.name}"
            _tell(event="warning", stage="decode/camera", text=text)
            return job().exit_code
    except Reel3dError as error:
        _tell(event="error", text=str(error))
        return error.exit_code


if __name__ == "__main__":
    sys.exit(main(json.loads(sys.argv[1])))
