"""Gaussians for what the present ones do not explain, in a place that has grown."""

from __future__ import annotations

import math
from typing import Any, NamedTuple

import cv2
import numpy as np
import numpy.typing as npt
import torch
from scipy.ndimage import distance_transform_edt

from pipeline.contract import Points, Views
from stages._geometry.transforms import invert, scale_intrinsics, unproject
from stages.splat._contract import Rendering
from stages.splat._initial import initial_gaussians, isotropic_gaussians
from stages.splat._train import Trainer
from stages.splat._training_views import TrainingView

__all__ = ["add_unexplained", "all_points", "fill_holes"]

Array = npt.NDArray[Any]

CELLS = 1 / 4
"""Cells of an image, in units of the final number of Gaussians: an image of nothing but new surface
adds one Gaussian in each."""
TRANSPARENT = 0.5
"""Opacity of a cell below which surface is missing."""
OFF = 0.1
"""Color error of a cell, 0..1, from which it shows something else."""
OPAQUE = 0.9
"""Opacity from which a cell is not part of a hole or of its rim."""
MOST_GUESSED = 0.25
"""Largest share of the Gaussians that is added in holes."""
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


def fill_holes(trainer: Trainer) -> None:
    """Add Gaussians where a trained view shows something and there is nothing, as deep as the rim.

    What only one view shows has no points. In a training from the start, large Gaussians spread
    there; those that have grown are too small for it, and the hole would stay black. Since the
    depth is a guess, what would hide anything in another view is left out.
    """
    grid = _grid(trainer)
    views = (trainer.training_views.get(n, 1) for n in trainer.training_views.trained.tolist())
    holes = [_holes(trainer, view, grid) for view in views]
    xyz, rgb, sizes = np.zeros((0, 3)), np.zeros((0, 3), np.uint8), np.zeros(0)
    for hole in holes:
        free = np.flatnonzero(~np.isin(hole.cells, _in_cells(xyz, hole.P, grid)[1]))
        for other in holes:
            rows, cells, z = _in_cells(hole.xyz[free], other.P, grid)
            free = np.delete(free, rows[HIDDEN * z < other.depth[cells]])
        xyz, rgb = np.concatenate([xyz, hole.xyz[free]]), np.concatenate([rgb, hole.rgb[free]])
        sizes = np.concatenate([sizes, hole.sizes[free]])
    if len(xyz):
        some = slice(None, None, math.ceil(len(xyz) / (MOST_GUESSED * trainer.room)))
        degree, device = trainer.options.degree, trainer.backend.device
        trainer.add(isotropic_gaussians(xyz[some], rgb[some], sizes[some], degree, device))


class _Holes(NamedTuple):
    """What the Gaussians show in the C cells of a view, and a point for each that is missing."""

    P: Array
    """Projection into cells, [3, 4]."""
    depth: Array
    """[C]; 0 in holes."""
    cells: Array
    """Numbers of the missing cells, [N]."""
    xyz: Array
    rgb: Array
    sizes: Array
    """Width of the cell at each point, [N]."""


@torch.no_grad()
def _holes(trainer: Trainer, view: TrainingView, grid: tuple[int, int]) -> _Holes:
    rendering = trainer.render(view, trainer.options.degree, depth=True)
    assert rendering.depth is not None
    hole = _averaged(rendering.alpha, grid) < OPAQUE
    missing = hole & _off(rendering, view, grid) & _unmasked(view, grid) & ~hole.all()
    rim = distance_transform_edt(hole, return_distances=False, return_indices=True)
    depth = _averaged(rendering.depth, grid)[tuple(np.asarray(rim))]
    K, T_camera_world = _intrinsics(view, grid), view.viewmat.cpu().numpy()
    return _Holes(
        P=K @ T_camera_world[:3],
        depth=np.where(hole, 0, depth).ravel(),
        cells=np.flatnonzero(missing),
        xyz=unproject(depth, K, invert(T_camera_world))[missing],
        rgb=np.rint(255 * _averaged(view.target, grid)[missing]).astype(np.uint8),
        sizes=depth[missing] / K[0, 0],
    )


def _in_cells(xyz: Array, P: Array, grid: tuple[int, int]) -> tuple[Array, Array, Array]:
    """Return the rows of the points [N, 3] in a view, and the cell and depth of each of these."""
    columns, rows = grid
    u, v, z = P[:, :3] @ xyz.T + P[:, 3:]
    seen = np.flatnonzero((u >= 0) & (u < columns * z) & (v >= 0) & (v < rows * z))
    depth = z[seen]
    at = [(part[seen] / depth).astype(int) for part in (v, u)]
    return seen, np.asarray(np.ravel_multi_index(at, (rows, columns), mode="clip")), depth


def _grid(trainer: Trainer) -> tuple[int, int]:
    """Return the (columns, rows) of the cells of an image."""
    width, height = trainer.training_views.size
    side = math.sqrt(width * height / max(CELLS * trainer.most, 1))
    return max(1, round(width / side)), max(1, round(height / side))


def _intrinsics(view: TrainingView, grid: tuple[int, int]) -> Array:
    """Return the intrinsics [3, 3] of a view, in cells."""
    return scale_intrinsics(view.K.cpu().numpy(), grid[0] / view.size[0], grid[1] / view.size[1])


def _unexplained(trainer: Trainer, numbers: Array, xyz: Array) -> npt.NDArray[np.int64]:
    """Return rows of the points [N, 3]: in each cell where something is missing, the nearest.

    What was chosen for one view is known to the next ones.
    """
    columns, rows = grid = _grid(trainer)
    chosen = np.zeros(0, np.int64)
    for number in numbers.tolist():
        view = trainer.training_views.get(number, 1)
        missing = _missing(trainer, view, grid).ravel()
        P = (_intrinsics(view, grid) @ view.viewmat.cpu().numpy()[:3]).astype(np.float32)
        seen, cells, z = _in_cells(xyz, P, grid)
        least, nearest = np.full(columns * rows, np.inf, z.dtype), np.full(columns * rows, -1)
        np.minimum.at(least, cells, z)
        front = z == least[cells]
        nearest[cells[front]] = seen[front]
        _, cells, z = _in_cells(xyz[chosen], P, grid)
        missing[cells[z < HIDDEN * least[cells]]] = False
        chosen = np.append(chosen, nearest[missing & (nearest >= 0)])
    return chosen


@torch.no_grad()
def _missing(trainer: Trainer, view: TrainingView, grid: tuple[int, int]) -> npt.NDArray[np.bool_]:
    """Return the cells of a (columns, rows) grid that are not explained, bool [rows, columns]."""
    missing = np.ones(grid[::-1], np.bool_)
    if trainer.count:
        rendering = trainer.render(view, trainer.options.degree)
        missing = _averaged(rendering.alpha, grid) < TRANSPARENT
        if view.number not in trainer.training_views.held_out:
            missing |= _off(rendering, view, grid)
    return missing & _unmasked(view, grid)


def _off(rendering: Rendering, view: TrainingView, grid: tuple[int, int]) -> npt.NDArray[np.bool_]:
    """Return the cells whose color is wrong, bool [rows, columns]."""
    # Averages first: single pixels differ at every edge that is slightly off.
    return np.abs(_averaged(rendering.image - view.target, grid)).mean(axis=2) > OFF


def _unmasked(view: TrainingView, grid: tuple[int, int]) -> npt.NDArray[np.bool_]:
    """Return the cells in which nothing moves, bool [rows, columns]."""
    if view.mask is None:
        return np.ones(grid[::-1], np.bool_)
    return _averaged(view.mask.float(), grid) == 0


def _averaged(image: torch.Tensor, grid: tuple[int, int]) -> Array:
    return cv2.resize(image.cpu().numpy(), grid, interpolation=cv2.INTER_AREA)
