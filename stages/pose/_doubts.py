"""Compares a place with its images while it grows, not only when the stream ends.

A camera may run for days, and its files are read meanwhile. Measured on rendered films with a zoom,
which the model takes for a step ahead: trajectories are 2 to 17 % off from then on.
"""

from __future__ import annotations

import numpy as np

from pipeline.contract import Keyframes
from pipeline.errors import later
from stages.pose._agreement import agreement, posed_features
from stages.pose._matching import Pair
from stages.pose._model_arrays import ModelArrays

pycolmap = later("pycolmap")

__all__ = ["Doubts"]

LEAST_IMAGES = 8
"""Number of images from which a model is examined. Before, its focal length still changes."""
WHOLE_SHARE = 0.125
"""Share of new images from which a model is examined as a whole again."""
UNSUSPECTED_SHARE = 0.5
"""The same if the newest images agree: an adjustment may have bent earlier ones."""


class Doubts:
    """Whether the latest state of a growing place agrees with its images."""

    def __init__(self) -> None:
        """Start without a place."""
        self._first = self._examined = self._examined_whole = -1
        """Source indices: of the first image of the model, and of the last at each examination."""
        self._suspect = False
        """Whether new images disagreed since the model was examined as a whole."""
        self._text = ""

    def warning(
        self,
        model: pycolmap.Reconstruction,
        arrays: ModelArrays,
        pairs: list[Pair],
        shown: Keyframes,
    ) -> str:
        """Return the warning about a state; empty if it agrees with its images.

        The newest images only raise a suspicion: the whole model decides, as it does at the end.
        The text stays the same for as long as it holds.
        """
        index = shown.index[np.sort(model.reg_image_ids()) - 1]
        if index[0] != self._first:
            # Another place, or one that has lost its beginning.
            self._first, self._examined_whole = int(index[0]), -1
            self._suspect |= bool(self._text)
        new = int(np.sum(index > self._examined))
        if new and len(index) >= LEAST_IMAGES:
            self._examined = int(index[-1])
            self._suspect = (
                self._suspect
                or bool(self._text)
                or agreement(posed_features(model, new + 1, arrays), pairs).doubtful
            )
        due = WHOLE_SHARE if self._suspect else UNSUSPECTED_SHARE
        if len(index) >= LEAST_IMAGES and np.mean(index > self._examined_whole) >= due:
            self._examined_whole, self._suspect = int(index[-1]), False
            verdict = agreement(posed_features(model, arrays=arrays), pairs)
            if not verdict.doubtful:
                self._text = ""
            elif not self._text:
                until_s, why = shown.pts_ns[-1] / 1e9, verdict.reason(shown.pts_ns)
                self._text = f"at {until_s:.1f} s, the poses are not reliable: {why}"
        return self._text
