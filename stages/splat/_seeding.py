"""Gaussians for what the present ones do not explain, in a place that has grown."""

from __future__ import annotations

import math
from typing import Any

import numpy as np
import numpy.typing as npt
import torch

from pipeline.contract import Points, Views
from stages.splat._cells import HIDDEN, Cells, grid_of, in_cells
from stages.splat._initial import isotropic_gaussians, spacing
from stages.splat._train import Trainer
from stages.splat._training_views import TrainingView

__all__ = ["add_unexplained", "all_points"]

Array = npt.NDArray[Any]

TRANSPARENT = 0.5
"""Opacity of a cell below which surface is missing."""
SHARE = 0.5
"""Largest share of the room for Gaussians that is seeded, if all views are new. More would take the
place of trained ones, and make each step slower."""
WIDEST = 3.0
"""Largest standard deviation of a new Gaussian, in cells. Sized by its neighbors alone, one stray
point veils whole images."""


def all_points(views: Views, points: Points | None) -> tuple[Array, npt.NDArray[np.uint8]]:
    """Return the finite points [N, 3] and their colors [N, 3]: sparse ones, then the surface."""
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
    sparse = int(np.isfinite(views.points).all(axis=1).sum())
    rows, widths = _unexplained(trainer, new, xyz, sparse)
    if len(rows) == 0:
        return
    most = math.ceil(SHARE * trainer.room * len(new) / len(views.index))
    if len(rows) > most:
        some = np.sort(np.random.default_rng(0).choice(len(rows), most, replace=False))
        rows, widths = rows[some], widths[some] * math.sqrt(len(rows) / most)
    means = trainer.gaussians["means"].detach().cpu().numpy()
    sizes = np.minimum(spacing(xyz[rows], beside=means), WIDEST * widths)
    device, degree = trainer.backend.device, trainer.options.degree
    trainer.add(isotropic_gaussians(xyz[rows], rgb[rows], sizes, degree, device))


def _unexplained(trainer: Trainer, numbers: Array, xyz: Array, sparse: int) -> tuple[Array, Array]:
    """Return the nearest point in each cell where something is missing.

    What was chosen for one view is known to the next ones.

    Args:
        trainer: Has the present Gaussians.
        numbers: The views.
        xyz: Points [N, 3].
        sparse: Number of the first points, which count only in cells without another: while a
            place grows, some of them float in front of the surface.

    Returns:
        Rows of the points [M], and the width of the cell at each [M], in world units.
    """
    grid = grid_of(trainer)
    count = math.prod(grid)
    chosen, widths = np.zeros(0, np.int64), np.zeros(0)
    for number in numbers.tolist():
        view = trainer.training_views.get(number, 1)
        cells = Cells(view, grid)
        missing = _missing(trainer, view, cells).ravel()
        seen, cell, z = in_cells(xyz, cells.P, grid)
        has_surface = np.zeros(count, np.bool_)
        has_surface[cell[seen >= sparse]] = True
        usable = (seen >= sparse) | ~has_surface[cell]
        seen, cell, z = seen[usable], cell[usable], z[usable]
        least, nearest = np.full(count, np.inf, z.dtype), np.full(count, -1)
        np.minimum.at(least, cell, z)
        front = z == least[cell]
        nearest[cell[front]] = seen[front]
        _, cell, z = in_cells(xyz[chosen], cells.P, grid)
        missing[cell[z < HIDDEN * least[cell]]] = False
        missing &= nearest >= 0
        chosen = np.append(chosen, nearest[missing])
        widths = np.append(widths, least[missing] / cells.K[0, 0])
    return chosen, widths


@torch.no_grad()
def _missing(trainer: Trainer, view: TrainingView, cells: Cells) -> npt.NDArray[np.bool_]:
    """Return the cells that are not explained, bool [rows, columns]."""
    if not trainer.count:
        return cells.unmasked()
    rendering = trainer.render(view, trainer.options.degree)
    missing = cells.averaged(rendering.alpha) < TRANSPARENT
    if view.number not in trainer.training_views.held_out:
        missing |= cells.off(rendering)
    return missing & cells.unmasked()
