"""The bundle adjustment of some images, linearized, with its points eliminated.

It shows what a further unknown would explain, and how well the images determine one. Adjustments
themselves are left to COLMAP.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._mapping.robust_loss import LOSS_SCALE_PX, MEDIANS

pycolmap, sparse = later("pycolmap"), later("scipy.sparse")

__all__ = ["GAUGE", "POSE", "FocalStep", "Observations", "derivatives", "focal_step"]

POSE = 6
"""Number of the unknowns of a pose, which come first among those of an image."""
FOCAL, DISTORTION = -2, -1
"""Columns of `derivatives`."""
GAUGE = 1e-6
"""Term on the diagonal that fixes the frame and the scale of a model."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Observations:
    """The observations of some images, image by image."""

    point: Array
    """int64 [N]: number of the point."""
    view: Array
    """int64 [N]: position of the image among these."""
    xy: Array
    """float64 [N, 2] px."""
    xyz: Array
    """float64 [N, 3]: the point in the frame of the camera."""
    R_camera_world: Array
    """float64 [N, 3, 3]."""
    residual: Array
    """float64 [N, 2] px; zero for a point behind the camera."""
    weight: Array
    """float64 [N], 1 / px: factor on the residual by a Cauchy loss."""

    @classmethod
    def of(
        cls, model: pycolmap.Reconstruction, image_ids: Sequence[int], scale_px: float
    ) -> Self | None:
        """Return those of some images, by ascending id; None if they have none.

        `scale_px` is the scale of the loss. It is wider for an image that does not fit yet.
        """
        arrays = ModelArrays.of(model).of_images(np.array(image_ids))
        point, view, _, xy = arrays.observations()
        if not len(point):
            return None
        images = [model.image(image_id) for image_id in image_ids]
        T = poses_of(images)[view]
        xyz = np.einsum("nij,nj->ni", T[:, :3, :3], arrays.points[point]) + T[:, :3, 3]
        residual, weight = np.zeros_like(xy), np.zeros(len(xy))
        for one in np.unique(view):
            own = slice(*np.searchsorted(view, (one, one + 1)))
            residual[own] = xy[own] - images[one].camera.img_from_cam(xyz[own])
            square = np.nan_to_num(np.sum(residual[own] ** 2, axis=1), nan=np.inf)
            weight[own] = (square + max(scale_px**2, MEDIANS**2 * np.median(square))) ** -0.5
        return cls(
            point=np.unique(point, return_inverse=True)[1],
            view=view,
            xy=xy,
            xyz=xyz,
            R_camera_world=T[:, :3, :3],
            residual=np.nan_to_num(residual),
            weight=weight,
        )

    @property
    def target(self) -> Array:
        """The weighted residuals, float64 [2 N]."""
        return (self.residual * self.weight[:, None]).ravel()

    def normal_equations(self, values: Array, own: int, views: int) -> tuple[Array, Array]:
        """Return the Hessian [U, U] and the gradient [U] of all unknowns but the points.

        Args:
            values: Derivatives of the observations, float64 [N, 2, C]: by the unknowns of their
                image, beginning with its pose as in `derivatives`, and then by those of all images.
            own: Number of the unknowns of an image.
            views: Number of images. U is `own * views + C - own`, with the shared unknowns last.
        """
        values = values * self.weight[:, None, None]
        count = own * (views - 1) + values.shape[2]
        unknown = np.arange(values.shape[2])
        columns = unknown + own * np.where(unknown < own, self.view[:, None], views - 1)
        cameras = _jacobian(values, columns, count)
        moved = values[..., 3:POSE] @ self.R_camera_world
        points = _jacobian(moved, 3 * self.point[:, None] + np.arange(3), 3 * self.point.max() + 3)
        inverse, mixed = (points.T @ points).tobsr((3, 3)), (cameras.T @ points).toarray()
        # Rounding would swallow `GAUGE` alone for a point right before its only camera.
        damping = GAUGE * (1 + GAUGE * np.trace(inverse.data, axis1=1, axis2=2))
        inverse.data = np.linalg.inv(inverse.data + damping[:, None, None] * np.eye(3))
        # The Schur complement of the points.
        reduced, target = (inverse @ mixed.T).T, self.target
        hessian = (cameras.T @ cameras).toarray() - reduced @ mixed.T
        return hessian, cameras.T @ target - reduced @ (points.T @ target)


@dataclass(frozen=True, slots=True)
class FocalStep:
    """A step of Gauss-Newton for a focal length, in shares of it."""

    change: float
    deviation: float
    """Standard deviation of the result; infinite if the images say nothing about it."""


def focal_step(model: pycolmap.Reconstruction, image_ids: Sequence[int]) -> FocalStep:
    """Return the step by some images, by ascending id, with poses, points and distortion left free.

    The noise is taken to be as large as the scale of the robust loss, about 2.5 times that of a
    keypoint, since the errors along a track are not independent.
    """
    seen = Observations.of(model, image_ids, LOSS_SCALE_PX[0])
    if seen is None:
        return FocalStep(0.0, np.inf)
    values = derivatives(seen.xyz)[..., [*range(POSE), DISTORTION, FOCAL]]
    hessian, gradient = seen.normal_equations(values, POSE, len(image_ids))
    identity = np.eye(len(hessian))
    covariance = np.linalg.solve(hessian + GAUGE * identity, identity[-1])
    # Rounding may leave an unknown without any information slightly indefinite.
    if not covariance[-1] > 0:
        return FocalStep(0.0, np.inf)
    focal_px = np.median([model.image(one).camera.mean_focal_length() for one in image_ids])
    return FocalStep(
        float(covariance @ gradient / focal_px), float(covariance[-1] ** 0.5 / focal_px)
    )


def derivatives(xyz: Array) -> Array:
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
