"""Gaussians where a place that has grown has no points, at a guessed depth.

What only one view shows has no points. In a training from the start, large Gaussians spread there,
and a little beyond the images. Those that have grown are too small for that, and leave it black.
"""

from __future__ import annotations

import math
from collections.abc import Iterable
from dataclasses import replace
from typing import Any, NamedTuple

import numpy as np
import numpy.typing as npt
import torch
from scipy.ndimage import distance_transform_edt

from stages._geometry.transforms import invert, unproject
from stages.splat._cells import HIDDEN, Cells, grid_of, in_cells
from stages.splat._initial import isotropic_gaussians
from stages.splat._train import Trainer
from stages.splat._training_views import TrainingView

__all__ = ["fill_holes"]

Array = npt.NDArray[Any]

OPAQUE = 0.9
"""Opacity from which a cell is not part of a hole or of its rim."""
MOST = 0.25
"""Largest share of the room for Gaussians that is added at once."""
MARGIN, COARSER = 1 / 8, 4
"""Margin around the images, as a share of their longer side, and the factor on the size of its
cells. It is a blur in the colors of the border."""


def fill_holes(trainer: Trainer, views: Array) -> None:
    """Add Gaussians where some trained views [N] or their margins show none, as deep as the rim."""
    columns, rows = grid = grid_of(trainer)
    numbers, get = views.tolist(), trainer.training_views.get
    _fill(trainer, (get(number, 2) for number in numbers), grid)
    coarse = max(1, columns // COARSER), max(1, rows // COARSER)
    # The margins of neighbors overlap.
    some = numbers[:-1:2] + numbers[-1:]
    _fill(trainer, (_widened(get(number, 3)) for number in some), coarse)


def _widened(view: TrainingView) -> TrainingView:
    """Return a view with a margin in the colors of its border."""
    margin = round(MARGIN * max(view.size))
    rows, columns = (
        torch.arange(-margin, side + margin, device=view.K.device).clamp(0, side - 1)
        for side in view.target.shape[:2]
    )
    K = view.K.clone()
    K[:2, 2] += margin
    mask = None if view.mask is None else view.mask[rows][:, columns]
    return replace(view, target=view.target[rows][:, columns], K=K, mask=mask)


def _fill(trainer: Trainer, views: Iterable[TrainingView], grid: tuple[int, int]) -> None:
    """Fill the holes of some views, except for what would hide anything in another of them."""
    holes = [_holes(trainer, view, grid) for view in views]
    xyz, rgb, sizes = np.zeros((0, 3)), np.zeros((0, 3), np.uint8), np.zeros(0)
    for hole in holes:
        free = np.flatnonzero(~np.isin(hole.cell, in_cells(xyz, hole.P, grid)[1]))
        for other in holes if len(free) else ():
            rows, cell, z = in_cells(hole.xyz[free], other.P, grid)
            free = np.delete(free, rows[HIDDEN * z < other.depth[cell]])
        xyz, rgb = np.concatenate([xyz, hole.xyz[free]]), np.concatenate([rgb, hole.rgb[free]])
        sizes = np.concatenate([sizes, hole.widths[free]])
    if len(xyz):
        some = slice(None, None, math.ceil(len(xyz) / (MOST * trainer.room)))
        degree, device = trainer.options.degree, trainer.backend.device
        trainer.add(isotropic_gaussians(xyz[some], rgb[some], sizes[some], degree, device))


class _Holes(NamedTuple):
    """What the Gaussians show in the C cells of a view, and a point for each that is missing."""

    P: Array
    """Projection into cells, [3, 4]."""
    depth: Array
    """[C]; 0 in holes."""
    cell: Array
    """Numbers of the missing cells, [N]."""
    xyz: Array
    rgb: Array
    widths: Array
    """Width of the cell at each point, [N]."""


@torch.no_grad()
def _holes(trainer: Trainer, view: TrainingView, grid: tuple[int, int]) -> _Holes:
    cells, rendering = Cells(view, grid), trainer.render(view, 0, depth=True)
    assert rendering.depth is not None
    hole = cells.averaged(rendering.alpha) < OPAQUE
    # Without a rim, there is no depth.
    missing = hole & cells.off(rendering) & cells.unmasked() & ~hole.all()
    rim = distance_transform_edt(hole, return_distances=False, return_indices=True)
    depth = cells.averaged(rendering.depth)[tuple(np.asarray(rim))]
    return _Holes(
        P=cells.P,
        depth=np.where(hole, 0, depth).ravel(),
        cell=np.flatnonzero(missing),
        xyz=unproject(depth, cells.K, invert(view.viewmat.cpu().numpy()))[missing],
        rgb=np.rint(255 * cells.averaged(view.target)[missing]).astype(np.uint8),
        widths=depth[missing] / cells.K[0, 0],
    )
