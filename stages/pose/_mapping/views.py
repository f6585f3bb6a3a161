"""COLMAP reconstruction to `Views`: undistorted images, upright world, normalized scale."""

from __future__ import annotations

from collections.abc import Mapping
from typing import Literal

import numpy as np

from pipeline.contract import Array, Keyframes, Views
from pipeline.errors import later
from stages._geometry.transforms import invert, upright
from stages.pose._mapping.fisheye import is_fisheye
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._mapping.readout import Readout
from stages.pose._mapping.undistortion import UndistortedKeyframes, pinhole

pycolmap = later("pycolmap")

__all__ = ["observed_depths", "views_from"]

LEAST_ANGLE_DEG = 0.5
"""Triangulation angle below which a point only serves the poses of a turn, and is left out."""


def views_from(
    model: pycolmap.Reconstruction,
    keyframes: Keyframes,
    *,
    scale: Literal["metric", "arbitrary"],
    normalize: bool,
    candidates: int | None = None,
    undistorted: UndistortedKeyframes | None = None,
    arrays: ModelArrays | None = None,
    readouts: Mapping[int, Readout] | None = None,
) -> Views:
    """Return the registered keyframes and sparse points; image id i + 1 is keyframe i.

    Images and observations are undistorted. With `normalize` the world is rotated so that y points
    down, as estimated from the cameras; its origin is the median sparse point and its unit the
    median depth (z) of the sparse points in the views that observe them. `undistorted` holds the
    images of the earlier states of a growing place. `arrays` are those of the model, if they were
    read already, and `readouts` those by which its keypoints are corrected.
    """
    images = sorted(
        (model.images[i] for i in model.reg_image_ids()), key=lambda image: image.image_id
    )
    rows = [image.image_id - 1 for image in images]
    poses = invert(poses_of(images))
    arrays = arrays or ModelArrays.of(model)
    point, view, xy = _observations(arrays, images)
    measured = _measured(arrays, poses[:, :3, 3], point, view)
    measured &= np.bincount(point, minlength=len(measured)) >= 2
    if not measured.all():
        kept = measured[point]
        point, view, xy = (one.compress(kept, axis=0) for one in (point, view, xy))
        point = np.cumsum(measured, dtype=np.int32)[point] - 1
    xyz = arrays.points[measured]
    if normalize:
        poses, xyz = _normalized(poses, xyz, point, view)
    undistorted = undistorted or UndistortedKeyframes()
    pixels = undistorted.of(keyframes, rows, [image.camera for image in images], readouts)
    return Views(
        **pixels,
        pts_ns=keyframes.pts_ns[rows],
        index=keyframes.index[rows],
        intrinsics=np.stack([pinhole(image.camera) for image in images]),
        T_world_camera=poses,
        points=xyz.astype(np.float32),
        points_rgb=_colors(pixels["images"], len(xyz), point, view, xy),
        points_error_px=arrays.error_px[measured].astype(np.float32),
        observed_point=point,
        observed_view=view,
        observed_xy=xy,
        candidates=len(keyframes.index) if candidates is None else candidates,
        scale=scale,
        class_names=keyframes.class_names,
        baseline_m=keyframes.baseline_m,
    )


def observed_depths(T_world_camera: Array, xyz: Array, point: Array, view: Array) -> Array:
    """Return the z of each observed point in its camera, float64 [M], in world units.

    Args:
        T_world_camera: Poses, float64 [K, 4, 4].
        xyz: Points in world coordinates, [P, 3].
        point: Row of `xyz` of each observation, [M].
        view: Row of `T_world_camera` of each observation, [M].
    """
    to_camera = invert(T_world_camera)[view]
    return np.einsum("nj,nj->n", to_camera[:, 2, :3], xyz[point]) + to_camera[:, 2, 3]


def _observations(arrays: ModelArrays, images: list[pycolmap.Image]) -> tuple[Array, Array, Array]:
    """Return point index, view index and undistorted pixel of every observation."""
    point, view, _, xy = arrays.observations()
    number = np.array([image.camera_id for image in images])
    for camera in {image.camera_id: image.camera for image in images}.values():
        if not (is_fisheye(camera) or camera.params[camera.extra_params_idxs()].any()):
            continue
        rows = (number == camera.camera_id)[view]
        if rows.any():
            rays = np.asarray(camera.cam_from_img(xy[rows]))[:, :2]
            K = pinhole(camera)
            xy[rows] = rays * [K[0, 0], K[1, 1]] + K[:2, 2]
    # Corrected images lack some of the border. Strong distortion also has no inverse there: NaN.
    (u, v), camera = xy.T, images[0].camera
    known = (u >= 0) & (v >= 0) & (u <= camera.width) & (v <= camera.height)
    xy = xy.astype(np.float32).compress(known, axis=0)
    return point[known].astype(np.int32), view[known].astype(np.int32), xy


def _measured(arrays: ModelArrays, centers: Array, point: Array, view: Array) -> Array:
    """Return which points have enough parallax from their cameras [V, 3], bool [P]."""
    last = np.zeros(len(arrays.points), np.int32)
    np.maximum.at(last, point, view)
    distance = np.linalg.norm(arrays.points - centers[last], axis=1)
    return arrays.baselines(centers) >= np.radians(LEAST_ANGLE_DEG) * distance


def _normalized(poses: Array, xyz: Array, point: Array, view: Array) -> tuple[Array, Array]:
    R_up = upright(poses)
    z = observed_depths(poses, xyz, point, view)
    unit = float(np.median(z[z > 0])) if np.any(z > 0) else 1.0
    xyz = xyz @ R_up.T / unit
    origin = np.median(xyz, axis=0) if len(xyz) else np.zeros(3)
    poses = poses.copy()
    poses[:, :3, 3] = poses[:, :3, 3] @ R_up.T / unit - origin
    poses[:, :3, :3] = R_up @ poses[:, :3, :3]
    return poses, xyz - origin


def _colors(pixels: Array, count: int, point: Array, view: Array, xy: Array) -> Array:
    """Return the mean color of every point over the views that observe it."""
    column, row = xy.astype(np.int64).T
    at = np.ravel_multi_index((view, row, column), pixels.shape[:3], mode="clip")
    colors = pixels.reshape(-1, 3).take(at, axis=0)
    seen = np.maximum(np.bincount(point, minlength=count), 1)
    total = [np.bincount(point, channel, count) for channel in colors.T]
    return np.round(np.stack(total, 1) / seen[:, None]).astype(np.uint8)
