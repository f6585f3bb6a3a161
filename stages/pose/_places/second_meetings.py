"""Finds the loop of two joined places that also meet somewhere else.

A camera that loses its way and later returns to its start leaves two places, which are joined at
the start. Where the way was lost, they overlapped too little for a join, which needs a scale. One
image that is located among the points of the other place is enough to close the loop.
"""

from __future__ import annotations

from collections import Counter

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert, rotation_angle_deg
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._matching.pairs import Pair
from stages.pose._places.loops import LEAST_COMMON, Located, agree, fitted, matched_points, part_of
from stages.pose._places.pose_graph import Loop

pycolmap = later("pycolmap")

__all__ = ["other_place", "second_meeting"]

TRIED = 24
"""Number of images that are located in the other place: those with the most unused matches."""
BESIDE = 4
"""Number of images on either side of those that locate it, which show the surroundings."""
MOST_DRIFT, MOST_DRIFT_DEG = 0.05, 8.0
"""Largest drift, as a share of the way around the loop, and in rotation. Far less is allowed than
for other loops, since these matches have failed to join the places. Measured on walks with outages:
up to 0.024 and 3.4 degrees; a wall and its twin in the next room are 0.1 apart."""


def second_meeting(
    model: pycolmap.Reconstruction, pairs: list[Pair], second: Array, *, seed: int
) -> Loop | None:
    """Return the loop that matches between two joined places suggest; None if there is none.

    Of those that drift explains, it is the one with the most points. Its `recent` end is a single
    image, and its `early` end lies in the other place.

    Args:
        model: Model of both places; image id i + 1 is keyframe i.
        pairs: Verified matches.
        second: Whether a keyframe belongs to the second place, bool [K].
        seed: Seed of the random choices.
    """
    arrays = ModelArrays.of(model)
    point = dict(zip((arrays.image_id - 1).tolist(), arrays.point, strict=True))
    across = [p for p in pairs if p.i in point and p.j in point and second[p.i] != second[p.j]]
    across += [Pair(i=p.j, j=p.i, inliers=p.inliers[:, ::-1]) for p in across]
    common, unused = Counter[int](), Counter[int]()
    for pair in across:
        there, here = point[pair.i][pair.inliers[:, 0]], point[pair.j][pair.inliers[:, 1]]
        common[pair.j] += int(np.sum((there >= 0) & (there == here)))
        unused[pair.j] += int(np.sum((there >= 0) & (there != here)))
    linked = [row for row, count in common.items() if count >= LEAST_COMMON]
    found: list[tuple[int, Located]] = []
    for row in [row for row, _ in unused.most_common() if row not in linked][:TRIED]:
        image = model.image(row + 1)
        xy = np.array([one.xy for one in image.points2D])
        known = matched_points(model, [pair for pair in across if pair.j == row])
        there = fitted(*known, xy, image.camera, seed)
        if there and not agree(image.cam_from_world(), there.xyz, xy[there.keypoint], image.camera):
            found.append((row, there))
    for row, there in sorted(found, key=lambda one: -len(one[1].keypoint)):
        loop = _loop(model, row + 1, there)
        way = sum(_way(model, end - 1, linked, second) for end in (row + 1, there.images[0]))
        drift = invert(loop.T_drifted_camera) @ loop.T_world_camera
        moved, turned_deg = np.linalg.norm(drift[:3, 3]), rotation_angle_deg(drift[:3, :3])
        if moved <= MOST_DRIFT * way and turned_deg <= MOST_DRIFT_DEG:
            return loop
    return None


def other_place(
    model: pycolmap.Reconstruction, loop: Loop, second: Array
) -> pycolmap.Reconstruction:
    """Return a model of the early images of such a loop, and those `BESIDE` them in their place."""
    side = second[loop.early[0] - 1]
    return part_of(model, lambda i: loop.is_near_early(i, BESIDE) and second[i - 1] == side)


def _loop(model: pycolmap.Reconstruction, image_id: int, there: Located) -> Loop:
    """Return the loop of an image that has a pose, and another one `there`."""
    image = model.image(image_id)
    observed = [image.point2D(k) for k in there.keypoint.tolist()]
    own = [model.point3D(one.point3D_id).xyz for one in observed if one.has_point3D()]
    scale = None
    if len(own) >= LEAST_COMMON:
        theirs = there.pose * there.xyz[[one.has_point3D() for one in observed]]
        scale = float(np.median(theirs[:, 2] / (image.cam_from_world() * np.array(own))[:, 2]))
    return Loop(
        recent=[image_id],
        early=there.images,
        T_drifted_camera=invert(poses_of([image]))[0],
        T_world_camera=there.T_world_camera,
        scale=scale,
    )


def _way(model: pycolmap.Reconstruction, row: int, linked: list[int], second: Array) -> float:
    """Return the length of the path from a keyframe to the nearest `linked` one of its place."""
    ids = [i for i in sorted(model.reg_image_ids()) if second[i - 1] == second[row]]
    centers = np.array([model.image(i).projection_center() for i in ids])
    way = np.cumsum(np.linalg.norm(np.diff(centers, axis=0, prepend=centers[:1]), axis=1))
    away = np.abs(way - way[ids.index(row + 1)])[np.isin(ids, np.add(linked, 1))]
    return float(away.min()) if len(away) else 0.0
