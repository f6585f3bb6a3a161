"""Changes of brightness between two frames of a camera at rest: exposure, and flickering lamps.

A rolling shutter exposes each row at another time, so a lamp that flickers draws bands, which move
through the image. Optical flow would follow them. A tilt over nothing but level stripes looks the
same, and is removed too.
"""

from __future__ import annotations

import cv2
import numpy as np

from pipeline.contract import Array

__all__ = ["without_flicker"]

SAMPLES = 24, 48
"""Approximate numbers of the rows and columns that are compared."""
ROWS = 0.02
"""Share of the height over which the gain is smoothed."""
LEAST = 1.0
"""Median difference in gray levels below which nothing needs to be explained."""
EXPLAINED = 0.5
"""Share of the median difference that may remain. With a moving camera, nearly all of it does."""
WORST_ROW = 1.5
"""The same for any single row."""
WHITE = 245
"""Gray level from which a pixel counts as clipped, after compression."""
MOST = 1.5
"""Largest gain of a row, relative to that of the image: more is an object that fills the row."""
MOST_OVERALL = 2.0
"""Largest gain of the image: after more, as in a fade, few gray levels would be left."""


def without_flicker(first: Array, second: Array) -> tuple[Array, Array]:
    """Return two frames, uint8 [H, W], with the brightness of the first in every row.

    Frames of a camera that moves, and those whose brightness is steady, are returned themselves.
    """
    gain = _row_gain(first, second)
    if gain is None:
        return first, second
    # What is clipped in one frame may be any brighter in the other.
    white = WHITE * np.minimum(gain, 1)
    first, second = (np.minimum(one, white) for one in (first, second * gain + 0.5))
    return first.astype(np.uint8), second.astype(np.uint8)


def _row_gain(first: Array, second: Array) -> Array | None:
    """Return the factors [H, 1] that match the rows of `second` to those of `first`, as float32.

    Both are gray levels [H, W]. Returns None unless the factors explain how the frames differ.
    """
    down, across = (max(1, side // count) for side, count in zip(first.shape, SAMPLES, strict=True))
    a, b = (one[:, ::across].astype(np.float32) + 1 for one in (first, second))
    some, others = a[::down], b[::down]
    # By rows, since a gain explains any tilt over a smooth sky, but not over the ground.
    before = _median(np.abs(some - others)).mean()
    if before < LEAST:
        return None
    after = _median(np.abs(some - _median(some / others)[:, None] * others))
    if after.mean() >= EXPLAINED * before or after.max() >= WORST_ROW * before:
        return None
    gain = _median(a / b)
    usual = _median(gain)
    if not 1 / MOST_OVERALL < usual < MOST_OVERALL:
        return None
    gain = np.clip(gain, usual / MOST, usual * MOST)[:, None]
    return cv2.blur(gain, (1, 2 * int(ROWS * len(a) / 2) + 1))


def _median(values: Array) -> Array:
    """Return the upper median along the last axis, several times faster than `np.median`."""
    middle = values.shape[-1] // 2
    return np.partition(values, middle)[..., middle]
