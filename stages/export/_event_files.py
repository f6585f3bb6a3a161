"""Keeps `events.jsonl` and `actions.vtt` up to date, without holding up the stream."""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable
from pathlib import Path

from pipeline.atomic import replacing
from pipeline.contract import Artifact
from stages.export._event_table import Event, EventTable
from stages.export._rewriter import Rewriter
from stages.export._vtt import chapters

__all__ = ["CHAPTERS", "EVENTS", "EventFiles"]

EVENTS = Artifact(path="events.jsonl", kind="events")
CHAPTERS = Artifact(path="actions.vtt", kind="chapters")


class EventFiles:
    """Replaces both files from a thread, as soon after new events as `Rewriter` allows.

    Args:
        folder: The run folder.
        every_s: Shortest time between two writes.
    """

    def __init__(self, folder: Path, every_s: float) -> None:
        self._folder = folder
        self._table = EventTable()
        self._waiting = deque[Event]()
        self._rewriter = Rewriter(self._write, EVENTS.path, every_s)

    def restore(self, events: Iterable[Event]) -> None:
        """Take the events of an earlier worker; call it before `add`."""
        self._table.add(events)

    def add(self, events: Iterable[Event]) -> None:
        """Add events; duplicates count once.

        Raises:
            OutputError: An earlier write failed.
        """
        self._waiting.extend(events)
        self._rewriter.request()

    def finish(self) -> None:
        """Write the final state, and wait for it.

        Raises:
            OutputError: The disk is full or not writable.
        """
        self._rewriter.stop()
        self._rewriter.check()
        self._write()

    def close(self) -> None:
        """End the thread after a running write."""
        self._rewriter.stop()
        self._table.close()

    def _write(self) -> None:
        self._table.add(self._waiting.popleft() for _ in range(len(self._waiting)))
        self._replace(EVENTS, self._table.lines())
        # Objects that appear and disappear side by side are not useful chapters.
        self._replace(CHAPTERS, chapters(self._table.untracked()))

    def _replace(self, artifact: Artifact, texts: Iterable[str]) -> None:
        with (
            replacing(self._folder / artifact.path) as path,
            path.open("w", encoding="utf-8") as file,
        ):
            file.writelines(texts)
