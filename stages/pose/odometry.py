"""Poses while the video runs: each new keyframe is added to the reconstruction of the earlier ones.

Keyframes are matched by SIFT. In a turn on the spot and on a fast drive, the features that it does
not find again are tracked (KLT), unless `features` is set.

The place grows while the camera moves, and the time per keyframe is bounded by the number of
keyframes that are kept: for cameras, and for videos that are too long for `pose/colmap`. With
`refine`, all poses are refined together at the end of the stream, as by `pose/colmap`.
"""

from __future__ import annotations

from stages.pose import colmap
from stages.pose._matching.adaptive_features import FILE_FEATURES, LIVE_FEATURES
from stages.pose._matching.fast_sift import compile_kernels
from stages.pose._odometry import EXACT, Odometry, OdometryOptions

__all__ = ["Config", "Model"]


class Config(OdometryOptions, colmap.Config):
    """SIFT and mapping options."""


class Model(Odometry[Config], colmap.Model):
    """Incremental structure from motion on SIFT features."""

    otherwise = ", or try pose.model=learned_odometry"

    @classmethod
    def compile_kernels(cls) -> None:
        """Compile the kernels of SIFT as well."""
        super().compile_kernels()
        compile_kernels()

    def tracking(self) -> tuple[None, int, bool]:
        """Return fast SIFT, with fewer features if every state is passed on."""
        unset = LIVE_FEATURES if self.config.growth < EXACT else FILE_FEATURES
        return None, self.config.features or unset, self.config.features is None
