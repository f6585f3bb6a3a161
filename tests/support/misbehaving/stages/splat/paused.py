"""No Gaussians; notes how long its process stood still during its first state, as a share."""

import time
from pathlib import Path

from pipeline.contract import Points, Splats, Views
from stages.splat import scripted

BUSY_S, STILL_S = 3.0, 0.2


class Config(scripted.Config):
    still: str
    """File for the share."""


class Model(scripted.Model):
    isolated = True
    config: Config

    def process(self, views: Views, points: Points) -> Splats:
        if views.growing and not Path(self.config.still).exists():
            began = last = time.monotonic()
            still_s = 0.0
            while last < began + BUSY_S:
                time.sleep(0.001)
                step_s = time.monotonic() - last
                still_s += step_s * (step_s > STILL_S)
                last += step_s
            Path(self.config.still).write_text(str(still_s / (last - began)))
        return super().process(views, points)
