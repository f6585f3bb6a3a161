"""Joins the stretches of a long way into one trajectory and one cloud.

Successive stretches share half of their keyframes, whose cameras give the similarity between their
worlds. At most two clouds are in memory at a time.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Self

import numpy as np

from pipeline.contract import Array, Points, Views
from stages._formats.ply_reader import read_ply
from stages._formats.ply_writer import write_ply_parts
from stages._formats.tum_writer import write_tum
from stages._geometry.transforms import align_cameras
from stages._rendering.scene import microseconds, read_trajectory

__all__ = ["CLOUD", "TRAJECTORY", "Stretch", "way_to", "write_joined"]

CLOUD, TRAJECTORY = "points.ply", "trajectory.tum"
LEAST_SHARED = 4
"""Minimum number of cameras that two stretches have in common."""
MOST_APART = 0.05
"""Largest RMS distance between these after the alignment, as a share of that from their center."""
SAME_SURFACE, BESIDE = 4.0, 0.9
"""Distances up to which a point is one of the next stretch, across and along its surface, in
spacings of the points."""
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
    moved: tuple[float, Array, Array] = (1.0, np.eye(3), np.zeros(3))
    """Scale, rotation and translation from the world of the points to that of the cameras."""

    @classmethod
    def of(cls, views: Views, points: Points | None) -> Self:
        """Return the stretch of a finished place."""
        time_us = microseconds(views.pts_ns / 1e9)
        return cls(time_us=time_us, T_world_camera=views.T_world_camera, points=points)

    @classmethod
    def read(cls, folder: Path) -> Self:
        """Read the cameras in a folder."""
        time_s, poses = read_trajectory(folder / TRAJECTORY)
        points = folder / CLOUD if (folder / CLOUD).is_file() else None
        return cls(time_us=microseconds(time_s), T_world_camera=poses, points=points)

    def aligned(self, later: Stretch) -> Self | None:
        """Return it in the world of a later stretch; None unless that continues it."""
        _, own, other = np.intersect1d(self.time_us, later.time_us, return_indices=True)
        if len(own) < LEAST_SHARED or self.time_us[0] >= later.time_us[0]:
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
        return scale * points.xyz @ R.T + t, points.normals @ R.T, points.rgb


def way_to(last: Stretch, others: list[Stretch]) -> list[Stretch]:
    """Return a stretch and those of the others that lead to it, backwards and in its world."""
    way = [last]
    for other in sorted(others, key=lambda one: -one.time_us[0]):
        if before := other.aligned(way[-1]):
            way.append(before)
    return way


def write_joined(way: list[Stretch], folder: Path) -> None:
    """Write trajectory and cloud of a `way_to`; where stretches overlap, the later one counts."""
    time_us, rows = np.unique(np.concatenate([one.time_us for one in way]), return_index=True)
    poses = np.concatenate([one.T_world_camera for one in way])[rows]
    write_tum(folder / TRAJECTORY, 1000 * time_us, poses, metric=False)
    if any(one.points is not None for one in way):
        write_ply_parts(folder / CLOUD, _without_overlap(way))


def _without_overlap(way: list[Stretch]) -> Iterator[Cloud]:
    from scipy.spatial import cKDTree

    later: Array | None = None
    for xyz, normals, rgb in filter(None, map(Stretch.cloud, way)):
        new = np.ones(len(xyz), np.bool_)
        if later is not None:
            tree = cKDTree(later, balanced_tree=False)
            spacing = np.median(tree.query(later[:: len(later) // SAMPLES + 1], [2])[0])
            distance, nearest = tree.query(xyz, distance_upper_bound=SAME_SURFACE * spacing)
            near = np.isfinite(distance)
            # A point beside the edge of that surface continues it.
            aside = np.cross(later[nearest[near]] - xyz[near], normals[near])
            new[near] = np.linalg.norm(aside, axis=1) > BESIDE * spacing
        yield xyz[new], normals[new], rgb[new]
        later = xyz
