"""How fast a camera passes what is near, as on a vehicle."""

from __future__ import annotations

import numpy as np

from pipeline.contract import Array

__all__ = ["advance"]

NEAR_SHARE = 0.1
"""Share of the depths that count as near."""


def advance(T_world_camera: Array, depths: Array) -> float:
    """Return the median step along the optical axis, relative to the depth of what is near.

    Args:
        T_world_camera: Poses in the order of the path, float64 [K, 4, 4].
        depths: Some depths that they see, [N] in world units. Without any, the result is 0.
    """
    if len(T_world_camera) < 2 or not len(depths):
        return 0.0
    steps = np.diff(T_world_camera[:, :3, 3], axis=0)
    ahead = np.abs(np.sum(steps * T_world_camera[1:, :3, 2], axis=1))
    return float(np.median(ahead) / np.quantile(depths, NEAR_SHARE))
