"""Distributes the drift that a loop reveals over the images along it: a Sim(3) pose graph.

Strasdat, Montiel and Davison, "Scale Drift-Aware Large Scale Monocular SLAM", RSS 2010. Each image
is a similarity, since the scale of a single camera drifts as well. Images keep their relative poses
as far as possible, the more so the more points they share. GTSAM solves the graph.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from dataclasses import dataclass

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert, without_scale
from stages.pose._mapping.model_arrays import ModelArrays, poses_of

gtsam = later("gtsam")
pycolmap = later("pycolmap")
sparse = later("scipy.sparse")

__all__ = ["Loop", "PoseGraph", "close_loop", "covisible"]

DEVIATION, SCALE_DEVIATION = 0.01, 0.05
"""Standard deviations of two images with one common point: of rotation, rad, and translation, as a
share of the depth; and of the logarithm of the scale. Only their ratio matters."""
FIXED, FREE = 1e-5, 10.0
"""The same for what must not change, and for what is unknown."""
EDGES = 8
"""Number of images that each one is connected to: those with the most common points."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Loop:
    """A new image that both recent and early images of a model locate, but at different poses."""

    recent: list[int]
    """Ids of the recent images."""
    early: list[int]
    """Ids of the early images."""
    T_drifted_camera: Array
    """float64 [4, 4]: pose of the new image among the recent ones."""
    T_world_camera: Array
    """float64 [4, 4]: its pose among the early ones."""
    scale: float | None
    """Size of a thing in the early images relative to the recent ones; None if unknown."""

    def is_near_early(self, image_id: int, beside: int) -> bool:
        """Return whether an image is at most so many ids `beside` an early one."""
        return any(abs(image_id - one) <= beside for one in self.early)


class PoseGraph:
    """V views, and what is known about their poses."""

    def __init__(self, T_world_camera: Iterable[Array], depth: Sequence[float]) -> None:
        """Start from poses [V, 4, 4]; `depth` [V] is the typical depth of each view."""
        self._graph, self._start, self._depth = gtsam.NonlinearFactorGraph(), gtsam.Values(), depth
        for view, T in enumerate(T_world_camera):
            self._start.insert(view, _similarity(T))

    def connect(self, i: int, j: int, T_i_j: Array, points: float, scale: float = 1.0) -> None:
        """Add the pose [4, 4] of view j in view i, as so many common `points` determine it.

        `scale` is the size of a thing in view i relative to that in view j.
        """
        deviations = np.maximum(np.array([DEVIATION, SCALE_DEVIATION]) / np.sqrt(points), FIXED)
        step = _similarity(T_i_j, scale)
        self._graph.add(gtsam.BetweenFactorSimilarity3(i, j, step, self._noise(i, *deviations)))

    def fix(self, view: int, T_world_camera: Array, scale: float | None = 1.0) -> None:
        """Hold a view at a pose [4, 4], and at a scale unless that is None."""
        pose = _similarity(T_world_camera, scale or 1.0)
        noise = self._noise(view, FIXED, FIXED if scale else FREE)
        self._graph.add(gtsam.PriorFactorSimilarity3(view, pose, noise))

    def solve(self) -> Array:
        """Return the similarity from each view to the world, float64 [V, 4, 4]: [s R, center]."""
        values = gtsam.LevenbergMarquardtOptimizer(self._graph, self._start).optimize()
        solved = map(values.atSimilarity3, range(len(self._depth)))
        return np.stack([one.scale() * one.matrix() for one in solved])

    def _noise(self, view: int, deviation: float, of_scale: float) -> gtsam.noiseModel.Diagonal:
        sigmas = [deviation] * 3 + [deviation * self._depth[view]] * 3 + [of_scale]
        return gtsam.noiseModel.Diagonal.Sigmas(np.array(sigmas))


def close_loop(model: pycolmap.Reconstruction, loop: Loop) -> None:
    """Move images and points so that both ends of a loop agree; the early end stays."""
    arrays = ModelArrays.of(model)
    ids = arrays.image_id.tolist()
    T_camera_world = poses_of(map(model.image, ids))
    point, view, _, _ = arrays.observations()
    T = T_camera_world[view]
    in_camera = np.einsum("nij,nj->ni", T[:, :3, :3], arrays.points[point]) + T[:, :3, 3]
    depth = _medians(in_camera[:, 2], view, len(ids))
    seen = sparse.coo_array((np.ones(len(view)), (view, point)), (len(ids), len(arrays.points)))
    recent, early = (np.searchsorted(ids, some).tolist() for some in (loop.recent, loop.early))

    solved = _solved(invert(T_camera_world), depth, covisible(seen.tocsr()), recent, early, loop)

    for image_id, pose in zip(ids, invert(without_scale(solved)), strict=True):
        model.image(image_id).frame.rig_from_world = pycolmap.Rigid3d(pose[:3])
    # Each point moves with the images that observe it.
    moved = np.einsum("nij,nj->ni", solved[view, :3, :3], in_camera) + solved[view, :3, 3]
    xyz = np.stack([np.bincount(point, axis) for axis in moved.T], axis=1)
    xyz /= np.bincount(point)[:, None]
    for point_id, position in zip(arrays.point_id.tolist(), xyz, strict=True):
        model.point3D(point_id).xyz = position


def _medians(depth: Array, view: Array, count: int) -> Array:
    """Return the median of the depths [O] of each view [V]; that of all for one without any."""
    parts = np.split(depth, np.searchsorted(view, np.arange(1, count)))
    return np.abs([np.median(part if len(part) else depth) for part in parts])


def covisible(seen: sparse.csr_array) -> dict[tuple[int, int], float]:
    """Return pairs of views with their number of common points, given which each sees [V, P].

    Each view is also connected to the next, however weakly: no part may float.
    """
    common = (seen @ seen.T.tocsr()).tocsr()
    edges = {(i, i + 1): 1.0 for i in range(common.shape[0] - 1)}
    for i in range(common.shape[0]):
        row = slice(common.indptr[i], common.indptr[i + 1])
        others, counts = common.indices[row], common.data[row]
        for n in np.lexsort((others, -counts))[: EDGES + 1].tolist():
            if (j := int(others[n])) != i:
                edges[min(i, j), max(i, j)] = float(counts[n])
    return edges


def _solved(
    T_world_camera: Array,
    depth: Array,
    edges: dict[tuple[int, int], float],
    recent: Iterable[int],
    early: Iterable[int],
    loop: Loop,
) -> Array:
    """Return the similarity from each view to the world in which the loop is closed, [V, 4, 4]."""
    poses, new = [*T_world_camera, loop.T_drifted_camera], len(T_world_camera)
    graph = PoseGraph(poses, [*depth, depth[-1]])
    for (i, j), count in edges.items():
        graph.connect(i, j, invert(poses[i]) @ poses[j], count)
    # Both ends keep their shape, so that the new image fits the points of either.
    for i in recent:
        graph.connect(i, new, invert(poses[i]) @ poses[new], np.inf)
    for i in early:
        graph.fix(i, poses[i])
    graph.fix(new, loop.T_world_camera, loop.scale)
    return graph.solve()[:new]


def _similarity(T_world_camera: Array, scale: float = 1.0) -> gtsam.Similarity3:
    """Return a pose [4, 4] in GTSAM's form, which maps p to s (R p + t)."""
    rotation = gtsam.Rot3(T_world_camera[:3, :3])
    return gtsam.Similarity3(rotation, T_world_camera[:3, 3] / scale, scale)
