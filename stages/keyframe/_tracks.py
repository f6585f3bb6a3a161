"""Tracking of a frame's points through the flow of the frames after it."""

from __future__ import annotations

import numpy as np

from pipeline.contract import Array

__all__ = ["PointTracks"]

LEAST_CONFIDENCE = 0.3
"""Minimum flow confidence at a tracked point; below it, the point counts as occluded or lost."""
OUTER = 0.1
"""Share of the points at either end of a range that may be mistracked, or move by themselves."""


class PointTracks:
    """A grid of points on one frame, tracked by chaining flow."""

    def __init__(
        self, height: int, width: int, fixed: Array | None = None, across: int = 24
    ) -> None:
        """Place the grid on a frame, except where it is `fixed`, bool [H, W], to the image."""
        spacing = max(width, height) / across
        u = np.arange(spacing / 2, width, spacing)
        v = np.arange(spacing / 2, height, spacing)
        self.start = np.stack(np.meshgrid(u, v), axis=-1).reshape(-1, 2).astype(np.float32)
        """Initial positions, float32 [N, 2] px, pixel centers at 0.5."""
        if fixed is not None:
            column, row = self.start.astype(np.int64).T
            free = ~fixed[row, column]
            self.start = self.start[free] if free.any() else self.start
        self.now = self.start.copy()
        self.alive = np.ones(len(self.start), bool)

    def follow(self, flow: Array, confidence: Array) -> None:
        """Advance by one frame with its flow [H, W, 2] px and confidence [H, W]."""
        height, width = confidence.shape
        u, v = self.now.T
        inside = (u >= 0) & (u < width) & (v >= 0) & (v < height)
        column = np.clip(u, 0, width - 1).astype(np.int64)
        row = np.clip(v, 0, height - 1).astype(np.int64)
        step = flow[row, column]
        known = inside & (confidence[row, column] >= LEAST_CONFIDENCE) & np.isfinite(step).all(1)
        self.alive &= known
        self.now[self.alive] += step[self.alive]

    def snapshot(self) -> dict[str, Array]:
        """Return the positions as plain data."""
        return {"start": self.start, "now": self.now.copy(), "alive": self.alive.copy()}

    def restore(self, state: dict[str, Array]) -> None:
        """Continue from a snapshot of tracks on a frame of the same size."""
        self.start = state["start"]
        self.now, self.alive = state["now"].copy(), state["alive"].copy()

    def lose_all(self) -> None:
        """Mark all points as lost: the next frame is unrelated to this one."""
        self.alive[:] = False

    @property
    def share(self) -> float:
        """Share of the points that are still tracked."""
        return float(self.alive.mean())

    @property
    def displacement_px(self) -> float:
        """Median distance of tracked points from their start; 0 if there are none."""
        if not self.alive.any():
            return 0.0
        moved = self.now[self.alive] - self.start[self.alive]
        return float(np.median(np.linalg.norm(moved, axis=1)))

    @property
    def spread_px(self) -> float:
        """Distance by which tracked points have moved against each other; 0 if there are none.

        It is the range of their motion along the axis where that is larger, without `OUTER` points.
        """
        if not self.alive.any():
            return 0.0
        low, high = np.quantile((self.now - self.start)[self.alive], (OUTER, 1 - OUTER), axis=0)
        return float(np.max(high - low))
