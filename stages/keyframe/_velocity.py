"""Image motion at the moment of a frame, from the frames just before and after it.

The flow between sampled frames would not do: they are too far apart for the tremor of a hand.
"""

from __future__ import annotations

import cv2
import numpy as np

from pipeline.contract import Array

__all__ = ["image_velocity"]

CELLS = 32
"""Number of columns and of rows of the result."""
LONGEST_S = 0.3
"""Time between the two frames above which they do not show the motion at a moment."""
SMALLEST_PX = 32
"""Side of a preview below which it has no flow."""


def image_velocity(adjacent: Array, between_s: float, size: tuple[int, int]) -> Array:
    """Return the velocity in each cell of an image, float32 [CELLS, CELLS, 2] px/s; 0 if unknown.

    Args:
        adjacent: Previews of the frames before and after it, uint8 [2, h, w].
        between_s: Time between them.
        size: Width and height of the image.
    """
    _, h, w = adjacent.shape
    if not 0 < between_s <= LONGEST_S or min(h, w) < SMALLEST_PX:
        return np.zeros((CELLS, CELLS, 2), np.float32)
    dis = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
    dis.setFinestScale(0)
    flow = dis.calc(adjacent[0], adjacent[1], None)
    # The flow begins in the frame before; the image is half way.
    pixels = np.stack(np.meshgrid(np.arange(w), np.arange(h)), -1, dtype=np.float32)
    flow = cv2.remap(
        flow, pixels - flow / 2, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
    )
    cells = cv2.resize(flow, (CELLS, CELLS), interpolation=cv2.INTER_AREA)
    cells = np.stack([cv2.medianBlur(axis, 3) for axis in cv2.split(cells)], axis=-1)
    return (cells * np.divide(size, (w, h)) / between_s).astype(np.float32)
