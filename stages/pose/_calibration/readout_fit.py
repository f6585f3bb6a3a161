"""Steps of Gauss-Newton for the `Readout` of some images, between adjustments by COLMAP.

Poses, points and lens are left free, so a step holds what no adjustment could explain.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._mapping.adjustment import MEDIANS
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._mapping.readout import Readout

pycolmap, sparse = later("pycolmap"), later("scipy.sparse")

__all__ = ["ReadoutFit", "ReadoutStep", "offset_among"]

POSE, OFFSET, OWN = 6, 8, 11
"""Numbers of the unknowns of an image: its pose, with its offset, and with a deformation too."""
*CENTER, FOCAL, DISTORTION, DURATION = SHARED = range(-5, 0)
"""Columns of the unknowns of all images."""
REWEIGHTINGS = 4
"""Number of fits of a single image."""
USUAL_OFFSET = 0.01
"""Standard deviation of the prior on an offset, as a share of the longer side. Before a flat wall,
the images do not distinguish an offset from a translation."""


@dataclass(frozen=True, slots=True)
class ReadoutStep:
    """A change of the readouts."""

    seconds: float
    """Change of the duration."""
    offsets_px: dict[int, Array]
    """Change of the offsets, float64 [2] by image id."""
    remaining: float
    """Share of the squared residuals that is left after it and an adjustment."""


class ReadoutFit:
    """The normal equations of some images, with the points eliminated."""

    def __init__(
        self, model: pycolmap.Reconstruction, readouts: Mapping[int, Readout], scale_px: float
    ) -> None:
        """Linearize a model.

        Args:
            model: Its keypoints are corrected by the readouts.
            readouts: Those of the images to use, by image id.
            scale_px: Scale of the Cauchy loss. It is wider for an image that does not fit yet.
        """
        self.readouts = dict(sorted(readouts.items()))
        count = OWN * len(readouts) + len(SHARED)
        self._hessian, self._gradient, self._squares = np.zeros((count, count)), np.zeros(count), 1
        arrays = ModelArrays.of(model).of_images(np.array(list(self.readouts)))
        point, view, _, xy = arrays.observations()
        if not len(point):
            return
        images = [model.image(image_id) for image_id in self.readouts]
        T, starts = poses_of(images)[view], np.searchsorted(view, np.arange(1, len(images)))
        xyz = np.einsum("nij,nj->ni", T[:, :3, :3], arrays.points[point]) + T[:, :3, 3]
        each = zip(images, np.split(xyz, starts), np.split(xy, starts), strict=True)
        parts = [_residuals(one, readouts[one.image_id], *seen, scale_px) for one, *seen in each]
        residual, weight, speed = map(np.concatenate, zip(*parts, strict=True))
        target = (residual * weight[:, None]).ravel()

        values = np.dstack([_derivatives(xyz), speed]) * weight[:, None, None]
        own = OWN * view[:, None] + np.arange(OWN)
        shared = np.broadcast_to(count + np.array(SHARED), (len(view), len(SHARED)))
        cameras = _jacobian(values, np.hstack([own, shared]), count)
        used, point = np.unique(point, return_inverse=True)
        moved = values[..., 3:POSE] @ T[:, :3, :3]
        points = _jacobian(moved, 3 * point[:, None] + np.arange(3), 3 * len(used))
        inverse, mixed = (points.T @ points).tobsr((3, 3)), (cameras.T @ points).toarray()
        inverse.data = np.linalg.inv(inverse.data + 1e-6 * np.eye(3))
        # The Schur complement of the points.
        reduced = (inverse @ mixed.T).T
        self._hessian = (cameras.T @ cameras).toarray() - reduced @ mixed.T
        self._gradient = cameras.T @ target - reduced @ (points.T @ target)
        self._squares = max(target @ target, 1e-12)

    def step(
        self,
        *,
        duration: bool,
        shifted: Collection[int] = (),
        focal: bool = True,
        center: bool = False,
        deformed: bool = False,
    ) -> ReadoutStep:
        """Return the best step.

        Args:
            duration: Whether the duration may change.
            shifted: Ids of the images whose offsets may change.
            focal: Whether the focal length may change.
            center: Whether the principal point may change, which is an offset of all images.
            deformed: Whether each image may be stretched and sheared. That is never applied; it
                shows residuals of other causes, such as a zoom or something large that moves.
        """
        unknown = np.arange(len(self._gradient)) % OWN
        free = (unknown < POSE) | (deformed & (unknown >= OFFSET))
        free[CENTER], free[FOCAL], free[DURATION] = center, focal, duration
        # The small diagonal fixes the gauge.
        diagonal, gradient = np.full(len(free), 1e-6), self._gradient.copy()
        columns: dict[int, slice] = {}
        for view, (image_id, readout) in enumerate(self.readouts.items()):
            if image_id in shifted:
                own = columns[image_id] = slice(OWN * view + POSE, OWN * view + OFFSET)
                free[own], diagonal[own] = True, (USUAL_OFFSET * max(readout.size)) ** -2
                gradient[own] -= diagonal[own] * readout.offset_px
        hessian = (self._hessian + np.diag(diagonal))[np.ix_(free, free)]
        change = np.zeros(len(free))
        change[free] = np.linalg.solve(hessian, gradient[free])
        return ReadoutStep(
            seconds=float(change[DURATION]),
            offsets_px={image_id: change[own] for image_id, own in columns.items()},
            remaining=1 - float(change @ gradient / self._squares),
        )


def offset_among(camera: pycolmap.Camera, xyz: Array, xy: Array) -> Array:
    """Return the offset [2] px of an image among known points, with its pose left free.

    Args:
        camera: That of the image.
        xyz: The points in its frame, float64 [N, 3].
        xy: Their keypoints, float64 [N, 2] px.
    """
    residual = xy - camera.img_from_cam(xyz)
    seen = np.isfinite(residual).all(axis=1)
    if seen.sum() < OFFSET:
        return np.zeros(2)
    residual, values = residual[seen], _derivatives(xyz[seen])[..., :OFFSET]
    diagonal, change = np.full(OFFSET, 1e-6), np.zeros(OFFSET)
    diagonal[POSE:] = (USUAL_OFFSET * max(camera.width, camera.height)) ** -2
    for _ in range(REWEIGHTINGS):
        square = np.sum((residual - values @ change) ** 2, axis=1)
        weighted = values / (square + MEDIANS**2 * np.median(square) + 1e-9)[:, None, None]
        hessian = np.einsum("nij,nik->jk", weighted, values) + np.diag(diagonal)
        change = np.linalg.solve(hessian, np.einsum("nij,ni->j", weighted, residual))
    return change[POSE:]


def _residuals(
    image: pycolmap.Image, readout: Readout, xyz: Array, xy: Array, scale_px: float
) -> tuple[Array, Array, Array]:
    """Return residuals [N, 2] px, their weights [N], and their derivatives by the duration."""
    if not len(xy):
        return xy, np.zeros(0), xy
    residual = xy - image.camera.img_from_cam(xyz)
    square = np.nan_to_num(np.sum(residual**2, axis=1), nan=np.inf)
    weight = (square + max(scale_px**2, MEDIANS**2 * np.median(square))) ** -0.5
    speed = replace(readout, seconds=1.0, offset_px=(0, 0)).shift(readout.recorded(xy))
    return np.nan_to_num(residual), weight, speed


def _derivatives(xyz: Array) -> Array:
    """Return how the images of points [N, 3] in the frame of a pinhole camera move, [N, 2, 15].

    The unknowns are rotation, translation, offset, deformation, principal point, focal length and
    distortion, all scaled to pixels.
    """
    x, y = (xyz[:, :2] / xyz[:, 2:]).T
    near, zero, one = np.median(xyz[:, 2]) / xyz[:, 2], np.zeros_like(x), np.ones_like(x)
    turn = np.array([[-x * y, 1 + x * x, -y], [-1 - y * y, x * y, x]])
    shift = np.array([[near, zero, -x * near], [zero, near, -y * near]])
    offset, radial = np.array([[one, zero], [zero, one]]), np.array([[x], [y]])
    deformation = np.array([[x, zero, y], [zero, y, x]])
    blocks = [turn, shift, offset, deformation, offset, radial, (x * x + y * y) * radial]
    return np.concatenate(blocks, axis=1).transpose(2, 0, 1)


def _jacobian(values: Array, columns: Array, count: int) -> sparse.csr_array:
    """Return a Jacobian [2 N, count] from its values [N, 2, C] and their columns [N, C]."""
    starts = np.arange(0, values.size + 1, columns.shape[1])
    entries = values.ravel(), np.repeat(columns, 2, axis=0).ravel(), starts
    return sparse.csr_array(entries, shape=(2 * len(values), count))
