"""Joins the stretches of a long way into one trajectory and one cloud.

Successive stretches share half of their keyframes, whose cameras give the similarity between their
worlds. At most two clouds are in memory at a time.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TYPE_CHECKING, Self

import numpy as np

from pipeline.contract import Array, Points, Views
from stages._formats.ply_reader import read_ply
from stages._formats.ply_writer import write_ply_parts
from stages._formats.tum_writer import write_tum
from stages._geometry.transforms import align_cameras
from stages._rendering.scene import microseconds, read_trajectory

if TYPE_CHECKING:
    from scipy.spatial import cKDTree

__all__ = [
    "CLOUD",
    "LEAST_SHARED",
    "TRAJECTORY",
    "Cloud",
    "Stretch",
    "cameras_of",
    "point_spacing",
    "way_to",
    "write_joined",
]

CLOUD, TRAJECTORY = "points.ply", "trajectory.tum"
LEAST_SHARED = 4
"""Minimum number of cameras that two stretches have in common."""
MOST_APART = 0.05
"""Largest RMS distance between these after the alignment, as a share of that from their center."""
SAME_SURFACE, BESIDE = 4.0, 0.9
"""Distances up to which a point is one of a later stretch, across and along its surface, in
spacings of the points."""
BACK = -0.5
"""Cosine between two normals below which they belong to opposite sides."""
MARGIN = 0.01
"""Gap between the bounding boxes of two clouds up to which they are compared, as a share of one."""
SAMPLES = 1000
"""Approximate number of points that give that spacing."""

Cloud = tuple[Array, Array, Array]
"""Positions, normals and colors, [N, 3] each."""


@dataclass(frozen=True, kw_only=True, eq=False)
class Stretch:
    """The cameras of a part of a way, and where its cloud is."""

    time_us: Array
    """int64 [K], ascending."""
    T_world_camera: Array
    """float64 [K, 4, 4]."""
    points: Points | Path | None
    views: Views | Path | None = None
    """Its images and their intrinsics, or the folder that holds them."""
    moved: tuple[float, Array, Array] = (1.0, np.eye(3), np.zeros(3))
    """Scale, rotation and translation from the world of the points to that of the cameras."""
    bend: Callable[[Cloud], Cloud] | None = None
    """Correction of the cloud after that, if loops were closed or ways merged."""

    @classmethod
    def of(cls, views: Views, points: Points | None) -> Self:
        """Return the stretch of a finished place."""
        time_us, poses = microseconds(views.pts_ns / 1e9), views.T_world_camera
        return cls(time_us=time_us, T_world_camera=poses, points=points, views=views)

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read the cameras in a folder."""
        time_s, poses = read_trajectory(folder / TRAJECTORY)
        points = folder / CLOUD if (folder / CLOUD).is_file() else None
        return cls(time_us=microseconds(time_s), T_world_camera=poses, points=points, views=folder)

    def aligned(self, later: Stretch) -> Self | None:
        """Return it in the world of a later stretch; None unless that continues it."""
        return self.in_world_of(later) if self.time_us[0] < later.time_us[0] else None

    def has_poses_of(self, other: Stretch) -> bool:
        """Return whether both have the same cameras in the same world."""
        same = np.array_equal(self.time_us, other.time_us)
        return same and np.allclose(self.T_world_camera, other.T_world_camera, atol=1e-6)

    def in_world_of(self, later: Stretch) -> Self | None:
        """Return it in the world of another stretch; None unless their common cameras agree."""
        _, own, other = np.intersect1d(self.time_us, later.time_us, return_indices=True)
        if len(own) < LEAST_SHARED:
            return None
        scale, R, t = align_cameras(self.T_world_camera[own], later.T_world_camera[other])
        poses, centers = self.T_world_camera.copy(), later.T_world_camera[other, :3, 3]
        poses[:, :3] = R @ poses[:, :3]
        poses[:, :3, 3] = scale * poses[:, :3, 3] + t
        apart = np.linalg.norm(poses[own, :3, 3] - centers)
        fits = scale > 0 and apart < MOST_APART * np.linalg.norm(centers - centers.mean(axis=0))
        return replace(self, T_world_camera=poses, moved=(scale, R, t)) if fits else None

    def cloud(self) -> Cloud | None:
        """Return the cloud in the world of the cameras; None if there is none."""
        points = read_ply(self.points) if isinstance(self.points, Path) else self.points
        if points is None or points.normals is None or len(points.xyz) < 2:
            return None
        scale, R, t = self.moved
        cloud = scale * points.xyz @ R.T + t, points.normals @ R.T, points.rgb
        return cloud if self.bend is None else self.bend(cloud)


def way_to(last: Stretch, others: list[Stretch]) -> list[Stretch]:
    """Return a stretch and those of the others that lead to it, backwards and in its world."""
    way = [last]
    for other in sorted(others, key=lambda one: -one.time_us[0]):
        if before := other.aligned(way[-1]):
            way.append(before)
    return way


def cameras_of(way: list[Stretch]) -> tuple[Array, Array, Array]:
    """Return times [V], poses [V, 4, 4] and stretch [V] of a `way_to`; the later stretch counts."""
    time_us, rows = np.unique(np.concatenate([one.time_us for one in way]), return_index=True)
    stretch = np.repeat(np.arange(len(way)), [len(one.time_us) for one in way])
    return time_us, np.concatenate([one.T_world_camera for one in way])[rows], stretch[rows]


def write_joined(way: list[Stretch], folder: Path) -> None:
    """Write trajectory and cloud of a `way_to`; where stretches overlap, the later one counts."""
    time_us, poses, _ = cameras_of(way)
    write_tum(folder / TRAJECTORY, 1000 * time_us, poses, metric=False)
    if any(one.points is not None for one in way):
        write_ply_parts(folder / CLOUD, _without_overlap(way))


def point_spacing(tree: cKDTree) -> float:
    """Return the median distance between the nearest neighbors among the points of a tree."""
    return float(np.median(tree.query(tree.data[:: tree.n // SAMPLES + 1], [2])[0]))


def _without_overlap(way: list[Stretch]) -> Iterator[Cloud]:
    """Yield the points of each stretch that no later one has."""
    later: list[tuple[Stretch, Array, Array]] = []
    for stretch in way:
        if (cloud := stretch.cloud()) is None:
            continue
        low, high = cloud[0].min(axis=0), cloud[0].max(axis=0)
        # Clouds may be flat.
        margin = MARGIN * np.max(high - low)
        near = [one for one, a, b in later if np.all((a <= high + margin) & (b >= low - margin))]
        for surface in filter(None, map(Stretch.cloud, near)):
            new = ~_on_surface(cloud, surface)
            cloud = cloud[0][new], cloud[1][new], cloud[2][new]
        yield cloud
        later.append((stretch, low, high))


def _on_surface(cloud: Cloud, surface: Cloud) -> Array:
    """Return which points of a cloud belong to the surface of another, bool [N]."""
    from scipy.spatial import cKDTree

    (xyz, normals, _), tree = cloud, cKDTree(surface[0], balanced_tree=False)
    spacing = point_spacing(tree)
    distance, nearest = tree.query(xyz, distance_upper_bound=SAME_SURFACE * spacing)
    near = np.isfinite(distance)
    there, normals = nearest[near], normals[near]
    # A point beside the edge of that surface continues it.
    aside = np.linalg.norm(np.cross(surface[0][there] - xyz[near], normals), axis=1)
    # One that faces the other way is the back of something thin.
    near[near] = (aside <= BESIDE * spacing) & (np.sum(surface[1][there] * normals, axis=1) > BACK)
    return near
