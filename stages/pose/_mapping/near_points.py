"""Outliers among the sparse points: isolated ones very close to a camera.

While a camera turns on the spot, matches have no parallax. A slightly wrong match or pose can still
be triangulated, a few centimeters from the lens: only there do the rays meet at a sufficient angle.
Such a point fits its observations exactly, so no robust loss rejects it, and it constrains the
position of the camera more than all distant points together.
"""

from __future__ import annotations

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._mapping.model_arrays import ModelArrays, poses_of

pycolmap = later("pycolmap")

__all__ = ["near_points", "near_points_of", "remove_near_points"]

SURFACE = 8
"""Minimum number of near points that count as a real surface."""
NEARER = 4.0
"""Factor by which an outlier is nearer than the farthest of the nearest `SURFACE` points."""


def near_points_of(model: pycolmap.Reconstruction, image_id: int) -> list[int]:
    """Return the ids of the isolated points close to the camera of one image."""
    image = model.image(image_id)
    ids = np.array([one.point3D_id for one in image.get_observation_points2D()], np.int64)
    xyz = np.array([model.point3D(one).xyz for one in ids.tolist()]).reshape(-1, 3)
    return np.unique(ids[_near(xyz, poses_of([image])[0])]).tolist()


def near_points(model: pycolmap.Reconstruction) -> list[int]:
    """Return the ids of the isolated points close to any camera."""
    arrays = ModelArrays.of(model)
    near = np.zeros(len(arrays.points), np.bool_)
    poses = poses_of(map(model.image, arrays.image_id.tolist()))
    for point, T_camera_world in zip(arrays.point, poses, strict=True):
        seen = point[point >= 0]
        near[seen[_near(arrays.points[seen], T_camera_world)]] = True
    return arrays.point_id[near].tolist()


def remove_near_points(model: pycolmap.Reconstruction) -> None:
    """Remove `near_points` from a model that no mapper has open."""
    for point_id in near_points(model):
        model.delete_point3D(point_id)


def _near(xyz: Array, T_camera_world: Array) -> Array:
    """Return which of the points [N, 3] of an image are far nearer than the others, bool [N]."""
    z = xyz @ T_camera_world[2, :3] + T_camera_world[2, 3]
    if len(z) < SURFACE:
        return np.zeros(len(z), np.bool_)
    return NEARER * z < np.partition(z, SURFACE - 1)[SURFACE - 1]
