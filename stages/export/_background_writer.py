"""Writes a growing artifact again and again, without holding up the stream."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Callable
from concurrent.futures import Future, ThreadPoolExecutor
from pathlib import Path

from pipeline.atomic import replacing
from pipeline.contract import Artifact, Context
from stages.export._renewal import Renewal

__all__ = ["BackgroundWriter", "Write"]

Write = Callable[[Path], None]
"""Writes the whole file to a path; it must not read state that the stage still changes."""


class BackgroundWriter:
    """Replaces a file of the run folder from a thread, one write at a time.

    A Parquet file cannot be appended to, so each write takes longer than the one before. Its
    outcome, the artifact or an error, is reported in the thread of the stage.

    Args:
        context: Of the exporter.
        artifact: The file.
        every_s: Shortest time between two writes.
    """

    def __init__(self, context: Context, artifact: Artifact, every_s: float) -> None:
        assert context.folder is not None, "exporters are opened with a run folder"
        self._path = context.folder / artifact.path
        self._context, self._artifact = context, artifact
        self._renewal = Renewal(every_s)
        self._thread = ThreadPoolExecutor(1, artifact.path)
        self._pending: Future[None] | None = None
        self._latest = deque[Write](maxlen=1)
        self._lock = threading.Lock()
        self._idle = True
        """Whether the thread has found nothing more to write."""
        self._written, self._hurry = threading.Event(), threading.Event()

    def renew(self, prepare: Callable[[], Write]) -> None:
        """Do the write that `prepare` returns once one is due, unless a later one replaces it.

        No further call is needed for that: the next clip of a camera may never come.

        Raises:
            OutputError: The previous write failed.
        """
        with self._lock:
            self._latest.append(prepare())
            idle, self._idle = self._idle, False
        self._report()
        if idle or self._pending is None or self._pending.done():
            if self._pending is not None:
                self._pending.result()
            self._pending = self._thread.submit(self._catch_up)

    def finish(self, write: Write) -> None:
        """Write the final state, and wait for it."""
        self.wait()
        self._thread.submit(self._replace, write).result()
        self._report()

    def wait(self) -> None:
        """Wait for a write that is due, and report its outcome; one that is not is dropped."""
        pending, self._pending = self._pending, None
        self._hurry.set()
        try:
            if pending is not None:
                pending.result()
        finally:
            self._hurry.clear()
            self._latest.clear()
        self._report()

    def close(self) -> None:
        """End the thread after a write that is due."""
        self._hurry.set()
        self._thread.shutdown()

    def _catch_up(self) -> None:
        while True:
            with self._lock:
                self._idle = not self._latest
                if self._idle:
                    return
            if not self._renewal.due and self._hurry.wait(self._renewal.remaining_s):
                return
            self._replace(self._latest.pop())

    def _replace(self, write: Write) -> None:
        with self._renewal.writing(), replacing(self._path) as temporary:
            write(temporary)
        self._written.set()

    def _report(self) -> None:
        if self._written.is_set():
            self._written.clear()
            self._context.report(self._artifact)
