"""Notices frames that keep arriving long after their timestamps.

Over TCP, what a slow network cannot carry waits in the buffers of the sender. No packet is lost and
the connection is never silent, but every frame is later than the one before.
"""

from __future__ import annotations

__all__ = ["Lateness"]

LATE_S = 5.0
"""Delay from which a frame is late, s."""
WINDOW_S = 2.0
"""Time over which the delay is observed, s."""
CATCHING_UP = 0.25
"""Decrease of the delay per second from which it is only what is left of a stall."""


class Lateness:
    """Distinguishes a lasting delay from the burst of old frames that follows a stall."""

    def __init__(self) -> None:
        self._since: tuple[float, float] | None = None
        """Arrival time and delay of the first frame of the window, s."""

    def lasts(self, delay_s: float, arrived_s: float) -> bool:
        """Add a frame; return whether it ends a window of late frames that did not catch up."""
        if delay_s < LATE_S:
            self._since = None
            return False
        began_s, before_s = self._since = self._since or (arrived_s, delay_s)
        if arrived_s - began_s < WINDOW_S:
            return False
        self._since = arrived_s, delay_s
        return before_s - delay_s < CATCHING_UP * (arrived_s - began_s)
