"""Trajectories in the format of the TUM RGB-D benchmark: `t tx ty tz qx qy qz qw` per line."""

from __future__ import annotations

from pathlib import Path

import numpy as np

from pipeline.contract import Array
from stages._geometry.transforms import quaternion_wxyz

__all__ = ["write_tum"]


def write_tum(path: Path, pts_ns: Array, T_world_camera: Array, *, metric: bool) -> None:
    """Write times [K] and poses [K, 4, 4], camera to world, in meters if they are `metric`."""
    unit = "meter" if metric else "arbitrary"
    lines = [f"# camera in the world: time_s tx ty tz qx qy qz qw; unit {unit}"]
    quaternions = np.roll(quaternion_wxyz(T_world_camera[:, :3, :3]), -1, axis=1)
    poses = np.hstack([T_world_camera[:, :3, 3], quaternions])
    for time_ns, pose in zip(pts_ns.tolist(), poses, strict=True):
        numbers = " ".join(np.format_float_positional(v, trim="-") for v in pose)
        lines.append(f"{time_ns / 1e9:.9f} {numbers}")
    path.write_text("\n".join(lines) + "\n", encoding="utf-8")
