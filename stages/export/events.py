"""`events.jsonl` and `actions.vtt`: what happened when, for programs and for players."""

from __future__ import annotations

import json
import math
from collections.abc import Iterable, Iterator
from typing import Any, ClassVar, Literal

import numpy as np
from pydantic import Field

from pipeline.contract import Actions, Context, Options, Stage, Tracks
from pipeline.contract.event_feed import append_to_feed
from pipeline.contract.wall_clock import is_live, started_at, utc_text
from stages.export._event_files import CHAPTERS, EVENTS, EventFiles
from stages.export._event_table import Event, line_of
from stages.export._scratch import Scratch, Spool

__all__ = ["Config", "Model"]

Row = list[Any]
"""Start and end (ns), kind, label, model and score; for a tracked object also its number and its
first and last box."""


class Config(Options):
    """Options for updates during the stream."""

    every_s: float = Field(
        1.0,
        ge=0,
        le=3600,
        description="shortest time between two renewals of the files, s; longer where there are "
        "many events",
    )


class Model(Stage[Config]):
    """Keeps both files complete and sorted by time while the stream runs.

    Events of a live source also have their wall-clock time, by which cameras can be compared,
    and are passed on at once through the feed of the run.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def open(self, context: Context) -> None:
        """Start without events."""
        super().open(context)
        assert context.folder is not None, "exporters are opened with a run folder"
        self._scratch = Scratch(self)
        self._spool = Spool(self._scratch, "events", context.folder / EVENTS.path)
        self._files = EventFiles(context.folder, self.config.every_s)
        self._folder = context.folder
        self._started_ns: int | None = None
        """When stream time 0 of a live source was, ns since 1970."""

    def process(self, actions: Actions | None = None, tracks: Tracks | None = None) -> None:
        """Add events; duplicates count once."""
        rows = [row for message in (actions, tracks) if message for row in _rows(message)]
        if self._scratch.lasts:
            self._spool.append("".join(json.dumps(row) + "\n" for row in rows).encode())
        events = list(self._events(rows))
        if is_live(self._folder):
            append_to_feed(self._folder, map(line_of, events))
        self._files.add(events)

    def _events(self, rows: Iterable[Row]) -> Iterator[Event]:
        self._started_ns = self._started_ns or started_at(self._folder)
        return map(self._event, rows)

    def _event(self, row: Row) -> Event:
        start_ns, end_ns, kind, label, model, score, *thing = row
        return {
            "start_s": start_ns / 1e9,
            "end_s": end_ns / 1e9,
            **self._utc(start_ns, end_ns),
            "label": label,
            "kind": kind,
            "score": round(score, 4) if math.isfinite(score) else None,
            "model": model,
            **dict(zip(("track", "start_box", "end_box"), thing, strict=False)),
        }

    def _utc(self, start_ns: int, end_ns: int) -> Event:
        zero_ns = self._started_ns
        if zero_ns is None:
            return {}
        return {"start_utc": utc_text(zero_ns + start_ns), "end_utc": utc_text(zero_ns + end_ns)}

    def snapshot(self) -> dict[str, Any] | None:
        """Return the length of the spool; a snapshot of all events would grow with the stream."""
        return {"spool": self._spool.length} if self._scratch.lasts else None

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._spool.restore(state["spool"])
        with self._spool.reading() as file:
            self._files.restore(self._events(json.loads(line) for line in file))
        # The earlier worker may have died before it wrote them.
        self._files.add([])

    def close(self) -> None:
        """Close the spool."""
        if hasattr(self, "_files"):
            self._files.close()
            self._spool.close()
            self._scratch.close()

    def finish(self) -> None:
        """Write the final state; without events both files are written without entries."""
        self._files.finish()
        self.context.report(EVENTS)
        self.context.report(CHAPTERS)


def _rows(message: Actions | Tracks) -> list[Row]:
    columns = [
        *(message.start_ns.tolist(), message.end_ns.tolist(), message.kind, message.label),
        *(message.model, message.score.tolist()),
    ]
    if isinstance(message, Tracks):
        boxes = (box.astype(np.float64) for box in (message.start_box, message.end_box))
        columns += [message.track.tolist(), *(np.round(box, 1).tolist() for box in boxes)]
    return [list(row) for row in zip(*columns, strict=True)]
