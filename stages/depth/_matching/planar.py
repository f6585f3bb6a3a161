"""Piecewise planar smoothing of inverse depth.

The inverse depth of a plane is linear in the image, however steeply the plane recedes. So a plane
is fitted to the window around every pixel, and each pixel takes its value from the best of nine
windows that contain it: at a depth edge, that is one on its own side (Kuwahara et al. 1976, with
planes instead of means).
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from stages._kernels.simd import (
    LANES,
    full,
    kernel,
    load,
    ramp,
    store,
    where,
)

__all__ = ["smooth_planes"]

Map = npt.NDArray[np.float32]

APART = 1e-4
"""Penalty on the squared relative error of a window, per squared step from the pixel: where the
sweep left stairs of 1 % on a slope, planes of constant depth would fit each stair perfectly."""
OWN = 0.1
"""Weight of the squared relative change that a window's plane makes at the pixel."""


def smooth_planes(near: Map, weight: Map, radius: int) -> Map:
    """Return inverse depths [H, W], all known, smoothed over windows of `radius` px.

    `weight` float32 [H, W], above 0, is the information of each pixel.
    """
    rows, columns = near.shape
    # Windows whose center is outside the image have an infinite error.
    planes = np.full((rows, 4, columns + 2 * radius), np.inf, np.float32)
    _fit(near, weight, radius, planes)
    out = np.empty_like(near)
    _choose(near, planes, radius, out)
    return out


@kernel()
def _sum_columns(near, weight, y, radius, sums):
    """Fill `sums` [6, radius + W + radius] with the weighted moments of the rows around row y."""
    rows, columns = near.shape
    for x in range(0, columns, LANES):
        total = v = vv = w = vw = ww = full(0)
        for row in range(max(y - radius, 0), min(y + radius + 1, rows)):
            one, value, down = load(weight, row, x), load(near, row, x), full(row - y)
            total, v, vv = total + one, v + one * down, vv + one * down * down
            w, vw, ww = w + one * value, vw + one * value * down, ww + one * value * value
        for k, moment in enumerate((total, v, vv, w, vw, ww)):
            store(moment, sums, k, x + radius)


@kernel()
def _fit(near, weight, radius, planes):
    """Fit a plane to each window, in coordinates u, v from its center; w is the inverse depth.

    Fills `planes` [H, 4, radius + W + radius]: value at the center, slopes, squared relative error.
    """
    rows, columns = near.shape
    sums = np.zeros((6, columns + 2 * radius), np.float32)
    for y in range(rows):
        _sum_columns(near, weight, y, radius, sums)
        for x in range(0, columns, LANES):
            total = u = v = w = uu = uv = vv = uw = vw = ww = full(0)
            right = full(-radius)
            for at in range(x, x + 2 * radius + 1):
                one, its_v, its_w = load(sums, 0, at), load(sums, 1, at), load(sums, 3, at)
                total, u, uu = total + one, u + one * right, uu + one * right * right
                v, uv, w, uw = v + its_v, uv + its_v * right, w + its_w, uw + its_w * right
                vv, vw, ww = vv + load(sums, 2, at), vw + load(sums, 4, at), ww + load(sums, 5, at)
                right += 1
            share = 1 / total
            u, v, w = u * share, v * share, w * share
            # A pixel's own width keeps windows solvable in which one row or column has all weight.
            uu, vv = uu * share - u * u + 0.5, vv * share - v * v + 0.5
            uv, uw, vw = uv * share - u * v, uw * share - u * w, vw * share - v * w
            inverse = 1 / (uu * vv - uv * uv)
            across, down = (vv * uw - uv * vw) * inverse, (uu * vw - uv * uw) * inverse
            error = max(ww * share - w * w - across * uw - down * vw, 0) / (w * w)
            store(w - across * u - down * v, planes, y, 0, x + radius)
            store(across, planes, y, 1, x + radius)
            store(down, planes, y, 2, x + radius)
            store(where(ramp(x) < columns, error, np.inf), planes, y, 3, x + radius)


@kernel()
def _choose(near, planes, radius, out):
    """Fill `out` [H, W] from the best of the windows centered 0 or `radius` px away."""
    rows, columns = near.shape
    for y in range(rows):
        for x in range(0, columns, LANES):
            best, least = load(near, y, x), full(np.inf)
            depth = 1 / best
            for i in range(-1, 2):
                row = y + i * radius
                if row < 0 or row >= rows:
                    continue
                for j in range(-1, 2):
                    at = x + (j + 1) * radius
                    slope = j * load(planes, row, 1, at) + i * load(planes, row, 2, at)
                    value = load(planes, row, 0, at) - radius * slope
                    change = value * depth - 1
                    error = load(planes, row, 3, at) + APART * (i * i + j * j)
                    error += OWN * change * change
                    better = (value > 0) & (error < least)
                    best, least = where(better, value, best), where(better, error, least)
            store(best, out, y, x)
