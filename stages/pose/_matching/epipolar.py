"""Distances of matches from the epipolar geometry that two posed cameras predict."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair

pycolmap = later("pycolmap")

__all__ = ["ViewMatches", "deviation", "essential", "matches_of", "sampson"]


@dataclass(frozen=True, kw_only=True, slots=True)
class ViewMatches:
    """Matching points of two views, in camera coordinates at depth 1 (x / z, y / z)."""

    i: int
    j: int
    a: Array
    """float64 [M, 2]: points of view i."""
    b: Array
    """float64 [M, 2]: the same points in view j."""


def matches_of(
    pairs: list[Pair], features: list[Features], cameras: list[pycolmap.Camera]
) -> list[ViewMatches]:
    """Return the verified matches of all pairs, without lens distortion."""
    rays = [
        np.asarray(camera.cam_from_img(some.xy.astype(np.float64)))[:, :2]
        for some, camera in zip(features, cameras, strict=True)
    ]
    return [
        ViewMatches(
            i=pair.i,
            j=pair.j,
            a=rays[pair.i][pair.inliers[:, 0]],
            b=rays[pair.j][pair.inliers[:, 1]],
        )
        for pair in pairs
    ]


def deviation(pair: ViewMatches, T_world_camera: Array) -> tuple[Array, Array]:
    """Return each match's deviation from the geometry of two poses, and its parallax, both [M].

    Both are in camera coordinates at depth 1. The deviation is the Sampson distance from the
    epipolar lines (Hartley and Zisserman, Multiple View Geometry, 11.4.3), and infinite where the
    point would be behind a camera. The parallax is the displacement that the relative rotation does
    not explain: a match without parallax fits every translation.
    """
    T = invert(T_world_camera[pair.j]) @ T_world_camera[pair.i]
    R, t = T[:3, :3], T[:3, 3] / max(float(np.linalg.norm(T[:3, 3])), 1e-300)
    p, q = (np.column_stack([x, np.ones(len(x))]) for x in (pair.a, pair.b))
    p = p @ R.T
    normal = np.cross(p, q)
    parallax = np.linalg.norm(normal, axis=1) / np.linalg.norm(p, axis=1)
    # Depths z of the point in i and j: z_i p + t = z_j q, solved by the cross product with q and p.
    front = (np.sum(np.cross(q, t) * normal, axis=1) > 0) & (
        np.sum(np.cross(p, t) * normal, axis=1) > 0
    )
    distance = sampson(essential(T), pair.a, pair.b)
    return np.where(front, distance, np.inf), parallax


def essential(T_j_i: Array) -> Array:
    """Return the essential matrix [3, 3] of the pose [4, 4] of camera i relative to camera j."""
    t = T_j_i[:3, 3] / max(float(np.linalg.norm(T_j_i[:3, 3])), 1e-300)
    return np.cross(np.eye(3), t) @ T_j_i[:3, :3]


def sampson(F: Array, a: Array, b: Array) -> Array:
    """Return the Sampson distance of matches, both [M, 2], for which `b F a = 0` should hold."""
    p, q = (np.column_stack([x, np.ones(len(x))]) for x in (a, b))
    line_b, line_a = p @ F.T, q @ F
    slope = np.sum(line_a[:, :2] ** 2 + line_b[:, :2] ** 2, axis=1)
    return np.abs(np.sum(q * line_b, axis=1)) / np.sqrt(slope + 1e-300)
