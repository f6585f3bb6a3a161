"""Photometric refinement of inverse depth over all neighbors jointly.

Each neighbor is warped to the view through the current inverse depths. The remaining difference is
linear in a small relative change of depth, so a least-squares step over a window and all neighbors
gives that change (Lucas and Kanade 1981, along the epipolar lines). A neighbor whose window does
not match, because of occlusion or motion, is ignored there. The same sums give the uncertainty of
the depth.
"""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

from stages._kernels.simd import (
    LANES,
    bilinear,
    full,
    kernel,
    load,
    ramp,
    store,
    where,
)
from stages.depth._matching.rig import Rig

__all__ = ["SUPPORT", "expected_error", "refine", "trust", "warp"]

Map = npt.NDArray[np.float32]

NOISE = 2.0
"""Standard deviation of a pixel's noise, in gray levels."""
WORST = 0.5
"""Maximum squared difference of two windows, their means removed, at which a neighbor counts, as a
share of the sum of their variances; 0 for equal windows, 1 for unrelated ones."""
MOST_CHANGE = 0.2
"""Maximum relative change of a depth in one step: with a short baseline, 1 px is too much."""
LEAST_INSIDE = 0.4
"""Minimum share of a window that must be inside the neighbor's image."""
SLOPES, INFORMATION, STEEPNESS, SUPPORT = range(4)
"""Rows of the evidence [4, H, W] of a view, sums over its neighbors: gradient times difference and
squared gradient over the window (gray levels per relative change of depth), squared motion (px per
relative change), and the neighbors' weights, each 0 to 1."""


def refine(
    rig: Rig, i: int, neighbors: list[int], near: Map, gray: list[Map], scale: float, radius: int
) -> tuple[Map, Map]:
    """Return the inverse depths of view i after one step, and the evidence [4, H, W] for them.

    Args:
        rig: Cameras for images of full size.
        i: Index of the view.
        neighbors: Views to compare it with.
        near: float32 [H, W]: current inverse depths, 0 unknown.
        gray: float32 [H, W] image of every view.
        scale: Size of these images relative to the full ones.
        radius: Radius of the square window, px.
    """
    image = gray[i]
    side = 2 * radius + 1
    mean = cv2.blur(image, (side, side))
    spread = np.maximum(cv2.blur(image * image, (side, side)) - mean * mean, 0)
    evidence = np.zeros((4, *near.shape), np.float32)
    warped = np.empty((len(near), 4, near.shape[1]), np.float32)
    for j in neighbors:
        A, b = (x.astype(np.float32) for x in rig.relative(i, j, scale))
        warp(image, gray[j], A, b, near, warped)
        _compare(warped, spread, radius, evidence)
    out = np.empty_like(near)
    _step(near, evidence, out)
    return out, evidence


def expected_error(evidence: Map) -> Map:
    """Return the standard deviation [H, W] of the depth, as a share of it; inf without evidence."""
    out = np.full(evidence.shape[1:], np.inf, np.float32)
    information = evidence[INFORMATION]
    return np.divide(NOISE, np.sqrt(information), out=out, where=information > 0)


def trust(evidence: Map) -> Map:
    """Return the weight [H, W], above 0, of each depth in a surface fit.

    It is the information plus a small prior, which keeps the sweep's estimate without evidence.
    """
    return evidence[INFORMATION] + np.float32(0.1 * NOISE**2) * evidence[STEEPNESS] + 1e-3


@kernel()
def warp(image, other, A, b, near, out):
    """Compare the view with another one, warped to it through the inverse depths `near`.

    Fills `out` [H, 4, W]: 1 inside the other image, difference, gradient, and the squared motion in
    px per relative change of depth; all 0 outside.
    """
    rows, columns = image.shape
    ax, ay, az, bx, by, bz = A[0, 0], A[1, 0], A[2, 0], b[0], b[1], b[2]
    for y in range(rows):
        v = y + 0.5
        x0, y0, z0 = A[0, 1] * v + A[0, 2], A[1, 1] * v + A[1, 2], A[2, 1] * v + A[2, 2]
        for x in range(0, columns, LANES):
            u, w = ramp(x + 0.5), load(near, y, x)
            qz = az * u + z0 + w * bz
            shrink = 1 / qz
            qx, qy = (ax * u + x0 + w * bx) * shrink, (ay * u + y0 + w * by) * shrink
            store(where((qz > 1e-6) & (w > 0), qx - 0.5, -1), out, y, 0, x)
            store(qy - 0.5, out, y, 1, x)
            store((bx - qx * bz) * shrink * w, out, y, 2, x)
            store((by - qy * bz) * shrink * w, out, y, 3, x)
        # In a loop of their own, the loads do not wait for the divisions.
        for x in range(0, columns, LANES):
            qx, qy = load(out, y, 0, x), load(out, y, 1, x)
            sx, sy = load(out, y, 2, x), load(out, y, 3, x)
            seen = (min(qx, qy) >= 0) & (qx <= columns - 1.001) & (qy <= rows - 1.001)
            value, by_x, by_y = bilinear(other, qx, qy)
            store(where(seen, 1, 0), out, y, 0, x)
            store(where(seen, load(image, y, x) - value, 0), out, y, 1, x)
            store(where(seen, by_x * sx + by_y * sy, 0), out, y, 2, x)
            store(where(seen, sx * sx + sy * sy, 0), out, y, 3, x)


@kernel()
def _add_row(warped, sign, radius, sums):
    """Add a warped row [4, W] to the sums [6, radius + W + radius], or subtract it."""
    for x in range(0, warped.shape[1], LANES):
        inside, difference, gradient = load(warped, 0, x), load(warped, 1, x), load(warped, 2, x)
        at = x + radius
        store(load(sums, 0, at) + sign * inside, sums, 0, at)
        store(load(sums, 1, at) + sign * difference, sums, 1, at)
        store(load(sums, 2, at) + sign * gradient, sums, 2, at)
        store(load(sums, 3, at) + sign * difference * difference, sums, 3, at)
        store(load(sums, 4, at) + sign * difference * gradient, sums, 4, at)
        store(load(sums, 5, at) + sign * gradient * gradient, sums, 5, at)


@kernel()
def _compare(warped, spread, radius, evidence):
    """Add one neighbor to the evidence; `spread` [H, W] is the variance of the image's windows.

    The sums over the rows of a window are updated from one row to the next.
    """
    rows, columns = spread.shape
    side = 2 * radius + 1
    sums = np.zeros((6, columns + 2 * radius), np.float32)
    for y in range(-radius, rows):
        if y + radius < rows:
            _add_row(warped[y + radius], 1.0, radius, sums)
        if y > radius:
            _add_row(warped[y - radius - 1], -1.0, radius, sums)
        if y < 0:
            continue
        for x in range(0, columns, LANES):
            count = difference = gradient = squares = slopes = information = full(0)
            for at in range(x, x + side):
                count += load(sums, 0, at)
                difference += load(sums, 1, at)
                gradient += load(sums, 2, at)
                squares += load(sums, 3, at)
                slopes += load(sums, 4, at)
                information += load(sums, 5, at)
            share = 1 / max(count, 1)
            mean = difference * share
            most = 2 * WORST * (load(spread, y, x) + NOISE * NOISE)
            unlike = min((squares * share - mean * mean) / most, 1)
            # Tukey's biweight, less where a part of the window is outside.
            weight = 1 - unlike * unlike
            weight *= weight * count * load(warped, y, 0, x) * (1 / side**2)
            weight = where(count >= LEAST_INSIDE * side**2, weight, 0)
            slopes = weight * (slopes - mean * gradient)
            information = weight * max(information - gradient * gradient * share, 0)
            steepness = weight * load(warped, y, 3, x)
            store(load(evidence, SLOPES, y, x) + slopes, evidence, SLOPES, y, x)
            store(load(evidence, INFORMATION, y, x) + information, evidence, INFORMATION, y, x)
            store(load(evidence, STEEPNESS, y, x) + steepness, evidence, STEEPNESS, y, x)
            store(load(evidence, SUPPORT, y, x) + weight, evidence, SUPPORT, y, x)


@kernel()
def _step(near, evidence, out):
    """Apply the relative depth change of least squares, limited to 1 px of motion.

    The prior standard deviation of a change is 1 px, which damps the step in textureless regions.
    """
    rows, columns = near.shape
    for y in range(rows):
        for x in range(columns):
            out[y, x] = near[y, x]
            steep = evidence[2, y, x]
            if steep > 0:
                prior = np.float32(NOISE * NOISE) * steep
                change = evidence[0, y, x] / (evidence[1, y, x] + prior)
                most = min(np.float32(1) / np.sqrt(steep), np.float32(MOST_CHANGE))
                out[y, x] *= np.float32(1) + min(max(change, -most), most)
