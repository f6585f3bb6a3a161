"""Sensor depth that came with the source, in the scale of the poses.

For RGB-D recordings: `decode/images` reads 16-bit depth images beside the frames. With metric
poses the depth is used unchanged; with poses of arbitrary scale, one scale for all views is
estimated from the sparse points.
"""

from __future__ import annotations

from itertools import pairwise

import numpy as np
from pydantic import Field

from pipeline.contract import Array, DepthMaps, Options, Stage, Views
from pipeline.errors import PartNotMade
from stages.depth._alignment.metric_scale import in_units_of, in_views

__all__ = ["Config", "Model"]

REPEATED_S, REPEATS = 0.25, 2
"""Time or number of frames for which a sensor that is slower than the camera may repeat a map."""


class Config(Options):
    """Options of `depth/given`."""

    max_depth_m: float | None = Field(
        None, gt=0, description="larger depths of the sensor are unknown, m; unset: no limit"
    )


class Model(Stage[Config]):
    """Uses the sensor's depth."""

    version = 4
    needs_given = "depth"

    def process(self, views: Views) -> DepthMaps:
        """Return the sensor's depth in the units of the views, NaN where it has none.

        Raises:
            PartNotMade: The source has no usable depth, or its scale cannot be estimated.
        """
        if views.depth is None:
            raise PartNotMade(
                "no depth came with the source; depth/given takes 16-bit PNG beside the images "
                "(frame-*.depth.png, TUM's depth.txt, or a folder depth/ with the same names), "
                "read with decode.model=images; use depth/multiview to compute it"
            )
        depth = views.depth.copy()
        if self.config.max_depth_m is not None:
            with np.errstate(invalid="ignore"):
                depth[depth > self.config.max_depth_m] = np.nan
        empty = np.array([not np.isfinite(one).any() for one in views.depth])
        frozen = _frozen(views, views.depth) & ~empty
        depth[frozen] = np.nan
        known = np.count_nonzero(np.isfinite(depth))
        self.measure("depth_known_share", known / depth.size)
        if not (known or frozen.any()):
            raise PartNotMade(
                f"the sensor measured no depth in any of the {len(depth)} views that have a pose"
            )
        if not known:
            raise PartNotMade(
                "the sensor's depth stays the same while the camera moves: it may have frozen; "
                "use depth.model=multiview"
            )
        if empty.any():
            self.warn(f"the sensor measured no depth {in_views(views, empty)}")
        if frozen.any():
            self.warn(
                "the sensor's depth stays the same while the camera moves "
                f"{in_views(views, frozen)} and is left out there: it may have frozen"
            )
        see = "decode.depth_per_m, and whether depth and color are from the same camera"
        return DepthMaps(depth=in_units_of(views, depth, self, what="the sensor", see=see))


def _frozen(views: Views, depth: Array) -> Array:
    """Return which maps stay the same for a while although pose and image change, bool [K].

    The sparse points do not tell: indoors, such a map is only 1 to 17 % off (median). The first of
    equal maps counts too, since it may be that of an earlier frame.
    """
    frozen = np.zeros(len(depth), np.bool_)
    changes = [not np.array_equal(a, b, equal_nan=True) for a, b in pairwise(depth)]
    for same in np.split(np.arange(len(depth)), np.flatnonzero(changes) + 1):
        ends = same[[0, -1]]
        if np.ptp(views.pts_ns[ends]) > 1e9 * REPEATED_S and np.ptp(views.index[ends]) > REPEATS:
            rests = (np.array_equal(*one[ends]) for one in (views.T_world_camera, views.images))
            frozen[same] = not any(rests)
    return frozen
