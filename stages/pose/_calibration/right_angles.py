"""The focal length of a camera that moves sideways, from two planes at a right angle.

Without a turn, the images leave a stretch of the scene along the viewing direction open (see
`_mapping/focal_length.py`). It changes the angle between planes that are both oblique to that
direction, such as a wall and the floor: one stretch makes it a right one (Liebowitz and Zisserman,
Combining scene and auto-calibration constraints, 1999). Most scenes have no such planes, and keep
their estimate.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import combinations

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._mapping.cameras import FOCAL_GUESS
from stages.pose._mapping.fisheye import is_fisheye
from stages.pose._mapping.focal_length import (
    FOCAL_ADVICE,
    LIKELY_FOCAL,
    WIDE_FOCAL,
    allows_focal_length,
    focal_share,
    is_sideways_estimate,
    is_straight_estimate,
)
from stages.pose._mapping.model_arrays import ModelArrays, poses_of

pycolmap, spatial = later("pycolmap"), later("scipy.spatial")

__all__ = [
    "RIGHT_ANGLE_WARNING",
    "assume_right_angle",
    "assume_usual_lens",
    "contradicts_wide_lens",
    "right_angle_stretches",
]

RIGHT_ANGLE_WARNING = (
    "the camera moves without turning, so its focal length was chosen to put two large planes at a "
    f"right angle; if they are not, the place is too deep or too shallow: {FOCAL_ADVICE}"
)
LEAST_VIEWS, MOST_POINTS = 3, 2000
"""Number of images that must observe a point, and number of points that are used."""
TRIES, MOST_PLANES, ROUNDS = 400, 5, 8
"""Numbers of hypotheses, of planes that are looked for, and of fits of each."""
NEAR, AROUND = 6, 24
"""Numbers of neighbors in the image. Half of the `NEAR` ones must lie on the plane of a point,
which rules out slices through several things. A hypothesis joins a point and two farther ones."""
TOLERANCE = 0.01
"""Largest distance of a point from its plane, as a share of its depth."""
LEAST_POINTS, FLAT = 40, 0.0025
"""Number of points of a plane, and their largest median distance."""
LEAST_SENSITIVITY = 0.2
"""Change of an angle in rad per change of the logarithm of the stretch from which it is used: a
wall that leans by 0.2 degrees then changes the focal length by less than 2 %."""
MOST_DEVIATION = 0.006
"""Standard deviation of a stretch up to which it is used. Measured on 96 models of rendered rooms:
41 have such planes, and are at most 1.9 % off; with up to 0.02, 49 and 13 %."""
LEAST_CONTRADICTION = 1.25
"""Stretch from which a right angle contradicts a wide lens. Measured on rendered walks: 0.99 to
1.02 with such a lens, 1.37 to 1.85 with a stabilizer."""


@dataclass(frozen=True, slots=True)
class _Plane:
    """All x with `normal @ x == 1`."""

    normal: Array
    """float64 [3]."""
    covariance: Array
    """float64 [3, 3]."""


def assume_right_angle(
    model: pycolmap.Reconstruction, earlier_px: float, *, stabilized: bool
) -> int:
    """Stretch a model so that two of its planes meet at a right angle, if its images allow that.

    Args:
        model: Adjusted. If it is stretched, it must be adjusted again.
        earlier_px: A focal length that was found this way, for lack of planes now; 0: none.
        stabilized: Whether the camera has a stabilizer.

    Returns:
        The id of the camera whose focal length was changed; 0 if the model is unchanged.
    """
    camera = _only_camera(model)
    if camera is None or not is_sideways_estimate(model):
        return 0
    found = _stretches(model)
    found += [earlier_px / camera.focal_length] if earlier_px else []
    allowed = (one for one in found if allows_focal_length(model, one, stabilized=stabilized))
    stretch = next(allowed, None)
    if stretch is None:
        return 0
    _stretch(model, camera, stretch)
    return camera.camera_id


def assume_usual_lens(model: pycolmap.Reconstruction, earlier_px: float) -> int:
    """Stretch a model whose camera moves straight to the focal length that most cameras have.

    One that was assumed earlier stays. Arguments and result are as for `assume_right_angle`.
    """
    camera = _only_camera(model)
    if camera is None or not is_straight_estimate(model):
        return 0
    if not earlier_px:
        _stretch(model, camera, FOCAL_GUESS / focal_share(model))
    return camera.camera_id


def contradicts_wide_lens(model: pycolmap.Reconstruction) -> bool:
    """Return whether only a tremor suggests a wide lens, and all right angles a usual one.

    A stabilizer has that effect, see `wide_lens_warning`, also where it leaves no residuals.
    """
    share = focal_share(model)
    if share >= WIDE_FOCAL or _only_camera(model) is None or not is_sideways_estimate(model):
        return False
    shortest = max(WIDE_FOCAL, LEAST_CONTRADICTION * share)
    usual = [shortest <= share * stretch <= LIKELY_FOCAL[1] for stretch in _stretches(model)]
    return bool(usual) and all(usual)


def _stretches(model: pycolmap.Reconstruction) -> list[float]:
    """Return the `right_angle_stretches` of a model whose camera moves straight."""
    _, origin, R = _straight_path(model)
    arrays = ModelArrays.of(model)
    views = np.bincount(arrays.observations()[0], minlength=len(arrays.points))
    xyz = (arrays.points[views >= LEAST_VIEWS] - origin) @ R
    return right_angle_stretches(xyz[xyz[:, 2] > 0])


def _only_camera(model: pycolmap.Reconstruction) -> pycolmap.Camera | None:
    """Return the camera of all images; None if there are several, or it is a fisheye."""
    first, *others = {model.image(image_id).camera_id for image_id in model.reg_image_ids()}
    return None if others or is_fisheye(model.cameras[first]) else model.cameras[first]


def _straight_path(model: pycolmap.Reconstruction) -> tuple[Array, Array, Array]:
    """Return the poses [V, 4, 4] by image id, their mean center, and the middle one's axes."""
    T_world_camera = invert(poses_of(map(model.image, sorted(model.reg_image_ids()))))
    middle = T_world_camera[len(T_world_camera) // 2]
    return T_world_camera, T_world_camera[:, :3, 3].mean(axis=0), middle[:3, :3]


def _stretch(model: pycolmap.Reconstruction, camera: pycolmap.Camera, stretch: float) -> None:
    """Multiply the focal length, and the depth along the viewing direction, by a factor."""
    T_world_camera, origin, R = _straight_path(model)
    arrays, axis = ModelArrays.of(model), R[:, 2]

    def stretched(points: Array) -> Array:
        return points + (stretch - 1) * np.outer((points - origin) @ axis, axis)

    for point_id, position in zip(arrays.point_id.tolist(), stretched(arrays.points), strict=True):
        model.point3D(point_id).xyz = position
    T_world_camera[:, :3, 3] = stretched(T_world_camera[:, :3, 3])
    for image_id, pose in zip(arrays.image_id.tolist(), invert(T_world_camera), strict=True):
        model.image(image_id).frame.rig_from_world = pycolmap.Rigid3d(pose[:3])
    focal_px, cx, cy, k = camera.params
    camera.params = [stretch * focal_px, cx, cy, stretch**2 * k]


def right_angle_stretches(xyz: Array) -> list[float]:
    """Return the factors on z that put two large planes at a right angle, the most exact first.

    Args:
        xyz: Points before a camera, in its axes; float64 [P, 3].
    """
    found: list[tuple[float, float]] = []
    for one, other in combinations(_planes(xyz[:: len(xyz) // MOST_POINTS + 1]), 2):
        n, m = one.normal, other.normal
        across, along = n[:2] @ m[:2], n[2] * m[2]
        if across * along >= 0:
            continue
        # The stretch divides the z of each normal.
        weights = np.array([1, 1, -across / along])
        by_m, by_n, slope = weights * n, weights * m, 2 * abs(across)
        deviation = np.sqrt(by_n @ one.covariance @ by_n + by_m @ other.covariance @ by_m) / slope
        sensitivity = slope / np.sqrt((n @ by_m) * (m @ by_n))
        if sensitivity >= LEAST_SENSITIVITY and deviation <= MOST_DEVIATION:
            found.append((deviation, float(np.sqrt(-along / across))))
    return [stretch for _, stretch in sorted(found)]


def _planes(xyz: Array) -> list[_Plane]:
    """Return the large, flat planes of points [P, 3] before a camera."""
    if len(xyz) < 2 * LEAST_POINTS:
        return []
    rng, xy = np.random.default_rng(0), xyz[:, :2] / xyz[:, 2:]
    neighbors = spatial.KDTree(xy).query(xy, AROUND + 1)[1][:, 1:]
    first = rng.integers(len(xyz), size=(TRIES, 1))
    triples = np.hstack([first, neighbors[first, rng.integers(NEAR, AROUND, size=(TRIES, 2))]])
    normals = np.linalg.pinv(xyz[triples]).sum(axis=2)
    free = np.ones(len(xyz), np.bool_)

    def on(normals: Array) -> Array:
        close = (np.abs(xyz @ normals.T - 1) < TOLERANCE) & free[:, None]
        return close & (close[neighbors[:, :NEAR]].sum(axis=1, dtype=np.int8) >= NEAR // 2)

    votes, planes = on(normals), list[_Plane]()
    for _ in range(MOST_PLANES):
        best = int(np.count_nonzero(votes[free], axis=0).argmax())
        normal, own = normals[best], votes[:, best] & free
        for _ in range(ROUNDS):
            if own.sum() < LEAST_POINTS // 2:
                break
            errors = xyz[own] @ normal - 1
            median = max(float(np.median(np.abs(errors))), 1e-5)
            weighted = xyz[own].T / (1 + (errors / (3 * median)) ** 2)
            inverse = np.linalg.pinv(weighted @ xyz[own])
            normal = inverse @ weighted.sum(axis=1)
            own = on(normal[None])[:, 0]
        else:
            if own.sum() >= LEAST_POINTS and median <= FLAT:
                planes.append(_Plane(normal, inverse * np.mean(errors**2)))
        free &= ~(own | votes[:, best])
    return planes
