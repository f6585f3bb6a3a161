"""Cameras of all views for depth estimation, and selection of the views to match.

A pixel u of view i with inverse depth w = 1/z appears in view j at the pixel ``A u + w b`` after
division by its third element, with ``A = K_j R_ji K_i^-1`` and ``b = K_j t_ji``. Matching works in
inverse depth: image motion is almost linear in it, and w = 0 is infinity.
"""

from __future__ import annotations

from dataclasses import dataclass
from itertools import pairwise

import numpy as np
import numpy.typing as npt

from pipeline.contract import Views
from stages._geometry.transforms import invert

__all__ = ["MARGIN", "Rig", "choose_neighbors"]

Floats = npt.NDArray[np.float64]

BEST_ANGLE_DEG = 4.0
"""Best triangulation angle; at 640 px and a normal lens about 35 px of parallax. Measured on a
rendered room, at 2, 4 and 7 degrees: error .0075, .0057, .0051; share of pixels known .88, .85,
.79; precision of the cloud .92, .95, .95."""
NARROW_DEG, WIDE_DEG = 2.0, 8.0
"""Standard deviations of a pair's score below and above the best angle, after MVSNet (Yao et al.
2018, section 4.1), which has 5, 1 and 10 degrees."""
LEAST_SHARED = 8
"""Sparse points that two views must share to be compared."""
LEAST_ANGLE_DEG = 0.1
"""Below this angle a pair has no usable baseline: 0.1 degrees are about 1 px of parallax."""
MARGIN = 1.25
"""Factor by which the search for depth goes nearer than what is known to be in a view."""


@dataclass(frozen=True, slots=True)
class Rig:
    """Cameras and sparse geometry of `Views`."""

    K: Floats
    """[K, 3, 3] px"""
    K_inverse: Floats
    """[K, 3, 3]"""
    T_world_camera: Floats
    """[K, 4, 4]"""
    T_camera_world: Floats
    """[K, 4, 4]"""
    seen: tuple[npt.NDArray[np.int32], ...]
    """Per view, the indices of the sparse points observed in it, ascending."""
    points: Floats
    """[P, 3]"""

    @classmethod
    def of(cls, views: Views) -> Rig:
        """Extract cameras and sparse geometry from `views`."""
        finite = np.asarray(np.isfinite(views.points).all(axis=1))
        sound = finite[views.observed_point]
        seen = tuple(
            np.unique(views.observed_point[sound & (views.observed_view == i)])
            for i in range(len(views.images))
        )
        return cls(
            K=views.intrinsics,
            K_inverse=np.linalg.inv(views.intrinsics),
            T_world_camera=views.T_world_camera,
            T_camera_world=invert(views.T_world_camera),
            seen=seen,
            points=views.points.astype(np.float64),
        )

    @property
    def centers(self) -> Floats:
        """Camera centers in the world, [K, 3]."""
        return self.T_world_camera[:, :3, 3]

    def relative(self, i: int, j: int, scale: float = 1.0) -> tuple[Floats, Floats]:
        """Return A [3, 3] and b [3] from view i to view j for images resized by `scale`."""
        resized = np.array([scale, scale, 1.0])
        T_j_i = self.T_camera_world[j] @ self.T_world_camera[i]
        K_j = resized[:, None] * self.K[j]
        return K_j @ T_j_i[:3, :3] @ (self.K_inverse[i] / resized), K_j @ T_j_i[:3, 3]

    def relatives(self, i: int, others: list[int], scale: float = 1.0) -> tuple[Floats, Floats]:
        """Return `relative` to each of `others`, stacked: A [N, 3, 3] and b [N, 3]."""
        A, b = zip(*(self.relative(i, j, scale) for j in others), strict=True)
        return np.stack(A), np.stack(b)

    def depths(self, i: int) -> Floats:
        """Return the depths of the sparse points that view i observes, without those behind it."""
        xyz = self.points[self.seen[i]]
        z = xyz @ self.T_camera_world[i, 2, :3] + self.T_camera_world[i, 2, 3]
        return z[z > 0]

    def inverse_depth_range(self, i: int) -> tuple[float, float]:
        """Return the minimum and maximum inverse depth to search in view i; (0, 0) if unknown.

        The points are a sample, so the range is wider than theirs.
        """
        z = self.depths(i)
        if len(z) < LEAST_SHARED:
            z = np.concatenate([self.depths(j) for j in range(len(self.K))])
        if len(z) < LEAST_SHARED:
            return 0.0, 0.0
        near, far = np.percentile(z, [1, 99])
        return 0.6 / far, MARGIN / near


def choose_neighbors(rig: Rig, count: int) -> list[list[int]]:
    """Choose for each view up to `count` others to match it with, the best first.

    With sparse points: by the number of shared points and their triangulation angles, reduced if
    an already chosen view is in the same direction, so that opposite sides cover each other's
    occlusions. Without: by order, as in a video.
    """
    views = len(rig.K)
    if not any(len(seen) >= LEAST_SHARED for seen in rig.seen):
        return [_by_order(rig, i, count) for i in range(views)]
    view = np.repeat(np.arange(views), [len(seen) for seen in rig.seen])
    point = np.concatenate(rig.seen)
    rays = rig.points[point] - rig.centers[view]
    rays /= np.maximum(np.linalg.norm(rays, axis=1, keepdims=True), 1e-30)
    starts = np.searchsorted(view, np.arange(views + 1))
    worth = np.zeros((views, views))
    for i, (start, end) in enumerate(pairwise(starts)):
        # Each observation by an earlier view, and that of the same point by this one.
        mine = np.full(len(rig.points), -1)
        mine[point[start:end]] = np.arange(start, end)
        mine = mine[point[:start]]
        theirs = np.flatnonzero(mine >= 0)
        cosine = np.einsum("ni,ni->n", rays[mine[theirs]], rays[theirs])
        worth[i] = _worth(view[theirs], np.degrees(np.arccos(np.clip(cosine, -1, 1))), views)
    worth += worth.T
    return [_greedy(rig, i, worth[i], count) for i in range(views)]


def _worth(view: npt.NDArray[np.int64], angle: Floats, views: int) -> Floats:
    """Return the score of each view, [K], from the view and the angle of each shared point, [N]."""
    shared = np.bincount(view, minlength=views)
    narrow = np.bincount(view[angle < LEAST_ANGLE_DEG], minlength=views)
    width = np.where(angle < BEST_ANGLE_DEG, NARROW_DEG, WIDE_DEG)
    score = np.bincount(view, np.exp(-0.5 * ((angle - BEST_ANGLE_DEG) / width) ** 2), views)
    return np.where((shared >= LEAST_SHARED) & (2 * narrow <= shared), score, 0.0)


def _by_order(rig: Rig, i: int, count: int) -> list[int]:
    """Return the nearest views in order that have another position."""
    order = sorted((j for j in range(len(rig.K)) if j != i), key=lambda j: (abs(j - i), j))
    step = np.linalg.norm(rig.centers - rig.centers[i], axis=1)
    spread = float(np.linalg.norm(np.ptp(rig.centers, axis=0)))
    return [j for j in order if step[j] > 1e-6 * spread and step[j] > 0][:count]


def _greedy(rig: Rig, i: int, worth: Floats, count: int) -> list[int]:
    baseline = rig.centers - rig.centers[i]
    unit = baseline / np.maximum(np.linalg.norm(baseline, axis=1, keepdims=True), 1e-30)
    left, chosen = np.where(worth > 0.02 * worth.max(), worth, 0), list[int]()
    while len(chosen) < count and left.max() > 0:
        best = int(np.argmax(left))
        chosen.append(best)
        left[best] = 0
        # Views on the same side are redundant: halve the score of those in the same direction.
        left *= 1 - 0.5 * np.clip(unit @ unit[best], 0, 1)
    return chosen
