"""Independent object motion in a pair: compact residuals that no camera motion explains.

The residual of the dominant plane's motion is either parallax or an object. All parallax points to
or away from one epipole (plane + parallax: Irani and Anandan, PAMI 1998, eq. 7). While the camera
moves, residuals therefore count across the epipolar lines; along them only those too long for
depth count, so slow objects that move along them are missed.
"""

from __future__ import annotations

from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

from stages._geometry.plane_and_parallax import fundamental_matrix, sampson_distance
from stages.action._planar import PlanarFit
from stages.action._samples import FlowSamples

__all__ = ["object_evidence"]

Array = npt.NDArray[Any]

LEAST_PX = (0.6, 1.2)
"""Minimum residual of an object for a static and for a moving camera: the slightest camera motion
shifts edges along themselves (the aperture problem) by up to a pixel (measured)."""
TIMES_NOISE = 5.0
"""Minimum residual of an object, as a multiple of the median residual."""
OF_MOTION = 0.15
"""Minimum residual of an object, as a share of the camera's motion: flow errors at object
boundaries are proportional to it."""
FLAT = 0.02
"""Median residual, as a share of the camera's motion, up to which parallax is negligible
(measured: pans 0.008-0.015, trucks 0.025 and more)."""
DEPTH = (0.3, 2.0)
"""Maximum residual attributed to depth, as a multiple of the camera's motion: without and with
significant parallax."""
LEAST_CELLS = 3
MOST = 4.0
"""Maximum contribution of one cell: its residual beyond the limit, in units of the limit."""
HALF_SURE = 6.0
"""Sum over a patch at which an object is as likely as a flow error. Measured: errors at object
boundaries reach 1-4, a pedestrian 20 px tall 8-15."""
MOVING_PX = (0.25, 1.0)
"""Camera motion at which residuals may start to be parallax, and at which the second limit fully
applies."""
TEXTURED = 0.15
"""Weight below which a sample is ignored."""
FITTED = 200
"""Approximate maximum number of points of the planar fit, which has no noise, for a homography."""


def object_evidence(samples: FlowSamples, fit: PlanarFit) -> float:
    """Return the confidence, 0..1, that an object in the pair moves independently.

    Args:
        samples: The flow of one pair.
        fit: Its dominant motion.
    """
    slower = np.linalg.norm(samples.flow, axis=1) < np.linalg.norm(fit.fitted, axis=1)
    seen = (samples.weight > TEXTURED) & ~(samples.near_overlay & slower)
    if seen.sum() < 2 * LEAST_CELLS:
        return 0.0
    at, residual, pixel = samples.at[seen], fit.residual[seen], samples.pixel
    size = fit.size
    length = np.linalg.norm(residual, axis=1)
    strange = length
    if size > MOVING_PX[0] * pixel:
        flat = float(np.median(length)) < FLAT * size
        nearest = DEPTH[0 if flat else 1] * size
        across = pixel * _across(at / pixel, samples.flow[seen] / pixel, fit.fitted[seen] / pixel)
        # What follows the dominant motion is no object, whatever the lines of few samples are.
        strange = np.maximum(np.minimum(across, length), length - nearest)
    noise = float(np.median(strange))
    least = float(np.interp(size / pixel, MOVING_PX, LEAST_PX)) * pixel
    limit = max(least, TIMES_NOISE * noise, OF_MOTION * size)
    excess = np.zeros(samples.cells, np.float32)
    row, column = samples.cell[seen].T
    np.maximum.at(excess, (row, column), np.clip(strange / limit - 1, 0, MOST))
    count, patch, stats, _ = cv2.connectedComponentsWithStats(
        (excess > 0).astype(np.uint8), connectivity=8
    )
    strength = np.bincount(patch.ravel(), weights=excess.ravel(), minlength=count)
    strength[0] = 0
    strength[stats[:, cv2.CC_STAT_AREA] < LEAST_CELLS] = 0
    return float(strength.max() / (strength.max() + HALF_SURE))


def _across(at: Array, flow: Array, fitted: Array) -> Array:
    """Return the distances [N] of samples from their epipolar lines; 0 if these are unknown.

    All arguments are [N, 2] in pixels of the flow. The residuals of the planar fit would not do: it
    bends towards near things, and so leaves residuals across the lines.
    """
    here, there = at - flow / 2, at + flow / 2
    few = slice(None, None, 1 + len(at) // FITTED)
    H, _ = cv2.findHomography(at[few] - fitted[few] / 2, at[few] + fitted[few] / 2)
    F = None if H is None else fundamental_matrix(H, here, there, 1.0)
    if F is None:
        return np.zeros(len(at))
    # The Sampson distance divides the error between both frames.
    return np.sqrt(2) * sampson_distance(F, *here.T, *there.T)
