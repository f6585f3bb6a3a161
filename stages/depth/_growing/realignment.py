"""Corrects a depth map for cameras that have changed a little, without matching images again.

Errors of the rotation and of the focal length add a quadratic function of the pixel to the image
motion (Longuet-Higgins and Prazdny 1980), and so to the inverse depth; an error of the baseline
scales it. Both are fitted to the sparse points, which were adjusted together with the cameras.

Measured on an arc whose first focal length is 2 % off, when there is no time to estimate maps
again: an F-score at 5 cm of .80 with the scale alone, .85 with linear terms, and .87 with all.
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from stages.depth._alignment.align import Anchors

__all__ = ["realigned"]

Map = npt.NDArray[np.float32]
Floats = npt.NDArray[np.float64]

LEAST_POINTS = 20
"""Minimum number of sparse points at pixels with known depth."""
UNIT_POINTS, OTHER_UNIT = 4, 1.2
"""Number of them that can still show that the unit has changed, as after a join, and the factor on
the depth that three quarters of them must exceed."""
PRIOR = 0.03
"""Standard deviation of each coefficient, as a share of the typical inverse depth. It keeps the
correction small in parts of the image without points."""
ROUNDS = 6
"""Number of reweighted fits for a Cauchy loss."""
NEGLIGIBLE = 1e-3
"""Median relative change below which the map stays, and need not be copied."""
MOST = 0.5
"""Relative change of a pixel, beyond the scale, from which its depth becomes unknown."""


def realigned(depth: Map, anchors: Anchors) -> Map:
    """Return a depth map [H, W], NaN where unknown, fitted to the sparse points of its view.

    The map itself is returned if it fits already. With few points, only its unit is corrected.
    """
    height, width = depth.shape
    column, row = anchors.xy.astype(np.int64).T
    known = np.isfinite(depth[row, column])
    if known.sum() < UNIT_POINTS:
        return depth
    column, row, z = column[known], row[known], anchors.z[known]
    old, typical = depth[row, column], float(np.median(z))
    scale = float(np.median(z / old))
    if len(z) < LEAST_POINTS:
        low, high = np.quantile(z / old, (0.25, 0.75))
        return scale * depth if low > OTHER_UNIT or high < 1 / OTHER_UNIT else depth
    x, y = (np.linspace(-1, 1, count, dtype=np.float32) for count in (width, height))
    near, u, v = typical / scale / old, x[column], y[row]
    terms = np.column_stack([near, np.ones_like(u), u, v, u * u, u * v, v * v])
    # Residuals are relative to the inverse depth of each point.
    theta = _fit(terms * (z / typical)[:, None], 1 - near * z / typical)
    if np.median(np.abs((near + terms @ theta) * old / typical - 1)) < NEGLIGIBLE:
        return depth
    gain, shift, by_x, by_y, by_xx, by_xy, by_yy = theta.tolist()
    near, y = typical / scale / depth, y[:, None]
    change = gain * near + x * (by_x + by_xx * x + by_xy * y) + (shift + y * (by_y + by_yy * y))
    change[np.abs(change) > MOST * near] = np.nan
    return typical / (near + change)


def _fit(A: Floats, b: Floats) -> Floats:
    """Return the coefficients [P] near 0 with which A [N, P] explains most of b [N]."""
    theta = np.zeros(A.shape[1])
    for _ in range(ROUNDS):
        square = np.square(A @ theta - b)
        weighted = A.T / (square + 4 * np.median(square) + NEGLIGIBLE**2)
        theta = np.linalg.solve(weighted @ A + np.eye(len(theta)) / PRIOR**2, weighted @ b)
    return theta
