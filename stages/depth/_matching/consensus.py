"""Consensus of neighboring views on the depth of each pixel.

Maps that were estimated independently rarely make the same mistake. The surfaces of the neighbors,
seen from the view, are candidates for each of its pixels; the depth with the most candidates near
it wins (a mode, not a mean, which would lie between two surfaces).
"""

from __future__ import annotations

import numpy as np
import numpy.typing as npt

from stages._kernels.simd import (
    LANES,
    full,
    kernel,
    load,
    ramp,
    store,
    where,
)
from stages.depth._matching.rig import Rig

__all__ = ["consensus"]

Map = npt.NDArray[np.float32]

TOLERANCE = 0.04
"""Relative difference of inverse depth at which a candidate no longer supports another."""


def consensus(rig: Rig, i: int, neighbors: list[int], near: Map, others: Map, scale: float) -> Map:
    """Return the inverse depths [H, W] of view i on which most of the views agree.

    Args:
        rig: Cameras for images of full size.
        i: Index of the view.
        neighbors: Views whose maps are taken into account.
        near: float32 [H, W]: inverse depths of view i, 0 unknown.
        others: float32 [K, H, W]: those of all views.
        scale: Size of the maps relative to the full images.
    """
    candidates = np.zeros((len(neighbors) + 1, *near.shape), np.float32)
    candidates[0] = near
    for k, j in enumerate(neighbors, 1):
        A, b = (x.astype(np.float32) for x in rig.relative(j, i, scale))
        _project(others[j], A, b, candidates[k])
    out = np.empty_like(near)
    _vote(candidates, np.float32(TOLERANCE), out)
    return out


@kernel()
def _project(near, A, b, out):
    """Fill `out` [H, W] with the nearest surface of another view, `near` [H, W], as seen here."""
    rows, columns = near.shape
    there = np.empty((3, columns), np.float32)
    for y in range(rows):
        v = y + 0.5
        x0, y0, z0 = A[0, 1] * v + A[0, 2], A[1, 1] * v + A[1, 2], A[2, 1] * v + A[2, 2]
        for x in range(0, columns, LANES):
            u, w = ramp(x + 0.5), load(near, y, x)
            qz = A[2, 0] * u + z0 + w * b[2]
            qx, qy = (A[0, 0] * u + x0 + w * b[0]) / qz, (A[1, 0] * u + y0 + w * b[1]) / qz
            seen = (qz > 1e-6) & (qx >= 0) & (qy >= 0) & (qx < columns) & (qy < rows)
            store(qx, there, 0, x)
            store(qy, there, 1, x)
            store(where(seen, w / qz, 0), there, 2, x)
        for x in range(columns):
            if there[2, x] > 0:
                column, row = np.uint32(there[0, x]), np.uint32(there[1, x])
                out[row, column] = max(out[row, column], there[2, x])


@kernel()
def _vote(candidates, tolerance, out):
    """Fill `out` [H, W] with the mean of the largest group of `candidates` [N, H, W]; 0: none.

    The first candidate wins a tie.
    """
    count, rows, columns = candidates.shape
    for y in range(rows):
        for x in range(0, columns, LANES):
            most = best = full(0)
            for i in range(count):
                here = load(candidates, i, y, x)
                scale = 1 / max(here * tolerance, 1e-12)
                votes = total = full(0)
                # Unknown candidates, which are 0, are too far off to count.
                for j in range(count):
                    other = load(candidates, j, y, x)
                    off = (other - here) * scale
                    weight = max(1 - off * off, 0)
                    votes, total = votes + weight, total + weight * other
                better = (here > 0) & (votes > most)
                most, best = where(better, votes, most), where(better, total, best)
            store(best / max(most, 1), out, y, x)
