"""Poses while the video runs: `pose/odometry` with the networks of `pose/learned`.

For cameras in whose images SIFT finds too little. The networks need a GPU to keep up with a camera.
"""

from __future__ import annotations

from dataclasses import replace
from typing import Literal

from pydantic import Field

from pipeline.weights import Weights
from stages.pose import learned
from stages.pose._matching.front_end import FrontEnd
from stages.pose._odometry import Odometry, OdometryOptions

__all__ = ["Config", "Model"]


class Config(OdometryOptions, learned.Config):
    """Networks and their options."""

    # A matcher without keypoints gives an image other ones with each new partner.
    matcher: Literal["lightglue", "nearest"] = Field("lightglue", description="keypoint matcher")


class Model(Odometry[Config], learned.Model):
    """Incremental structure from motion on learned features."""

    @property
    def weights(self) -> tuple[Weights, ...]:
        """Those of `pose/learned`; the alternative without weights is the one that grows."""
        return tuple(replace(one, instead="pose.model=odometry") for one in super().weights)

    def tracking(self) -> tuple[FrontEnd, int, bool]:
        """Return the front end of the chosen networks, and the number of their keypoints."""
        return self.front_end, self.config.keypoints, False
