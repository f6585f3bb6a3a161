"""Compares a place with its images while it grows, not only when the stream ends.

A camera may run for days, and its files are read meanwhile. Measured on rendered films with a zoom,
which the model takes for a step ahead: trajectories are 2 to 17 % off from then on.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._calibration.focal_prior import prior_warning
from stages.pose._calibration.right_angles import RIGHT_ANGLE_WARNING
from stages.pose._calibration.slow_zoom import zooms_slowly
from stages.pose._calibration.zoom import may_zoom
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._mapping.agreement import agreement, posed_features
from stages.pose._mapping.focal_length import (
    STABILIZED_WARNING,
    flat_scene_warning,
    focal_warning,
    has_evidence,
    is_straight_estimate,
    keeps_focal_length,
    rough_focal_warning,
    wide_lens_warning,
)
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._matching.pairs import Pair

pycolmap = later("pycolmap")

__all__ = ["Doubts", "LensDoubts", "open_focal_warning", "stretch_warning"]

LEAST_IMAGES = 8
"""Number of images from which a model is examined. Before, its focal length still changes."""
BEFORE = 4
"""Number of earlier images that are examined with the new ones, after every so many. The very
newest have few points, which may fit a wrong pose."""
WHOLE_SHARE = 0.125
"""Share of new images from which a model is examined as a whole again."""
UNSUSPECTED_SHARE = 0.5
"""The same if the newest images agree: an adjustment may have bent earlier ones."""
LENS_FIRST, LENS_AGAIN, LENS_IMAGES = 12, 24, 36
"""Number of images from which the lens is examined, of new ones after which that is repeated (or
when they have doubled), and of the newest ones that are examined."""
LENS_AT_REST = 3
"""Number of new images after which it is repeated when the camera rests."""
SLOW_ZOOM = (
    "the camera zooms too slowly to be followed while it moves, so lengths can be some percent "
    "off; keep its zoom fixed"
)


def open_focal_warning(model: pycolmap.Reconstruction, grown: GrowingModels | None) -> str:
    """Return the warning about a focal length that the images leave open; else nothing.

    If the model has `grown` in order, its focal length may also be assumed.
    """
    assumed = grown is not None and grown.assumes_focal_length(model)
    if grown and grown.offset_px and (assumed or is_straight_estimate(model)):
        return STABILIZED_WARNING
    if assumed and not has_evidence(model):
        return RIGHT_ANGLE_WARNING
    text = focal_warning(model) or flat_scene_warning(model) or wide_lens_warning(model)
    return text or rough_focal_warning(model)


def stretch_warning(
    model: pycolmap.Reconstruction, arrays: ModelArrays, pairs: list[Pair], shown: Keyframes
) -> str:
    """Return the warning about the last state of a stretch; empty if it agrees with its images."""
    verdict = agreement(posed_features(model, arrays), pairs)
    if verdict.doubtful:
        why = verdict.reason(shown.pts_ns)
    elif may_zoom(shown) and zooms_slowly(model, arrays):
        why = SLOW_ZOOM
    else:
        why = prior_warning(model, arrays)
    return why and f"the poses before {shown.pts_ns[-1] / 1e9:.1f} s are not reliable: {why}"


class Doubts:
    """Whether the latest state of a growing place agrees with its images."""

    def __init__(self) -> None:
        """Start without a place."""
        self._first = self._examined = self._examined_whole = -1
        """Source indices: of the first image of the model, and of the last at each examination."""
        self._suspect = False
        """Whether new images disagreed since the model was examined as a whole."""
        self._text = ""

    def snapshot(self) -> list[Any]:
        """Return the state as plain data."""
        return [self._first, self._examined, self._examined_whole, self._suspect, self._text]

    def restore(self, state: list[Any]) -> None:
        """Continue from a snapshot."""
        self._first, self._examined, self._examined_whole, self._suspect, self._text = state

    def warning(
        self,
        model: pycolmap.Reconstruction,
        arrays: ModelArrays,
        pairs: list[Pair],
        shown: Keyframes,
    ) -> str:
        """Return the warning about a state; empty if it agrees with its images.

        The newest images only raise a suspicion: the whole model decides, as it does at the end.
        It is also examined when the camera rests. The text stays the same for as long as it holds.
        """
        index = shown.index[np.sort(model.reg_image_ids()) - 1]
        if index[0] != self._first:
            # Another place, or one that has lost its beginning.
            self._first, self._examined_whole = int(index[0]), -1
            self._suspect |= bool(self._text)
        new = int(np.sum(index > self._examined))
        if new and len(index) >= LEAST_IMAGES:
            self._examined, before = int(index[-1]), BEFORE if len(index) % BEFORE < new else 1
            self._suspect = (
                self._suspect
                or bool(self._text)
                or agreement(posed_features(model, arrays.newest(new + before)), pairs).doubtful
            )
        due = WHOLE_SHARE if self._suspect else UNSUSPECTED_SHARE
        share = np.mean(index > self._examined_whole)
        if len(index) >= LEAST_IMAGES and (shown.resting or share >= due):
            self._examined_whole, self._suspect = int(index[-1]), False
            verdict = agreement(posed_features(model, arrays), pairs)
            if not verdict.doubtful:
                self._text = ""
            elif not self._text:
                self._text = _warning_at(shown, verdict.reason(shown.pts_ns))
        return self._text


class LensDoubts:
    """Whether other focal lengths fit the newest images of a growing place clearly better.

    A wrong one may leave residuals that `Doubts` takes for noise.
    """

    def __init__(self) -> None:
        """Start without a place."""
        self._examined: Array = np.zeros(0, np.int64)
        """Source indices of the images that were examined last."""
        self._zoomed: Array = np.zeros(0, np.int64)
        """Those of the last images that showed a zoom."""
        self._zoom = self._prior = ""

    def snapshot(self) -> list[Any]:
        """Return the state as plain data."""
        return [self._examined, self._zoomed, self._zoom, self._prior]

    def restore(self, state: list[Any]) -> None:
        """Continue from a snapshot."""
        self._examined, self._zoomed, self._zoom, self._prior = state

    def warning(
        self,
        model: pycolmap.Reconstruction,
        arrays: ModelArrays,
        shown: Keyframes,
        *,
        tested: bool,
    ) -> str:
        """Return the warning about a state; its text stays the same for as long as it holds.

        `tested` is whether a focal length that is kept has been compared with the images already.
        """
        index = shown.index[arrays.image_id - 1]
        same_place = np.isin(self._examined, index).any()
        old = int(np.sum(index <= self._examined[-1])) if same_place else 0
        if not (old and keeps_focal_length(model)):
            self._prior = ""
        if not np.isin(self._zoomed, index).any():
            self._zoom = ""
        # A camera may rest for hours.
        new = LENS_AT_REST if shown.resting else min(old, LENS_AGAIN)
        if len(index) >= max(LENS_FIRST, old + new):
            self._examined = index[-LENS_IMAGES:]
            newest = arrays.newest(LENS_IMAGES)
            text = "" if tested else prior_warning(model, newest)
            self._prior = text and (self._prior or text)
            if may_zoom(shown) and zooms_slowly(model, newest):
                self._zoomed = self._examined
                self._zoom = self._zoom or _warning_at(shown, SLOW_ZOOM)
        return self._zoom or self._prior


def _warning_at(shown: Keyframes, why: str) -> str:
    return f"at {shown.pts_ns[-1] / 1e9:.1f} s, the poses are not reliable: {why}"
