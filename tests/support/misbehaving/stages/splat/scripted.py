"""No Gaussians, which improve a few times with each state of a place."""

from pathlib import Path

import numpy as np

from pipeline.contract import Options, Points, Splats, Stage, Views


class Config(Options):
    calls: str = ""
    """File that gets a line with every state: its number of views."""
    passes: int = 3
    """Number of calls with the same state after which they no longer improve."""


class Model(Stage[Config]):
    def process(self, views: Views, points: Points) -> Splats:
        calls, line = Path(self.config.calls), f"{len(views.index)}"
        if views.growing:
            with calls.open("a") as file:
                print(line, file=file)
        return Splats(
            means=np.zeros((0, 3), np.float32),
            quats=np.zeros((0, 4), np.float32),
            log_scales=np.zeros((0, 3), np.float32),
            opacity_logits=np.zeros(0, np.float32),
            sh=np.zeros((0, 1, 3), np.float32),
            intrinsics=views.intrinsics,
            T_world_camera=views.T_world_camera,
            held_out=np.zeros(0, np.int32),
            size=views.images.shape[2:0:-1],
            improving=views.growing and calls.read_text().split().count(line) < self.config.passes,
        )
