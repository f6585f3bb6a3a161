"""Choice among a few depth maps of a view, pixel by pixel, by how well the images match on them.

Windows that contain two surfaces turn the edge between them into a ramp, and thin parts vanish in
it. The largest and the smallest depth nearby are those of the two surfaces. Each is compared with
the neighbors at single pixels, and the differences are averaged over pixels of similar color
(adaptive support weights: Yoon and Kweon 2006).
"""

from __future__ import annotations

from collections.abc import Sequence

import cv2
import numpy as np
import numpy.typing as npt

from stages._kernels.simd import LANES, full, kernel, load, store, where
from stages.depth._matching.refine import warp
from stages.depth._matching.rig import Rig

__all__ = ["best_matching", "sides_of_edges"]

Map = npt.NDArray[np.float32]

LARGEST = 10.0
"""Limit on the difference of two pixels, in gray levels: an occlusion costs no more."""
UNSEEN, UNSEEN_WEIGHT = LARGEST / 2, 0.5
"""Difference that is assumed without a neighbor, and its weight beside those of neighbors."""
MARGIN = 0.2
"""Mean difference, in gray levels, by which a map must be better than the first one."""
RADIUS = 2
"""Radius in px of the window over which differences are averaged."""
ALIKE = 15.0
"""Sum of the differences of red, green and blue at which a pixel has half weight."""
EXPOSURE_PX, MOST_EXPOSURE = 31, 40.0
"""Side of the window over which two images differ by their exposure, and the largest difference
that counts for it, in gray levels."""


def sides_of_edges(near: Map, radius: int) -> list[Map]:
    """Return the smallest and the largest inverse depths [H, W] within `radius` px."""
    window = np.ones((2 * radius + 1, 2 * radius + 1), np.uint8)
    return [cv2.erode(near, window), cv2.dilate(near, window)]


def best_matching(
    rig: Rig,
    i: int,
    neighbors: list[int],
    maps: Sequence[Map],
    gray: list[Map],
    colors: npt.NDArray[np.uint8],
    scale: float,
) -> Map:
    """Return the inverse depths [H, W] of view i, each from the map that matches best there.

    Args:
        rig: Cameras for images of full size.
        i: Index of the view.
        neighbors: Views to compare it with.
        maps: float32 [H, W] each: inverse depths. The first one stays unless another is better.
        gray: float32 [H, W] image of every view.
        colors: uint8 [H, W, 3]: image of view i.
        scale: Size of these images relative to the full ones.
    """
    rows, columns = maps[0].shape
    sums = np.empty((len(maps), 2, rows, columns), np.float32)
    sums[:, 0], sums[:, 1] = UNSEEN_WEIGHT * UNSEEN, UNSEEN_WEIGHT
    warped = np.empty((rows, 4, columns), np.float32)
    for j in neighbors:
        A, b = (x.astype(np.float32) for x in rig.relative(i, j, scale))
        warp(gray[i], gray[j], A, b, maps[0], warped)
        exposure = _exposure(warped)
        _add_differences(warped, exposure, sums[0])
        for near, own in zip(maps[1:], sums[1:], strict=True):
            warp(gray[i], gray[j], A, b, near, warped)
            _add_differences(warped, exposure, own)
    padded = np.empty((3 + len(maps), rows + 2 * RADIUS, columns + 2 * RADIUS), np.float32)
    for values, out in zip([*cv2.split(colors), *(sums[:, 0] / sums[:, 1])], padded, strict=True):
        out[:] = cv2.copyMakeBorder(values, *[RADIUS] * 4, cv2.BORDER_REPLICATE)
    best = np.empty_like(maps[0])
    _choose(padded, np.stack(maps), best)
    return best


def _exposure(warped: Map) -> Map:
    """Return the smooth part [H, W] of the differences of a warped view, from every other pixel."""
    rows, _, columns = warped.shape
    some = np.clip(warped[::2, :2, ::2], -MOST_EXPOSURE, MOST_EXPOSURE)
    inside, difference = (cv2.blur(some[:, k], [EXPOSURE_PX // 2] * 2) for k in range(2))
    return cv2.resize(difference / (inside + 1e-3), (columns, rows))


@kernel()
def _add_differences(warped, exposure, sums):
    """Add the differences of a warped view [H, 4, W] to their sum and count, [2, H, W]."""
    rows, columns = exposure.shape
    for y in range(rows):
        for x in range(0, columns, LANES):
            inside = load(warped, y, 0, x)
            difference = min(abs(load(warped, y, 1, x) - load(exposure, y, x)), LARGEST)
            store(load(sums, 0, y, x) + inside * difference, sums, 0, y, x)
            store(load(sums, 1, y, x) + inside, sums, 1, y, x)


@kernel()
def _choose(padded, maps, out):
    """Fill `out` [H, W] from the `maps` [N, H, W] with the lowest weighted differences.

    `padded` are red, green, blue and the differences of each map, with a margin of `RADIUS`.
    """
    count, rows, columns = maps.shape
    side = 2 * RADIUS + 1
    weights = np.empty((side, side, LANES), np.float32)
    for y in range(rows):
        for x in range(0, columns, LANES):
            total = full(0)
            for v in range(side):
                for u in range(side):
                    unlike = full(0)
                    for channel in range(3):
                        here = load(padded, channel, y + RADIUS, x + RADIUS)
                        unlike += abs(load(padded, channel, y + v, x + u) - here)
                    weight = ALIKE**2 / (ALIKE**2 + unlike * unlike)
                    store(weight, weights, v, u, 0)
                    total += weight
            best, least = full(0), full(np.inf)
            for n in range(count):
                cost = total * (MARGIN if n else 0.0)
                for v in range(side):
                    for u in range(side):
                        cost += load(weights, v, u, 0) * load(padded, 3 + n, y + v, x + u)
                best, least = where(cost < least, load(maps, n, y, x), best), min(cost, least)
            store(best, out, y, x)
