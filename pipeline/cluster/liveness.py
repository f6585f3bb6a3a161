"""Detects that Ray itself has failed during a run: its daemons on this machine, or the head.

Otherwise the driver may hang, or end without a message.
"""

from __future__ import annotations

import os
import sys
import threading
from collections.abc import Generator
from contextlib import contextmanager, suppress
from functools import partial
from typing import Any

import psutil

from pipeline.errors import WorkerDied
from pipeline.running_time import running_s

__all__ = ["Liveness"]

CHECK_EVERY_S = 1.0
SILENT_S = 20.0
"""The head of the cluster counts as lost if it has not responded for this long."""
GRACE_S = 20.0
"""Time for a clean exit; a Ray call that waits for a lost head may block for longer."""
SHUTDOWN_S = 60.0
"""Time for `ray.shutdown` if no failure is known."""


class Liveness:
    """Ends this process if it is stuck in a failed Ray, within a `with` block.

    The block must include `ray.shutdown`, which waits for a frozen raylet for ever.
    """

    def __init__(self, *, own: bool) -> None:
        """Create a monitor; `own` says whether the daemons of Ray are this process's to end."""
        self._own = own
        self._daemons: dict[psutil.Process, str] = {}
        self._answered_at = running_s()
        self._node_alive = True
        self._last_failure = ""
        self._left = threading.Event()
        self._closed = threading.Event()

    def __enter__(self) -> Liveness:
        return self

    def __exit__(self, *exc: Any) -> None:
        self._closed.set()

    @contextmanager
    def watching(self) -> Generator[None]:
        """Monitor the cluster that this process is connected to, until just before its shutdown."""
        import ray

        node = ray.get_runtime_context().get_node_id()
        self._daemons = dict.fromkeys(_raylets(node), "raylet")
        if self._own:
            children = psutil.Process().children()
            self._daemons |= {one: "gcs_server" for one in children if _is(one, "gcs_server")}
        self._answered_at = running_s()
        for target in (partial(self._ask_head, node), self._end_if_stuck):
            threading.Thread(target=target, name="ray-liveness", daemon=True).start()
        try:
            yield
        finally:
            self._last_failure = self._failure()
            self._left.set()
            if self._last_failure:
                self._kill_own_daemons()

    def check(self) -> None:
        """Raise if Ray has failed.

        Raises:
            WorkerDied: Ray has failed; the message names the failed part and how to continue.
        """
        if what := self._failure():
            raise _error(what)

    def _failure(self) -> str:
        if self._left.is_set():
            # Daemons that end now do so on purpose.
            return self._last_failure
        for daemon, name in self._daemons.items():
            if not _runs(daemon):
                return f"its {name} died"
        if not self._node_alive:
            return "its raylet on this machine has stopped answering"
        silent_s = running_s() - self._answered_at
        return f"its head has not answered for {silent_s:.0f} s" if silent_s > SILENT_S else ""

    def _ask_head(self, node: str) -> None:
        import ray

        while not self._left.wait(CHECK_EVERY_S):
            try:
                nodes = ray.nodes()
            except Exception:
                continue
            self._answered_at = running_s()
            # The head gives a raylet a minute. One that is merely slow must not end a recording.
            self._node_alive = all(one["Alive"] for one in nodes if one["NodeID"] == node)

    def _end_if_stuck(self) -> None:
        """End the process if the main thread is stuck in a call that never returns."""
        well_at = watched_at = running_s()
        while not self._closed.wait(CHECK_EVERY_S):
            now, what = running_s(), self._failure()
            well_at = well_at if what else now
            watched_at = watched_at if self._left.is_set() else now
            if now - watched_at > SHUTDOWN_S:
                # This lets the shutdown of a private Ray return, and a complete run end as such.
                self._kill_own_daemons()
            if now - well_at > GRACE_S or now - watched_at > SHUTDOWN_S + GRACE_S:
                error = _error(what or "it does not shut down")
                print(f"reel3d: {error}", file=sys.stderr, flush=True)
                self._kill_own_daemons()
                os._exit(error.exit_code)

    def _kill_own_daemons(self) -> None:
        """Kill the daemons of a private Ray with their agents and workers, which would linger."""
        doomed = list(self._daemons) if self._own else []
        for daemon in list(doomed):
            with suppress(psutil.Error):
                doomed += daemon.children(recursive=True)
        for process in doomed:
            with suppress(psutil.Error):
                process.kill()


def _error(what: str) -> WorkerDied:
    return WorkerDied(
        f"Ray has ended under this run ({what}); what was finished is kept, and for a file, the "
        "same command with --resume continues"
    )


def _raylets(node: str) -> list[psutil.Process]:
    """Return the raylet of a node, unless it is hidden from this process, as in another container.

    If it dies, Ray ends this process after some 15 s without a message.
    """
    return [one for one in psutil.process_iter() if _is(one, "raylet", f"--node_id={node}")]


def _is(process: psutil.Process, name: str, *arguments: str) -> bool:
    try:
        return process.name() == name and set(arguments) <= set(process.cmdline())
    except psutil.Error:
        return False


def _runs(process: psutil.Process) -> bool:
    try:
        return process.status() != psutil.STATUS_ZOMBIE
    except psutil.Error:
        return False
