"""Where the camera of a model moved, as opposed to where it rested or turned on the spot."""

from __future__ import annotations

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.pure_rotation import LEAST_TURN_DEG
from stages._geometry.transforms import invert
from stages.pose._mapping.model_arrays import poses_of
from stages.pose._mapping.window import nearest_images
from stages.pose._matching.pairs import Pair

pycolmap = later("pycolmap")

__all__ = ["pairs_with_baseline", "rows_with_baseline", "turns_on_the_spot"]

ONE_SPOT = 0.15
"""Distance up to which two cameras stand on one spot, as a share of the longest step."""
RADIUS = 0.08
"""Radius of a turn, as a share of the depth, below which it is on the spot. Measured in rendered
rooms: COLMAP follows radii of 35 cm, most of 20 cm, and none of 10 cm."""


def rows_with_baseline(model: pycolmap.Reconstruction) -> list[int]:
    """Return the first keyframe at each spot of the path; image id i + 1 is keyframe i."""
    center, least = _centers(model)
    rows = [min(center)]
    for row in center:
        if np.linalg.norm(center[row] - center[rows[-1]]) > least:
            rows.append(row)
    return rows


def pairs_with_baseline(model: pycolmap.Reconstruction, pairs: list[Pair]) -> list[Pair]:
    """Return the pairs whose cameras stand on different spots; all if there are none."""
    center, least = _centers(model)
    posed = [pair for pair in pairs if pair.i in center and pair.j in center]
    return [p for p in posed if np.linalg.norm(center[p.i] - center[p.j]) > least] or pairs


def turns_on_the_spot(model: pycolmap.Reconstruction, image_id: int) -> bool:
    """Return whether the camera of an image has turned from that beside it, and hardly moved."""
    image, beside = map(model.image, nearest_images(model, image_id, 2))
    now, before = poses_of([image, beside])
    step = now @ invert(before)
    angle = np.arccos(np.clip(step[2, 2], -1, 1))
    if angle < np.radians(LEAST_TURN_DEG) or not image.num_points3D:
        return False
    xyz = [model.point3D(one.point3D_id).xyz for one in image.get_observation_points2D()[::4]]
    depth = np.median(np.linalg.norm(np.array(xyz) - image.projection_center(), axis=1))
    return bool(np.linalg.norm(step[:3, 3]) < RADIUS * angle * depth)


def _centers(model: pycolmap.Reconstruction) -> tuple[dict[int, Array], float]:
    """Return the center [3] of each camera by ascending keyframe, and the size of a spot."""
    center = {i - 1: model.image(i).projection_center() for i in sorted(model.reg_image_ids())}
    steps = np.linalg.norm(np.diff(list(center.values()), axis=0), axis=1)
    return center, ONE_SPOT * float(steps.max(initial=0))
