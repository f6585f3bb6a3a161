"""No Gaussians, from a process that gets no CPU time while the place grows."""

import time

from pipeline.contract import Points, Splats, Views
from stages.splat import scripted


class Config(scripted.Config):
    wait_s: float = 30
    """Time that each state of a growing place takes."""


class Model(scripted.Model):
    isolated = True

    def process(self, views: Views, points: Points) -> Splats:
        splats = super().process(views, points)
        if views.growing:
            time.sleep(self.config.wait_s)
        return splats
