"""Strictly increasing timestamps for camera frames, whatever the camera reports."""

from __future__ import annotations

import time

__all__ = ["CameraClock", "SystemClock"]

JUMP_NS = 500_000_000
"""Step of the camera's clock, backward or into the future, above which it counts as reset, ns."""
AHEAD_NS = 2_000_000_000
"""Lead over the locally elapsed time above which it does so too, however it came about, ns."""
BURST_NS = 10_000_000_000
"""The same for the first frames of a stream, which may be old and arrive together."""
SETTLE_NS = 3_000_000_000
"""Time for which a later connection may only lead by `GAIN_NS`, ns. Its old frames cannot be dated
back, so they are moved together, and those that follow have the right time."""
LEAST_STEP_NS = 5_000_000
"""Step of the timestamps while they are as far ahead as allowed, ns."""
GAIN_NS = 100_000_000
"""Further lead that is more than jitter, ns."""
GAINS, GAINS_APART_NS = 5, 1_000_000_000
"""Number of such gains in a connection, at least this far apart, from which the camera's clock
counts as too fast. A burst of old frames is a single one."""
FOLLOW_NS = 1_000_000_000
"""Time constant with which timestamps follow the arrival times, if they do, ns."""
AVERAGED_FRAMES = 32
"""Number of frames over which the interval between arrivals is averaged for that."""
WINDOW_NS = 30_000_000_000
"""Time over which the lead or lag of the camera's clock is measured, ns."""
SLEW = 0.01
"""Largest part of a frame's duration by which a timestamp is corrected."""

MISSING_STEPS = 10
"""Number of nominal frame durations above which the time between two arrivals counts, not the
nominal duration, where a frame has no timestamp."""
LONG_STEP_NS = 500_000_000
"""Nominal frame duration from which half of it is enough for that, after another such frame: jitter
is then far shorter, and the frame rate of a slow camera is often a guess."""
STUCK = 5
"""Number of repetitions of a timestamp from which the arrival times count."""
SET_NS = 2_000_000_000
"""Smallest step of the wall clock that is noticed, ns."""


class SystemClock:
    """Notices when the wall clock of this machine leaves the monotonic one.

    That happens when it is set, as after booting without a battery, and when the machine is
    suspended: the monotonic clock then stands still.
    """

    def __init__(self) -> None:
        self._offset_ns = time.time_ns() - time.monotonic_ns()

    def step_ns(self) -> int:
        """Return how far the wall clock has jumped since the last jump, ns; 0 if it has not."""
        before_ns = time.monotonic_ns()
        step_ns = time.time_ns() - before_ns - self._offset_ns
        # The process may have been stopped between the two readings.
        if abs(step_ns) < SET_NS + time.monotonic_ns() - before_ns:
            return 0
        self._offset_ns += step_ns
        return step_ns


class CameraClock:
    """Clock that counts ns since the first frame, by consistent timestamps of the camera.

    A frame without a timestamp advances it by the nominal frame duration, or by the locally elapsed
    time if that is much longer or the camera is slow. After a clock reset it advances by the
    locally elapsed time, at least one frame. A new connection begins at the time of its arrival,
    however late the last frames of the one before were.

    The camera's clock runs faster or slower than that of this machine, by seconds a day. It is
    followed from frame to frame, and corrected slowly by the frames that arrived with the least
    delay, so that events of several cameras stay comparable. Some cameras count the frames at a
    nominal rate, whatever their real one is; their timestamps follow the smoothed arrival times.
    """

    def __init__(self, step_ns: int = 40_000_000, *, by_arrival: bool = False) -> None:
        self.step_ns = step_ns
        """Nominal frame duration, ns."""
        self.by_arrival = by_arrival
        """Whether timestamps follow the arrival times. It is set if the camera's clock is too fast;
        one that is too slow cannot be distinguished from a slow network."""
        self._interval_ns = min(step_ns, FOLLOW_NS)
        """Mean time between two arrivals."""
        self._gains: list[int] = []
        """Arrival times at which the clock of this connection had gained `GAIN_NS` again."""
        self._gained_ns = 0
        self._last_ns: int | None = None
        self._arrived_ns = self._first_ns = 0
        self._offset_ns: int | None = None
        self._fresh = True
        self._unstamped = False
        """Whether the last frame had no timestamp."""
        self._said_ns: int | None = None
        self._repeats = 0
        """How often the camera has repeated its last timestamp."""
        self._settled_ns = 0
        """Arrival time up to which the present connection is new; see `SETTLE_NS`."""
        self._dated = False
        """Whether the time of timestamp 0 is final; see `backdate`."""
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
        self._gains, self._gained_ns = [], 0

    def resume(self, last_ns: int, first_ns: int) -> None:
        """Continue after a frame at `last_ns`; timestamp 0 was at the arrival time `first_ns`."""
        self._last_ns, self._first_ns, self._dated = last_ns, first_ns, True

    def skip(self, missed_ns: int) -> None:
        """Count time that the arrival times leave out; the next connection begins after it."""
        self._first_ns -= missed_ns

    def time_ns(self, at_ns: int) -> int:
        """Return the timestamp of a frame that arrives at `at_ns` without delay."""
        return at_ns - self._first_ns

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
        self._least_delay_ns, self._dated = None, True
        return self._first_ns

    def place(self, said_ns: int | None, arrived_ns: int) -> int:
        """Return the timestamp of the next frame, ns since the first.

        Args:
            said_ns: Timestamp by the camera's clock, ns; None if missing.
            arrived_ns: Arrival time by a monotonic clock of this machine, ns.
        """
        last, waited = self._last_ns, max(0, arrived_ns - self._arrived_ns)
        fresh, self._fresh = self._fresh, False
        self._repeats = self._repeats + 1 if said_ns == self._said_ns else 0
        self._said_ns = said_ns
        slow = self.step_ns >= LONG_STEP_NS
        if last is None:
            out, self._first_ns = 0, arrived_ns
        elif fresh:
            self._settled_ns = arrived_ns + SETTLE_NS
            lead_ns = 0 if self._dated else self.lead_ns
            out = max(last + self.step_ns, self.time_ns(arrived_ns) + lead_ns)
        elif said_ns is None or self._offset_ns is None:
            steps = 0.5 if slow and self._unstamped else MISSING_STEPS
            out = last + (waited if waited > steps * self.step_ns else self.step_ns)
        else:
            out = said_ns + self._offset_ns
            settles = arrived_ns < self._settled_ns
            ahead_ns = (GAIN_NS if settles else AHEAD_NS) if self._dated else BURST_NS
            latest = self.time_ns(arrived_ns) + ahead_ns
            if out > latest and not (self.by_arrival or settles):
                self._count_gain(out - latest, arrived_ns)
            lead_ns = min(out - last - waited, out - self.time_ns(arrived_ns))
            if not last - JUMP_NS <= out <= latest or (self._dated and lead_ns > JUMP_NS):
                least = last + min(self.step_ns // 4, LEAST_STEP_NS)
                out = min(last + max(self.step_ns, waited), max(latest, least))
                self._offset_ns = None
            if out <= last:
                out = last + max(1, min(self.step_ns // 4, max(latest - last, LEAST_STEP_NS)))
            if self._repeats >= STUCK and not self.by_arrival:
                out = max(out, self.time_ns(arrived_ns))
        if said_ns is not None and self._offset_ns is None:
            self._offset_ns = out - said_ns
            self._window_ns, self._least_delay_ns, self._correction_ns = arrived_ns, None, 0
        if self._offset_ns is not None:
            delay_ns = self.time_ns(arrived_ns) - out
            if self.by_arrival and self._dated:
                self._offset_ns += self._follow(delay_ns, waited)
            else:
                self._offset_ns += self._correct(delay_ns, arrived_ns, out - (last or 0))
        elif slow and not self._dated:
            self._least_delay_ns = min(self._least_delay_ns or 0, self.time_ns(arrived_ns) - out)
        self._last_ns, self._arrived_ns, self._unstamped = out, arrived_ns, said_ns is None
        return out

    def _follow(self, delay_ns: int, waited_ns: int) -> int:
        """Return what to add to the next timestamps to follow arrivals, without their jitter."""
        self._interval_ns += (min(waited_ns, FOLLOW_NS) - self._interval_ns) // AVERAGED_FRAMES
        return delay_ns * self._interval_ns // FOLLOW_NS

    def _count_gain(self, gained_ns: int, arrived_ns: int) -> None:
        """Follow the arrival times from now on if the camera's clock keeps gaining on them."""
        self._gained_ns += gained_ns
        if self._gains and arrived_ns - self._gains[-1] < GAINS_APART_NS:
            self._gained_ns = 0
        elif self._gained_ns >= GAIN_NS:
            self._gains, self._gained_ns = [*self._gains, arrived_ns], 0
            self.by_arrival = len(self._gains) >= GAINS

    def _correct(self, delay_ns: int, arrived_ns: int, step_ns: int) -> int:
        """Return what to add to the next timestamps.

        Args:
            delay_ns: Locally elapsed time minus the timestamp of this frame, ns.
            arrived_ns: See `place`.
            step_ns: Time since the frame before, ns.
        """
        if self._least_delay_ns is None or delay_ns < self._least_delay_ns:
            self._least_delay_ns = delay_ns
        if arrived_ns - self._window_ns >= WINDOW_NS:
            self._correction_ns = self._least_delay_ns
            self._window_ns, self._least_delay_ns = arrived_ns, None
        most = int(SLEW * step_ns)
        now_ns = max(-most, min(self._correction_ns, most))
        self._correction_ns -= now_ns
        return now_ns
