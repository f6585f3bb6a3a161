"""Progress display of a run of many streams: a live table on a terminal, plain lines elsewhere.

The scheduler passes a `RunStatus` to `update` about twice a second. Each stream reports through
`for_stream(name)`, a `ProgressListener` as in the local runner::

    with LiveTable(console) as table:
        listener = table.for_stream("gate")
        table.update(status)
"""

from __future__ import annotations

import threading
import time
from types import TracebackType
from typing import Self

from rich.console import Console, Group, RenderableType
from rich.live import Live
from rich.markup import escape
from rich.text import Text

from pipeline.telemetry.eta import Estimate, TimeLeft
from pipeline.telemetry.live_table_layout import foot, plain_line, stage_table, stream_table
from pipeline.telemetry.meter import Meter
from pipeline.telemetry.status import RunStatus, StageStatus, StreamStatus

__all__ = ["LiveTable", "RunStatus", "StageStatus", "StreamStatus"]

PLAIN_EVERY_S = 5.0
"""Interval of the status lines when there is no terminal, s."""
FRAMES_PER_S = 2
TOLD_STREAMS = 4
"""Largest number of streams for which the end of every stage gets a line; beyond it only failures
do."""


class LiveTable:
    """Shows one run on standard error; thread-safe."""

    def __init__(self, console: Console, *, quiet: bool = False, streams: int = 1) -> None:
        """Prepare a table for a run of `streams` streams."""
        self._console = console
        self._quiet = quiet
        self._told = streams <= TOLD_STREAMS
        self._on_terminal = console.is_terminal and not quiet
        self._lock = threading.Lock()
        self._status: RunStatus | None = None
        self._left: TimeLeft | None = None
        self._estimate = Estimate()
        self._at_work: dict[tuple[str, str], str] = {}
        """(stream, stage) to the latest progress of a long call."""
        self._warned: set[tuple[str, str, str]] = set()
        self._began = self._spoke = time.monotonic()
        # Must come last: it renders the table immediately.
        self._live = Live(
            console=console,
            get_renderable=self._render,
            refresh_per_second=FRAMES_PER_S,
            transient=True,
        )

    def __enter__(self) -> Self:
        if self._on_terminal:
            self._live.start(refresh=True)
        return self

    def __exit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        if self._on_terminal:
            self._live.stop()

    def update(self, status: RunStatus) -> None:
        """Show the status of the run."""
        now = time.monotonic()
        with self._lock:
            self._status = status
            self._left = self._estimate.take(now - self._began, status)
            if status.eta_s is not None:
                self._left = TimeLeft(seconds=status.eta_s, whole=True)
            due = not self._on_terminal and now - self._spoke >= PLAIN_EVERY_S
            line = plain_line(status, self._left) if due else ""
        if line:
            self._say(escape(line))

    def for_stream(self, name: str) -> StreamProgress:
        """Return the `ProgressListener` of one stream."""
        return StreamProgress(self, name)

    def progress(self, stream: str, stage: str, progress_text: str) -> None:
        """Set the progress text of a long call; an empty text removes it."""
        with self._lock:
            if progress_text:
                self._at_work[stream, stage] = progress_text
            else:
                self._at_work.pop((stream, stage), None)

    def warn(self, stream: str, stage: str, text: str) -> None:
        """Print a warning, once."""
        if (stream, stage, text) not in self._warned:
            self._warned.add((stream, stage, text))
            self._say("[yellow]![/] " + escape(f"{stream}: {stage}: {text}"))

    def ended(self, stream: str, stage: str, state: str, meter: Meter) -> None:
        """Print the end of a stage of one stream; failures are always printed."""
        self.progress(stream, stage, "")
        where = escape(f"{stream}: {stage}")
        quiet_part = stage.startswith(("export/", "decode/")) or state == "skipped"
        if self._told and not quiet_part and not meter.losses:
            self._say(f"[green]✓[/] {where:<40} {meter.seconds:6.1f} s")
        for warning in meter.warnings:
            self.warn(stream, stage, warning)
        for loss in meter.losses:
            text = f"{stream}: {stage}: {loss.what} not made: {loss.why}"
            self._say(f"[red]✗[/] {escape(text)}", always=True)

    def _say(self, markup: str, *, always: bool = False) -> None:
        if self._quiet and not always:
            return
        with self._lock:
            self._spoke = time.monotonic()
        elapsed = "" if self._on_terminal else f"{self._spoke - self._began:6.1f} s  "
        self._console.print(elapsed + markup, soft_wrap=True)

    def _render(self) -> RenderableType:
        with self._lock:
            status, left, at_work = self._status, self._left, dict(self._at_work)
        elapsed_s = time.monotonic() - self._began
        if status is None:
            return Text(f"starting … {elapsed_s:.0f} s", style="dim")
        return Group(
            stage_table(status.stages),
            stream_table(status.streams, at_work),
            foot(status, left, elapsed_s),
        )


class StreamProgress:
    """The `ProgressListener` of one stream, which updates the table."""

    def __init__(self, board: LiveTable, name: str) -> None:
        self._board = board
        self._name = name

    def on_stage_start(self, stage: str) -> None:
        """Show that a stage has started."""
        self._board.progress(self._name, stage, stage)

    def on_position(self, seconds: float, total_s: float | None) -> None:
        """Do nothing: the table's rows already show the position."""

    def on_progress(self, stage: str, done: float, total: float, note: str) -> None:
        """Show the progress of a long call."""
        progress_text = f"{stage} {100 * done / max(total, 1e-9):.0f} %" + (
            f", {note}" if note else ""
        )
        self._board.progress(self._name, stage, progress_text)

    def on_warning(self, stage: str, text: str) -> None:
        """Print a warning, once."""
        self._board.warn(self._name, stage, text)

    def on_stage_end(self, stage: str, state: str, meter: Meter) -> None:
        """Show that a stage has ended."""
        self._board.ended(self._name, stage, state, meter)
