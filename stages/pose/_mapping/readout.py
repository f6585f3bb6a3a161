"""How a rolling shutter and a stabilizer have moved the pixels of an image.

The lines are exposed one after the other, so each point is shifted by its velocity in the image
times the delay of its line (Klein and Murray, ISMAR 2009). The pose of the image is that of its
middle line. Lines run along the longer side, also in a video that was turned upright. A stabilizer
shifts all points by the same offset.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

import cv2
import numpy as np

from pipeline.contract import Array, Keyframes

__all__ = ["NO_OFFSET", "Readout"]

NO_OFFSET = 0.0, 0.0
INVERSIONS = 3
"""Number of fixed-point iterations; each reduces the error by the gradient of the shift."""


@dataclass(frozen=True, slots=True, eq=False)
class Readout:
    """The exposure of one image."""

    seconds: float
    """Time from the top or left line to the last; negative if that is exposed first."""
    velocity: Array | None
    """As in `Keyframes`, float32 [h, w, 2] px/s; without it, the duration has no effect."""
    size: tuple[int, int]
    """Width and height of the image."""
    offset_px: tuple[float, float] = NO_OFFSET
    """Shift by a stabilizer, to the right and down."""

    @classmethod
    def of(
        cls, keyframes: Keyframes, row: int, seconds: float, offset_px: tuple[float, float]
    ) -> Self:
        """Return that of a keyframe."""
        height, width = keyframes.images.shape[1:3]
        velocity = None if keyframes.velocity is None else keyframes.velocity[row]
        return cls(seconds, velocity, (width, height), offset_px)

    @property
    def key(self) -> tuple[float, ...]:
        """What differs between two estimates for the same image."""
        return self.seconds, *self.offset_px

    @property
    def moves_pixels(self) -> bool:
        """Whether the image needs a correction."""
        return any(self.key)

    def shift(self, xy: Array) -> Array:
        """Return how far the pixels [N, 2] or [H, W, 2] of the recorded image were moved, px."""
        offset = np.array(self.offset_px, np.float32)
        if self.velocity is None or not (self.seconds and len(xy)):
            return np.broadcast_to(offset, xy.shape)
        share = xy.astype(np.float32) / np.array(self.size, np.float32)
        cell = share * np.array(self.velocity.shape[1::-1], np.float32) - 0.5
        cell = cell.reshape(len(xy), -1, 2)
        velocity = cv2.remap(
            self.velocity, cell, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
        )
        delay_s = self.seconds * (share[..., int(self.size[0] >= self.size[1]), None] - 0.5)
        return delay_s * velocity.reshape(xy.shape) + offset

    def corrected(self, xy: Array) -> Array:
        """Return where a global shutter without a stabilizer would have recorded these pixels."""
        return xy - self.shift(xy)

    def recorded(self, xy: Array) -> Array:
        """Return the inverse of `corrected`."""
        found = xy
        for _ in range(INVERSIONS):
            found = xy + self.shift(found)
        return found
