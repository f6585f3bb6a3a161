"""The actor of a worker: exposes a stage host through Ray calls.

Loaded in every actor, so it must not import the scheduler.
"""

from __future__ import annotations

import gc
import logging
import os
import pickle
import time
from collections import deque
from contextlib import suppress
from dataclasses import replace
from typing import Any

from pipeline.cluster import key_value
from pipeline.contract import Context, Progress, Warn
from pipeline.contract.stage import find
from pipeline.telemetry import LogSettings, bind, bound, configure, forget_peak, peak_memory_bytes
from pipeline.worker import (
    Opened,
    Reply,
    Request,
    RunLocation,
    StageHost,
    StageSpec,
    give_back,
    keep_freed,
)

__all__ = ["PROGRESS_KEY", "StageActor", "actor_classes"]

PROGRESS_EVERY_S = 0.5
"""Shortest interval at which a worker reports the progress of a long task."""
LONG_S = 2.0
"""After tasks longer than this, free memory is returned to the system."""
PROGRESS_KEY = b"reel3d:progress:"
"""Prefix of the keys under which actors report progress in the cluster's key-value store."""
LATEST_WARNINGS = 8
"""Number of the warnings of a camera that are kept with the progress."""
MOST_IDLE_BYTES = 600 << 20
"""An actor that has used more is not reused: not all of its memory is released."""

log = logging.getLogger(__name__)


class StageActor:
    """A stage host behind Ray calls."""

    def __init__(self, log: LogSettings) -> None:
        configure(log)
        keep_freed()
        self._progress_key = PROGRESS_KEY
        self._reported = 0.0
        self._warnings = deque[tuple[str, str]](maxlen=LATEST_WARNINGS)
        self._niceness = os.nice(0)
        self._host = StageHost()

    def open(
        self,
        name: str,
        specs: tuple[StageSpec, ...],
        context: Context,
        location: RunLocation | None,
        places: dict[str, int],
        niceness: int = 0,
    ) -> Reply:
        """Build the stages.

        Args:
            name: Name of the job, a colon and the number of the worker.
            specs: See `StageHost.open`, as for the following ones.
            context: Seed and threads.
            location: Location of the stream.
            places: Snapshots to continue from.
            niceness: Increment of the niceness of the process.
        """
        os.nice(niceness)
        bind(job=name.partition(":")[0])
        self._progress_key = PROGRESS_KEY + name.encode()
        self._warnings.clear()
        with suppress(Exception):  # The host reports errors of a stage.
            for spec in specs:
                find(spec.step, spec.model)
        # Exclude everything imported so far from garbage collection.
        gc.freeze()
        self._host = StageHost(self._report_progress)
        reply = self._host.open(specs, replace(context), location, places)
        import ray

        if isinstance(reply.outcome, Opened):
            machine = ray.get_runtime_context().get_node_id()
            bind(node=machine[:8])
            opened = replace(
                reply.outcome, machine=machine, pid=os.getpid(), niceness=self._niceness
            )
            return replace(reply, outcome=opened)
        return reply

    def handle(self, pickled: bytes, *arrays: Any) -> Any:
        """Process requests in order.

        Args:
            pickled: For each request: the request, the most objects it may return, and its number
                of input arrays.
            arrays: The input arrays of all requests, in order.

        Returns:
            The pickled replies, then the arrays of each request, padded with None to its number of
            objects.
        """
        rows: list[tuple[Request, int, int]] = pickle.loads(pickled)
        replies: list[Reply] = []
        made: list[Any] = []
        at = 0
        for request, slots, given in rows:
            stream = request.location.source.name
            with bound(stream=stream, clip=request.where, stage=request.stage):
                reply, fresh = self._host.handle(request, arrays[at : at + given])
            at += given
            replies.append(reply)
            if reply.seconds > LONG_S:
                # A whole-stream stage may not be called again.
                give_back()
            made += (*fresh, *[None] * (slots - len(fresh)))
        answer = pickle.dumps(replies, protocol=5)
        return (answer, *made) if made else answer

    def reset(self) -> bool:
        """Close the stages; return whether the process can be reused."""
        try:
            self._host.close()
        except Exception:
            log.exception("a stage did not close")
        self._host = StageHost()
        gc.collect()
        give_back()
        fit = peak_memory_bytes() < MOST_IDLE_BYTES
        forget_peak()
        # A stage may have lowered the priority of its process, which cannot be raised again.
        return fit and os.nice(0) == self._niceness

    def shut_down(self) -> None:
        """Close the stages and exit the process."""
        from ray.actor import exit_actor

        try:
            self._host.close()
        finally:
            exit_actor()

    def _report_progress(self, stage: str, event: Progress | Warn) -> None:
        now, row = time.monotonic(), dict[str, Any]()
        if isinstance(event, Warn):
            self._warnings.append((stage, event.text))
        elif now - self._reported < PROGRESS_EVERY_S:
            return
        else:
            row = {"stage": stage, "done": event.done, "total": event.total, "note": event.note}
        self._reported = now
        key_value.put(self._progress_key, {**row, "warnings": list(self._warnings)})


def actor_classes() -> tuple[Any, Any]:
    """Return the remote classes of plain actors and of those with a thread for control calls."""
    import ray

    class Threaded(StageActor):
        """Actor of a camera, which can be asked to end while it waits for frames."""

        @ray.method(concurrency_group="control")
        def end(self) -> None:
            """End the camera; its last clips are still delivered."""
            self._host.end()

    plain: Any = {"max_restarts": 0, "max_task_retries": 0, "num_cpus": 0}
    remote: Any = ray.remote
    Threaded.__name__ = Threaded.__qualname__ = "Camera"
    return (
        remote(**plain)(StageActor),
        remote(**plain, concurrency_groups={"control": 1})(Threaded),
    )
