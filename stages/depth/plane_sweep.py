"""Depth by plane sweep with semi-global smoothing, at half the image size.

It is the first half of `depth/multiview`: faster but coarser.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from typing import ClassVar

import cv2
import numpy as np
from pydantic import Field

from pipeline.contract import Context, DepthMaps, Options, Stage, Views
from stages._kernels.textured_plane import textured_plane
from stages.depth._filter import agreement, depth_maps, neighbors_or_reason, unmasked
from stages.depth._rig import Rig
from stages.depth._sweep import SURFACE_STEP, WORST, enlarge, shrink, sweep


class Config(Options):
    """Options of `depth/plane_sweep`."""

    neighbors: int = Field(4, ge=1, le=16, description="views to match each view with")
    planes: int = Field(64, ge=8, le=256, description="inverse depths to try")
    side: int = Field(320, ge=32, le=4096, description="longer side to match at, px")
    min_correlation: float = Field(
        0.3, ge=-1, le=1, description="minimum correlation of a pixel's windows"
    )
    consistency: float = Field(
        0.03, gt=0, le=0.5, description="maximum difference of neighboring maps, share of depth"
    )


class Model(Stage[Config]):
    """Sweeps planes through each view's neighbors."""

    version: ClassVar[int] = 4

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

    def process(self, views: Views) -> DepthMaps:
        """Return the depth of each view, NaN where unknown.

        Raises:
            PartNotMade: There are fewer than two views, they are too small, or none has parallax.
        """
        rig = Rig.of(views)
        neighbors = neighbors_or_reason(rig, views.images, self.config.neighbors)
        count, rows, columns = views.images.shape[:3]
        scale = min(self.config.side / max(rows, columns), 1.0)
        size = (max(round(columns * scale), 8), max(round(rows * scale), 8))
        small = [shrink(cv2.cvtColor(image, cv2.COLOR_RGB2GRAY), size) for image in views.images]
        max_cost = min(round(WORST * (1 - self.config.min_correlation)), WORST)
        near = np.empty((count, rows, columns), np.float32)
        ratio = np.array([size[0] / columns, size[1] / rows])

        def one(i: int) -> None:
            found = sweep(rig, i, neighbors[i], small, scale, self.config.planes, max_cost)
            enlarge(found, ratio, SURFACE_STEP, near[i])

        with ThreadPoolExecutor(self.context.threads) as pool:
            for done, _ in enumerate(pool.map(one, range(count)), 1):
                self.progress(done, count + 1)
        near = unmasked(near, views.masks)
        kept = np.zeros_like(near)
        for i, mates in enumerate(neighbors):
            agreeing = agreement(rig, i, mates, near[i], near, self.config.consistency, 1.0)
            kept[i] = np.where(agreeing >= max(min(2, len(mates)), 1), near[i], np.float32(0))
        depth = depth_maps(kept, views.masks, (rows, columns))
        known = np.count_nonzero(near)
        self.measure("depth_known_share", np.count_nonzero(np.isfinite(depth)) / depth.size)
        self.measure("depth_confirmed_share", np.count_nonzero(kept) / known if known else 0.0)
        self.progress(count + 1, count + 1)
        return DepthMaps(depth=depth)
