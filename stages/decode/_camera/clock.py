"""Strictly increasing timestamps for camera frames, whatever the camera reports."""

from __future__ import annotations

__all__ = ["CameraClock"]

BACK_NS = 1_000_000_000
"""Backward step above which the camera's clock counts as reset, ns; less is out-of-order
delivery."""
AHEAD_NS = 10_000_000_000
"""Lead over the locally elapsed time above which the camera's clock counts as reset, ns."""
WINDOW_NS = 30_000_000_000
"""Time over which the lead or lag of the camera's clock is measured, ns."""
SLEW = 0.01
"""Largest part of a frame's duration by which a timestamp is corrected."""

MISSING_STEPS = 10
"""Number of nominal frame durations above which the time between two arrivals counts, not the
nominal duration, where a frame has no timestamp."""


class CameraClock:
    """Clock that counts ns since the first frame, by consistent timestamps of the camera.

    A frame without a timestamp advances it by the nominal frame duration, or by the locally elapsed
    time if that is much longer. After a clock reset or a
    reconnection it advances by the locally elapsed time, at least one frame.

    The camera's clock runs faster or slower than that of this machine, by seconds a day. It is
    followed from frame to frame, and corrected slowly by the frames that arrived with the least
    delay, so that events of several cameras stay comparable.
    """

    def __init__(self, step_ns: int = 40_000_000) -> None:
        self.step_ns = step_ns
        """Nominal frame duration, ns."""
        self._last_ns: int | None = None
        self._arrived_ns = self._first_ns = 0
        self._offset_ns: int | None = None
        self._fresh = True
        self._window_ns = 0
        """Arrival time at which the delays of the present window began."""
        self._least_delay_ns: int | None = None
        """Least delay of a frame in the window, relative to the first frame of the stream."""
        self._correction_ns = 0
        """What is left to add to the timestamps."""

    def begin(self) -> None:
        """Start a new connection, whose timestamps are unrelated to the previous ones."""
        self._offset_ns = None
        self._fresh = True

    def resume(self, last_ns: int, arrived_ns: int) -> None:
        """Continue after a frame at `last_ns` that arrived then, by the clock of this machine."""
        self._last_ns, self._arrived_ns = last_ns, arrived_ns
        self._first_ns = arrived_ns - last_ns

    @property
    def lead_ns(self) -> int:
        """How much earlier frames have arrived than the arrival of the first one suggests, ns."""
        return max(0, -(self._least_delay_ns or 0))

    def backdate(self) -> int:
        """Count the lead so far as a delay of the first frame, not as a drift to be corrected.

        Returns:
            When timestamp 0 was, by the clock of the arrival times, ns.
        """
        self._first_ns -= self.lead_ns
        self._least_delay_ns = None
        return self._first_ns

    def place(self, said_ns: int | None, arrived_ns: int) -> int:
        """Return the timestamp of the next frame, ns since the first.

        Args:
            said_ns: Timestamp by the camera's clock, ns; None if missing.
            arrived_ns: Arrival time by a monotonic clock of this machine, ns.
        """
        last, waited = self._last_ns, max(0, arrived_ns - self._arrived_ns)
        fresh, self._fresh = self._fresh, False
        if last is None:
            out, self._first_ns = 0, arrived_ns
        elif fresh:
            out = last + max(self.step_ns, waited)
        elif said_ns is None or self._offset_ns is None:
            out = last + (waited if waited > MISSING_STEPS * self.step_ns else self.step_ns)
        else:
            out = said_ns + self._offset_ns
            if out < last - BACK_NS or out > arrived_ns - self._first_ns + AHEAD_NS:
                out = last + max(self.step_ns, waited)
                self._offset_ns = None
            elif out <= last:
                out = last + max(1, self.step_ns // 4)
        if said_ns is not None and self._offset_ns is None:
            self._offset_ns = out - said_ns
            self._window_ns, self._least_delay_ns, self._correction_ns = arrived_ns, None, 0
        elif self._offset_ns is not None:
            self._offset_ns += self._correct(arrived_ns - self._first_ns - out, arrived_ns)
        self._last_ns, self._arrived_ns = out, arrived_ns
        return out

    def _correct(self, delay_ns: int, arrived_ns: int) -> int:
        """Return what to add to the next timestamps.

        Args:
            delay_ns: Locally elapsed time minus the timestamp of this frame, ns.
            arrived_ns: See `place`.
        """
        if self._least_delay_ns is None or delay_ns < self._least_delay_ns:
            self._least_delay_ns = delay_ns
        if arrived_ns - self._window_ns >= WINDOW_NS:
            self._correction_ns = self._least_delay_ns
            self._window_ns, self._least_delay_ns = arrived_ns, None
        most = int(SLEW * self.step_ns)
        now_ns = max(-most, min(self._correction_ns, most))
        self._correction_ns -= now_ns
        return now_ns
