"""Groups of points that touch each other, and upright boxes around them."""

from __future__ import annotations

import cv2
import numpy as np

from pipeline.contract import Array
from stages._geometry.transforms import upright

__all__ = ["box_around", "connected"]

STRAY = 1.0
"""Percentage of the points that may lie outside the box on each side."""


def connected(xyz: Array, distance: float) -> list[Array]:
    """Return the rows of points [N, 3] group by group; `distance` separates groups."""
    # Imported here, since describing the stage does not need them.
    from scipy.sparse import coo_array
    from scipy.sparse.csgraph import connected_components
    from scipy.spatial import cKDTree

    at = np.floor(xyz / distance)
    # Sorting one number for each is faster than sorting rows.
    x, y, z = (np.unique(axis, return_inverse=True)[1] for axis in at.T)
    key = (x * (y.max() + 1) + y) * (z.max() + 1) + z
    _, first, cell = np.unique(key, return_index=True, return_inverse=True)
    cells = at[first]
    # Cells that share a side, an edge or a corner.
    i, j = cKDTree(cells).query_pairs(1.8, output_type="ndarray").T
    links = coo_array((np.ones(len(i), np.bool_), (i, j)), shape=(len(cells),) * 2)
    count, group = connected_components(links, directed=False)
    mine = group[cell.ravel()]
    order = np.argsort(mine, kind="stable")
    return np.split(order, np.searchsorted(mine[order], np.arange(1, count)))


def box_around(xyz: Array, T_world_camera: Array) -> tuple[Array, Array]:
    """Return the smallest upright box around points [N, 3].

    Returns:
        Its center and axes in the world, float64 [4, 4], with y down as estimated from the cameras
        [K, 4, 4] and x along the longer side, and its size along these axes, [3].
    """
    R_up = upright(T_world_camera)
    level = xyz @ R_up.T
    _, (width, length), angle = cv2.minAreaRect(level[:, [0, 2]].astype(np.float32))
    turn = np.radians(angle + (90 if length > width else 0))
    # Rows are the axes of the box in the upright world.
    axes = np.array([[np.cos(turn), 0, np.sin(turn)], [0, 1, 0], [-np.sin(turn), 0, np.cos(turn)]])
    low, high = np.percentile(level @ axes.T, [STRAY, 100 - STRAY], axis=0)
    T = np.eye(4)
    T[:3, :3] = R_up.T @ axes.T
    T[:3, 3] = T[:3, :3] @ ((low + high) / 2)
    return T, high - low
