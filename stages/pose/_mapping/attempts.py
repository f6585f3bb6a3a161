"""The result of one way to map keyframes, and the matches that it was made from."""

from __future__ import annotations

from dataclasses import dataclass

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._mapping.baselines import turns_on_the_spot
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair
from stages.pose._matching.parallax import ParallaxEvidence

pycolmap = later("pycolmap")

__all__ = ["GOOD_SHARE", "Attempt", "MatchedKeyframes"]

GOOD_SHARE = 0.95
"""Share of the keyframes of a model's shots below which another attempt is made."""


@dataclass(frozen=True, kw_only=True)
class MatchedKeyframes:
    """Features and verified pairs of the keyframes, and the parallax evidence."""

    features: list[Features]
    pairs: list[Pair]
    evidence: ParallaxEvidence


@dataclass(frozen=True, kw_only=True)
class Attempt:
    """Result of one strategy: its models, the largest first."""

    matched: MatchedKeyframes
    models: list[pycolmap.Reconstruction]
    masked: bool = False
    """Whether masked pixels were left out."""
    turned: bool = False
    """Whether its poses need points with little parallax, see `_growing/turns.py`."""

    @property
    def views(self) -> int:
        """Number of keyframes in the largest model; 0 if it has no points left."""
        if not self.models or not self.models[0].num_points3D():
            return 0
        return self.models[0].num_reg_images()

    def rivals(self, first: Attempt) -> bool:
        """Return whether it has a model of nearly as many keyframes as a first attempt."""
        return self.views >= max(GOOD_SHARE * first.views, 1)

    def is_complete(self, keyframes: Keyframes) -> bool:
        """Return whether its largest model holds nearly all keyframes of the shots it covers."""
        if not self.models:
            return False
        rows = np.array(sorted(self.models[0].reg_image_ids())) - 1
        reached: Array = np.isin(keyframes.shot, np.unique(keyframes.shot[rows]))
        return len(rows) >= GOOD_SHARE * reached.sum()

    def enters_turn(self) -> bool:
        """Return whether the camera of any model turns on the spot."""
        models = [model for model in self.models if model.num_reg_images() > 1]
        return any(turns_on_the_spot(one, i) for one in models for i in one.reg_image_ids())
