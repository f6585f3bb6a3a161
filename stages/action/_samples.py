"""A few hundred reliable flow vectors of a pair, spread evenly over the image.

The image is divided into cells, `ACROSS` per row, and each cell contributes the flow at its
strongest texture. Coordinates are relative to the image center, in image widths, so that later
steps do not depend on the resolution.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

__all__ = ["FlowSamples", "sample_flow"]

Array = npt.NDArray[Any]

ACROSS = 40
FINE = 4
"""Approximate side of a cell, in pixels, at which texture is measured: the resolution of DIS."""
TEXTURE_LEVELS = 2.0
"""Gradient in gray levels per pixel at which a sample has half weight: above compression noise."""
BLANK_WEIGHT = 0.02
"""Weight of a sample without any texture, so that a blank image still has a fit."""
WORKING_WIDTH = 640
FIXED = -1.0
"""Texture value that marks excluded pixels."""
BLEED = 0.025
"""Distance in widths over which overlays fixed in the frame slow down the flow beside them: DIS
matches patches of 8 px on a downscaled image and smooths the result."""
FAR_BLEED = 0.1
"""Distance in widths up to which they do so in places: one such patch, if flow is computed at 320
px."""
SPARSE_SHARE = 0.5
"""Share of cells with known flow at their sample below which the flow model is sparse."""


@dataclass(frozen=True, kw_only=True, slots=True)
class FlowSamples:
    """Flow at N points of one pair; lengths are in image widths."""

    at: Array
    """float64 [N, 2]: midpoint between the point's positions in the two frames. About it a rotation
    or zoom of any size is linear in the position up to third order."""
    flow: Array
    """float64 [N, 2]: displacement from the first frame to the second."""
    weight: Array
    """float64 [N] in 0..1: confidence squared times texture."""
    confidence: Array
    """float64 [N] in 0..1: confidence of the flow."""
    near_overlay: Array
    """bool [N]: whether an overlay may have slowed it down."""
    cell: Array
    """int64 [N, 2]: row and column of the cell."""
    cells: tuple[int, int]
    """Rows and columns of the grid of cells."""
    pixel: float
    """Pixel size, in widths, that is the unit of the flow error: the frame's own, or that of a
    frame 640 px wide for larger frames, whose flow is computed at about that size."""


def sample_flow(
    flow: Array, confidence: Array, image: Array, fixed: Array | None = None
) -> FlowSamples:
    """Sample the flow [H, W, 2] px of one pair, with confidence [H, W] and first image [H, W, 3].

    A sparse flow contributes its known points instead; there may be none. Pixels in `fixed`, bool
    [H, W], are excluded.
    """
    h, w = confidence.shape
    step = max(1, round(w / ACROSS))
    reduce = max(1, step // FINE)
    n = step // reduce
    size = (max(w // reduce, 1), max(h // reduce, 1))
    texture = _texture(image, size)
    near = np.zeros(size[::-1], np.bool_)
    if fixed is not None:
        small = cv2.resize(fixed.astype(np.uint8), size, interpolation=cv2.INTER_NEAREST)
        texture[_around(small, BLEED)] = FIXED
        near = _around(small, FAR_BLEED)
    rows, columns = max(size[1] // n, 1), max(size[0] // n, 1)
    tall, wide = min(n, size[1]), min(n, size[0])
    cells = texture[: rows * tall, : columns * wide].reshape(rows, tall, columns, wide)
    cells = cells.transpose(0, 2, 1, 3).reshape(rows * columns, tall * wide)
    strongest = cells.argmax(axis=1)
    row, column = np.divmod(np.arange(rows * columns), columns)
    y = (row * tall + strongest // wide) * reduce + reduce // 2
    x = (column * wide + strongest % wide) * reduce + reduce // 2
    y, x = np.minimum(y, h - 1), np.minimum(x, w - 1)
    energy = cells[np.arange(len(cells)), strongest]
    known = np.isfinite(flow[y, x, 0])
    if known.mean() < SPARSE_SHARE:
        y, x = np.nonzero(confidence > 0 if fixed is None else (confidence > 0) & ~fixed)
        row = np.minimum(y // (tall * reduce), rows - 1)
        column = np.minimum(x // (wide * reduce), columns - 1)
        energy = np.full(len(y), np.inf)
        known = np.ones(len(y), bool)
    known &= energy > FIXED
    y, x, row, column, energy = y[known], x[known], row[known], column[known], energy[known]
    moved = flow[y, x].astype(np.float64) / w
    center = np.stack([x + 0.5 - w / 2, y + 0.5 - h / 2], axis=1) / w
    sure = confidence[y, x].astype(np.float64)
    textured = 1 / (1 + TEXTURE_LEVELS**2 / np.maximum(energy, 1e-9)) + BLANK_WEIGHT
    return FlowSamples(
        at=center + moved / 2,
        flow=moved,
        weight=sure**2 * np.minimum(textured, 1.0),
        confidence=sure,
        near_overlay=near[
            np.minimum(y // reduce, size[1] - 1), np.minimum(x // reduce, size[0] - 1)
        ],
        cell=np.stack([row, column], axis=1),
        cells=(rows, columns),
        pixel=1 / min(w, WORKING_WIDTH),
    )


def _around(mask: Array, widths: float) -> Array:
    """Return the pixels up to a distance from those of a mask, uint8 [h, w], as bool."""
    side = 2 * round(widths * mask.shape[1]) + 1
    return cv2.dilate(mask, np.ones((side, side), np.uint8)) > 0


def _texture(image: Array, size: tuple[int, int]) -> Array:
    """Return the squared luma gradient at a reduced size, in gray levels per pixel."""
    gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
    gray = cv2.resize(gray, size, interpolation=cv2.INTER_AREA)
    dx = cv2.Sobel(gray, cv2.CV_32F, 1, 0, scale=1 / 8)
    dy = cv2.Sobel(gray, cv2.CV_32F, 0, 1, scale=1 / 8)
    return dx * dx + dy * dy
