"""How a rolling shutter has moved the pixels of an image.

Its lines are exposed one after the other, so each point is shifted by its velocity in the image
times the delay of its line (Klein and Murray, ISMAR 2009). The pose of the image is that of its
middle line. Lines run along the longer side, also in a video that was turned upright.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

import cv2
import numpy as np

from pipeline.contract import Array, Keyframes

__all__ = ["Readout"]

INVERSIONS = 3
"""Number of fixed-point iterations; each reduces the error by the gradient of the shift."""


@dataclass(frozen=True, slots=True, eq=False)
class Readout:
    """The exposure of one image."""

    seconds: float
    """Time from the top or left line to the last; negative if that is exposed first."""
    velocity: Array
    """As in `Keyframes`, float32 [h, w, 2] px/s."""
    size: tuple[int, int]
    """Width and height of the image."""

    @classmethod
    def of(cls, keyframes: Keyframes, row: int, seconds: float) -> Self:
        """Return that of a keyframe, which must have a velocity."""
        assert keyframes.velocity is not None
        height, width = keyframes.images.shape[1:3]
        return cls(seconds, keyframes.velocity[row], (width, height))

    def shift(self, xy: Array) -> Array:
        """Return how far the pixels [N, 2] or [H, W, 2] of the recorded image were moved, px."""
        if not len(xy):
            return xy
        share = xy.astype(np.float32) / np.array(self.size, np.float32)
        cell = share * np.array(self.velocity.shape[1::-1], np.float32) - 0.5
        cell = cell.reshape(len(xy), -1, 2)
        velocity = cv2.remap(
            self.velocity, cell, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
        )
        delay_s = self.seconds * (share[..., int(self.size[0] >= self.size[1]), None] - 0.5)
        return delay_s * velocity.reshape(xy.shape)

    def corrected(self, xy: Array) -> Array:
        """Return where a global shutter would have recorded these pixels."""
        return xy - self.shift(xy)

    def recorded(self, xy: Array) -> Array:
        """Return the inverse of `corrected`."""
        found = xy
        for _ in range(INVERSIONS):
            found = xy + self.shift(found)
        return found
