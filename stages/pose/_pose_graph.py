"""Distributes the drift that a loop reveals over the images along it: a Sim(3) pose graph.

Strasdat, Montiel and Davison, "Scale Drift-Aware Large Scale Monocular SLAM", RSS 2010. Each image
is a similarity, since the scale of a single camera drifts as well. Images keep their relative poses
as far as possible, the more so the more points they share. GTSAM solves the graph.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._model_arrays import ModelArrays, poses_of

gtsam = later("gtsam")
pycolmap = later("pycolmap")
sparse = later("scipy.sparse")

__all__ = ["Loop", "close_loop"]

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
    common = (seen.tocsr() @ seen.T.tocsr()).tocsr()
    recent, early = (np.searchsorted(ids, some).tolist() for some in (loop.recent, loop.early))

    solved = _solved(invert(T_camera_world), depth, _edges(common), recent, early, loop)

    R = np.stack([one.rotation().matrix() for one in solved])
    scale = np.array([one.scale() for one in solved])
    center = scale[:, None] * np.stack([one.translation() for one in solved])
    for image_id, R_world_camera, at in zip(ids, R, center, strict=True):
        pose = np.column_stack([R_world_camera.T, -R_world_camera.T @ at])
        model.image(image_id).frame.rig_from_world = pycolmap.Rigid3d(pose)
    # Each point moves with the images that observe it.
    moved = scale[view, None] * np.einsum("nij,nj->ni", R[view], in_camera) + center[view]
    xyz = np.stack([np.bincount(point, axis) for axis in moved.T], axis=1)
    xyz /= np.bincount(point)[:, None]
    for point_id, position in zip(arrays.point_id.tolist(), xyz, strict=True):
        model.point3D(point_id).xyz = position


def _medians(depth: Array, view: Array, count: int) -> Array:
    """Return the median of the depths [O] of each view [V]; that of all for one without any."""
    parts = np.split(depth, np.searchsorted(view, np.arange(1, count)))
    return np.abs([np.median(part if len(part) else depth) for part in parts])


def _edges(common: sparse.csr_array) -> dict[tuple[int, int], float]:
    """Return pairs of views with their number of common points, given those of all [V, V].

    Each view is also connected to the next, however weakly: no part may float.
    """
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
) -> list[gtsam.Similarity3]:
    """Return the similarity from each view [V] to the world in which the loop is closed."""
    poses = [_similarity(T) for T in (*T_world_camera, loop.T_drifted_camera)]
    new = len(poses) - 1
    graph, start = gtsam.NonlinearFactorGraph(), gtsam.Values()

    def noise(view: int, deviation: float, of_scale: float) -> gtsam.noiseModel.Diagonal:
        sigmas = [deviation] * 3 + [deviation * depth[view]] * 3 + [of_scale]
        return gtsam.noiseModel.Diagonal.Sigmas(np.array(sigmas))

    def connect(i: int, j: int, deviation: float, of_scale: float) -> None:
        step = poses[i].between(poses[j])
        graph.add(gtsam.BetweenFactorSimilarity3(i, j, step, noise(i, deviation, of_scale)))

    for key, pose in enumerate(poses):
        start.insert(key, pose)
    for (i, j), count in edges.items():
        connect(i, j, DEVIATION / np.sqrt(count), SCALE_DEVIATION / np.sqrt(count))
    # Both ends keep their shape, so that the new image fits the points of either.
    for i in recent:
        connect(i, new, FIXED, FIXED)
    for i in early:
        graph.add(gtsam.PriorFactorSimilarity3(i, poses[i], noise(i, FIXED, FIXED)))
    closed = _similarity(loop.T_world_camera, loop.scale or 1.0)
    certain = noise(new - 1, FIXED, FIXED if loop.scale else FREE)
    graph.add(gtsam.PriorFactorSimilarity3(new, closed, certain))
    values = gtsam.LevenbergMarquardtOptimizer(graph, start).optimize()
    return [values.atSimilarity3(key) for key in range(new)]


def _similarity(T_world_camera: Array, scale: float = 1.0) -> gtsam.Similarity3:
    """Return a pose [4, 4] in GTSAM's form, which maps p to s (R p + t)."""
    rotation = gtsam.Rot3(T_world_camera[:3, :3])
    return gtsam.Similarity3(rotation, T_world_camera[:3, 3] / scale, scale)
