"""Finds a rolling shutter, which nearly all phones, webcams and drones have.

The velocity of each keypoint is measured in the video, which leaves one unknown for the camera: the
duration of its `Readout`.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Callable

import numpy as np

from stages.pose._calibration.readout_fit import ReadoutStep

__all__ = ["RollingShutter"]

FOUND, IMPROVED = 0.03, 0.003
"""Shares of the squared residuals that a first duration must explain, and a later one. Measured
with a rolling shutter: 0.2 to 0.9 on rendered films, 0.06 and 0.12 on real clips. Without one:
0.003, and up to 0.026 with a slow zoom, something large that moves, or digital stabilization."""
SETTLED = 0.015
"""Relative change of the duration below which it stays."""
SHORTEST_S, LONGEST_S = 0.003, 0.08
"""Range of its magnitude. Squeezed pixels and a wrong principal point gave up to 2.6 ms. A camera
needs no longer than from one frame to the next."""


class RollingShutter:
    """The durations of the readouts of a stream; a shot begins with that of the one before."""

    def __init__(self) -> None:
        """Start with a global shutter."""
        self.changes: list[tuple[int, float]] = []
        """Each shot in which the duration was changed, ascending, and the new one."""

    def seconds(self, shot: int) -> float:
        """Return the duration in a shot; 0 for a global shutter."""
        count = bisect(self.changes, (shot, np.inf))
        return self.changes[count - 1][1] if count else 0.0

    def improve(self, shot: int, step_of: Callable[..., ReadoutStep]) -> bool:
        """Change the duration in a shot, if a `ReadoutFit.step` is significant; return if it is."""
        old, step = self.seconds(shot), step_of(duration=True)
        new = old + step.seconds if abs(old + step.seconds) >= SHORTEST_S else 0.0
        explained = step_of(duration=False).remaining - step.remaining
        significant = explained >= (IMPROVED if old else FOUND)
        if not (significant and abs(new - old) > SETTLED * abs(old) and abs(new) <= LONGEST_S):
            return False
        self.changes = sorted((dict(self.changes) | {shot: new}).items())
        return True

    def forget(self, shot: int) -> None:
        """Drop what only concerns earlier shots."""
        del self.changes[: max(bisect(self.changes, (shot, np.inf)) - 1, 0)]
