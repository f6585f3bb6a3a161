"""Events in order of time, on disk: those of a camera would take 2 MB of memory an hour."""

from __future__ import annotations

import json
import os
import sqlite3
from collections.abc import Generator, Iterable, Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pipeline.atomic import full_temporary_folder

__all__ = ["Event", "EventTable", "line_of"]

KINDS = ("shot", "camera", "object", "action")
UNTRACKED = -1
ORDER = "start_s, end_s DESC, rank, label, track, kind, model"
SCHEMA = f"""
    PRAGMA cache_size = -64; -- KiB
    PRAGMA journal_mode = OFF;
    CREATE TABLE events (
        start_s, end_s, rank, label, track, kind, model, line, PRIMARY KEY ({ORDER})
    ) WITHOUT ROWID;
"""

Event = dict[str, Any]
"""A line of `events.jsonl`."""


class EventTable:
    """A temporary SQLite database, whose file has no name."""

    def __init__(self) -> None:
        """Start without events."""
        self._database = sqlite3.connect("", check_same_thread=False)
        self._database.executescript(SCHEMA)

    def add(self, events: Iterable[Event]) -> None:
        """Add events; duplicates replace each other.

        Raises:
            OutputError: The folder for temporary files is full.
        """
        insert = "INSERT OR REPLACE INTO events VALUES (?, ?, ?, ?, ?, ?, ?, ?)"
        with _space(), self._database:
            self._database.executemany(insert, map(_row, events))

    def lines(self) -> Iterator[str]:
        """Yield each event as a line of JSON."""
        with _space():
            for (line,) in self._database.execute(f"SELECT line FROM events ORDER BY {ORDER}"):
                yield line

    def untracked(self) -> Iterator[Event]:
        """Yield times and label of the events that are not the track of an object."""
        query = f"SELECT start_s, end_s, label FROM events WHERE track = ? ORDER BY {ORDER}"
        with _space():
            for start_s, end_s, label in self._database.execute(query, [UNTRACKED]):
                yield {"start_s": start_s, "end_s": end_s, "label": label}

    def close(self) -> None:
        """Remove the database."""
        self._database.close()


def line_of(event: Event) -> str:
    """Return the line of an event in `events.jsonl`."""
    return json.dumps(event, ensure_ascii=False, allow_nan=False) + "\n"


def _row(event: Event) -> tuple[Any, ...]:
    kind, track = event["kind"], event.get("track", UNTRACKED)
    rank = KINDS.index(kind) if kind in KINDS else len(KINDS)
    line = line_of(event)
    return event["start_s"], event["end_s"], rank, event["label"], track, kind, event["model"], line


@contextmanager
def _space() -> Generator[None]:
    """Report a failed write as a full disk."""
    try:
        yield
    except sqlite3.OperationalError as error:
        if error.sqlite_errorcode not in (sqlite3.SQLITE_FULL, sqlite3.SQLITE_IOERR_WRITE):
            raise
        # See https://sqlite.org/tempfiles.html#tempdir.
        raise full_temporary_folder(Path(os.environ.get("TMPDIR", "/var/tmp"))) from error
