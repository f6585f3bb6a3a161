"""Puts two reconstructions of one source into the same coordinates."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from stages._geometry.transforms import align_cameras
from stages._rendering.run_cameras import RunCameras

__all__ = ["WorldAlignment", "aligned"]

Array = npt.NDArray[np.float64]

FEWEST = 2
"""Number of common frames that determine an alignment."""
MOST_APART = 0.3
"""RMS distance of aligned cameras, as a share of their spread, beyond which their ways differ.
Different sources share frame numbers too."""


@dataclass(frozen=True)
class WorldAlignment:
    """Maps x to scale R x + t."""

    scale: float
    R: Array
    t: Array

    def points(self, xyz: npt.NDArray[np.floating]) -> Array:
        """Return the mapped points [N, 3]."""
        return self.scale * xyz @ self.R.T + self.t

    def poses(self, T_world_camera: Array) -> Array:
        """Return the mapped poses [N, 4, 4]."""
        moved = T_world_camera.copy()
        moved[:, :3, :3] = self.R @ T_world_camera[:, :3, :3]
        moved[:, :3, 3] = self.points(T_world_camera[:, :3, 3])
        return moved


def aligned(cameras: RunCameras, to: RunCameras) -> WorldAlignment | None:
    """Return what takes the world of some cameras to that of others; None if their ways differ."""
    _, mine, theirs = np.intersect1d(cameras.index, to.index, return_indices=True)
    if len(mine) < FEWEST:
        return None
    source, target = cameras.T_world_camera[mine], to.T_world_camera[theirs]
    fit = WorldAlignment(*align_cameras(source, target))
    centers = target[:, :3, 3]
    apart = np.linalg.norm(fit.points(source[:, :3, 3]) - centers)
    spread = np.linalg.norm(centers - centers.mean(axis=0))
    return fit if fit.scale > 0 and apart <= MOST_APART * spread else None
