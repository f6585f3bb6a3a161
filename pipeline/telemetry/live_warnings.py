"""What goes wrong with a camera is reported at once, since its stages may end only after days."""

from __future__ import annotations

import re
import time
from collections import Counter
from collections.abc import Callable

from pipeline.contract import Event, Loss, Warn
from pipeline.telemetry.listener import ProgressListener

__all__ = ["LiveWarnings"]

REPEAT_S = 60.0
"""Shortest time between two lines of a stage that differ only in their numbers, s."""
TRIES = 3
"""Number of states of a place for which a stage gives the same reason until that is reported."""
NUMBER = re.compile(r"[\d.]+")


class LiveWarnings:
    """Passes the warnings and losses of a stream on to a listener; those of a file are ignored.

    Args:
        listener: Receives the lines.
        live: Whether the source is a camera.
        clock: Returns the time, s.
    """

    def __init__(
        self, listener: ProgressListener, *, live: bool, clock: Callable[[], float] = time.monotonic
    ) -> None:
        self._listener, self._live, self._clock = listener, live, clock
        self._due: dict[tuple[str, str], float] = {}
        self._incidents: set[tuple[str, str]] = set()
        self._tries = Counter[tuple[str, str]]()

    def take(self, stage: str, event: Event) -> None:
        """Report an event of a stage if it is a warning or a loss."""
        if not self._live:
            return
        if isinstance(event, Loss):
            self._unless_repeated(stage, f"{event.what} not made: {event.why}")
        elif isinstance(event, Warn) and (event.lasting or stage.startswith("decode/")):
            # Each of these is an incident of its own, such as a lost connection.
            if (stage, event.text) not in self._incidents:
                self._incidents.add((stage, event.text))
                self._listener.on_warning(stage, event.text)
        elif isinstance(event, Warn):
            self._unless_repeated(stage, event.text)

    def end(self) -> None:
        """Note that the camera has stopped; its stages now report as they end."""
        self._live = False

    def not_yet(self, stage: str, loss: Loss) -> None:
        """Note that a stage made nothing of a state of the place, which is usual at first."""
        kind = stage, NUMBER.sub("", loss.why)
        self._tries[kind] += 1
        if self._live and self._tries[kind] == TRIES:
            self._listener.on_warning(stage, f"no {loss.what} yet: {loss.why}")

    def _unless_repeated(self, stage: str, text: str) -> None:
        kind, now = (stage, NUMBER.sub("", text)), self._clock()
        if now >= self._due.get(kind, now):
            self._due[kind] = now + REPEAT_S
            self._listener.on_warning(stage, text)
