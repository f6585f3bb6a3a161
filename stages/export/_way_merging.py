"""Merges ways that a cut or a lost track has separated, where they show the same place.

The poses join such places while they have the keyframes of both. These are the others: each way is
finished, and is moved as a whole.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from functools import partial

import numpy as np

from pipeline.contract import Array
from stages._geometry.transforms import without_scale
from stages.export._loop_closure import compared_cameras, describe_cameras
from stages.export._stretches import LEAST_SHARED, Cloud, Stretch, cameras_of
from stages.pose._revisits import LEAST_VIEWS, SurfaceView, find_overlaps

__all__ = ["Merge", "merge_ways"]


@dataclass(frozen=True, kw_only=True)
class Merge:
    """A way that was moved into the world of another."""

    number: int
    way: list[Stretch]
    times_ns: tuple[int, int]
    """Times of two views that show the same place, the earlier first."""


def merge_ways(ways: list[list[Stretch]]) -> dict[int, list[Merge]]:
    """Return the numbers of the ways that keep their world, each with those that move into it.

    Of ways that overlap, also through others, the first one keeps its world. Ways with several
    common cameras are not compared: `way_to` has found that their poses contradict each other.
    """
    times = [cameras_of(way)[0] for way in ways]
    nodes = [compared_cameras(len(one), among=sum(map(len, times))) for one in times]
    usable = np.array([len(one) >= LEAST_VIEWS for one in nodes])
    apart = np.array([[len(np.intersect1d(a, b)) < LEAST_SHARED for b in times] for a in times])
    compared = apart & usable & usable[:, None]
    views, owner, time_ns = list[SurfaceView](), list[int](), list[int]()
    for number in np.flatnonzero(compared.any(axis=1)).tolist():
        for row, view in sorted(describe_cameras(ways[number], nodes[number]).items()):
            views.append(view)
            owner.append(number)
            time_ns.append(1000 * int(times[number][nodes[number][row]]))
    overlaps = find_overlaps(views, np.array(owner, np.int64), compared)
    merged: dict[int, list[Merge]] = {}
    S_first_way: dict[int, Array] = {}
    for first in range(len(ways)):
        if first in S_first_way:
            continue
        S_first_way[first], merged[first] = np.eye(4), []
        # The best overlap that leads to another way, until there is none.
        while found := [
            one
            for one in (*overlaps, *(one.inverse() for one in overlaps))
            if owner[one.target] in S_first_way and owner[one.source] not in S_first_way
        ]:
            best = max(found, key=lambda one: one.views)
            number = owner[best.source]
            S = S_first_way[number] = S_first_way[owner[best.target]] @ best.S_target_source
            early_ns, late_ns = sorted((time_ns[best.target], time_ns[best.source]))
            way = [_moved(stretch, S) for stretch in ways[number]]
            merged[first].append(Merge(number=number, way=way, times_ns=(early_ns, late_ns)))
    return merged


def _moved(stretch: Stretch, S: Array) -> Stretch:
    """Return a stretch after a similarity [4, 4]."""
    poses = without_scale(S @ stretch.T_world_camera)
    return replace(stretch, T_world_camera=poses, bend=partial(_moved_cloud, stretch, S))


def _moved_cloud(stretch: Stretch, S: Array, cloud: Cloud) -> Cloud:
    xyz, normals, rgb = cloud if stretch.bend is None else stretch.bend(cloud)
    return xyz @ S[:3, :3].T + S[:3, 3], normals @ without_scale(S)[:3, :3].T, rgb
