"""Sub-pixel refinement of the observations of a reconstruction.

A detector places every keypoint independently, 0.2 to 0.5 px off. Once poses and points are known,
the surrounding patches can be compared directly: each observation is aligned to the one
observation of its point with the most typical viewpoint. Measured on a rendered arc of 28 views:
trajectory error 0.017 % of the path after the last adjustment, 0.004 % with refined observations.

The warp between two patches starts from the poses, with the surface facing the cameras.
"""

from __future__ import annotations

from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._mapping.model_arrays import observations_of
from stages.pose._mapping.readout import Readout
from stages.pose._matching.patch_alignment import RADIUS_PX, align, smoothed
from stages.pose._matching.threads import in_threads

pycolmap = later("pycolmap")

__all__ = ["SmoothedImages", "refine_observations"]

LEAST_CORRELATION = 0.8
"""Patches that correlate less do not show the same surface: the keypoint is kept."""
LARGEST_SHIFT_PX = 2.0
"""An observation that moves farther has found another structure: the keypoint is kept."""
LARGEST_DEVIATION_PX = 0.15
"""Expected error of an alignment above which the keypoint is kept: blurred or plain patches."""
LEAST_RESIDUAL = 0.02
"""Two views of a surface never agree completely, even where a blur hides all noise."""
POINTS_AT_ONCE = 512
"""Number of points that one thread aligns at a time."""
SPARE_IMAGES = 128
"""Number of smoothed images whose memory is kept when few are needed."""


class SmoothedImages:
    """Images without noise and aliasing, of which the next model needs mostly the same."""

    def __init__(self) -> None:
        """Start without images."""
        self.gray: Array = np.empty((0, 0, 0), np.float32)
        """Gray values, float32 [N, H, W]."""
        self._rows: dict[int, int] = {}

    def rows(self, ids: list[int], images: Array) -> Array:
        """Return the row of each image in `gray`, int64 [V]; the others are forgotten.

        Args:
            ids: Image id i + 1 is image i.
            images: uint8 [K, H, W, 3].
        """
        if len(self.gray) > max(SPARE_IMAGES, 4 * len(ids)):
            self.gray, self._rows = np.empty((0, 0, 0), np.float32), {}
        if len(ids) > len(self.gray):
            larger = np.empty((2 * len(ids), *images.shape[1:3]), np.float32)
            if self._rows:
                larger[: len(self.gray)] = self.gray
            self.gray = larger
        self._rows = {i: self._rows[i] for i in ids if i in self._rows}
        free = iter(set(range(len(self.gray))) - set(self._rows.values()))
        for i in ids:
            if i not in self._rows:
                self._rows[i] = next(free)
                smoothed(images[i - 1], self.gray[self._rows[i]])
        return np.array([self._rows[i] for i in ids])


@dataclass(frozen=True, kw_only=True, slots=True)
class _Observations:
    """Observations of a model, those of one point together; row i of every array is the same."""

    point: Array
    """int [O]: row of the point."""
    view: Array
    """int [O]: row of the image."""
    keypoint: Array
    """int [O]: index of the keypoint in its image."""
    xy: Array
    """float64 [O, 2] px."""
    kept: Array
    """bool [O]: was refined before, and stays."""
    reference: Array
    """int [O]: row of the observation that this one is aligned to."""
    warp: Array
    """float64 [O, 2, 2]: from pixels about the reference to pixels about this observation."""


def refine_observations(
    model: pycolmap.Reconstruction,
    images: Array,
    refined: dict[int, Array] | None = None,
    smooth: SmoothedImages | None = None,
    radius_px: int = RADIUS_PX,
    readouts: Mapping[int, Readout] | None = None,
) -> float:
    """Move the observations of a model to where their patches match best.

    Args:
        model: Poses and points; its keypoints are changed. Image id i + 1 is image i.
        images: uint8 [K, H, W, 3].
        refined: Which keypoints of each image were refined before, bool [N] by image id; images
            that are missing are added. Only points that those observe are refined, and what was
            refined before stays. None: everything is refined.
        smooth: Images that were needed for an earlier model.
        radius_px: Radius of the patches.
        readouts: Those by which the keypoints are corrected, by image id.

    Returns:
        Share of the observations that could be aligned.
    """
    if not model.num_points3D():
        return 0.0
    views = [model.image(i) for i in sorted(model.reg_image_ids())]
    seen = _observations(model, views, refined)
    if not len(seen.point):
        return 0.0
    needed, image = np.unique(seen.view, return_inverse=True)
    ids = [views[v].image_id for v in needed.tolist()]
    smooth = smooth or SmoothedImages()
    at = smooth.rows(ids, images)[image]
    rolling = [(readouts or {}).get(image_id) for image_id in ids]
    seen = replace(seen, xy=_mapped(Readout.recorded, rolling, image, seen.xy))
    xy, aligned = seen.xy.copy(), np.zeros(len(seen.point), bool)
    starts = np.searchsorted(seen.point, np.arange(0, seen.point[-1] + 1, POINTS_AT_ONCE))
    parts = [slice(*ends) for ends in zip(starts, [*starts[1:], len(seen.point)], strict=True)]
    found = in_threads(lambda rows: _aligned(seen, rows, smooth.gray, at[rows], radius_px), parts)
    for rows, (moved, good) in zip(parts, found, strict=True):
        xy[rows], aligned[rows] = moved, good
    xy = _mapped(Readout.corrected, rolling, image, xy)
    if refined is not None:
        for view in views:
            if view.image_id not in refined:
                refined[view.image_id] = np.zeros(view.num_points2D(), np.bool_)
    for n, image_id in enumerate(ids):
        mine, points2D = aligned & (image == n), model.image(image_id).points2D
        for row in np.flatnonzero(mine & ~seen.kept).tolist():
            points2D[int(seen.keypoint[row])].xy = xy[row]
        if refined is not None:
            refined[image_id][seen.keypoint[mine]] = True
    return float(aligned.mean())


def _mapped(
    function: Callable[[Readout, Array], Array],
    readouts: list[Readout | None],
    image: Array,
    xy: Array,
) -> Array:
    """Return pixels [N, 2] after a function of the readout of their image, int [N], if any."""
    xy = xy.copy()
    for n, readout in enumerate(readouts):
        if readout is not None:
            xy[image == n] = function(readout, xy[image == n])
    return xy


def _observations(
    model: pycolmap.Reconstruction, views: list[pycolmap.Image], refined: dict[int, Array] | None
) -> _Observations:
    """Return the observations to refine, and their references."""
    refined = {} if refined is None else refined
    ids = np.array([view.image_id for view in views])
    new = [image_id for image_id in ids.tolist() if image_id not in refined]
    points, point, image, keypoint = observations_of(model, new)
    kept = np.zeros(len(point), np.bool_)
    for image_id in np.unique(image).tolist():
        if image_id in refined:
            rows = slice(*np.searchsorted(image, [image_id, image_id + 1]))
            kept[rows] = refined[image_id][keypoint[rows]]
    order = np.argsort(point, kind="stable")
    point, image, keypoint, kept = (one[order] for one in (point, image, keypoint, kept))
    view = np.searchsorted(ids, image)
    poses = np.stack([image.cam_from_world().matrix() for image in views])
    reference, normal = _references(point, poses[view], kept, points)
    # Of those that stay, only references are needed.
    needed = ~kept
    needed[reference[needed]] = True
    reference = (np.cumsum(needed) - 1)[reference[needed]]
    point, view, keypoint = point[needed], view[needed], keypoint[needed]
    focal_px = np.array([image.camera.mean_focal_length() for image in views])
    appearance = _appearance(points[point], normal[point], poses[view], focal_px[view])
    points2D = [one.points2D for one in views]
    xy = [points2D[v][k].xy for v, k in zip(view.tolist(), keypoint.tolist(), strict=True)]
    return _Observations(
        point=point,
        view=view,
        keypoint=keypoint,
        xy=np.array(xy).reshape(-1, 2),
        kept=kept[needed],
        reference=reference,
        warp=appearance @ _inverse(appearance[reference]),
    )


def _references(point: Array, pose: Array, kept: Array, xyz: Array) -> tuple[Array, Array]:
    """Return the reference of every observation [O], and the normal of every point [P, 3].

    Args:
        point: Row of the point of each observation, ascending, int [O].
        pose: World to its camera, float64 [O, 3, 4].
        kept: Whether it stays, bool [O].
        xyz: The points, float64 [P, 3].
    """
    toward = _unit(-np.einsum("nji,nj->ni", pose[:, :, :3], pose[:, :, 3]) - xyz[point])
    normal = _unit(np.stack([np.bincount(point, axis, len(xyz)) for axis in toward.T], axis=1))
    # The most typical viewpoint is the one nearest to the mean direction; others were aligned to
    # those that are kept.
    typical = np.einsum("ni,ni->n", toward, normal[point])
    order = np.lexsort((-typical, ~kept, point))
    return order[np.searchsorted(point, np.arange(len(xyz)))][point], normal


def _appearance(xyz: Array, normal: Array, pose: Array, focal_px: Array) -> Array:
    """Return how two axes of the surface at each point [N, 3] appear in an image, [N, 2, 2] px."""
    R = pose[:, :, :3]
    x, y, z = (np.einsum("nij,nj->ni", R, xyz) + pose[:, :, 3]).T
    across = _unit(
        np.cross(normal, np.where(np.abs(normal[:, 1:2]) < 0.9, [[0, 1, 0]], [[1, 0, 0]]))
    )
    axes = np.stack([across, np.cross(normal, across)], axis=-1)
    zero = np.zeros_like(z)
    # The derivative of the projection.
    project = np.stack([1 / z, zero, -x / z**2, zero, 1 / z, -y / z**2], axis=-1).reshape(-1, 2, 3)
    return focal_px[:, None, None] * project @ R @ axes


def _aligned(
    seen: _Observations, rows: slice, images: Array, image: Array, radius_px: int
) -> tuple[Array, Array]:
    """Return refined positions [N, 2] of some observations, and which were aligned, bool [N]."""
    start, reference = seen.xy[rows], seen.reference[rows] - rows.start
    xy, correlation, spread = align(images, image, start, seen.warp[rows], reference, radius_px)
    variance = spread * 2 * np.maximum(1 - correlation, LEAST_RESIDUAL)
    good = (
        (correlation > LEAST_CORRELATION)
        & (variance < LARGEST_DEVIATION_PX**2)
        & (np.linalg.norm(xy - start, axis=1) < LARGEST_SHIFT_PX)
    )
    return np.where(good[:, None], xy, start), good


def _inverse(matrices: Array) -> Array:
    """Invert matrices [N, 2, 2], singular ones to 0; LAPACK takes 40 times as long."""
    (a, b), (c, d) = matrices.transpose(1, 2, 0)
    area = a * d - b * c
    area[area == 0] = np.inf
    return (np.stack([d, -b, -c, a]) / area).T.reshape(-1, 2, 2)


def _unit(vectors: Array) -> Array:
    return vectors / np.linalg.norm(vectors, axis=1, keepdims=True)
