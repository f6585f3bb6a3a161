"""SIFT for the keyframes of a growing place, in half the time of OpenCV's.

Scale space and keypoints follow Lowe ("Distinctive Image Features from Scale-Invariant Keypoints",
IJCV 2004), with the parameters of `_features.extract`. Only the strongest keypoints are described,
and gradients come from a resampled patch of fixed size instead of every pixel.

OpenCV always doubles the image, so leaving out the finest octave means halving it first, which
loses detail. Measured against that on 126 rendered keyframes at 640x360, 600 features: 14 instead
of 32 CPU ms, and 324 instead of 272 verified matches with the next keyframe.
"""

from __future__ import annotations

from collections.abc import Iterator
from itertools import islice

import cv2
import numpy as np

from pipeline.contract import Array
from stages._kernels.simd import LANES, bilinear, full, kernel, load, ramp, smallest, store, where
from stages.pose._matching.features import (
    CONTRAST,
    EDGE_RATIO,
    SMALLEST_SIDE,
    Features,
    root_normalized,
)

__all__ = ["compile_kernels", "fast_sift", "finest_sift"]

LAYERS = 3
"""Scales per octave."""
SIGMA_PX, IMAGE_SIGMA_PX = 1.6, 0.5
"""Blur of the first layer of an octave, and the assumed blur of the image."""
BORDER_PX, MOST_MOVES = 5, 5
"""Margin of an octave without keypoints, and the maximum number of steps that localize one."""
SETTLED = 0.6
"""Step, in samples, below which a keypoint stays; at 0.5, some alternate between two samples."""
X, Y, LAYER, RESPONSE = range(4)
"""Columns of keypoints: position in pixels of the octave, fractional layer, and contrast."""
ANGLES, SECOND_PEAK = 36, 0.8
"""Bins of the orientation histogram, and the share of its maximum that a further peak needs."""
WINDOW, LEAST_WEIGHT = 1.5, 0.02
"""Standard deviation of that histogram's window in scales of the keypoint, and where it is cut."""
CELLS, CELL_SAMPLES = 4, 4
"""Cells along the side of a descriptor, and samples along the side of a cell."""
SPACING = 3 / CELL_SAMPLES
"""Distance of the samples of a patch, in scales of its keypoint."""
ORIENTATION_SIDE, DESCRIPTOR_SIDE = 14, (CELLS + 1) * CELL_SAMPLES + 2
"""Samples along the side of the patches, including a margin for central differences."""
LARGEST_BIN = 0.2
"""Limit on the elements of a descriptor, as a share of its length."""


def fast_sift(gray: Array, *, most: int, doubled: bool = False) -> Features:
    """Extract up to `most` RootSIFT features from a gray image, uint8 [H, W].

    With `doubled`, the first octave has twice the size of the image, as in `_features.extract`.
    """
    octaves = _octaves(gray.astype(np.float32), doubled=doubled)
    return _strongest(list(octaves), -1 if doubled else 0, most)


def finest_sift(gray: Array, *, most: int) -> Features:
    """Extract the same from the doubled octave alone: those that `fast_sift` lacks without it."""
    octaves = _octaves(gray.astype(np.float32), doubled=True)
    return _strongest(list(islice(octaves, 1)), -1, most)


def compile_kernels() -> None:
    """Compile the kernels on noise."""
    fast_sift(np.random.default_rng(0).integers(0, 256, (48, 48), np.uint8), most=4)


def _strongest(octaves: list[Array], first: int, most: int) -> Features:
    """Return the features of some octaves, whose pixels begin with a size of 2 ** `first`."""
    found = [_keypoints(layers, 255 * CONTRAST / LAYERS, EDGE_RATIO) for layers in octaves]
    if not any(map(len, found)):
        return Features.none()
    weakest = np.sort(np.concatenate(found)[:, RESPONSE])[-most:][0]
    parts = []
    for octave, (layers, some) in enumerate(zip(octaves, found, strict=True), first):
        some = some[some[:, RESPONSE] >= weakest]
        rows, angles = _orientations(layers, some)
        some = some[rows]
        histograms = _histograms(layers, some, angles)
        parts.append((2**octave * some[:, [X, Y]] + 0.5, some[:, RESPONSE], histograms))
    xy, response, histograms = map(np.concatenate, zip(*parts, strict=True))
    order = np.argsort(-response, kind="stable")[:most]
    histograms = histograms[order].reshape(-1, CELLS**2 * LANES)
    limit = LARGEST_BIN * np.linalg.norm(histograms, axis=1, keepdims=True)
    descriptors = root_normalized(np.minimum(histograms, limit))
    return Features(xy=xy[order].astype(np.float32), descriptors=descriptors)


def _octaves(image: Array, *, doubled: bool) -> Iterator[Array]:
    """Yield the blurred images of each octave, float32 [LAYERS + 3, H, W]."""
    blur_px = 2 * IMAGE_SIGMA_PX if doubled else IMAGE_SIGMA_PX
    if doubled:
        size = 2 * image.shape[1], 2 * image.shape[0]
        image = cv2.warpAffine(image, 2 * np.eye(2, 3), size, borderMode=cv2.BORDER_REFLECT)
    sigmas = SIGMA_PX * 2 ** (np.arange(LAYERS + 3) / LAYERS)
    first, *steps = np.sqrt(np.diff(sigmas**2, prepend=blur_px**2)).tolist()
    image = _blurred(image, first)
    while min(image.shape) >= SMALLEST_SIDE:
        layers = np.empty((LAYERS + 3, *image.shape), np.float32)
        layers[0] = image
        for n, step in enumerate(steps):
            _blurred(layers[n], step, layers[n + 1])
        yield layers
        image = layers[LAYERS, ::2, ::2]


def _blurred(image: Array, sigma_px: float, out: Array | None = None) -> Array:
    side = 2 * round(3.3 * sigma_px) + 1
    return cv2.GaussianBlur(image, (side, side), sigma_px, dst=out)


@kernel(inline="always")
def _differences(layers, s, y, x):
    return load(layers, s + 1, y, x) - load(layers, s, y, x)


@kernel(inline="always")
def _is_extremum(layers, s, y, x):
    """Return whether a difference of Gaussians exceeds its 26 neighbors in magnitude."""
    here = layers[s + 1, y, x] - layers[s, y, x]
    for t in range(s - 1, s + 2):
        for v in range(y - 1, y + 2):
            for u in range(x - 1, x + 2):
                other = layers[t + 1, v, u] - layers[t, v, u]
                if other > here if here > 0 else other < here:
                    return False
    return True


@kernel()
def _keypoints(layers, least, edge_ratio):
    """Return the extrema of the differences of Gaussians with enough contrast, float64 [N, 4]."""
    _, rows, columns = layers.shape
    out, count = np.empty((rows * columns // 16, 4)), 0
    candidate, around = np.empty(LANES, np.float32), np.empty((3, 3, 3))
    for y in range(BORDER_PX, rows - BORDER_PX):
        for s in range(1, LAYERS + 1):
            for x in range(BORDER_PX, columns - BORDER_PX, LANES):
                # The four nearest neighbors rule out most pixels.
                here = _differences(layers, s, y, x)
                a, b = _differences(layers, s, y, x - 1), _differences(layers, s, y, x + 1)
                c, d = _differences(layers, s, y - 1, x), _differences(layers, s, y + 1, x)
                high = max(max(max(a, b), max(c, d)), 0.5 * least)
                low = min(min(min(a, b), min(c, d)), -0.5 * least)
                extreme = where((low < here) & (here < high), 0, -1)
                if smallest(extreme) == 0:
                    continue
                store(extreme, candidate, 0)
                for k in range(min(LANES, columns - BORDER_PX - x)):
                    if candidate[k] and count < len(out) and _is_extremum(layers, s, y, x + k):
                        contrast = _localize(layers, s, y, x + k, edge_ratio, around, out[count])
                        count += contrast >= least
    return out[:count]


@kernel()
def _localize(layers, s, y, x, edge_ratio, D, out):
    """Fit a quadratic about an extremum; fill `out` [4] and return the contrast, 0 if unstable."""
    _, rows, columns = layers.shape
    for _ in range(MOST_MOVES):
        for t, v, u in np.ndindex(3, 3, 3):
            row, column = y + v - 1, x + u - 1
            D[t, v, u] = layers[s + t, row, column] - layers[s + t - 1, row, column]
        gx, xx = (D[1, 1, 2] - D[1, 1, 0]) / 2, D[1, 1, 2] + D[1, 1, 0] - 2 * D[1, 1, 1]
        gy, yy = (D[1, 2, 1] - D[1, 0, 1]) / 2, D[1, 2, 1] + D[1, 0, 1] - 2 * D[1, 1, 1]
        gs, ss = (D[2, 1, 1] - D[0, 1, 1]) / 2, D[2, 1, 1] + D[0, 1, 1] - 2 * D[1, 1, 1]
        xy = (D[1, 2, 2] - D[1, 2, 0] - D[1, 0, 2] + D[1, 0, 0]) / 4
        xs = (D[2, 1, 2] - D[2, 1, 0] - D[0, 1, 2] + D[0, 1, 0]) / 4
        ys = (D[2, 2, 1] - D[2, 0, 1] - D[0, 2, 1] + D[0, 0, 1]) / 4
        # A Newton step, with the cofactors of the Hessian.
        cxx, cyy, css = yy * ss - ys * ys, xx * ss - xs * xs, xx * yy - xy * xy
        cxy, cxs, cys = xs * ys - xy * ss, xy * ys - xs * yy, xy * xs - xx * ys
        determinant = xx * cxx + xy * cxy + xs * cxs
        dx = -(cxx * gx + cxy * gy + cxs * gs) / determinant
        dy = -(cxy * gx + cyy * gy + cys * gs) / determinant
        ds = -(cxs * gx + cys * gy + css * gs) / determinant
        # NaN compares as False.
        inside = BORDER_PX <= x + dx + 0.5 < columns - BORDER_PX
        inside &= BORDER_PX <= y + dy + 0.5 < rows - BORDER_PX
        if not (inside and 0.5 < s + ds < LAYERS + 0.5):
            break
        if max(abs(dx), abs(dy), abs(ds)) < SETTLED:
            out[X], out[Y], out[LAYER] = x + dx, y + dy, s + ds
            out[RESPONSE] = abs(D[1, 1, 1] + (gx * dx + gy * dy + gs * ds) / 2)
            on_edge = (xx + yy) ** 2 * edge_ratio >= (edge_ratio + 1) ** 2 * css
            return 0.0 if on_edge else out[RESPONSE]
        x, y, s = x + round(dx), y + round(dy), s + round(ds)
    return 0.0


@kernel()
def _sample(layers, keypoint, angle, patch):
    """Fill a square patch about a keypoint, at its scale and rotated by an angle in rad."""
    image, middle = layers[round(keypoint[LAYER])], (len(patch) - 1) / 2
    spacing = SPACING * SIGMA_PX * 2 ** (keypoint[LAYER] / LAYERS)
    cos, sin = spacing * np.cos(angle), spacing * np.sin(angle)
    for v in range(len(patch)):
        x, y = keypoint[X] - sin * (v - middle), keypoint[Y] + cos * (v - middle)
        for u in range(0, len(patch), LANES):
            along = ramp(u - middle)
            store(bilinear(image, x + along * cos, y + along * sin)[0], patch, v, u)


@kernel(inline="always")
def _angle(x, y):
    """Return `arctan2(y, x)` within 2e-5 rad (Abramowitz and Stegun 4.4.47), but faster."""
    t = min(abs(x), abs(y)) / max(abs(x), abs(y), 1e-30)
    s = t * t
    angle = t * (0.999866 + s * (-0.3302995 + s * (0.180141 + s * (-0.085133 + s * 0.0208351))))
    angle = np.pi / 2 - angle if abs(y) > abs(x) else angle
    return np.copysign(np.pi - angle if x < 0 else angle, y)


@kernel()
def _orientations(layers, keypoints):
    """Return the keypoint, int64 [M], and the angle in rad [M] of each dominant gradient."""
    rows = np.empty(len(keypoints) * ANGLES // 2, np.int64)
    angles, count = np.empty(len(rows)), 0
    patch = np.empty((ORIENTATION_SIDE, ORIENTATION_SIDE), np.float32)
    window = np.empty(ORIENTATION_SIDE)
    for u in range(ORIENTATION_SIDE):
        window[u] = np.exp(-0.5 * (SPACING * (u - (ORIENTATION_SIDE - 1) / 2) / WINDOW) ** 2)
    raw, smooth = np.empty(ANGLES), np.empty(ANGLES)
    for n in range(len(keypoints)):
        _sample(layers, keypoints[n], 0.0, patch)
        raw[:] = 0
        for v in range(1, ORIENTATION_SIDE - 1):
            for u in range(1, ORIENTATION_SIDE - 1):
                if window[v] * window[u] < LEAST_WEIGHT:
                    continue
                gx, gy = patch[v, u + 1] - patch[v, u - 1], patch[v + 1, u] - patch[v - 1, u]
                weight = window[v] * window[u] * np.sqrt(gx * gx + gy * gy)
                at = _angle(gx, gy) * ANGLES / (2 * np.pi)
                # Negative indices wrap around, as angles do.
                k = int(np.floor(at))
                raw[k] += weight * (k + 1 - at)
                raw[k + 1] += weight * (at - k)
        for k in range(-2, ANGLES - 2):
            smooth[k] = raw[k - 2] + raw[k + 2] + 4 * (raw[k - 1] + raw[k + 1]) + 6 * raw[k]
        least = SECOND_PEAK * smooth.max()
        for k in range(-1, ANGLES - 1):
            left, here, right = smooth[k - 1], smooth[k], smooth[k + 1]
            if here >= least and here > max(left, right):
                peak = k + 0.5 * (left - right) / (left - 2 * here + right)
                rows[count], angles[count] = n, peak * 2 * np.pi / ANGLES
                count += 1
    return rows[:count], angles[:count]


@kernel()
def _histograms(layers, keypoints, angles):
    """Return the gradients in each cell by direction, float32 [N, CELLS, CELLS, LANES]."""
    out = np.zeros((len(keypoints), CELLS, CELLS, LANES), np.float32)
    patch = np.empty((DESCRIPTOR_SIDE, DESCRIPTOR_SIDE), np.float32)
    binned = np.empty((DESCRIPTOR_SIDE, LANES), np.float32)
    weights, axes = np.empty((CELLS, DESCRIPTOR_SIDE), np.float32), np.empty((2, LANES), np.float32)
    for cell, u in np.ndindex(weights.shape):
        at = (u - (DESCRIPTOR_SIDE - 1) / 2) / CELL_SAMPLES
        share = max(1 - abs(at - cell + (CELLS - 1) / 2), 0)
        weights[cell, u] = share * np.exp(-2 * (at / CELLS) ** 2)
    for k in range(LANES):
        axes[0, k], axes[1, k] = np.cos(2 * np.pi * k / LANES), -np.sin(2 * np.pi * k / LANES)
    cos, sin = load(axes, 0, 0), load(axes, 1, 0)
    for n in range(len(keypoints)):
        _sample(layers, keypoints[n], angles[n], patch)
        for v in range(1, DESCRIPTOR_SIDE - 1):
            for u in range(1, DESCRIPTOR_SIDE - 1):
                gx, gy = patch[v, u + 1] - patch[v, u - 1], patch[v + 1, u] - patch[v - 1, u]
                # Splits a gradient between the two nearest of eight directions, without its angle.
                store(max(cos * gx + sin * gy - abs(cos * gy - sin * gx), 0), binned, u, 0)
            for i in range(CELLS):
                total = full(0.0)
                for u in range(i * CELL_SAMPLES + 1, (i + 2) * CELL_SAMPLES + 1):
                    total += load(binned, u, 0) * weights[i, u]
                for j in range(CELLS):
                    store(load(out, n, j, i, 0) + total * weights[j, v], out, n, j, i, 0)
    return out
