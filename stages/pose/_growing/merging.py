"""Brings two growing places that share matches into one world.

A few images that are located in both give the similarity, with a scale that is some percent off.
It is corrected with a model of only the keyframes where both meet, which takes no more time for
large places than for small ones.
"""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from copy import copy
from dataclasses import dataclass

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._growing.place_model import PlaceModel
from stages.pose._mapping.mapper import MIN_ANGLE_DEG, Mapper
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._matching.pairs import Pair
from stages.pose._places.confirmation import confirmed_join
from stages.pose._places.joining import DEVIATION, LEAST_POINTS, moved_poses
from stages.pose._places.weak_joins import is_weak

pycolmap = later("pycolmap")
transform = later("scipy.spatial.transform")

__all__ = ["Merged", "common_world", "matches_between", "merged"]

TRIED, LEAST_COMMON = 10, 2
"""Number of keyframes of one place that are tried in the other model, and that must fit into it."""
MEETING, BESIDE = 6, 3
"""Number of keyframes of each place that match the other best, and of those on either side of them,
that are adjusted together."""
CONTESTED_CELLS = 16
"""Size of the surroundings from which they can decide against other matches. Measured on walks with
outages: most such joins have more than 35; of three with 8 to 11, one was 4 degrees off."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Merged:
    """Two places in one world."""

    rows: Array
    """Their keyframes, ascending, int64 [V]."""
    T_camera_world: Array
    """float64 [V, 4, 4]."""
    pairs: list[Pair]
    """All matches, except those between both that turned out to be wrong."""


def matches_between(one: PlaceModel, other: PlaceModel, pairs: list[Pair]) -> Counter[int]:
    """Return the number of matches that each keyframe of the second place has with the first."""
    rows, others = set(one.rows.tolist()), set(other.rows.tolist())
    matches: Counter[int] = Counter()
    for pair in pairs:
        for i, j in ((pair.i, pair.j), (pair.j, pair.i)):
            if i in rows and j in others:
                matches[j] += len(pair.inliers)
    return matches


def merged(
    larger: PlaceModel,
    smaller: PlaceModel,
    keyframes: Keyframes,
    pairs: list[Pair],
    mapper_of: Callable[[PlaceModel, list[Pair]], Mapper],
    adjusted: Callable[[Array, Array], pycolmap.Reconstruction],
) -> Merged | None:
    """Return two places in one world; None unless their images show one place.

    Args:
        larger: One place.
        smaller: The other. The one that began first keeps its world, see `Views.incremental`.
        keyframes: All keyframes.
        pairs: Verified matches.
        mapper_of: Returns a mapper that adds keyframes to a place with some matches.
        adjusted: Returns an exact model of some keyframes and their rough poses, world to camera.
    """
    first, second = sorted((larger, smaller), key=lambda one: one.rows[0])
    in_second = np.isin(np.arange(len(keyframes.index)), second.rows)

    def link_of(suggesting: list[Pair]) -> pycolmap.Reconstruction | None:
        for extended, other in ((smaller, larger), (larger, smaller)):
            if (found := _roughly_aligned(extended, other, suggesting, mapper_of)) is not None:
                to_first = found if extended is second else found.inverse()
                rows, poses = _poses_of_both(first, second, to_first)
                near = np.isin(rows, _meeting(first, second, suggesting))
                return adjusted(rows[near], poses[near])
        return None

    join = confirmed_join(link_of, keyframes, pairs, in_second)
    if join is None:
        return None
    # A single wrong match can tilt a weak join.
    if join.contested and (join.cells < CONTESTED_CELLS or _is_weak(join.link, in_second)):
        return None
    to_link, to_first = common_world(second.model, join.link), common_world(join.link, first.model)
    if to_link is None or to_first is None:
        return None
    rows, poses = _poses_of_both(first, second, to_first * to_link)
    return Merged(rows=rows, T_camera_world=poses, pairs=join.pairs)


def common_world(
    one: pycolmap.Reconstruction, other: pycolmap.Reconstruction
) -> pycolmap.Sim3d | None:
    """Return the similarity from the world of one model to the other's; None if there is none.

    Both hold some of the same images, whose keypoints have points in either. These only give the
    scale: their errors along the rays would tilt a fit to them. Measured on a walk through four
    rooms: up to 18 cm off with that fit.
    """
    ids = sorted(set(one.reg_image_ids()) & set(other.reg_image_ids()))
    here, there = (poses_of(map(model.image, ids)) for model in (one, other))
    depths = zip(_depths(one, ids, here), _depths(other, ids, there), strict=True)
    ratios = [(after / before)[np.isfinite(after / before)] for before, after in depths]
    if not any(map(len, ratios)):
        return None
    scale = float(np.median(np.concatenate(ratios)))
    # An image without points may be anywhere after an adjustment.
    weights = np.array([np.sum(np.abs(some / scale - 1) < DEVIATION) for some in ratios])
    weights[weights < LEAST_POINTS] = 0
    if np.count_nonzero(weights) < LEAST_COMMON:
        return None
    rotations = there[:, :3, :3].transpose(0, 2, 1) @ here[:, :3, :3]
    R = transform.Rotation.from_matrix(rotations).mean(weights).as_matrix()
    source, target = (np.average(invert(T)[:, :3, 3], 0, weights) for T in (here, there))
    return pycolmap.Sim3d(scale, pycolmap.Rotation3d(R), target - scale * R @ source)


def _depths(model: pycolmap.Reconstruction, ids: list[int], T_camera_world: Array) -> list[Array]:
    """Return the depths [N] of the keypoints of images with these poses; NaN without a point."""
    arrays = ModelArrays.of(model)
    points = np.vstack([arrays.points, np.full(3, np.nan)])
    views = np.searchsorted(arrays.image_id, ids).tolist()
    rows = zip(views, T_camera_world[:, 2], strict=True)
    return [points[arrays.point[view]] @ z[:3] + z[3] for view, z in rows]


def _roughly_aligned(
    extended: PlaceModel,
    other: PlaceModel,
    pairs: list[Pair],
    mapper_of: Callable[[PlaceModel, list[Pair]], Mapper],
) -> pycolmap.Sim3d | None:
    """Return `common_world` of two places, from keyframes of the second in a copy of the first.

    Each may know what the other only glimpsed, as through a door, so the order matters.
    """
    model = copy(extended.model)
    # The points of a turn on the spot give no scale.
    pycolmap.ObservationManager(model).filter_all_points3D(np.inf, MIN_ANGLE_DEG)
    mapper = mapper_of(PlaceModel(model, 0), pairs)
    matches = matches_between(extended, other, pairs)
    common = sum(mapper.register(one + 1) for one, _ in matches.most_common(TRIED))
    mapper.close()
    return common_world(model, other.model) if common >= LEAST_COMMON else None


def _meeting(one: PlaceModel, other: PlaceModel, pairs: list[Pair]) -> Array:
    """Return the keyframes of two places around where they match best.

    Where they also meet elsewhere, as on a loop, drift lies between; those keyframes are left out.
    """
    ((center, _),) = matches_between(one, other, pairs).most_common(1)
    there = other.rows[np.abs(other.rows - center) <= MEETING].tolist()
    pairs = [pair for pair in pairs if pair.i in there or pair.j in there]
    rows = []
    for a, b in ((one, other), (other, one)):
        best = [row for row, _ in matches_between(a, b, pairs).most_common(MEETING)]
        rows.append(b.rows[np.abs(b.rows[:, None] - best).min(axis=1) <= BESIDE])
    return np.concatenate(rows)


def _is_weak(link: pycolmap.Reconstruction, in_second: Array) -> bool:
    arrays = ModelArrays.of(link)
    point, view, _, _ = arrays.observations()
    centers = invert(poses_of(map(link.image, arrays.image_id.tolist())))[:, :3, 3]
    second = in_second[arrays.image_id - 1]
    return is_weak(arrays.points, point, view, centers, np.stack([~second, second]))


def _poses_of_both(
    one: PlaceModel, other: PlaceModel, to_one: pycolmap.Sim3d
) -> tuple[Array, Array]:
    """Return the keyframes of two places in order, and their poses in the world of the first."""
    rows = np.concatenate([one.rows, other.rows])
    order = np.argsort(rows)
    poses = np.concatenate([one.T_camera_world, moved_poses(other.T_camera_world, to_one)])
    return rows[order], poses[order]
