"""Depth out of the colors."""

from pathlib import Path

from pipeline.contract import DepthMaps, Options, Stage, Views
from pipeline.errors import PartNotMade


class Config(Options):
    least_views: int = 0
    calls: str = ""
    """File that gets a line for each state of a growing place: its views and `Context.delay_s`."""


class Model(Stage[Config]):
    def process(self, views: Views) -> DepthMaps:
        if len(views.images) < self.config.least_views:
            raise PartNotMade(f"only {len(views.images)} views")
        if self.config.calls and views.growing:
            with Path(self.config.calls).open("a") as file:
                print(len(views.images), self.context.delay_s(), file=file)
        self.measure("share", self.context.share)
        return DepthMaps(depth=views.images.mean(-1, dtype="float32"))
