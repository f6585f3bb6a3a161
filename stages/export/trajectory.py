"""`trajectory.tum`: the camera's path in the format of the TUM RGB-D benchmark."""

from __future__ import annotations

from typing import ClassVar, Literal

from pipeline.contract import Options, Stage, Views
from stages._formats.tum_writer import write_tum
from stages.export._images import finite_views
from stages.export._publish import publish

__all__ = ["Config", "Model"]


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Writes `t tx ty tz qx qy qz qw` per view: seconds, and the camera-to-world pose."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, views: Views) -> None:
        """Write the poses sorted by time."""
        kept = sorted(finite_views(views), key=lambda k: int(views.pts_ns[k]))
        metric = views.scale == "metric"
        with publish(self, "trajectory.tum", "trajectory") as path:
            write_tum(path, views.pts_ns[kept], views.T_world_camera[kept], metric=metric)
