"""A cloud out of the sparse points and the depth."""

import time

import numpy as np

from pipeline.contract import DepthMaps, Options, Points, Stage, Views


class Config(Options):
    scale: float = 1.0
    sleep_s: float = 0.0
    bug_at: int | None = None
    """Number of views of the state on which it fails."""


class Model(Stage[Config]):
    def process(self, views: Views, depth: DepthMaps) -> Points:
        time.sleep(self.config.sleep_s)
        if len(views.index) == self.config.bug_at:
            raise ZeroDivisionError("a poisonous state")
        xyz = views.points * np.float32(self.config.scale) + depth.depth.mean(dtype=np.float32)
        return Points(
            xyz=xyz,
            rgb=views.points_rgb,
            normals=np.zeros_like(views.points),
            voxel_size=self.config.scale,
        )
