"""How often a camera sends pictures: some send thirty a second, others one every ten seconds."""

from __future__ import annotations

from collections import deque
from statistics import median

__all__ = ["Pace"]

INTERVALS = 5


class Pace:
    """Usual time between two pictures by the clock of the camera, whatever it does at times.

    Arrival times would not do: pictures that were held up arrive all at once.
    """

    def __init__(self) -> None:
        self._last_s: float | None = None
        self._intervals: deque[float] = deque(maxlen=INTERVALS)
        self.interval_s: float | None = None
        """Median of the latest intervals, s; None before the second picture."""

    def take(self, time_s: float | None) -> None:
        """Add the timestamp of the next picture in decoding order, s; None if it has none."""
        if time_s is None:
            return
        if self._last_s is not None:
            self._intervals.append(abs(time_s - self._last_s))
            self.interval_s = median(self._intervals)
        self._last_s = time_s

    def waited(self, seconds: float) -> None:
        """Count the wait for a picture that lost its timestamp when FFmpeg's read timed out."""
        self.interval_s = max(self.interval_s or 0, seconds)
