"""Alignment of image patches with sub-pixel precision, as numba kernels.

The warp between two patches is affine. It is refined with the inverse compositional algorithm
(Baker and Matthews, "Lucas-Kanade 20 years on", IJCV 2004), invariant to gain and offset of the
brightness.
"""

from __future__ import annotations

import cv2
import numpy as np

from pipeline.contract import Array
from stages._kernels.simd import LANES, bilinear, kernel, load, store

__all__ = ["RADIUS_PX", "align", "compile_kernels", "smoothed"]

BLUR_PX = 0.7
"""Standard deviation of the blur against noise and aliasing."""
RADIUS_PX = 5
STEPS = 5
SETTLED_PX = 0.003
"""Translation of a step, px, after which no further one follows."""
ACROSS, DOWN, WEIGHT = range(3)
"""Rows of a window, float32 [3, P]: its pixels relative to its center, and their weights."""


def smoothed(image: Array, out: Array | None = None) -> Array:
    """Return an RGB image as gray values without noise and aliasing, float32 [H, W]."""
    gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY).astype(np.float32)
    return cv2.GaussianBlur(gray, (0, 0), BLUR_PX, dst=out)


def align(
    images: Array, view: Array, xy: Array, warp: Array, reference: Array, radius_px: int = RADIUS_PX
) -> tuple[Array, Array, Array]:
    """Align the patches about points to those of their references.

    Args:
        images: Gray values without noise and aliasing, float32 [V, H, W].
        view: Image of each point, int64 [N].
        xy: float64 [N, 2] px; pixel centers are at 0.5.
        warp: From pixels about the reference to pixels about the point, float64 [N, 2, 2].
        reference: Row of the point that each one is aligned to, int64 [N]. Equal ones in a row
            are fastest.
        radius_px: Radius of the square patches.

    Returns:
        The aligned points, float64 [N, 2]; the correlation of their patches with those of the
        references, float64 [N]; and the variance of their position, px², where each pixel of a
        patch differs from the reference by its contrast, float64 [N]. A point that is its own
        reference stays, with a correlation of 1 and no variance.
    """
    moved, correlation = np.empty_like(xy), np.empty(len(xy))
    variance = np.empty(len(xy))
    across, down = np.indices((2 * radius_px + 1,) * 2).reshape(2, -1)[::-1] - radius_px
    weights = np.exp(-0.5 * (across**2 + down**2) / (0.6 * radius_px) ** 2)
    window = np.array([across, down, weights / weights.sum()], np.float32)
    _align(window, images, view, xy, warp, reference, moved, correlation, variance)
    return moved, correlation, variance * float(np.sum(window[WEIGHT] ** 2))


def compile_kernels() -> None:
    """Compile the kernels on an empty image."""
    view, xy = np.zeros(1, np.int64), np.full((1, 2), 8.0)
    align(np.zeros((1, 16, 16), np.float32), view, xy, np.eye(2)[None], view)


@kernel()
def _sample(window, image, x, y, warp, out):
    """Fill `out` [P] with the patch about a point, warped."""
    a, b, c, d = warp[0, 0], warp[0, 1], warp[1, 0], warp[1, 1]
    for k in range(0, len(out), LANES):
        across, down = load(window, ACROSS, k), load(window, DOWN, k)
        u, v = x - 0.5 + a * across + b * down, y - 0.5 + c * across + d * down
        store(bilinear(image, u, v)[0], out, k)


@kernel()
def _normalize(window, patch):
    """Give a patch the weighted mean 0 and deviation 1; return its deviation."""
    mean = np.float32(0)
    for k in range(len(patch)):
        mean += window[WEIGHT, k] * patch[k]
    square = np.float32(0)
    for k in range(len(patch)):
        patch[k] -= mean
        square += window[WEIGHT, k] * patch[k] * patch[k]
    deviation = np.sqrt(square) + np.float32(1e-3)
    for k in range(len(patch)):
        patch[k] /= deviation
    return deviation


@kernel()
def _template(window, image, x, y, still, patch, before, after, descent, inverse):
    """Fill the patch [P] of a reference, its steepest descent [6, P] and inverse Hessian [6, 6].

    The parameters are the translation and the four of a linear map. What a change of gain or
    offset explains is projected out.
    """
    _sample(window, image, x, y, still, patch)
    contrast = _normalize(window, patch)
    for axis in range(2):
        dx, dy = 0.5 * (1 - axis), 0.5 * axis
        _sample(window, image, x - dx, y - dy, still, before)
        _sample(window, image, x + dx, y + dy, still, after)
        for k in range(len(patch)):
            slope = (after[k] - before[k]) / contrast
            descent[axis, k] = slope
            descent[2 + 2 * axis, k] = slope * window[ACROSS, k]
            descent[3 + 2 * axis, k] = slope * window[DOWN, k]
    for i in range(6):
        mean, like = np.float32(0), np.float32(0)
        for k in range(len(patch)):
            mean += window[WEIGHT, k] * descent[i, k]
            like += window[WEIGHT, k] * descent[i, k] * patch[k]
        for k in range(len(patch)):
            descent[i, k] -= mean + like * patch[k]
    hessian = np.zeros((6, 6))
    for i in range(6):
        for j in range(i + 1):
            total = np.float32(0)
            for k in range(len(patch)):
                total += window[WEIGHT, k] * descent[i, k] * descent[j, k]
            hessian[i, j] = hessian[j, i] = total
    trace = 1e-6
    for i in range(6):
        trace += hessian[i, i]
    for i in range(6):
        hessian[i, i] += 1e-6 * trace
    _invert(hessian, inverse)
    for i in range(6):
        for k in range(len(patch)):
            descent[i, k] *= window[WEIGHT, k]


@kernel()
def _invert(matrix, out):
    """Invert a positive definite matrix by Gauss-Jordan elimination; `matrix` is overwritten."""
    size = len(matrix)
    out[:] = 0
    for i in range(size):
        out[i, i] = 1
    for i in range(size):
        pivot = matrix[i, i]
        for k in range(size):
            matrix[i, k] /= pivot
            out[i, k] /= pivot
        for j in range(size):
            if j != i:
                factor = matrix[j, i]
                for k in range(size):
                    matrix[j, k] -= factor * matrix[i, k]
                    out[j, k] -= factor * out[i, k]


@kernel()
def _align(window, images, view, xy, start, reference, moved, correlation, variance):
    """Fill the last three arrays; see `align`."""
    size = window.shape[1]
    patch, target = np.empty(size, np.float32), np.empty(size, np.float32)
    before, after = np.empty(size, np.float32), np.empty(size, np.float32)
    descent, inverse = np.empty((6, size), np.float32), np.empty((6, 6))
    still, warp, step = np.eye(2), np.empty((2, 2)), np.empty(6)
    known = -1
    for n in range(len(xy)):
        r = reference[n]
        if r == n:
            moved[n], correlation[n], variance[n] = xy[n], 1, 0
            continue
        if r != known:
            known = r
            image = images[view[r]]
            _template(
                window, image, xy[r, 0], xy[r, 1], still, target, before, after, descent, inverse
            )
        image = images[view[n]]
        x, y = xy[n]
        warp[:] = start[n]
        for _ in range(STEPS):
            _sample(window, image, x, y, warp, patch)
            _normalize(window, patch)
            step[:] = 0
            for i in range(6):
                slope = np.float32(0)
                for k in range(size):
                    slope += descent[i, k] * (patch[k] - target[k])
                for j in range(6):
                    step[j] += inverse[j, i] * slope
            # The warp is composed with the inverse of the step.
            a, b = 1 + min(max(step[2], -0.3), 0.3), min(max(step[3], -0.3), 0.3)
            c, d = min(max(step[4], -0.3), 0.3), 1 + min(max(step[5], -0.3), 0.3)
            area = a * d - b * c
            for i in range(2):
                p, q = warp[i, 0], warp[i, 1]
                warp[i, 0], warp[i, 1] = (p * d - q * c) / area, (q * a - p * b) / area
            dx, dy = min(max(step[0], -1.0), 1.0), min(max(step[1], -1.0), 1.0)
            x -= warp[0, 0] * dx + warp[0, 1] * dy
            y -= warp[1, 0] * dx + warp[1, 1] * dy
            if dx * dx + dy * dy < SETTLED_PX * SETTLED_PX:
                break
        _sample(window, image, x, y, warp, patch)
        _normalize(window, patch)
        alike = np.float32(0)
        for k in range(size):
            alike += window[WEIGHT, k] * patch[k] * target[k]
        moved[n, 0], moved[n, 1] = x, y
        correlation[n] = alike
        variance[n] = inverse[0, 0] + inverse[1, 1]
