"""Brings two growing places that share matches into one world."""

from __future__ import annotations

from collections import Counter
from collections.abc import Callable
from copy import copy

import numpy as np

from pipeline.contract import Array
from stages.pose._joining import common_world
from stages.pose._mapping import Mapper
from stages.pose._matching import Pair
from stages.pose._place_model import PlaceModel

__all__ = ["matches_between", "merged_poses"]

TRIED, LEAST_COMMON = 10, 2
"""Number of keyframes of one place that are tried in the other model, and that must fit into it."""


def matches_between(one: PlaceModel, other: PlaceModel, pairs: list[Pair]) -> Counter[int]:
    """Return the number of matches that each keyframe of the second place has with the first."""
    rows, others = set(one.rows.tolist()), set(other.rows.tolist())
    matches: Counter[int] = Counter()
    for pair in pairs:
        for i, j in ((pair.i, pair.j), (pair.j, pair.i)):
            if i in rows and j in others:
                matches[j] += len(pair.inliers)
    return matches


def merged_poses(
    larger: PlaceModel,
    smaller: PlaceModel,
    pairs: list[Pair],
    mapper_of: Callable[[PlaceModel], Mapper],
    seed: int,
) -> tuple[Array, Array] | None:
    """Return the keyframes [V] of two places, and their poses [V, 4, 4], world to camera.

    Each may know what the other only glimpsed, as through a door: so keyframes of one are added to
    a copy of the other, whose world then has points in common with the first. None if it has not.
    """
    for extended, other in ((smaller, larger), (larger, smaller)):
        model = copy(extended.model)
        # Not `turned`: places that meet in a turn are split because its points give no scale.
        mapper = mapper_of(PlaceModel(model, 0))
        matches = matches_between(extended, other, pairs)
        common = sum(mapper.register(one + 1) for one, _ in matches.most_common(TRIED))
        mapper.close()
        found = common_world(model, other.model, seed) if common >= LEAST_COMMON else None
        if found is not None:
            break
    else:
        return None
    # The one that began first keeps its world, as `Views.incremental` promises.
    first, later = sorted((larger, smaller), key=lambda one: one.rows[0])
    moved = PlaceModel(copy(later.model), 0)
    moved.model.transform(found if later is extended else found.inverse())
    rows = np.concatenate([first.rows, later.rows])
    order = np.argsort(rows)
    return rows[order], np.concatenate([first.T_camera_world, moved.T_camera_world])[order]
