"""Depth out of the colors."""

import os
import time
from pathlib import Path

from pipeline.contract import DepthMaps, Options, Resources, Stage, Views
from pipeline.errors import PartNotMade


class Config(Options):
    least_views: int = 0
    fails_at: int = 0
    """Number of views of which it makes nothing."""
    fails_growing: bool = False
    warns: bool = False
    gpus: float = 0.0
    needs_device: bool = False
    """Whether it fails unless Ray has assigned a GPU to its process."""
    calls: str = ""
    """File that gets a line for each state of a growing place: its views and `Context.delay_s`."""
    sleep_s: float = 0.0


class Model(Stage[Config]):
    @property
    def resources(self) -> Resources:
        return Resources(gpus=self.config.gpus)

    def process(self, views: Views) -> DepthMaps:
        if self.config.needs_device and not os.environ.get("CUDA_VISIBLE_DEVICES"):
            raise PartNotMade("there is no CUDA device")
        if len(views.images) < self.config.least_views or len(views.images) == self.config.fails_at:
            raise PartNotMade(f"only {len(views.images)} views")
        if self.config.fails_growing and views.growing:
            raise PartNotMade("not yet")
        if self.config.calls and views.growing:
            with Path(self.config.calls).open("a") as file:
                print(len(views.images), self.context.delay_s(), file=file)
        if self.config.warns:
            self.warn(f"{len(views.images)} views")
        time.sleep(self.config.sleep_s)
        self.measure("share", self.context.share)
        return DepthMaps(depth=views.images.mean(-1, dtype="float32"))
