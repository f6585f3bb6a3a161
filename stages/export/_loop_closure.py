"""Closes the loops between the stretches of a long way: its cameras move, and its clouds with them.

All cameras form one pose graph, in which each stretch keeps its shape as far as possible. A point
follows the nearest cameras that face it. Ways that a cut or a lost track has separated are merged
where they show the same place; each of them is moved as a whole.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

import cv2
import numpy as np
from scipy import sparse
from scipy.spatial import cKDTree

from pipeline.contract import Array, Views
from pipeline.errors import UsageError
from stages._geometry.transforms import invert, rotation_angle_deg, without_scale
from stages._rendering.run_cameras import RunCameras
from stages.export._stretches import LEAST_SHARED, Cloud, Stretch, cameras_of, point_spacing
from stages.pose._places.loops import twins_warning
from stages.pose._places.pose_graph import PoseGraph, covisible
from stages.pose._places.revisits import (
    LEAST_VIEWS,
    OrientedPoints,
    Revisit,
    SurfaceView,
    find_overlaps,
    find_revisits,
    has_drifted,
    may_return,
)

__all__ = ["ClosedWay", "Merge", "close_loops", "merge_ways"]

EVERY, MOST_VIEWS = 2, 1000
"""Stride of the cameras that are compared, and their largest number; each takes up to 0.4 MB."""
ANCHORS = 20_000
"""Approximate number of points of a cloud whose correction is computed; others take the nearest."""
FARTHER = 2.0
"""Distance up to which a point follows a camera, as a multiple of that of the nearest one."""
IN_VIEW, UNSEEN = np.cos(np.radians(40)), 100
"""Cosine of the angle from its axis up to which a camera counts as showing a point, and the factor
on the distance of one that does not."""
TRACKED = 300
"""Number of points that the pose of a camera in its stretch counts as being determined by."""
IN_A_TURN = 0.1
"""Smallest share of these in a turn, where most drift arises. Measured errors with 0, 0.1 and 1:
0.25, 0.32 and 0.50 % of the path with a wrong lens; 0.56, 0.16 and 0.11 % if the drift is even."""


@dataclass(frozen=True, kw_only=True)
class ClosedWay:
    """The result of `close_loops`."""

    way: list[Stretch]
    loop_ns: tuple[int, int] | None
    """Times of both ends of the loop with the most drift; None if none was found."""
    drift: float
    """Distance by which that corrects its end, as a share of the way around it; 0 if the
    stretches fit as they are."""
    warning: str
    """About views that look the same but close no loop; empty if there are none."""


@dataclass(frozen=True, kw_only=True)
class Merge:
    """A way that was moved into the world of another."""

    number: int
    way: list[Stretch]
    times_ns: tuple[int, int]
    """Times of two views that show the same place, the earlier first."""


@dataclass(frozen=True, kw_only=True, eq=False)
class _Pictures:
    """The K images of a stretch."""

    K: Array
    """float64 [K, 3, 3] px."""
    read: Callable[[int], Array]
    """Returns one of them, RGB uint8 [H, W, 3]."""


@dataclass(frozen=True, kw_only=True, eq=False)
class _Anchors:
    """Some points of a cloud, A in number, and which of its K cameras they follow."""

    xyz: Array
    """float64 [A, 3]."""
    weight: sparse.csr_array
    """float [K, A]; each column sums to 1."""
    depth: float
    """Median distance from the nearest of these cameras."""


def close_loops(way: list[Stretch]) -> ClosedWay:
    """Return a `way_to` with its loops closed; its last camera stays where it is.

    No image is read if the way never comes near itself. Stretches without a cloud or without their
    images close no loop, but are corrected.
    """
    time_us, poses, owner = cameras_of(way)
    nodes = _compared_cameras(len(poses), among=len(poses))
    # Loops within a stretch are closed already.
    end_us = np.array([one.time_us[-1] for one in way])[owner[nodes]]
    compared = may_return(poses[nodes]) & (time_us[nodes] > end_us[:, None])
    needed = np.flatnonzero(compared.any(axis=0) | compared.any(axis=1))
    views = {int(needed[n]): view for n, view in _describe_cameras(way, nodes[needed]).items()}
    revisits = find_revisits(views, compared, poses[nodes])
    # While they are numbered by the compared cameras, which may be every third or fewer.
    drifted = has_drifted(revisits[0])
    loops, twins = (
        [replace(one, early=int(nodes[one.early]), late=int(nodes[one.late])) for one in found]
        for found in revisits
    )

    def ends_ns(loop: Revisit) -> tuple[int, int]:
        return 1000 * int(time_us[loop.early]), 1000 * int(time_us[loop.late])

    warning = twins_warning(ends_ns(twins[0])) if twins else ""
    if not loops:
        return ClosedWay(way=way, loop_ns=None, drift=0.0, warning=warning)
    if not drifted:
        return ClosedWay(way=way, loop_ns=ends_ns(loops[0]), drift=0.0, warning=warning)
    most = max(loops, key=lambda one: one.drift)
    closed = _closed(way, loops)
    return ClosedWay(way=closed, loop_ns=ends_ns(most), drift=most.drift, warning=warning)


def merge_ways(ways: list[list[Stretch]]) -> dict[int, list[Merge]]:
    """Return the numbers of the ways that keep their world, each with those that move into it.

    Of ways that overlap, also through others, the first one keeps its world. Ways with several
    common cameras are not compared: `way_to` has found that their poses contradict each other.
    """
    times = [cameras_of(way)[0] for way in ways]
    nodes = [_compared_cameras(len(one), among=sum(map(len, times))) for one in times]
    usable = np.array([len(one) >= LEAST_VIEWS for one in nodes])
    apart = np.array([[len(np.intersect1d(a, b)) < LEAST_SHARED for b in times] for a in times])
    compared = apart & usable & usable[:, None]
    views, owner, time_ns = list[SurfaceView](), list[int](), list[int]()
    for number in np.flatnonzero(compared.any(axis=1)).tolist():
        for row, view in sorted(_describe_cameras(ways[number], nodes[number]).items()):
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


def _compared_cameras(count: int, *, among: int) -> Array:
    """Return the numbers of those of a way's cameras that are compared, with so many in all."""
    return np.arange(count)[::-1][:: max(EVERY, -(-among // MOST_VIEWS))][::-1]


def _describe_cameras(way: list[Stretch], nodes: Array) -> dict[int, SurfaceView]:
    """Return the views of some of the `cameras_of` a way, by their position in `nodes`."""
    time_us, _, owner = cameras_of(way)
    views: dict[int, SurfaceView] = {}
    for number, stretch in enumerate(way):
        own = np.flatnonzero(owner[nodes] == number)
        rows = np.searchsorted(stretch.time_us, time_us[nodes[own]])
        views.update(zip(own.tolist(), _described(stretch, rows), strict=False))
    return views


def _pictures(stretch: Stretch) -> _Pictures | None:
    """Return the images of a stretch; None if some are missing."""
    views = stretch.views
    if isinstance(views, Views):
        return _Pictures(K=views.intrinsics, read=views.images.__getitem__)
    if views is None:
        return None
    try:
        cameras = RunCameras.read(views)
    except UsageError:
        return None
    paths = [views / "images" / Path(name).name for name in cameras.files]
    if len(paths) != len(stretch.time_us) or not all(path.is_file() for path in paths):
        return None
    return _Pictures(
        K=cameras.intrinsics,
        read=lambda row: cv2.imread(str(paths[row]), cv2.IMREAD_COLOR_RGB),
    )


def _described(stretch: Stretch, rows: Array) -> list[SurfaceView]:
    """Return some views of a stretch; none without its cloud or its images."""
    pictures = _pictures(stretch) if len(rows) else None
    if pictures is None or (cloud := stretch.cloud()) is None:
        return []
    xyz, normals, _ = cloud
    spacing = point_spacing(cKDTree(xyz, balanced_tree=False))
    surface = OrientedPoints(xyz=xyz.astype(np.float32), normals=normals, spacing=spacing)
    poses = stretch.T_world_camera
    return [
        SurfaceView.of(partial(pictures.read, row), pictures.K[row], poses[row], surface)
        for row in rows.tolist()
    ]


def _closed(way: list[Stretch], loops: list[Revisit]) -> list[Stretch]:
    """Return the stretches after distributing the drift that some loops between cameras show."""
    time_us, poses, _ = cameras_of(way)
    anchors = [_anchors(stretch) for stretch in way]
    depth = float(np.median([one.depth for one in anchors if one]))
    graph = PoseGraph(poses, [depth] * len(poses))
    nodes = [np.searchsorted(time_us, stretch.time_us) for stretch in way]
    for stretch, node, some in zip(way, nodes, anchors, strict=True):
        T = stretch.T_world_camera
        seen = some.weight.sign() if some else sparse.csr_array(np.ones((len(T), 0)))
        own = seen.sum(axis=1)
        for (i, j), count in covisible(seen).items():
            points = max(TRACKED * count / max(own[i], own[j], 1), 1)
            step = invert(T[i]) @ T[j]
            graph.connect(node[i], node[j], step, points * _certainty(step, depth))
    for loop in loops:
        graph.connect(loop.early, loop.late, loop.T_early_late, loop.points, loop.scale)
    graph.fix(len(poses) - 1, poses[-1])
    solved = graph.solve()
    return [
        replace(
            stretch,
            T_world_camera=without_scale(solved[node]),
            bend=some and partial(_bent, some, solved[node] @ invert(stretch.T_world_camera)),
        )
        for stretch, node, some in zip(way, nodes, anchors, strict=True)
    ]


def _certainty(step: Array, depth: float) -> float:
    """Return the weight of a step [4, 4]: the share of parallax in its squared image motion."""
    parallax = np.sum(step[:3, 3] ** 2) / depth**2 + np.finfo(float).tiny
    turned = np.radians(rotation_angle_deg(step[:3, :3])) ** 2
    return max(float(parallax / (parallax + turned)), IN_A_TURN)


def _anchors(stretch: Stretch) -> _Anchors | None:
    """Return some points of a stretch with their cameras; None without a cloud."""
    if (cloud := stretch.cloud()) is None:
        return None
    xyz, normals = (one[:: len(one) // ANCHORS + 1] for one in cloud[:2])
    distance = np.empty((len(stretch.time_us), len(xyz)), np.float32)
    for row, T in enumerate(stretch.T_world_camera):
        rays = xyz - T[:3, 3]
        length = np.linalg.norm(rays, axis=1)
        shown = (np.sum(rays * normals, axis=1) < 0) & (rays @ T[:3, 2] > IN_VIEW * length)
        distance[row] = np.where(shown, length, UNSEEN * length)
    nearest = np.maximum(distance.min(axis=0), np.finfo(np.float32).tiny)
    weight = np.maximum(FARTHER - distance / nearest, 0)
    weight /= weight.sum(axis=0)
    return _Anchors(xyz=xyz, weight=sparse.csr_array(weight), depth=float(np.median(nearest)))


def _bent(anchors: _Anchors, corrections: Array, cloud: Cloud) -> Cloud:
    """Return a cloud after the similarities [K, 4, 4] that correct its cameras."""
    xyz, normals, rgb = cloud
    blended = (anchors.weight.T @ corrections[:, :3].reshape(-1, 12)).reshape(-1, 3, 4)
    S = blended[cKDTree(anchors.xyz).query(xyz)[1]]
    normals = np.einsum("nij,nj->ni", S[:, :, :3], normals)
    normals /= np.maximum(np.linalg.norm(normals, axis=1, keepdims=True), np.finfo(float).tiny)
    return np.einsum("nij,nj->ni", S[:, :, :3], xyz) + S[:, :, 3], normals, rgb


def _moved(stretch: Stretch, S: Array) -> Stretch:
    """Return a stretch after a similarity [4, 4]."""
    poses = without_scale(S @ stretch.T_world_camera)
    return replace(stretch, T_world_camera=poses, bend=partial(_moved_cloud, stretch, S))


def _moved_cloud(stretch: Stretch, S: Array, cloud: Cloud) -> Cloud:
    xyz, normals, rgb = cloud if stretch.bend is None else stretch.bend(cloud)
    return xyz @ S[:3, :3].T + S[:3, 3], normals @ without_scale(S)[:3, :3].T, rgb
