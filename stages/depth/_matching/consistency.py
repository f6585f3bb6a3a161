"""Consistency checks between the depth maps of neighboring views; shared by the models."""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

from stages._kernels.simd import (
    LANES,
    gather,
    kernel,
    load,
    ramp,
    store,
    where,
)

__all__ = ["count_agreement", "drop_speckles"]


@kernel()
def count_agreement(near, others, A, b, tolerance, out):
    """Fill `out` int16 [H, W] with how many other views confirm a pixel, less those that deny it.

    A view confirms a point if its own map has the same depth there, within `tolerance`. It denies
    the point if its own surface is far behind it. A surface in front of the point is neutral.

    `near` float32 [H, W] is the inverse depth of this view, 0 unknown; `others` [N, H, W] are those
    of its neighbors, to whose pixels A [N, 3, 3] and b [N, 3] map.
    """
    count, rows, columns = others.shape
    votes = np.zeros((rows, columns), np.float32)
    out[:] = 0
    for k in range(count):
        other, a, t = others[k], A[k], b[k]
        for y in range(rows):
            v = y + 0.5
            x0, y0, z0 = a[0, 1] * v + a[0, 2], a[1, 1] * v + a[1, 2], a[2, 1] * v + a[2, 2]
            for x in range(0, columns, LANES):
                u, w = ramp(x + 0.5), load(near, y, x)
                qz = a[2, 0] * u + z0 + w * t[2]
                qx, qy = (a[0, 0] * u + x0 + w * t[0]) / qz, (a[1, 0] * u + y0 + w * t[1]) / qz
                seen = (qz > 1e-6) & (qx >= 0) & (qy >= 0) & (qx < columns) & (qy < rows)
                # The point's depth in the other view is qz / w: ratio of its depth to the map's.
                ratio = qz / w * gather(other, qx, qy)
                vote = where(abs(ratio - 1) < tolerance, 1, where(ratio < 1 - 3 * tolerance, -1, 0))
                total = load(votes, y, x) + where(seen & (w > 0) & (ratio > 0), vote, 0)
                store(total, votes, y, x)
                store(total, out, y, x)


def drop_speckles(
    near: npt.NDArray[np.float32], size_px: int, step: float
) -> npt.NDArray[np.float32]:
    """Return inverse depths [H, W] without connected patches smaller than `size_px` pixels.

    Neighboring pixels are connected if their depths differ by less than `step` (a share).
    """
    # The logarithm turns a ratio into a difference; 16 bits hold 14 e-foldings at half a percent.
    known = near > 0
    if not known.any():
        return near
    reference = float(np.median(near[known]))
    unit = step / 4
    log = np.zeros(near.shape, np.float32)
    np.log(near / reference, out=log, where=known)
    levels = np.where(known, np.clip(np.rint(log / unit), -32000, 32000), -32768).astype(np.int16)
    cv2.filterSpeckles(levels, -32768, size_px, 4)
    return np.where(levels > -32768, near, np.float32(0))
