"""Depth from the images of neighboring views, by making them look alike.

A plane sweep at reduced size gives a rough depth everywhere. It is refined over all neighbors
jointly, until their images, warped to the view, match it. Surfaces are smoothed piecewise as
planes, with edges aligned to colors. The maps of neighboring views then correct each other, and
large planes such as floors are continued where the images match on them. Other depth that the
neighbors do not confirm is dropped: moving objects, pixels visible in only one view and surfaces
without texture stay unknown.
"""

from __future__ import annotations

from dataclasses import replace
from typing import ClassVar, Literal

import cv2
import numpy as np
from pydantic import Field

from pipeline.contract import Context, DepthMaps, Stage, Views
from stages._geometry.advance import advance
from stages._kernels.textured_plane import textured_plane
from stages.depth._growing.growing_depth import QUICK, QUICK_NEIGHBORS, GrowingDepth
from stages.depth._matching.photometric_depth import Effort, PhotometricDepth, PhotometricOptions
from stages.depth._matching.rig import Rig

__all__ = ["Config", "Model"]

FAST = 0.15
"""`advance` among the sparse points from which only adjacent views have much in common. Measured on
two drives: `QUICK` keeps a third to a half more of the houses."""
HIGH = Effort(
    sweep_px=320,
    sweep_step_px=2.0,
    sweep_reach=0.7,
    probe=True,
    rounds=((4, 4), (2,)),
    by_images=True,
    tolerance=1.25,
    ground=True,
)
"""Measured against the default `Effort` in `benchmarks/README.md`."""


class Config(PhotometricOptions):
    """Options of `depth/multiview`."""

    quality: Literal["standard", "high"] | None = Field(
        None,
        description="of a finished place; high gives sharper edges, and things without features "
        "far from the rest; unset: standard, or high for a place that has grown; with "
        "pose.model=odometry, it needs pose.refine=true, as do more than "
        f"{QUICK_NEIGHBORS} neighbors",
    )


class Model(Stage[Config]):
    """Compares each view with its neighbors."""

    version: ClassVar[int] = 15

    @classmethod
    def compile_kernels(cls) -> None:
        """Compile the kernels on a small scene."""
        model = cls(Config())
        model.open(Context())
        views, _ = textured_plane()
        # Incremental views use every kernel, a finished place only some.
        model.process(replace(views, incremental=True))

    def open(self, context: Context) -> None:
        """Set the number of threads."""
        super().open(context)
        cv2.setNumThreads(context.threads)
        few = min(self.config.neighbors, QUICK_NEIGHBORS)
        quick = self.config.model_copy(update={"neighbors": few})
        self._growing = GrowingDepth(self._estimator(quick, QUICK))

    def process(self, views: Views) -> DepthMaps:
        """Return the depth of each view, NaN where unknown.

        Raises:
            PartNotMade: There are fewer than two views, they are too small, or none has parallax.
        """
        if views.incremental:
            if self.config.quality and not views.growing:
                self.warn(
                    "depth.quality has no effect: the place keeps the depth with which it grew; "
                    "add pose.refine=true"
                )
            return DepthMaps(depth=self._growing.update(views, late=self.context.late))
        return DepthMaps(depth=self._estimator(self.config, self._effort(views)).depth(views))

    def _effort(self, views: Views) -> Effort:
        """Return that of a finished place; one that has grown is to keep what it showed."""
        if (self.config.quality or ("high" if self.context.grows else "standard")) == "standard":
            return Effort()
        rig = Rig.of(views)
        depths = np.concatenate([rig.depths(i) for i in range(len(rig.K))])
        return QUICK if advance(views.T_world_camera, depths) > FAST else HIGH

    def _estimator(self, options: PhotometricOptions, effort: Effort) -> PhotometricDepth:
        return PhotometricDepth(
            options,
            effort,
            threads=self.context.threads,
            progress=self.progress,
            measure=self.measure,
        )
