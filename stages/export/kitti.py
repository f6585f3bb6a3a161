"""`kitti/`: the camera's path as in KITTI's odometry benchmark, for its tools and evo."""

from __future__ import annotations

from typing import ClassVar, Literal

import numpy as np

from pipeline.contract import Array, Options, Stage, Views
from pipeline.errors import PartNotMade
from stages._geometry.transforms import invert
from stages.export._images import finite_views
from stages.export._publish import publish_folder

__all__ = ["Config", "Model"]


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Writes `poses.txt`, `times.txt` (seconds) and `calib.txt`, a row per posed keyframe.

    A pose takes coordinates of that camera to those of the first one, so the first is the identity:
    Geiger et al., "Are we ready for autonomous driving?", CVPR 2012. The format knows a single
    camera matrix: that of the first view.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, views: Views) -> None:
        """Write the poses in chronological order, once the place is complete.

        Raises:
            PartNotMade: No view has a pose.
        """
        if views.growing:
            return
        rows = sorted(finite_views(views), key=lambda k: int(views.pts_ns[k]))
        if not rows:
            raise PartNotMade("kitti/ needs camera poses, and no view has one")
        poses = invert(views.T_world_camera[rows[0]]) @ views.T_world_camera[rows]
        projection = np.hstack([views.intrinsics[rows[0]], np.zeros((3, 1))])
        with publish_folder(self, "kitti", "trajectory") as folder:
            lines = "".join(f"{_row(pose[:3])}\n" for pose in poses)
            (folder / "poses.txt").write_text(lines, encoding="ascii")
            times = "".join(f"{views.pts_ns[k] / 1e9:.9f}\n" for k in rows)
            (folder / "times.txt").write_text(times, encoding="ascii")
            (folder / "calib.txt").write_text(f"P0: {_row(projection)}\n", encoding="ascii")


def _row(matrix: Array) -> str:
    """Return the numbers of a matrix row by row."""
    return " ".join(f"{value:.12e}" for value in matrix.ravel())
