"""Which keyframes of a long stream were dropped without ever being part of a place."""

from __future__ import annotations

from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from stages.pose._places.splitting import FEWEST

__all__ = ["Coverage"]

LISTED = 6
"""Number of gaps whose times are kept."""


class Coverage:
    """The gaps in what was passed on. Those among the last keyframes are found at the end."""

    def __init__(self) -> None:
        """Start without keyframes."""
        self._pts_ns: Array = np.zeros(0, np.int64)
        self._covered_ns: Array = np.zeros(0, np.int64)
        self._gaps: list[str] = []
        self._count = 0
        self._names: list[str] = []
        self.left_out: list[str] = []
        """Names of the images that were dropped without a pose, and are too few for a gap."""
        self.has_dropped = False

    @property
    def gaps(self) -> str:
        """Times of the gaps; empty if there are none."""
        more = self._count - len(self._gaps)
        return ", ".join([*self._gaps, *([f"{more} more"] if more else [])])

    def update(self, keyframes: Keyframes) -> None:
        """Take the keyframes of the next state, and note the gaps among those that were dropped."""
        dropped = self._pts_ns[self._pts_ns < keyframes.pts_ns[0]]
        missing = np.flatnonzero(~self.covered(dropped))
        for gap in np.split(missing, np.flatnonzero(np.diff(missing) > 1) + 1):
            if len(gap) >= FEWEST:
                self._add(dropped[gap[0]] / 1e9, dropped[gap[-1]] / 1e9)
            elif self._names:
                self.left_out += [self._names[row] for row in gap]
        self.has_dropped |= len(dropped) > 0
        if len(dropped) == len(self._pts_ns) > 0:
            # The poses were so far behind that the states in between were replaced.
            self._add(dropped[-1] / 1e9, keyframes.pts_ns[0] / 1e9)
        self._pts_ns, self._names = keyframes.pts_ns.copy(), list(keyframes.names)
        self._covered_ns = np.intersect1d(self._covered_ns, self._pts_ns)

    def cover(self, pts_ns: Array) -> None:
        """Note that the keyframes of these times were passed on."""
        self._covered_ns = np.union1d(self._covered_ns, pts_ns)

    def covered(self, pts_ns: Array) -> Array:
        """Return which keyframes of these times were passed on, bool [K]."""
        return np.isin(pts_ns, self._covered_ns)

    def snapshot(self) -> list[Any]:
        """Return the state as plain data."""
        reported = [self._gaps, self._count, self.left_out, self.has_dropped]
        return [self._pts_ns, self._covered_ns, self._names, *reported]

    def restore(self, state: list[Any]) -> None:
        """Continue from a snapshot."""
        self._pts_ns, self._covered_ns, self._names, *reported = state
        self._gaps, self._count, self.left_out, self.has_dropped = reported

    def _add(self, start_s: float, end_s: float) -> None:
        self._count += 1
        self._gaps = [*self._gaps, f"{start_s:.1f}-{end_s:.1f} s"][:LISTED]
