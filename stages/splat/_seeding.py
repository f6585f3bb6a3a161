"""Gaussians for what the present ones do not explain, in a place that has grown."""

from __future__ import annotations

import math
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt
import torch

from pipeline.contract import Points, Views
from stages._geometry.transforms import scale_intrinsics
from stages.splat._initial import initial_gaussians
from stages.splat._train import Trainer
from stages.splat._training_views import TrainingView

__all__ = ["add_unexplained", "all_points"]

Array = npt.NDArray[Any]

CELLS = 1 / 4
"""Cells of an image, in units of the final number of Gaussians: an image of nothing but new surface
adds one Gaussian in each."""
TRANSPARENT = 0.5
"""Opacity of a cell below which surface is missing."""
OFF = 0.1
"""Color error of a cell, 0..1, from which it shows something else."""
HIDDEN = 1.05
"""Factor on the depth of the nearest point in a cell from which others are hidden behind it."""


def all_points(views: Views, points: Points | None) -> tuple[Array, npt.NDArray[np.uint8]]:
    """Return the finite points [N, 3] and their colors [N, 3], sparse ones and the surface."""
    xyz, rgb = views.points, views.points_rgb
    if points is not None:
        xyz, rgb = np.concatenate([xyz, points.xyz]), np.concatenate([rgb, points.rgb])
    if np.isfinite(xyz).all():
        return xyz, rgb
    finite = np.isfinite(xyz).all(axis=1)
    return xyz[finite], rgb[finite]


def add_unexplained(trainer: Trainer, new: Array, views: Views, points: Points | None) -> None:
    """Add Gaussians where the views `new` show more than the present ones."""
    xyz, rgb = all_points(views, points)
    rows = _unexplained(trainer, new, xyz)
    if len(rows):
        means = trainer.gaussians["means"].detach().cpu().numpy()
        device, degree = trainer.backend.device, trainer.options.degree
        trainer.add(initial_gaussians(xyz[rows], rgb[rows], degree, device, beside=means))


def _unexplained(trainer: Trainer, numbers: Array, xyz: Array) -> npt.NDArray[np.int64]:
    """Return rows of the points [N, 3]: in each cell where something is missing, the nearest.

    What was chosen for one view is known to the next ones.
    """
    width, height = trainer.training_views.size
    side = math.sqrt(width * height / max(CELLS * trainer.most, 1))
    columns, rows = max(1, round(width / side)), max(1, round(height / side))
    chosen = np.zeros(0, np.int64)
    for number in numbers.tolist():
        view = trainer.training_views.get(number, 1)
        missing = _missing(trainer, view, (columns, rows)).ravel()
        K = scale_intrinsics(view.K.cpu().numpy(), columns / view.size[0], rows / view.size[1])
        P = (K @ view.viewmat.cpu().numpy()[:3]).astype(np.float32)
        u, v, z = P[:, :3] @ xyz.T + P[:, 3:]
        seen = np.flatnonzero((u >= 0) & (u < columns * z) & (v >= 0) & (v < rows * z))
        depth = z[seen]
        at = [(part[seen] / depth).astype(int) for part in (v, u)]
        cell = np.full(len(xyz), -1, np.int32)
        cell[seen] = its = np.ravel_multi_index(at, (rows, columns), mode="clip")
        least, nearest = np.full(columns * rows, np.inf, z.dtype), np.full(columns * rows, -1)
        np.minimum.at(least, its, depth)
        front = depth == least[its]
        nearest[its[front]] = seen[front]
        known = chosen[cell[chosen] >= 0]
        known = known[z[known] < HIDDEN * z[nearest[cell[known]]]]
        missing[cell[known]] = False
        chosen = np.append(chosen, nearest[missing & (nearest >= 0)])
    return chosen


@torch.no_grad()
def _missing(trainer: Trainer, view: TrainingView, grid: tuple[int, int]) -> npt.NDArray[np.bool_]:
    """Return the cells of a (columns, rows) grid that are not explained, bool [rows, columns]."""
    missing = np.ones(grid[::-1], np.bool_)
    if trainer.count:
        rendering = trainer.render(view, trainer.options.degree)
        # Averages first: single pixels differ at every edge that is slightly off.
        error = np.abs(_averaged(rendering.image - view.target, grid)).mean(axis=2)
        missing = _averaged(rendering.alpha, grid) < TRANSPARENT
        if view.number not in trainer.training_views.held_out:
            missing |= error > OFF
    if view.mask is not None:
        missing &= _averaged(view.mask.float(), grid) == 0
    return missing


def _averaged(image: torch.Tensor, grid: tuple[int, int]) -> Array:
    return cv2.resize(image.cpu().numpy(), grid, interpolation=cv2.INTER_AREA)
