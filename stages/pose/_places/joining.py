"""Joins two reconstructions of one place that were made separately.

The mapper adds an image if it alone shares enough points with a model. Two shots of a place from
different sides may have no such image, and yet share enough points in all images together.
"""

from __future__ import annotations

from copy import copy
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._mapping.adjustment import adjust
from stages.pose._mapping.mapper import fill_database, triangulate
from stages.pose._matching.features import Features, match
from stages.pose._matching.front_end import strongest
from stages.pose._matching.pairs import Pair
from stages.pose._places.confirmation import confirmed_join

pycolmap = later("pycolmap")

__all__ = [
    "DEVIATION",
    "LEAST_POINTS",
    "PosedKeyframes",
    "joined_model",
    "moved_poses",
    "pairs_to_join",
]

PARTNERS = 5
"""Number of images of the other model that each image is matched to."""
LEAST_ALIKE = 5
"""Minimum number of matches among the strongest features of such a pair; unrelated images have 0 to
4, and wrong ones only cost time."""
LEAST_POINTS = 12
"""Minimum number of matches between points of both models that agree on one similarity: few, since
the images are compared afterwards."""
DEVIATION = 0.05
"""Largest distance between matching points, as a share of the median depth."""
TOLERATED = 0.5
"""Share of the matches between both models that may contradict a join. With so many features,
similar walls have many: measured on walks with outages, up to 0.37 contradict right joins."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PosedKeyframes:
    """Poses and cameras of the keyframes of two models, those of each in its own world."""

    second: Array
    """Whether the second model holds a keyframe, else the first, bool [K]."""
    T_camera_world: Array
    """float64 [K, 4, 4]."""
    cameras: list[pycolmap.Camera]
    """Camera of each keyframe; equal ones have the same `camera_id`."""

    @classmethod
    def of(
        cls, keyframes: Keyframes, models: list[tuple[Keyframes, pycolmap.Reconstruction]]
    ) -> PosedKeyframes:
        """Find each keyframe in one of two models.

        Args:
            keyframes: Those that either model holds.
            models: Both, with the keyframes each was made from: image id i + 1 is keyframe i.
        """
        images = {
            int(tried.index[i - 1]): (number, model.image(i))
            for number, (tried, model) in enumerate(models)
            for i in model.reg_image_ids()
        }
        poses = np.tile(np.eye(4), (len(keyframes.index), 1, 1))
        cameras: dict[tuple[int, int], pycolmap.Camera] = {}
        taken_with = []
        for k, index in enumerate(keyframes.index.tolist()):
            number, image = images[index]
            poses[k, :3] = image.cam_from_world().matrix()
            key = number, image.camera_id
            if key not in cameras:
                cameras[key] = copy(image.camera)
                cameras[key].camera_id = len(cameras)
            taken_with.append(cameras[key])
        second = np.array([images[index][0] == 1 for index in keyframes.index.tolist()])
        return cls(second=second, T_camera_world=poses, cameras=taken_with)


def pairs_to_join(
    features: list[Features], second: Array, *, overlap: int
) -> list[tuple[int, int]]:
    """Return the neighbors in each of two models, and for each image the most similar others.

    Args:
        features: Features of each keyframe, the strongest first.
        second: Whether a keyframe belongs to the second model, bool [K].
        overlap: Number of neighbors.
    """
    few = strongest(features)
    chosen: set[tuple[int, int]] = set()
    for side in (np.flatnonzero(~second).tolist(), np.flatnonzero(second).tolist()):
        chosen |= {(i, j) for n, i in enumerate(side) for j in side[n + 1 : n + 1 + overlap]}
    one, other = np.flatnonzero(~second), np.flatnonzero(second)
    alike = np.array([[len(match(few[i], few[j])) for j in other] for i in one])
    for axis in (0, 1):
        best = np.argsort(-alike, axis=axis, kind="stable")
        rank = np.argsort(best, axis=axis, kind="stable")
        for a, b in zip(*np.nonzero((rank < PARTNERS) & (alike >= LEAST_ALIKE)), strict=True):
            i, j = int(one[a]), int(other[b])
            chosen.add((min(i, j), max(i, j)))
    return sorted(chosen)


def joined_model(
    posed: PosedKeyframes,
    keyframes: Keyframes,
    features: list[Features],
    pairs: list[Pair],
    *,
    refine_intrinsics: bool,
    seed: int,
) -> pycolmap.Reconstruction | None:
    """Return one adjusted model of two; None unless they show one place.

    Args:
        posed: The two models.
        keyframes: Those that either holds.
        features: Features of each keyframe.
        pairs: Verified matches within and between the models.
        refine_intrinsics: Whether focal length and distortion may change.
        seed: Seed of the random choices.
    """

    def adjusted(both: PosedKeyframes, some: list[Pair]) -> pycolmap.Reconstruction:
        model = _triangulated(both, features, some, seed=seed)
        return adjust(model, keyframes, refine_intrinsics=refine_intrinsics)

    def link_of(suggesting: list[Pair]) -> pycolmap.Reconstruction | None:
        both = _in_one_world(posed, features, suggesting, seed=seed)
        return None if both is None else adjusted(both, suggesting)

    join = confirmed_join(link_of, keyframes, pairs, posed.second, tolerated=TOLERATED)
    if join is None:
        return None
    # Once the poses fit, more of the matches between the two become points.
    return adjusted(PosedKeyframes.of(keyframes, [(keyframes, join.link)]), pairs)


def moved_poses(T_camera_world: Array, to_other: pycolmap.Sim3d) -> Array:
    """Return poses, float64 [V, 4, 4], for the world that a similarity leads to."""
    poses = T_camera_world.copy()
    for pose in poses:
        pose[:3] = to_other.transform_camera_world(pycolmap.Rigid3d(pose[:3])).matrix()
    return poses


def _in_one_world(
    posed: PosedKeyframes, features: list[Features], pairs: list[Pair], *, seed: int
) -> PosedKeyframes | None:
    """Return the poses of two models in the world of the first; None if too few points agree."""
    within = [pair for pair in pairs if posed.second[pair.i] == posed.second[pair.j]]
    apart = _triangulated(posed, features, within, seed=seed)
    target, source, depth = _common_points(apart, posed, pairs)
    found = _similarity(source, target, depth, seed=seed)
    if found is None:
        return None
    poses = posed.T_camera_world.copy()
    poses[posed.second] = moved_poses(poses[posed.second], found)
    return replace(posed, second=np.zeros_like(posed.second), T_camera_world=poses)


def _similarity(source: Array, target: Array, depth: Array, *, seed: int) -> Any:
    """Return the `Sim3d` from one world to another; None if too few common points agree on one.

    Args:
        source: The common points in the first world, [N, 3].
        target: The same points in the second world, [N, 3].
        depth: Their distances from a camera of the second world, [N].
        seed: Seed of the random choices.
    """
    if len(target) < LEAST_POINTS:
        return None
    options = pycolmap.RANSACOptions()
    options.max_error = DEVIATION * float(np.median(depth))
    options.random_seed = seed
    found = pycolmap.estimate_sim3d_robust(source, target, options)
    return None if found is None or found["num_inliers"] < LEAST_POINTS else found["tgt_from_src"]


def _triangulated(
    posed: PosedKeyframes, features: list[Features], pairs: list[Pair], *, seed: int
) -> pycolmap.Reconstruction:
    """Return a model with the points that the given poses and matches determine."""
    database = fill_database(features, posed.cameras, pairs)
    return triangulate(database, posed.T_camera_world, seed=seed)


def _common_points(
    model: pycolmap.Reconstruction, posed: PosedKeyframes, pairs: list[Pair]
) -> tuple[Array, Array, Array]:
    """Return the points [N, 3] that match, in the first and second world, and their depths [N]."""
    rows: list[Array] = []
    for pair in pairs:
        if posed.second[pair.i] == posed.second[pair.j]:
            continue
        # The first model comes first.
        ends = [(pair.i, pair.inliers[:, 0]), (pair.j, pair.inliers[:, 1])]
        (i, of_i), (j, of_j) = ends[::-1] if posed.second[pair.i] else ends
        for a, b in zip(of_i.tolist(), of_j.tolist(), strict=True):
            one, other = model.image(i + 1).points2D[a], model.image(j + 1).points2D[b]
            if one.has_point3D() and other.has_point3D():
                xyz = model.points3D[one.point3D_id].xyz
                depth = posed.T_camera_world[i, 2] @ [*xyz, 1]
                rows.append(np.array([*xyz, *model.points3D[other.point3D_id].xyz, depth]))
    table = np.array(rows).reshape(-1, 7)
    return table[:, :3], table[:, 3:6], table[:, 6]
