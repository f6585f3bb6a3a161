"""Intermediate results of structure from motion: matches, attempts to map them, and a place."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._growing.readouts import rectified
from stages.pose._mapping.agreement import Agreement
from stages.pose._mapping.baselines import turns_on_the_spot
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair
from stages.pose._matching.parallax import ParallaxEvidence
from stages.pose._matching.patch_alignment import RADIUS_PX

pycolmap = later("pycolmap")

__all__ = ["GOOD_SHARE", "Attempt", "MatchedKeyframes", "Reconstruction"]

GOOD_SHARE = 0.95
"""Share of the keyframes of a model's shots below which another attempt is made."""


@dataclass(frozen=True, kw_only=True)
class MatchedKeyframes:
    """Features and verified pairs of the keyframes, and the parallax evidence."""

    features: list[Features]
    pairs: list[Pair]
    evidence: ParallaxEvidence
    radius_px: int = RADIUS_PX
    """Radius of the patches that refine these features."""

    @classmethod
    def of(cls, models: GrowingModels, keyframes: Keyframes, evidence: ParallaxEvidence) -> Self:
        """Return what growing models of some keyframes were made from."""
        radius_px = models.patch_radius_px(keyframes)
        return cls(
            features=models.features, pairs=models.pairs, evidence=evidence, radius_px=radius_px
        )


@dataclass(frozen=True, kw_only=True)
class Attempt:
    """Result of one strategy: its models, the largest first."""

    matched: MatchedKeyframes
    models: list[pycolmap.Reconstruction]
    masked: bool = False
    """Whether masked pixels were left out."""
    turned: bool = False
    """Whether its poses need points with little parallax, see `_growing/turns.py`."""
    grown: GrowingModels | None = None
    """What made it in order, with the readouts by which its features are corrected."""
    ordered: Attempt | None = None
    """The same keyframes mapped in order, if that was tried and gave no larger model."""

    @property
    def views(self) -> int:
        """Number of keyframes in the largest model; 0 if it has no points left."""
        if not self.models or not self.models[0].num_points3D():
            return 0
        return self.models[0].num_reg_images()

    @property
    def corrected(self) -> bool:
        """Whether a rolling shutter or a stabilizer was found and corrected."""
        return bool(self.grown and self.grown.readouts)

    def rivals(self, first: Attempt) -> bool:
        """Return whether it has a model of nearly as many keyframes as a first attempt."""
        return self.views >= max(GOOD_SHARE * first.views, 1)

    def rectified(self, keyframes: Keyframes) -> Keyframes:
        """Return the keyframes that it was made from, corrected as its features are."""
        return rectified(keyframes, self.grown.readouts) if self.grown else keyframes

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


@dataclass(frozen=True, kw_only=True)
class Reconstruction:
    """A place: an adjusted model, and what it was made from."""

    keyframes: Keyframes
    matched: MatchedKeyframes
    model: pycolmap.Reconstruction
    verdict: Agreement
    unmasked: bool = False
    """Whether moving objects had to be used as well."""
    apart: frozenset[int] = frozenset()
    """Keyframes of other places that matched, and that the model held at first."""
    twins: tuple[int, int] | None = None
    """Times of two keyframes that the mapper took for one view, too far apart for a loop, ns."""
    grown: GrowingModels | None = None
    """See `Attempt.grown`."""

    @property
    def index(self) -> Array:
        """Source indices of the posed keyframes."""
        return self.keyframes.index[np.array(sorted(self.model.reg_image_ids())) - 1]

    @property
    def pairs(self) -> Array:
        """Source indices of the keyframes of each verified pair of one place, int64 [M, 2]."""
        ends = [
            (pair.i, pair.j)
            for pair in self.matched.pairs
            if (pair.i in self.apart) == (pair.j in self.apart)
        ]
        return self.keyframes.index[np.array(ends, np.int64).reshape(-1, 2)]
