"""Follows a camera that turns on the spot, where COLMAP triangulates nothing.

A camera that is turned by hand still moves by millimeters to centimeters. That gives a few pixels
of parallax, far below COLMAP's 1.5 degrees, but far above the error of aligned patches. As in Yu
and Gallup, "3D Reconstruction from Accidental Motion" (CVPR 2014), such points begin near the
typical depth, and the adjustment finds their own.

No depth may be invented, since it would give a wrong scale to all that follows. So a point needs a
baseline that is large against the errors of the model, and the images must contradict a pure
rotation. Otherwise, as on a tripod, the place ends when its last points leave the view.
"""

from __future__ import annotations

from collections.abc import Callable

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._growing.place_model import PlaceModel
from stages.pose._mapping.adjustment import solve_locally
from stages.pose._mapping.agreement import line_distances_px, posed_features
from stages.pose._mapping.baselines import turns_on_the_spot
from stages.pose._mapping.mapper import MIN_ANGLE_DEG, POSE_INLIERS
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._mapping.window import FITS, LocalWindow, nearest_images, world_rays
from stages.pose._matching.pairs import EPIPOLAR_PX, Pair

pycolmap = later("pycolmap")

__all__ = [
    "contradicts_turn",
    "follow_turn",
    "is_supported",
    "restore_turns",
    "turns_away",
]

NOISE_OF_POINT, NOISE_OF_IMAGE = 4.0, 25.0
"""Minimum parallax at the typical depth of a point, and of the widest pair of an image that adds
any, in median residuals."""
MISFIT = 400.0
"""The latter in systematic residuals. Measured with rolling shutters
and lenses that the model lacks: the scale changes by 10 to 40 times their share of the parallax."""
OFF_CENTER = 3.0
"""The same in errors of the principal point. Measured: 6 px change the scale by 10 to 30 % where
the parallax is 10 px."""
CONTRADICTED = 2.2
"""Residual of a pure rotation from which the camera has moved, in median residuals of the model.
Measured: about 2 on a tripod, 3 to 10 with a tremor of 3.5 mm."""
NEGLIGIBLE_PX = 0.02
"""Systematic residual that an unfinished adjustment leaves as well."""
SUPPORTED = 0.25
"""Share of the matches of an image that must have a point if these all have little parallax.
Measured with a tenth: the scale doubled."""
DWINDLED = 0.5
"""The same share below which a turn on the spot leaves the known points behind."""
COMPLETE, RESTORED_PX = 0.8, 0.2
"""Share of its matches with a point below which an image of a restored model gets more, and their
minimum parallax."""
RANGE = 4.0
"""Factor between the depth of a point with little parallax and the typical one, from which it is a
wrong match."""
PRIOR_PX = 1.0
"""Parallax at which a match and the typical depth have the same weight in the initial depth."""
ADJUSTED, FIXED = 8, 3
"""Number of images that are adjusted with a new one, and minimum number of the others."""
COMPARED, LEAST_COMMON = 4, 30
"""Number of neighbors in which a pure rotation is tested, and the points that this needs."""
NEAR_DEG = 30.0
"""Angle within which twice as many neighbors count for the baseline. The keyframes of a file are
about 4 degrees apart in a turn, and those of a camera 8."""
FIRST_STEPS, WORSE = 2, 4.0
"""Number of images after a turn that test its depth, and the factor by which their matches may fit
worse than those before. Measured: below 1.5 in rendered rooms; with a wrong relief 4 to over 10."""


def turns_away(model: pycolmap.Reconstruction, image_id: int, pairs: list[Pair]) -> bool:
    """Return whether an image turns on the spot, and most of what it matches has no point."""
    few = model.image(image_id).num_points3D < DWINDLED * _matched(image_id, pairs)
    return few and turns_on_the_spot(model, image_id)


def follow_turn(
    place: PlaceModel, image_id: int, pairs: list[Pair], align: Callable[[], object]
) -> None:
    """Add the points with little parallax of an image that has a pose, and adjust its surroundings.

    Args:
        place: Model that no mapper has open; it is modified.
        image_id: The image.
        pairs: Verified matches.
        align: Refines the observations of the points of the image.
    """
    model = place.model
    window = LocalWindow.of(model, image_id)
    depth = window.typical_depth()
    error_px, misfit_px = window.residuals_px()
    added = list[int]()
    if _widest_px(window, depth) >= _needed_px(error_px, misfit_px, place.off_center_px):
        added = _add_points(model, window, pairs, depth, NOISE_OF_POINT * error_px)
    # If the image was aligned before, its new points would be skipped.
    place.refined.pop(image_id, None)
    align()
    _remove(model, [one for one in added if not _is_aligned(place, one)])
    _remove(model, _outliers(window, depth))
    count = max(min(ADJUSTED, model.num_reg_images() - FIXED), 1)
    solve_locally(model, nearest_images(model, image_id, count), place.loss_scale_px)
    window = LocalWindow.of(model, image_id)
    _remove(model, _outliers(window, depth))
    if _parallax_px(window) < CONTRADICTED * error_px:
        _remove(model, added)
    place.turned |= any(map(model.exists_point3D, added))


def restore_turns(place: PlaceModel, pairs: list[Pair], align: Callable[[], object]) -> None:
    """Add the points with little parallax to a model that was triangulated from its poses.

    The arguments are those of `follow_turn`. No pose changes.
    """
    model, added, sparse = place.model, list[int](), list[int]()
    if not model.num_points3D():
        return
    ids = sorted(model.reg_image_ids())
    depth = LocalWindow.of(model, ids[0], len(ids)).typical_depth()
    for image_id in ids:
        if model.image(image_id).num_points3D < COMPLETE * _matched(image_id, pairs):
            window = LocalWindow.of(model, image_id)
            added += _add_points(model, window, pairs, depth, RESTORED_PX)
            _remove(model, _outliers(window, depth))
            sparse.append(image_id)
    align()
    _remove(model, [i for i in filter(model.exists_point3D, added) if not _is_aligned(place, i)])
    solve_locally(model, sparse, place.loss_scale_px, poses=False)
    for image_id in sparse[:: ADJUSTED // 2]:
        _remove(model, _outliers(LocalWindow.of(model, image_id), depth))


def is_supported(model: pycolmap.Reconstruction, image_id: int, pairs: list[Pair]) -> bool:
    """Return whether the pose of an image rests on well triangulated points, or on many others."""
    image = model.image(image_id)
    if image.num_points3D >= SUPPORTED * _matched(image_id, pairs):
        return True
    wide = 0
    for observed in image.get_observation_points2D():
        point = model.point3D(observed.point3D_id)
        others = [one.image_id for one in point.track.elements if one.image_id != image_id]
        rays = np.array([model.image(one).projection_center() for one in others]) - point.xyz
        rays /= np.linalg.norm(rays, axis=1, keepdims=True)
        wide += (rays @ rays.T).min() < np.cos(np.radians(MIN_ANGLE_DEG))
    return bool(wide >= POSE_INLIERS)


def contradicts_turn(model: pycolmap.Reconstruction, image_id: int, pairs: list[Pair]) -> bool:
    """Return whether an image is among the first steps after a turn, and shows its depth as wrong.

    The images of a turn also fit a relief that is too flat or inverted. A pose that was found from
    such points puts its matches off their epipolar lines, and no adjustment repairs that.
    """
    ids = nearest_images(model, image_id, 1 + COMPARED)
    turns = [turns_on_the_spot(model, one) for one in ids[: 1 + FIRST_STEPS]]
    if turns[0] or not any(turns):
        return False
    posed = posed_features(model, ModelArrays.of(model).of_images(np.sort(ids)))
    view = {row: v for v, row in enumerate(posed.keyframe.tolist())}
    own, others = list[Array](), list[Array]()
    for pair in pairs:
        if pair.i in view and pair.j in view:
            distance_px = line_distances_px(posed, view[pair.i], view[pair.j], pair.inliers)
            (own if image_id - 1 in (pair.i, pair.j) else others).append(distance_px)
    if not (own and others):
        return False
    return bool(np.median(np.concatenate(own)) > WORSE * np.median(np.concatenate(others)))


def _matched(image_id: int, pairs: list[Pair]) -> int:
    """Return the number of matches of the best pair of an image."""
    return max((len(pair.inliers) for pair in pairs if image_id - 1 in (pair.i, pair.j)), default=0)


def _wide(window: LocalWindow, rows: Array, depth: float) -> Array:
    """Return which of some points have a baseline that COLMAP accepts at a depth, bool [N]."""
    return window.baseline[rows] >= np.radians(MIN_ANGLE_DEG) * depth


def _needed_px(error_px: float, misfit_px: float, off_center_px: float) -> float:
    """Return the parallax that stands out from the errors of a model."""
    excess_px = max(misfit_px**2 - max(FITS * error_px, NEGLIGIBLE_PX) ** 2, 0) ** 0.5
    return max(NOISE_OF_IMAGE * error_px, MISFIT * excess_px, OFF_CENTER * off_center_px)


def _widest_px(window: LocalWindow, depth: float) -> float:
    """Return the largest parallax at a depth between the first image and one of its neighbors."""
    images = window.images[: 1 + 2 * COMPARED]
    axes = np.array([one.viewing_direction() for one in images])
    near = (np.arange(len(images)) <= COMPARED) | (axes @ axes[0] > np.cos(np.radians(NEAR_DEG)))
    centers = np.array([one.projection_center() for one in images])[np.minimum.accumulate(near)]
    baseline = float(np.linalg.norm(centers - centers[0], axis=1).max())
    return window.images[0].camera.mean_focal_length() * baseline / depth


def _add_points(
    model: pycolmap.Reconstruction,
    window: LocalWindow,
    pairs: list[Pair],
    depth: float,
    least_px: float,
) -> list[int]:
    """Make points of the `_unused_matches`; return their ids.

    They are chosen by the parallax that they would have at the typical `depth`, which must reach
    `least_px`. A choice by their own parallax would prefer wrong matches, and shrink the scene.
    """
    view, here, there = _unused_matches(window, pairs).T
    image = window.images[0]
    center, focal_px = image.projection_center(), image.camera.mean_focal_length()
    rays = world_rays(image, window.xy[0])
    measured, typical = np.zeros((2, len(view), 3))
    for v in np.unique(view).tolist():
        rows, other = view == v, window.images[v]
        theirs = world_rays(other, window.xy[v][there[rows]])
        measured[rows] = focal_px * np.cross(theirs, rays[here[rows]])
        typical[rows] = focal_px * np.cross(theirs, other.projection_center() - center) / depth
    # Parallax is linear in the inverse depth, which is 1 at the typical depth.
    product, square = (np.einsum("ni,ni->n", typical, one) for one in (measured, typical))
    near = (np.bincount(here, product) + PRIOR_PX**2) / (np.bincount(here, square) + PRIOR_PX**2)
    fits = np.linalg.norm(measured - near[here, None] * typical, axis=1) < EPIPOLAR_PX
    fits &= _in_range(near[here])
    added = []
    for keypoint in np.unique(here[fits & (square > least_px**2)]).tolist():
        track = pycolmap.Track()
        track.add_element(image.image_id, keypoint)
        for row in np.flatnonzero(fits & (here == keypoint)):
            track.add_element(window.images[view[row]].image_id, there[row])
        added.append(model.add_point3D(center + depth / near[keypoint] * rays[keypoint], track))
    return added


def _unused_matches(window: LocalWindow, pairs: list[Pair]) -> Array:
    """Return the unique matches of the first image without a point on either side.

    Returns:
        int64 [M, 3]: the other view, the keypoint in the first, and that in the other.
    """
    views = {image.image_id - 1: view for view, image in enumerate(window.images)}
    found = [np.zeros((0, 3), np.int64)]
    for pair in pairs:
        for i, j, matches in (
            (pair.i, pair.j, pair.inliers),
            (pair.j, pair.i, pair.inliers[:, ::-1]),
        ):
            if views.get(i) == 0 and j in views:
                here, there = matches.T
                unused = (window.point[0][here] < 0) & (window.point[views[j]][there] < 0)
                unused &= (np.bincount(here)[here] == 1) & (np.bincount(there)[there] == 1)
                found.append(np.insert(matches[unused], 0, views[j], axis=1))
    return np.concatenate(found)


def _is_aligned(place: PlaceModel, point_id: int) -> bool:
    """Return whether at least two observations of a point were aligned with each other."""
    track = place.model.point3D(point_id).track.elements
    return sum(place.refined[one.image_id][one.point2D_idx] for one in track) >= 2


def _in_range(ratio: Array) -> Array:
    return (ratio > 1 / RANGE) & (ratio < RANGE)


def _outliers(window: LocalWindow, depth: float) -> list[int]:
    """Return the ids of the points with a short baseline that are far from the typical depth."""
    views = range(min(ADJUSTED, len(window.images)))
    rows = np.concatenate([window.seen(v)[~_in_range(window.distances(v) / depth)] for v in views])
    return window.point_id[rows[~_wide(window, rows, depth)]].tolist()


def _parallax_px(window: LocalWindow) -> float:
    """Return the largest median residual of a pure rotation from the first image to a neighbor."""
    image, largest = window.images[0], 0.0
    for view, other in enumerate(window.images[1 : 1 + COMPARED], 1):
        common, here, there = np.intersect1d(
            window.point[0], window.point[view], return_indices=True
        )
        if len(common) <= LEAST_COMMON:
            continue
        a = world_rays(image, window.xy[0][here[common >= 0]])
        b = world_rays(other, window.xy[view][there[common >= 0]])
        weight, median = np.ones(len(a)), 0.0
        # Kabsch's rotation, reweighted for a Cauchy loss.
        for _ in range(4):
            U, _, Vt = np.linalg.svd(weight * a.T @ b)
            residual = np.linalg.norm(a @ U @ Vt - b, axis=1)
            median = float(np.median(residual))
            weight = 1 / (residual**2 + 4 * median**2 + 1e-20)
        largest = max(largest, median)
    return largest * image.camera.mean_focal_length()


def _remove(model: pycolmap.Reconstruction, point_ids: list[int]) -> None:
    for point_id in filter(model.exists_point3D, point_ids):
        model.delete_point3D(point_id)
