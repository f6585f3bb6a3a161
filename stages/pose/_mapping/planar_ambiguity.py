"""Decides between the two reconstructions that views of a single plane allow.

A homography has two decompositions into a pose and a plane (Faugeras and Lustman 1988). A mapper
follows the one of its initial pair. Further views fit the wrong one almost as well, with another
focal length, and later ones then look like a zoom or a stabilizer.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from functools import partial

import cv2
import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.model_arrays import ModelArrays, poses_of

pycolmap = later("pycolmap")

__all__ = ["better_plane"]

FLAT = 0.04
"""Median distance of the points from their plane, as a share of their depth, up to which the other
solution is tried. Measured in front of walls: about 0.001, and up to 0.03 in wrong models."""
BETTER = 0.98
"""Share of the loss below which the other solution is taken. Measured on 89 beginnings in front of
a wall: at most 0.965 where it is the right one, and at least 0.99 where it is wrong."""
KEPT = 0.95
"""Share of the observations that it must keep."""
SAMPLE, PER_VIEW = 2000, 100
"""Least number of observations, in all and for each view, on which large models are compared
first. The wrong solution converges slowly."""
LEAST_ANGLE_DEG = 3.0
"""Angle between the planes from which they are two solutions."""
LEAST_COSINE = 0.05
"""Cosine between a ray and the normal of a plane below which they are taken not to meet."""
REWEIGHTINGS = 10


def better_plane(
    model: pycolmap.Reconstruction, scale_px: float, *, refine_intrinsics: bool, seed: int
) -> pycolmap.Reconstruction | None:
    """Return the other solution for a model of a flat scene if it fits better; else None.

    Args:
        model: Views that are adjusted with refined observations; it is not modified.
        scale_px: Scale of the robust loss that suits them. With a larger one, outliers decide.
        refine_intrinsics: Whether the focal length may change.
        seed: Seed of the random choices.
    """
    other = _other_solution(model, seed)
    if other is None:
        return None
    adjust = partial(
        solve, scale_px=scale_px, refine_intrinsics=refine_intrinsics, refine_distortion=False
    )
    every = model.compute_num_observations() // max(SAMPLE, PER_VIEW * model.num_reg_images())
    if every > 1 and not _fits_better(_sample(other, every), _sample(model, every), adjust):
        return None
    return other if _fits_better(other, copy(model), adjust) else None


def _fits_better(
    other: pycolmap.Reconstruction, own: pycolmap.Reconstruction, adjust: Callable[..., float]
) -> bool:
    """Adjust two models with the same observations; return whether the first is clearly better."""
    other_loss, loss = adjust(other), adjust(own)
    # Points that end up behind a camera are removed, and have no loss.
    kept = other.compute_num_observations() / max(own.compute_num_observations(), 1)
    return kept >= KEPT and other_loss < BETTER * kept * loss


def _sample(model: pycolmap.Reconstruction, every: int) -> pycolmap.Reconstruction:
    """Return a copy of a model with one in so many of its points."""
    sample, ids = copy(model), sorted(model.point3D_ids())
    for point_id in set(ids) - set(ids[::every]):
        sample.delete_point3D(point_id)
    return sample


def _other_solution(model: pycolmap.Reconstruction, seed: int) -> pycolmap.Reconstruction | None:
    """Return a rough model with the same observations and the other plane; None without one."""
    arrays = ModelArrays.of(model)
    poses = poses_of(map(model.image, arrays.image_id.tolist()))
    xyz = arrays.points @ poses[0, :3, :3].T + poses[0, :3, 3]
    if not len(xyz) or xyz[:, 2].min() <= 0:
        return None
    rays = xyz / xyz[:, 2:]
    normal = _other_normal(rays, 1 / xyz[:, 2], poses @ invert(poses[0]))
    if normal is None:
        return None
    points = rays / np.maximum(rays @ normal, LEAST_COSINE)[:, None]
    points *= np.median(xyz[:, 2]) / np.median(points[:, 2])
    other = copy(model)
    for point_id, position in zip(arrays.point_id.tolist(), points, strict=True):
        other.point3D(point_id).xyz = position
    point, view, _, xy = arrays.observations()
    options = pycolmap.AbsolutePoseEstimationOptions()
    options.ransac.random_seed = seed
    for v, image in enumerate(map(other.image, arrays.image_id.tolist())):
        seen = xy[view == v], points[point[view == v]]
        found = pycolmap.estimate_and_refine_absolute_pose(*seen, copy(image.camera), options)
        if found is None:
            return None
        image.frame.rig_from_world = found["cam_from_world"]
    return other


def _other_normal(rays: Array, near: Array, T_camera_first: Array) -> Array | None:
    """Return the unit normal [3] of the other plane in the first view; None if there is none.

    Args:
        rays: Points at depth 1 in the first view, [P, 3].
        near: Their inverse depths, [P].
        T_camera_first: Poses of all views relative to the first, [V, 4, 4].
    """
    # The inverse depth of a plane is linear in the ray.
    plane, off = np.zeros(3), np.ones(len(near))
    for _ in range(REWEIGHTINGS):
        weight = (off + np.median(off) + 1e-12) ** -0.5
        plane = np.linalg.lstsq(rays * weight[:, None], near * weight, rcond=None)[0]
        off = np.abs(near - rays @ plane)
    if np.median(off / near) > FLAT:
        return None
    T = T_camera_first[np.argmax(np.linalg.norm(T_camera_first[:, :3, 3], axis=1))]
    H = T[:3, :3] + np.outer(T[:3, 3], plane)
    normals = np.array(cv2.decomposeHomographyMat(H, np.eye(3))[3]).reshape(-1, 3)
    in_front = np.quantile(rays @ normals.T, 0.1, axis=0) > LEAST_COSINE
    differs = normals @ plane < np.cos(np.radians(LEAST_ANGLE_DEG)) * np.linalg.norm(plane)
    return next(iter(normals[in_front & differs]), None)
