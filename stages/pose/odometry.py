"""Poses while the video runs: each new keyframe is added to the reconstruction of the earlier ones.

The place grows while the camera moves, and the time per keyframe does not grow with the length of
the video: for cameras, and for videos that are too long for `pose/colmap`. With `refine`, all poses
are refined together at the end of the stream, as by `pose/colmap`.
"""

from __future__ import annotations

from stages.pose import colmap
from stages.pose._odometry import EXACT, Odometry, OdometryOptions

__all__ = ["Config", "Model"]

FEATURES, MORE_FEATURES = 600, 800
"""Number of features per keyframe with a `growth` near 1, and otherwise. Measured on six rendered
films, KITTI and red kitchen: the same errors as with 1,500, in 25 to 40 % and 15 % less time. With
600, the final cloud of two films has an F-score that is .01 lower; with 450, four rooms are off
by 0.15 % of the path instead of 0.01."""


class Config(OdometryOptions, colmap.Config):
    """SIFT and mapping options."""


class Model(Odometry[Config], colmap.Model):
    """Incremental structure from motion on SIFT features."""

    otherwise = ", or try pose.model=learned_odometry"

    def tracking(self) -> tuple[None, int]:
        """Return quick SIFT, with fewer features if every state is passed on."""
        unset = FEATURES if self.config.growth < EXACT else MORE_FEATURES
        return None, self.config.features or unset
