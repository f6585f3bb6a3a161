"""Keeps `events.jsonl` and `actions.vtt` up to date, without holding up the stream."""

from __future__ import annotations

import threading
from collections import deque
from collections.abc import Iterable
from pathlib import Path

from pipeline.atomic import replacing
from pipeline.contract import Artifact
from stages.export._event_table import Event, EventTable
from stages.export._renewal import Renewal
from stages.export._vtt import chapters

__all__ = ["CHAPTERS", "EVENTS", "EventFiles"]

EVENTS = Artifact(path="events.jsonl", kind="events")
CHAPTERS = Artifact(path="actions.vtt", kind="chapters")


class EventFiles:
    """Replaces both files from a thread, as soon after new events as `Renewal` allows.

    Unlike `BackgroundWriter`, it needs no further call to catch up: the next event may be hours
    away.

    Args:
        folder: The run folder.
        every_s: Shortest time between two writes.
    """

    def __init__(self, folder: Path, every_s: float) -> None:
        self._folder = folder
        self._table = EventTable()
        self._renewal = Renewal(every_s, at_once=True)
        self._waiting = deque[Event]()
        self._outdated, self._ended = threading.Event(), threading.Event()
        self._error: Exception | None = None
        self._thread = threading.Thread(target=self._run, name=EVENTS.path, daemon=True)

    def restore(self, events: Iterable[Event]) -> None:
        """Take the events of an earlier worker; call it before `add`."""
        self._table.add(events)

    def add(self, events: Iterable[Event]) -> None:
        """Add events; duplicates count once.

        Raises:
            OutputError: An earlier write failed.
        """
        if self._error is not None:
            raise self._error
        self._waiting.extend(events)
        self._outdated.set()
        if self._thread.ident is None:
            self._thread.start()

    def finish(self) -> None:
        """Write the final state, and wait for it.

        Raises:
            OutputError: The disk is full or not writable.
        """
        self._stop()
        if self._error is not None:
            raise self._error
        self._write()

    def close(self) -> None:
        """End the thread after a running write."""
        self._stop()
        self._table.close()

    def _stop(self) -> None:
        self._ended.set()
        self._outdated.set()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        try:
            while self._outdated.wait() and not self._ended.wait(self._renewal.remaining_s):
                self._outdated.clear()
                with self._renewal.writing():
                    self._write()
                if self._ended.is_set():
                    break
        except Exception as error:
            self._error = error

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
