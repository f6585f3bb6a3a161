"""Views divided into cells, in which Gaussians are added where something is missing."""

from __future__ import annotations

import math
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt
from torch import Tensor

from stages._geometry.transforms import scale_intrinsics
from stages.splat._contract import Rendering
from stages.splat._train import Trainer
from stages.splat._training_views import TrainingView

__all__ = ["HIDDEN", "Cells", "grid_of", "in_cells"]

Array = npt.NDArray[Any]

CELLS = 1 / 4
"""Cells of an image, in units of the final number of Gaussians."""
OFF = 0.1
"""Color error of a cell, 0..1, from which it shows something else."""
HIDDEN = 1.05
"""Factor on the depth of something in a cell from which other things are hidden behind it."""


def grid_of(trainer: Trainer) -> tuple[int, int]:
    """Return the (columns, rows) of the cells of an image."""
    width, height = trainer.training_views.size
    side = math.sqrt(width * height / max(CELLS * trainer.most, 1))
    return max(1, round(width / side)), max(1, round(height / side))


def in_cells(xyz: Array, P: Array, grid: tuple[int, int]) -> tuple[Array, Array, Array]:
    """Return which of the points [N, 3] are in a view, and the cell and depth of each of these."""
    columns, rows = grid
    u, v, z = P[:, :3] @ xyz.T + P[:, 3:]
    seen = np.flatnonzero((u >= 0) & (u < columns * z) & (v >= 0) & (v < rows * z))
    depth = z[seen]
    at = [(part[seen] / depth).astype(int) for part in (v, u)]
    return seen, np.asarray(np.ravel_multi_index(at, (rows, columns), mode="clip")), depth


class Cells:
    """A view on a grid of (columns, rows)."""

    def __init__(self, view: TrainingView, grid: tuple[int, int]) -> None:
        self._view, self._grid = view, grid
        width, height = view.size
        self.K = scale_intrinsics(view.K.cpu().numpy(), grid[0] / width, grid[1] / height)
        """Intrinsics in cells, [3, 3]."""
        self.P = (self.K @ view.viewmat.cpu().numpy()[:3]).astype(np.float32)
        """Projection from the world into cells, [3, 4]."""

    def averaged(self, image: Tensor) -> Array:
        """Return the mean of an image [H, W, ...] in each cell, [rows, columns, ...]."""
        return cv2.resize(image.cpu().numpy(), self._grid, interpolation=cv2.INTER_AREA)

    def off(self, rendering: Rendering) -> npt.NDArray[np.bool_]:
        """Return the cells that are rendered in a wrong color, [rows, columns]."""
        # Averages first: single pixels differ at every edge that is slightly off.
        return np.abs(self.averaged(rendering.image - self._view.target)).mean(axis=2) > OFF

    def unmasked(self) -> npt.NDArray[np.bool_]:
        """Return the cells in which nothing moves, [rows, columns]."""
        if self._view.mask is None:
            return np.ones(self._grid[::-1], np.bool_)
        return self.averaged(self._view.mask.float()) == 0
