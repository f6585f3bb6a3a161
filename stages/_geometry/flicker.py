"""Changes of brightness between two frames of a camera at rest: exposure, and flickering lamps.

A rolling shutter exposes each row at another time, so a lamp that flickers draws bands, which move
through the image. Optical flow would follow them. A tilt over nothing but level stripes looks the
same, and is removed too.
"""

from __future__ import annotations

from collections.abc import Sequence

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
WHITE = 245
"""Gray level from which a pixel counts as clipped, after compression."""
MOST = 1.5
"""Largest gain of a row, relative to that of the image: more is an object that fills the row."""


def without_flicker(frames: Sequence[Array]) -> list[Array]:
    """Return consecutive frames, uint8 [H, W], with the brightness of the first in every row.

    Frames of a camera that moves, and those whose brightness is steady, are returned as they are.
    """
    matched, white = [frames[0]], None
    for frame in frames[1:]:
        gain = _row_gain(matched[-1], frame)
        if gain is None:
            matched.append(frame)
            continue
        matched.append(np.minimum(frame * gain + 0.5, 255).astype(np.uint8))
        white = np.minimum(WHITE * gain, WHITE if white is None else white)
    if white is None:
        return matched
    # What is clipped in one frame may be any brighter in the others.
    return [np.minimum(frame, white.astype(np.uint8)) for frame in matched]


def _row_gain(first: Array, second: Array) -> Array | None:
    """Return the factors [H, 1] that match the rows of `second` to those of `first`, as float32.

    Both are gray levels [H, W]. Returns None unless the factors explain how the frames differ.
    """
    down, across = (max(1, side // count) for side, count in zip(first.shape, SAMPLES, strict=True))
    a, b = (one[:, ::across].astype(np.float32) + 1 for one in (first, second))
    some, others = a[::down], b[::down]
    before = _median(np.abs(some - others).ravel())
    if before < LEAST:
        return None
    after = _median(np.abs(some - _median(some / others)[:, None] * others).ravel())
    if after >= EXPLAINED * before:
        return None
    gain = _median(a / b)
    usual = _median(gain)
    gain = np.clip(gain, usual / MOST, usual * MOST)[:, None]
    return cv2.blur(gain, (1, 2 * int(ROWS * len(a) / 2) + 1))


def _median(values: Array) -> Array:
    """Return the upper median along the last axis, several times faster than `np.median`."""
    middle = values.shape[-1] // 2
    return np.partition(values, middle)[..., middle]
