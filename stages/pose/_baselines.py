"""Where the camera of a model moved, as opposed to where it rested or turned on the spot."""

from __future__ import annotations

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._matching import Pair

pycolmap = later("pycolmap")

__all__ = ["pairs_with_baseline", "rows_with_baseline"]

ONE_SPOT = 0.15
"""Distance up to which two cameras stand on one spot, as a share of the longest step."""


def rows_with_baseline(model: pycolmap.Reconstruction) -> list[int]:
    """Return the first keyframe at each spot of the path; image id i + 1 is keyframe i."""
    center, least = _centers(model)
    rows = [min(center)]
    for row in center:
        if np.linalg.norm(center[row] - center[rows[-1]]) > least:
            rows.append(row)
    return rows


def pairs_with_baseline(model: pycolmap.Reconstruction, pairs: list[Pair]) -> list[Pair]:
    """Return the pairs whose cameras stand on different spots; all if there are none."""
    center, least = _centers(model)
    posed = [pair for pair in pairs if pair.i in center and pair.j in center]
    return [p for p in posed if np.linalg.norm(center[p.i] - center[p.j]) > least] or pairs


def _centers(model: pycolmap.Reconstruction) -> tuple[dict[int, Array], float]:
    """Return the center [3] of each camera by ascending keyframe, and the size of a spot."""
    center = {i - 1: model.image(i).projection_center() for i in sorted(model.reg_image_ids())}
    steps = np.linalg.norm(np.diff(list(center.values()), axis=0), axis=1)
    return center, ONE_SPOT * float(steps.max(initial=0))
