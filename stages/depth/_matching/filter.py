"""Shared by the models that match views: input checks, agreement of maps, final depth maps."""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

from pipeline.errors import PartNotMade
from stages.depth._matching.consistency import count_agreement, drop_speckles
from stages.depth._matching.rig import Rig, choose_neighbors
from stages.depth._matching.sweep import SURFACE_STEP, enlarge

__all__ = ["agreement", "depth_maps", "neighbors_or_reason", "unmasked"]

Map = npt.NDArray[np.float32]

LEAST_SIDE_PX = 16
"""Shortest side of an image in px; smaller images cannot hold a window and its margin."""
SPECKLE_SHARE = 2e-4
"""Patches below this share of the image are dropped: 46 px at 640x360."""
SPECKLE_STEP = 0.02
"""Neighboring depths that differ by less (a share) belong to one patch."""


def neighbors_or_reason(rig: Rig, images: npt.NDArray[np.uint8], count: int) -> list[list[int]]:
    """Return each view's neighbors.

    Raises:
        PartNotMade: There are fewer than two views, they are too small, or no two views have
            parallax and shared points; the message gives the reason.
    """
    rows, columns = images.shape[1:3]
    if min(rows, columns) < LEAST_SIDE_PX:
        raise PartNotMade(
            f"depth needs images of at least {LEAST_SIDE_PX} px per side, got {columns}x{rows}"
        )
    if len(rig.K) < 2:
        raise PartNotMade(
            f"depth needs at least 2 posed views, got {len(rig.K)}; "
            "sample more frames or move the camera more slowly"
        )
    neighbors = choose_neighbors(rig, count)
    if not any(neighbors):
        raise PartNotMade(
            f"depth needs views of the same scene from different positions, but no two of the "
            f"{len(rig.K)} views have parallax; move the camera sideways"
        )
    return neighbors


def agreement(
    rig: Rig, i: int, neighbors: list[int], near: Map, others: Map, tolerance: float, scale: float
) -> npt.NDArray[np.int16]:
    """Return `count_agreement` [H, W] of `near` in view i with the maps `others` [K, H, W]."""
    out = np.zeros(near.shape, np.int16)
    if neighbors:
        A, b = rig.relatives(i, neighbors, scale)
        count_agreement(near, others[neighbors], A, b, tolerance, out)
    return out


def unmasked(near: Map, masks: npt.NDArray[np.bool_] | None) -> Map:
    """Return the maps [K, h, w] with 0 where any part of a pixel is in the `masks` [K, H, W]."""
    if masks is None:
        return near
    return np.where(_reduced(masks, *near.shape[1:]), np.float32(0), near)


def depth_maps(
    near: Map,
    masks: npt.NDArray[np.bool_] | None,
    size: tuple[int, int],
    ground: list[Map] | None = None,
) -> npt.NDArray[np.float32]:
    """Convert inverse depths [K, h, w] (0 unknown) to depth [K, H, W] of `size` (NaN unknown).

    Small patches are dropped, as are pixels in `masks` [K, H, W]. Unknown pixels are taken from
    the `ground` of each view, [h, w], whose slope would divide it into such patches.
    """
    rows, columns = near.shape[1:]
    depth = np.full((len(near), *size), np.nan, np.float32)
    ratio = np.array([columns / size[1], rows / size[0]])
    for i, kept in enumerate(near):
        kept = drop_speckles(kept, round(SPECKLE_SHARE * kept.size), SPECKLE_STEP)
        if ground is not None:
            kept = np.where(kept > 0, kept, ground[i])
        if size != kept.shape:
            large = np.empty(size, np.float32)
            enlarge(kept, ratio, SURFACE_STEP, large)
            kept = large
        known = kept > 0 if masks is None else (kept > 0) & ~masks[i]
        np.divide(1, kept, out=depth[i], where=known)
    return depth


def _reduced(masks: npt.NDArray[np.bool_], rows: int, columns: int) -> npt.NDArray[np.bool_]:
    """Return the masks at another size, true where any part of a pixel is masked."""
    if masks.shape[1:] == (rows, columns):
        return masks
    small = np.zeros((len(masks), rows, columns), np.bool_)
    for mask, out in zip(masks, small, strict=True):
        if mask.any():
            share = cv2.resize(
                mask.astype(np.float32), (columns, rows), interpolation=cv2.INTER_AREA
            )
            out[:] = share > 0
    return small
