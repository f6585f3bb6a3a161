"""The time between the exposures of adjacent frames, where timestamps do not give it.

A sensor exposes at a steady rate, but network cameras and recorders often stamp a frame when it
has been encoded or has arrived. Measured on two rendered films with a rolling shutter: timestamps
that are up to 12 ms off, or every tenth 28 ms late, leave the poses 2.4 to 6 times as far off.
"""

from __future__ import annotations

from collections.abc import Sequence

import numpy as np

__all__ = ["TIMES", "sensor_period_ns"]

TIMES = 33
"""Number of latest timestamps that are examined."""
STEADY = 4
"""Number of latest steps that are believed if they are equal, as after a change of the rate."""
ROUNDING = 0.07
"""Share of a period by which a regular step may be off: containers round to 1 ms, at 60 fps."""
PAUSE_NS = 300_000_000
"""Step from which the stream was interrupted."""


def sensor_period_ns(pts_ns: Sequence[int]) -> int | None:
    """Return the mean time between frames if their timestamps jitter; None if they are regular.

    Regular steps are multiples of the usual one: frames may be missing.

    Args:
        pts_ns: Timestamps of the latest frames, ascending.
    """
    steps = np.diff(pts_ns)
    steps = steps[steps < PAUSE_NS]
    if len(steps) < 2:
        return None
    periods = steps / max(np.quantile(steps, 0.5, method="lower"), 1)
    regular = np.abs(periods - np.maximum(np.rint(periods), 1)).max() <= ROUNDING
    steady = len(steps) >= STEADY and np.ptp(steps[-STEADY:]) <= ROUNDING * steps[-1]
    return None if regular or steady else max(round(steps.mean()), 1)
