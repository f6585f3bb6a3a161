"""Alignment of depth edges with color edges of the image.

Matching windows that contain a textured object and a plain background get the depth of the object,
which makes it grow by several pixels. Depth there is taken from the side whose colors resemble the
pixel's.
"""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

from stages._kernels.simd import (
    LANES,
    full,
    kernel,
    load,
    smallest,
    store,
    where,
)

__all__ = ["follow_colors", "near_rims"]

Map = npt.NDArray[np.float32]

JUMP = 0.08
"""Relative difference of inverse depth above which neighboring pixels are on two surfaces."""
RADIUS, STRIDE = 8, 4
"""Radius in px of the window whose colors are compared, and the step between its pixels."""
ALIKE = 30.0
"""Sum of the differences of red, green and blue at which a pixel has half weight."""


def follow_colors(near: Map, colors: npt.NDArray[np.uint8]) -> Map:
    """Return inverse depths [H, W], all known, with edges aligned to the RGB image [H, W, 3]."""
    window = np.ones((2 * RADIUS + 1, 2 * RADIUS + 1), np.uint8)
    beside = cv2.dilate(_jumps(near), window)
    middle = np.sqrt(cv2.erode(near, window) * cv2.dilate(near, window))
    out = np.empty_like(near)
    padded = np.zeros((4, len(near), near.shape[1] + 2 * RADIUS), np.float32)
    padded[..., RADIUS:-RADIUS] = near, *cv2.split(colors)
    _take_sides(padded, middle * beside, out)
    return cv2.medianBlur(out, 3)


def near_rims(near: Map, radius: int) -> npt.NDArray[np.bool_]:
    """Return the pixels [H, W] within `radius` px of the edge of a surface in front of another.

    Their windows contain both surfaces, so their depth may be that of the other one.
    """
    window = np.ones((2 * radius + 1, 2 * radius + 1), np.uint8)
    beside = cv2.dilate(_jumps(near), np.ones((2 * radius - 1, 2 * radius - 1), np.uint8))
    return (beside > 0) & (near * near > cv2.erode(near, window) * cv2.dilate(near, window))


def _jumps(near: Map) -> npt.NDArray[np.uint8]:
    """Return 1 where a neighboring pixel is much farther away."""
    return (cv2.erode(near, np.ones((3, 3), np.uint8)) < (1 - JUMP) * near).astype(np.uint8)


@kernel()
def _take_sides(pixels, middle, out):
    """Move pixels near an edge to its other side if more pixels of similar color are there.

    `pixels` [4, H, RADIUS + W + RADIUS] are inverse depth, red, green and blue, 0 in the margins.
    `middle` [H, W] is an inverse depth between the two sides, 0 where there is no edge.
    """
    rows, columns = middle.shape
    for y in range(rows):
        for x in range(0, columns, LANES):
            at, between = x + RADIUS, load(middle, y, x)
            near = load(pixels, 0, y, at)
            if smallest(0 - between) < 0:
                other_side = own_side = total = full(0)
                for v in range(max(y - RADIUS, 0), min(y + RADIUS + 1, rows), STRIDE):
                    for u in range(at - RADIUS, at + RADIUS + 1, STRIDE):
                        unlike, there = full(0), load(pixels, 0, v, u)
                        for channel in range(1, 4):
                            unlike += abs(
                                load(pixels, channel, v, u) - load(pixels, channel, y, at)
                            )
                        share = unlike * unlike * (1 / ALIKE**2)
                        weight = where(there > 0, 1 / (1 + share * share), 0)
                        across = where((there - between) * (near - between) < 0, weight, 0)
                        other_side, own_side = other_side + across, own_side + (weight - across)
                        total += across * there
                near = where(other_side > own_side, total / other_side, near)
            store(near, out, y, x)
