"""Detects that Ray itself has failed during a run: its daemons on this machine, or the head.

Otherwise the driver may hang, or end without a message.
"""

from __future__ import annotations

import os
import sys
import threading
from typing import Any

import psutil

from pipeline.errors import WorkerDied
from pipeline.running_time import running_s

__all__ = ["Liveness"]

DAEMONS = ("raylet", "gcs_server")
CHECK_EVERY_S = 1.0
SILENT_S = 20.0
"""The head of the cluster counts as lost if it has not responded for this long."""
GRACE_S = 20.0
"""Time for a clean exit; a Ray call that waits for a lost head may block for longer."""


class Liveness:
    """Monitors the Ray cluster of this process within a `with` block."""

    def __init__(self) -> None:
        children = psutil.Process().children(recursive=True)
        # Only for a private Ray: the daemons of other clusters are not ours to monitor.
        self._daemons = {child: child.name() for child in children if child.name() in DAEMONS}
        self._answered_at = running_s()
        self._stopped = threading.Event()

    def __enter__(self) -> Liveness:
        self._answered_at = running_s()
        for target in (self._ask_head, self._end_if_stuck):
            threading.Thread(target=target, name="ray-liveness", daemon=True).start()
        return self

    def __exit__(self, *exc: Any) -> None:
        self._stopped.set()

    def check(self) -> None:
        """Raise if Ray has failed.

        Raises:
            WorkerDied: Ray has failed; the message names the failed part and how to continue.
        """
        if what := self._ended():
            raise WorkerDied(
                f"Ray has ended under this run ({what}); what was finished is kept, and for a "
                "file, the same command with --resume continues"
            )

    def _ended(self) -> str:
        for daemon, name in self._daemons.items():
            if not _runs(daemon):
                return f"its {name} died"
        silent_s = running_s() - self._answered_at
        return f"its head has not answered for {silent_s:.0f} s" if silent_s > SILENT_S else ""

    def _ask_head(self) -> None:
        import ray

        while not self._stopped.wait(CHECK_EVERY_S):
            try:
                ray.nodes()
            except Exception:
                continue
            self._answered_at = running_s()

    def _end_if_stuck(self) -> None:
        """End the process if the main thread is stuck in a call that never returns."""
        while not self._stopped.wait(CHECK_EVERY_S):
            if not self._ended():
                continue
            if self._stopped.wait(GRACE_S):
                return
            try:
                self.check()
            except WorkerDied as error:
                print(f"reel3d: {error}", file=sys.stderr, flush=True)
                os._exit(error.exit_code)


def _runs(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.Error:
        return False
