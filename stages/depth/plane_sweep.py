"""Depth by plane sweep with semi-global smoothing, at half the image size.

It is the first half of `depth/multiview`, without its refinement.
"""

from __future__ import annotations

from collections.abc import Sequence
from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

import cv2
import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import Context, DepthMaps, Options, Stage, Views
from stages._kernels.textured_plane import textured_plane
from stages.depth._growing.growing_depth import GrowingDepth
from stages.depth._matching.filter import agreement, depth_maps, neighbors_or_reason, unmasked
from stages.depth._matching.photometric_depth import Estimates
from stages.depth._matching.rig import Rig
from stages.depth._matching.sweep import SURFACE_STEP, WORST, enlarge, reduced_size, shrink, sweep


class Config(Options):
    """Options of `depth/plane_sweep`."""

    neighbors: int = Field(4, ge=1, le=16, description="views to match each view with")
    planes: int = Field(64, ge=8, le=256, description="inverse depths among the sparse points")
    side: int = Field(320, ge=32, le=4096, description="longer side to match at, px")
    min_correlation: float = Field(
        0.3, ge=-1, le=1, description="minimum correlation of a pixel's windows"
    )
    consistency: float = Field(
        0.03, gt=0, le=0.5, description="maximum difference of neighboring maps, share of depth"
    )


class Model(Stage[Config]):
    """Sweeps planes through each view's neighbors."""

    version: ClassVar[int] = 8

    @classmethod
    def compile_kernels(cls) -> None:
        """Compile the kernels on a small scene."""
        model = cls(Config())
        model.open(Context())
        model.process(textured_plane()[0])

    def open(self, context: Context) -> None:
        """Set the number of threads."""
        super().open(context)
        cv2.setNumThreads(context.threads)
        self._growing = GrowingDepth(self)

    def process(self, views: Views) -> DepthMaps:
        """Return the depth of each view, NaN where unknown.

        Raises:
            PartNotMade: There are fewer than two views, they are too small, or none has parallax.
        """
        if views.incremental:
            return DepthMaps(depth=self._growing.update(views, late=self.context.late))
        return DepthMaps(depth=self.depth_of(views, range(len(views.images)), {}))

    def depth_of(
        self, views: Views, rows: Sequence[int], known: dict[int, Estimates]
    ) -> npt.NDArray[np.float32]:
        """Return the depth of some of the views; see `PhotometricDepth.depth_of`."""
        rig = Rig.of(views)
        neighbors = neighbors_or_reason(rig, views.images, self.config.neighbors)
        count, height, width = views.images.shape[:3]
        scale, size = reduced_size(height, width, self.config.side)
        small = [shrink(cv2.cvtColor(image, cv2.COLOR_RGB2GRAY), size) for image in views.images]
        max_cost = min(round(WORST * (1 - self.config.min_correlation)), WORST)
        near = np.empty((count, height, width), np.float32)

        def one(i: int) -> None:
            if i in rows or i not in known:
                planes = self.config.planes
                mask = None if views.masks is None else views.masks[i]
                swept = sweep(
                    rig, i, neighbors[i], small, scale, planes, max_cost, probe=True, mask=mask
                )
                known[i] = Estimates(swept)
            found = known[i].alone
            enlarge(found, np.divide(found.shape[::-1], (width, height)), SURFACE_STEP, near[i])

        with ThreadPoolExecutor(self.context.threads) as pool:
            for done, _ in enumerate(pool.map(one, range(count)), 1):
                self.progress(done, count + 1)
        near = unmasked(near, views.masks)
        kept = np.zeros((len(rows), height, width), np.float32)
        # What has just come into the picture is in a single other view.
        least = 1 if views.provisional else 2
        for n, i in enumerate(rows):
            mates = neighbors[i]
            agreeing = agreement(rig, i, mates, near[i], near, self.config.consistency, 1.0)
            kept[n] = np.where(agreeing >= max(min(least, len(mates)), 1), near[i], np.float32(0))
        masks = None if views.masks is None else views.masks[list(rows)]
        depth = depth_maps(kept, masks, (height, width))
        swept = sum(np.count_nonzero(near[i]) for i in rows)
        self.measure("depth_known_share", np.count_nonzero(np.isfinite(depth)) / depth.size)
        self.measure("depth_confirmed_share", np.count_nonzero(kept) / max(swept, 1))
        self.progress(count + 1, count + 1)
        return depth
