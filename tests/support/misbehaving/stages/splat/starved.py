"""No Gaussians, from a process that gets no CPU time while the place grows."""

import time

from pipeline.contract import Points, Splats, Views
from stages.splat import scripted

Config = scripted.Config


class Model(scripted.Model):
    isolated = True

    def process(self, views: Views, points: Points) -> Splats:
        splats = super().process(views, points)
        if views.growing:
            time.sleep(30)
        return splats
