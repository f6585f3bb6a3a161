"""Writes a growing artifact again and again, without holding up the stream."""

from __future__ import annotations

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

    def renew(self, prepare: Callable[[], Write]) -> None:
        """Start the write that `prepare` returns, if one is due and none is running.

        Raises:
            OutputError: The previous write failed.
        """
        if self._pending is None or self._pending.done():
            self.wait()
            if self._renewal.due:
                self._pending = self._thread.submit(self._replace, prepare())

    def finish(self, write: Write) -> None:
        """Write the final state, and wait for it."""
        self.wait()
        self._pending = self._thread.submit(self._replace, write)
        self.wait()

    def wait(self) -> None:
        """Wait for a running write, and report its outcome."""
        pending, self._pending = self._pending, None
        if pending is not None:
            pending.result()
            self._context.report(self._artifact)

    def close(self) -> None:
        """End the thread after a running write."""
        self._thread.shutdown()

    def _replace(self, write: Write) -> None:
        with self._renewal.writing(), replacing(self._path) as temporary:
            write(temporary)
