"""Conversion of metric depth to the units of the views."""

from __future__ import annotations

from collections.abc import Collection
from itertools import compress
from typing import Any

import numpy as np
import numpy.typing as npt

from pipeline.contract import Array, Stage, Views
from pipeline.errors import PartNotMade
from stages.depth._alignment.align import LEAST_POINTS, Anchors, anchors_of, one_scale, ratios_of

__all__ = ["in_units_of", "in_views", "units_per_m"]

Map = npt.NDArray[np.float32]

DOUBTFUL = 0.1
"""Residual that triggers a warning. Sensors and stereo rigs have errors of one to four percent;
more indicates wrong units or cameras."""
CONTRADICTED = 0.3
"""Residual of a single view above which its depth is left out, if other views fit. Measured: at
most 0.03 on red kitchen, and at least 0.4 after one camera of a rendered rig has frozen."""
UNSTEADY, NOISY, LEAST_VIEWS = 0.01, 0.03, 6
"""Median change of scale from view to view, residual and number of views from which two cameras
count as not synchronized. Measured: 0.001 and 0.02 on red kitchen and with a rendered rig; 0.02
and 0.06 if its right camera is 0.1 s late."""


def in_units_of(views: Views, depth: Map, stage: Stage[Any], *, what: str, see: str) -> Map:
    """Return depth [K, H, W] in the units of the views; it is modified in place.

    With metric poses the scale is unchanged; with poses of arbitrary scale, one scale for all views
    is estimated from the sparse points. Reports `depth_units_per_m` in the second case, and
    `alignment_residual_share` if there are points. A map that its points contradict becomes
    unknown, with a warning.

    Args:
        views: The K views.
        depth: float32 [K, H, W] meters, NaN unknown; becomes unknown where the views are masked.
        stage: Stage that measured it, for metrics and warnings.
        what: Name of the device for messages, such as `the sensor`.
        see: What to check if the points disagree, for a warning.

    Raises:
        PartNotMade: The scale cannot be estimated, or no scale fits.
    """
    factors = units_per_m(views, depth, anchors_of(views), stage, what=what, see=see)
    depth *= factors.astype(np.float32)[:, None, None]
    if views.masks is not None:
        depth[views.masks] = np.nan
    return depth


def units_per_m(
    views: Views,
    depth: Collection[Map],
    anchors: list[Anchors],
    stage: Stage[Any],
    *,
    what: str,
    see: str,
) -> Array:
    """Return the factors [K] by which `in_units_of` scales depth, given the points of each view.

    They are equal, except for NaN where the points contradict a map.
    """
    ratios, scale = ratios_of(depth, anchors), 1.0
    if views.scale == "arbitrary":
        scale = _scale(depth, anchors, ratios, seed=stage.context.seed, what=what)
        ratios = [scale * some for some in ratios]
    wrong = _contradicted(ratios)
    fitting = np.concatenate([*compress(ratios, ~wrong)])
    residual = _residual(fitting) if len(fitting) else 0.0
    if views.scale == "arbitrary":
        if residual > CONTRADICTED:
            raise PartNotMade(
                f"at any scale, {what}'s depth and the sparse points differ by "
                f"{100 * residual:.0f} % (median): check that no camera has frozen, and that they "
                "are synchronized and calibrated; or use depth.model=multiview"
            )
        stage.measure("depth_units_per_m", scale)
        if not views.growing:
            stage.warn(f"lengths are not in meters: by {what}, one unit is {1 / scale:.4g} m")
    if wrong.any():
        stage.warn(
            f"{what}'s depth contradicts the poses {in_views(views, wrong)} and is left out there: "
            "a camera may have frozen, or the scale of the poses has drifted"
        )
    if len(fitting):
        _report_agreement([*compress(ratios, ~wrong)], residual, stage, what=what, see=see)
    return np.where(wrong, np.nan, scale)


def in_views(views: Views, some: Array) -> str:
    """Return number and times of some views (bool [K]) for a message."""
    first_s, last_s = views.pts_ns[some][[0, -1]] / 1e9
    return f"in {some.sum()} of {len(some)} views ({first_s:.1f}-{last_s:.1f} s)"


def _scale(
    depth: Collection[Map], anchors: list[Anchors], ratios: list[Array], *, seed: int, what: str
) -> float:
    """Return the units per meter, by the views whose depth has the shape of their points.

    Those of a camera that has frozen do not, and may be most of the views.
    """
    sound = [
        len(some) >= LEAST_POINTS and _residual(some / np.median(some)) <= DOUBTFUL
        for some in ratios
    ]
    used = sound if any(sound) else [True] * len(sound)
    scale = one_scale(compress(depth, used), [*compress(anchors, used)], seed=seed)
    if scale is None:
        raise PartNotMade(
            "the poses have arbitrary scale, and too few of their sparse points have depth "
            f"from {what} to estimate its scale; use poses in meters (pose.model=given, with "
            "pose.scale if their format has no unit), or depth.model=multiview"
        )
    return scale


def _contradicted(ratios: list[Array]) -> Array:
    """Return which views are far off although others fit, bool [K]."""
    own = np.array([_residual(some) if len(some) >= LEAST_POINTS else np.nan for some in ratios])
    return (own > CONTRADICTED) & (own <= DOUBTFUL).any()


def _report_agreement(
    ratios: list[Array], residual: float, stage: Stage[Any], *, what: str, see: str
) -> None:
    """Measure how well the depth of some views fits their points, and warn if it does not."""
    stage.measure("alignment_residual_share", residual)
    if residual > DOUBTFUL:
        stage.warn(
            f"{what}'s depth and the sparse points differ by {100 * residual:.0f} % (median): "
            f"check {see}"
        )
    elif residual > NOISY and (change := _change_of_scale(ratios)) > UNSTEADY:
        stage.warn(
            f"the scale of {what}'s depth changes by {100 * change:.0f} % from view to view, and "
            "may be far off: check that its cameras are synchronized"
        )


def _residual(ratios: Array) -> float:
    return float(np.median(np.abs(ratios - 1)))


def _change_of_scale(ratios: list[Array]) -> float:
    """Return the median change between neighboring views; a drift of the poses is far slower."""
    scales = [np.median(some) for some in ratios if len(some) >= LEAST_POINTS]
    return float(np.median(np.abs(np.diff(scales)))) if len(scales) >= LEAST_VIEWS else 0.0
