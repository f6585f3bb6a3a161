"""What goes wrong with a camera is reported at once, since its stages may end only after days."""

from __future__ import annotations

import math
import re
import time
from collections.abc import Callable

from pipeline.contract import Event, Loss, Warn
from pipeline.telemetry.listener import ProgressListener

__all__ = ["LiveWarnings"]

REPEAT_S = 60.0
"""Shortest time between two lines of a stage that differ only in their numbers, s."""
BACKLOG_S, STALL_S = 5.0, 2.0
"""Time by which a stage must fall behind the camera to count as too slow, and how much a single
clip can add to it, s: the first one loads libraries and kernels."""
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
        self._backlog_s: dict[str, float] = {}

    def take(self, stage: str, event: Event) -> None:
        """Report an event of a stage if it is a warning or a loss."""
        if isinstance(event, Loss):
            text = f"{event.what} not made: {event.why}"
            self._report(stage, text, NUMBER.sub("", text), REPEAT_S)
        elif isinstance(event, Warn) and (event.lasting or stage.startswith("decode/")):
            # Each of these is an incident of its own, such as a lost connection.
            self._report(stage, event.text, event.text, math.inf)
        elif isinstance(event, Warn):
            self._report(stage, event.text, NUMBER.sub("", event.text), REPEAT_S)

    def not_yet(self, stage: str, loss: Loss) -> None:
        """Report once why a stage made nothing of a state of the place: no other may follow."""
        self._report(stage, f"no {loss.what} yet: {loss.why}", NUMBER.sub("", loss.why), math.inf)

    def timed(self, stage: str, took_s: float, lasts_s: float) -> None:
        """Note how long a stage took for a clip; report once if it keeps falling behind."""
        backlog_s = max(0.0, self._backlog_s.get(stage, 0.0) + min(took_s - lasts_s, STALL_S))
        self._backlog_s[stage] = backlog_s
        if backlog_s > BACKLOG_S:
            text = (
                f"it is slower than the camera ({took_s:.1f} s for a clip of {lasts_s:.1f} s), so "
                "events come late and frames are dropped; choose a faster model, or fewer frames "
                "(sample.max_fps and min_fps)"
            )
            self._report(stage, text, "slow", math.inf)

    def end(self) -> None:
        """Note that the camera has stopped; its stages now report as they end."""
        self._live = False

    def _report(self, stage: str, text: str, kind: str, pause_s: float) -> None:
        now = self._clock()
        if self._live and now >= self._due.get((stage, kind), now):
            self._due[stage, kind] = now + pause_s
            self._listener.on_warning(stage, text)
