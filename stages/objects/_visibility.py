"""The points of a cloud that a view sees, as its depth map confirms.

Points that follow each other in a fused cloud are close together, so most runs of them are
culled as a whole.
"""

from __future__ import annotations

from collections.abc import Iterator

import numpy as np

from pipeline.contract import Array, DepthMaps, Points, Views
from stages._geometry.transforms import invert
from stages._kernels.simd import kernel

__all__ = ["visible"]

SAME_DEPTH, SAME_VOXELS = 0.02, 2.0
"""Difference up to which the depth of a view confirms a point: share of the depth, or voxels,
whichever is more."""
RUN = 64
"""Number of points with a common bounding box."""


def visible(points: Points, views: Views, depth: DepthMaps) -> Iterator[tuple[Array, Array]]:
    """Yield for each view the rows of the points that it sees, and their flat pixel indices."""
    xyz, (height, width) = points.xyz, depth.depth.shape[1:]
    starts = np.arange(0, len(xyz), RUN)
    low, high = (end.reduceat(xyz, starts).T.astype(np.float64) for end in (np.fmin, np.fmax))
    # The four borders of the image as lines; positive inside.
    borders = np.array([[1, 0, 0], [0, 1, 0], [-1, 0, width], [0, -1, height]])
    found = np.empty((2, len(xyz)), np.int64)
    to_image = views.intrinsics @ invert(views.T_world_camera)[:, :3]
    for P, z in zip(to_image, depth.depth, strict=True):
        normals, offsets = np.split(borders @ P, [3], axis=1)
        innermost = normals.clip(min=0) @ high + normals.clip(max=0) @ low + offsets
        some = starts[innermost.min(axis=0) >= 0]
        count = _confirmed(xyz, some, P, z, SAME_VOXELS * points.voxel_size, found)
        rows, pixels = found[:, :count].copy()
        yield rows, pixels


@kernel()
def _confirmed(xyz, starts, P, depth, least, found):
    """Write row and pixel of the visible points of some runs to `found`; return their number."""
    height, width = depth.shape
    count = 0
    for start in starts:
        for row in range(start, min(start + RUN, len(xyz))):
            a, b, c = xyz[row, 0], xyz[row, 1], xyz[row, 2]
            z = P[2, 0] * a + P[2, 1] * b + P[2, 2] * c + P[2, 3]
            u = (P[0, 0] * a + P[0, 1] * b + P[0, 2] * c + P[0, 3]) / z
            v = (P[1, 0] * a + P[1, 1] * b + P[1, 2] * c + P[1, 3]) / z
            if not (z > 0 and 0 <= u < width and 0 <= v < height):
                continue
            # Unknown depth compares as False.
            if abs(depth[int(v), int(u)] - z) < max(SAME_DEPTH * z, least):
                found[0, count], found[1, count] = row, int(v) * width + int(u)
                count += 1
    return count
