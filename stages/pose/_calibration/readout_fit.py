"""Steps of Gauss-Newton for the `Readout` of some images, between adjustments by COLMAP.

Poses, points and lens are left free, so a step holds what no adjustment could explain.
"""

from __future__ import annotations

from collections.abc import Collection, Mapping
from dataclasses import dataclass, replace

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._mapping.normal_equations import GAUGE, POSE, Observations, derivatives
from stages.pose._mapping.readout import Readout
from stages.pose._mapping.robust_loss import MEDIANS

pycolmap = later("pycolmap")

__all__ = ["ReadoutFit", "ReadoutStep", "offset_among"]

OFFSET, OWN = 8, 11
"""Numbers of the unknowns of an image: its pose with its offset, and with a deformation too."""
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
        seen = Observations.of(model, list(self.readouts), scale_px)
        if seen is None:
            return
        each = np.split(seen.xy, np.searchsorted(seen.view, np.arange(1, len(readouts))))
        speed = np.concatenate([*map(_by_duration, self.readouts.values(), each)])
        values = np.dstack([derivatives(seen.xyz), speed])
        self._hessian, self._gradient = seen.normal_equations(values, OWN, len(readouts))
        self._squares = max(seen.target @ seen.target, 1e-12)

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
        diagonal, gradient = np.full(len(free), GAUGE), self._gradient.copy()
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
    residual, values = residual[seen], derivatives(xyz[seen])[..., :OFFSET]
    diagonal, change = np.full(OFFSET, 1e-6), np.zeros(OFFSET)
    diagonal[POSE:] = (USUAL_OFFSET * max(camera.width, camera.height)) ** -2
    for _ in range(REWEIGHTINGS):
        square = np.sum((residual - values @ change) ** 2, axis=1)
        weighted = values / (square + MEDIANS**2 * np.median(square) + 1e-9)[:, None, None]
        hessian = np.einsum("nij,nik->jk", weighted, values) + np.diag(diagonal)
        change = np.linalg.solve(hessian, np.einsum("nij,ni->j", weighted, residual))
    return change[POSE:]


def _by_duration(readout: Readout, xy: Array) -> Array:
    """Return the derivatives [N, 2] px/s of some keypoints of an image by the duration."""
    if not len(xy):
        return xy
    return replace(readout, seconds=1.0, offset_px=(0, 0)).shift(readout.recorded(xy))
