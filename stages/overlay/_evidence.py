"""Evidence for image details that stay in place while the scene moves past them.

The gradients of fixed details add up from frame to frame, those of the scene average out (the
watermark estimate of Dekel et al., CVPR 2017, eq. 3, as a running mean). Only details finer than a
few steps count: shading looks the same wherever it moves. An edge along which the scene moves stays
as well, such as lane markings ahead of a car, so the part of the gradient along the motion is
recorded separately.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np

from pipeline.contract import Array

__all__ = ["ALWAYS", "Details", "Evidence"]

KEEP = 0.95
"""Share of the evidence that remains after a step: it covers about the last 20."""
COMPLETE = 0.5
"""Share of the largest possible evidence from which new steps change little."""
HALF = 3.0
"""Gradient in gray levels per pixel that counts half: contrast must not outweigh constancy."""
FINE = 9
"""Side of the window whose mean gradient is treated as shading, px."""
STEEPEST = 4.0
"""Largest gradient that may be shading, gray levels per pixel."""
DARK = 16
"""Gray level up to which a pixel counts as dark."""
LIT, LIT_SHARE = 2 * DARK, 0.3
"""Gray level and share of its pixels above which a black region is lit; subtitles cover less."""
ALWAYS = 0.97
"""Minimum share of the steps in which a pixel of a black region is dark."""
AGREED = 0.7
"""Minimum share of the steps in which one motion explains the image. Measured: 0.27 for cars in
front of a static camera, at least 0.98 for moving cameras."""
ALIKE = 0.5
"""Minimum agreement of an overlay with the first frame of the next shot; 1 for identical images."""


SUMS = ("x", "y", "amount", "across", "steps", "dark")
"""Names of the arrays of `Evidence`."""


@dataclass(frozen=True, slots=True, eq=False)
class Details:
    """Gradients of one frame at the working size."""

    gray: Array
    """Luma, uint8 [h, w]."""
    x: Array
    """Horizontal gradient without shading, float32 [h, w], gray levels per pixel; `y`: vertical."""
    y: Array
    strength: Array
    """Length of the gradient (x, y), float32 [h, w]."""

    @classmethod
    def of(cls, image: Array, size: tuple[int, int]) -> Details:
        """Compute the details of an RGB frame, uint8 [H, W, 3], at a size (width, height)."""
        gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
        if gray.shape[::-1] != size:
            gray = cv2.resize(gray, size, interpolation=cv2.INTER_AREA)
        dx = cv2.Sobel(gray, cv2.CV_32F, 1, 0, scale=1 / 8)
        dy = cv2.Sobel(gray, cv2.CV_32F, 0, 1, scale=1 / 8)
        for slope in (dx, dy):
            # Clipped, since a sharp edge would otherwise affect all its surroundings.
            slope -= cv2.blur(np.clip(slope, -STEEPEST, STEEPEST), (FINE, FINE))
        return cls(gray, dx, dy, cv2.magnitude(dx, dy))


@dataclass(slots=True, eq=False)
class Evidence:
    """Decaying sums over the last steps; the arrays are float32 [h, w]."""

    x: Array
    """Sum of signed gradients (with `y`), which add up for fixed details."""
    y: Array
    amount: Array
    """Sum of gradient lengths; equal to the length of (x, y) if nothing changes."""
    across: Array
    """Sum of the constant gradient's component along the scene motion: a level horizon that stays
    in place during a pan is no evidence."""
    steps: Array
    """Number of steps in which the scene moved at a pixel."""
    dark: Array
    """Number of steps in which a pixel was dark."""
    count: float = 0.0
    """Number of steps."""
    agreed: float = 0.0
    """Number of steps, of those in `tried`, in which one motion explained most of the image."""
    tried: float = 0.0

    @classmethod
    def none(cls, height: int, width: int) -> Evidence:
        """Return empty evidence."""
        return cls(*(np.zeros((height, width), np.float32) for _ in range(6)))

    @property
    def sums(self) -> tuple[Array, ...]:
        """All arrays, in the order of `SUMS`."""
        return tuple(getattr(self, name) for name in SUMS)

    def step(self, agreed: bool) -> None:
        """Record whether the image moved as a whole in a step."""
        self.agreed = KEEP * self.agreed + agreed
        self.tried = KEEP * self.tried + 1

    @property
    def complete(self) -> bool:
        """Whether the evidence covers as many steps as it can."""
        return self.count >= COMPLETE / (1 - KEEP)

    @property
    def camera_moves(self) -> bool:
        """Whether the camera moves, and not only objects in front of a static one."""
        return self.agreed >= AGREED * self.tried

    @property
    def black(self) -> Array:
        """Pixels that were dark in nearly all steps, bool [h, w]."""
        return self.dark >= ALWAYS * max(self.count, 1)

    def without_lit(self, mask: Array, black: Array, images: Array) -> Array:
        """Return a mask without black regions that are lit now, and forget their darkness.

        What is still black stays, such as a bar above the sky.

        Args:
            mask: bool [h, w].
            black: Its pixels that were black, bool [h, w].
            images: A clip, uint8 [T, H, W, 3]; a flash in one frame does not count.
        """
        size = mask.shape[::-1]
        ends = (cv2.resize(images[t], size, interpolation=cv2.INTER_NEAREST) for t in (0, -1))
        gray = np.minimum(*(cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in ends))
        count, region = cv2.connectedComponents(mask.astype(np.uint8))
        lit = np.bincount(region[black & (gray > LIT)], minlength=count)
        gone = mask & (lit > LIT_SHARE * np.bincount(region.ravel()))[region] & (gray > DARK)
        if not gone.any():
            return mask
        self.dark = np.where(gone, np.float32(0), self.dark)
        return mask & ~gone

    def add(self, details: Details, motion: Array, length: float) -> None:
        """Add the frame at the end of a step, with the motion returned by `scene_motion`."""
        height, width = details.gray.shape
        u = np.arange(width, dtype=np.float32) + 0.5
        v = np.arange(height, dtype=np.float32)[:, None] + 0.5
        a, b, c = motion.astype(np.float32) / np.float32(length)
        right, down = (a[0] + b[0] * u) + c[0] * v, (a[1] + b[1] * u) + c[1] * v
        size = cv2.magnitude(right, down) + np.float32(1e-6)
        moved = cv2.min(size, 1.0)
        weight = moved / (details.strength + np.float32(HALF))
        self._accumulate("x", details.x * weight)
        self._accumulate("y", details.y * weight)
        self._accumulate("amount", details.strength * weight)
        self._accumulate("steps", moved)
        right *= self.x
        down *= self.y
        right += down
        size *= cv2.max(self.steps, 1e-6)
        self._accumulate("across", np.abs(right) * (moved / size))
        self._accumulate("dark", (details.gray <= DARK).astype(np.float32))
        self.count = KEEP * self.count + 1

    def _accumulate(self, name: str, news: Array) -> None:
        """Add to a decaying sum; the previous array is kept, since snapshots refer to it."""
        setattr(self, name, cv2.scaleAdd(getattr(self, name), KEEP, news))

    def cut(self, mask: Array, details: Details) -> Array:
        """Start a new shot with a frame; return the part of `mask` that is also visible in it.

        All other evidence is dropped.
        """
        kept = self._shown(mask, details) if mask.any() else mask
        for name in ("x", "y", "amount", "across", "steps"):
            setattr(self, name, np.where(kept, getattr(self, name), np.float32(0)))
        self.dark = np.zeros_like(self.dark)
        self.count = self.agreed = self.tried = 0.0
        return kept

    def _shown(self, mask: Array, details: Details) -> Array:
        """Return the regions of a mask that look the same in a frame as before."""
        count, region = cv2.connectedComponents(mask.astype(np.uint8))
        lit = details.gray > DARK
        black = self.black
        alike = details.x * self.x + details.y * self.y
        alike /= details.strength + np.float32(0.5)
        alike = np.where(black, self.dark * ~lit, alike)
        weight = np.where(black, self.dark, cv2.magnitude(self.x, self.y))
        labels = region.ravel()
        found, most = (np.bincount(labels, a.ravel(), count) for a in (alike, weight))
        # Bars have no details, and after a very short shot there is no evidence yet.
        bars = np.bincount(labels, lit.ravel(), count) <= (1 - ALWAYS) * np.bincount(labels)
        held = np.where(most > 0, found > ALIKE * most, bars)
        held[0] = False
        return held[region]

    def snapshot(self) -> dict[str, Any]:
        """Return the evidence as plain data."""
        counts = [self.count, self.agreed, self.tried]
        for array in self.sums:
            array.flags.writeable = False
        return {"sums": list(self.sums), "counts": counts}

    @classmethod
    def restored(cls, state: dict[str, Any]) -> Evidence:
        """Return the evidence of a snapshot."""
        return cls(*state["sums"], *state["counts"])
