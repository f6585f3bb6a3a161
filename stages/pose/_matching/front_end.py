"""Front ends, which provide features and their matches: SIFT or learned networks.

A front end extracts features from every keyframe and matches them between selected pairs. What
follows is the same for all: two-view geometric verification, parallax evidence, mapping.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass, replace
from typing import ClassVar, Protocol

import cv2
import numpy as np

from pipeline.contract import Array, Keyframes
from stages.pose._matching.fast_sift import fast_sift, finest_sift
from stages.pose._matching.features import Features, extract, match
from stages.pose._matching.masking import at_rest
from stages.pose._matching.threads import in_threads

__all__ = [
    "COARSE",
    "FrontEnd",
    "PairMatches",
    "SiftFrontEnd",
    "drop_invalid",
    "is_large",
    "strongest",
    "valid_points",
]

COARSE = 256
"""Number of strongest features per image used to estimate overlap."""
LITTLE = 70.0
"""Number of these that keyframes share with the next but one below which they share little.
Measured: videos 75 to 160, photographs and fast motion 50 to 80. Twice as many features then make
the poses more exact, at twice the time."""
MOST_FEATURES = 90_000
"""Number of features of all keyframes together up to which there are more, to bound the time."""
MOST_MASKED = 0.75
"""Masked share of an image up to which more features are extracted to make up for it."""
NEARLY_ENOUGH = 0.8
"""Share of the wanted features from which the finest octave is not worth its time."""
LARGE_PX = 480
"""Longer side from which the images of a growing place are not doubled for SIFT. Their features are
then twice as large, and so are the patches that refine them."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PairMatches:
    """Putative matches of two images, before geometric verification."""

    i: int
    j: int
    matches: Array
    """int [M, 2]: indices of the features in image i and in image j."""


class FrontEnd(Protocol):
    """Extracts features and matches them."""

    detects: bool
    """Whether the features of `describe` are the ones that are matched. Where they only serve to
    select pairs, too few of them is not a reason to give up."""
    sure: int
    """Neighbors within a shot that are matched regardless of their features."""

    def describe(
        self, keyframes: Keyframes, most: int, found: Callable[[int], None]
    ) -> list[Features]:
        """Return up to `most` features per keyframe; `found` is called with the index of each."""
        ...

    def match(
        self, keyframes: Keyframes, features: list[Features], pairs: list[tuple[int, int]]
    ) -> tuple[list[Features], Iterable[PairMatches]]:
        """Return the features, and the matches of the pairs, in order, as indices into them."""
        ...


@dataclass(frozen=True, kw_only=True, slots=True)
class SiftFrontEnd:
    """SIFT and nearest-neighbor matching (`features.py`)."""

    wide_baseline: int = 0
    """Number of features that `describe` returns where neighboring keyframes share little; 0: no
    more than elsewhere."""
    fast: bool = False
    """Whether features are those of `fast_sift.py`, as for a growing place."""
    finest: bool = False
    """Whether those of its finest octave follow where a large image has too few others."""
    detects: ClassVar[bool] = True
    sure: ClassVar[int] = 2

    def describe(
        self, keyframes: Keyframes, most: int, found: Callable[[int], None]
    ) -> list[Features]:
        """Return SIFT features of each keyframe."""
        features = self._extract(keyframes, most, found)
        if self.wide_baseline <= most or self.wide_baseline * len(features) > MOST_FEATURES:
            return features
        if _shared(features, keyframes.shot) >= LITTLE:
            return features
        return self._extract(keyframes, self.wide_baseline, found)

    def _extract(
        self, keyframes: Keyframes, most: int, found: Callable[[int], None]
    ) -> list[Features]:
        """Return `most` features of each keyframe, also where a part of the image is masked."""

        def features_of(i: int) -> Features:
            masked = 0.0 if keyframes.masks is None else float(keyframes.masks[i].mean())
            enough = round(most / (1 - min(masked, MOST_MASKED)))
            gray = cv2.cvtColor(keyframes.images[i], cv2.COLOR_RGB2GRAY)
            if not self.fast:
                return extract(gray, most=enough)
            some = fast_sift(gray, most=enough, doubled=not is_large(keyframes))
            if self.finest and is_large(keyframes) and len(some) < NEARLY_ENOUGH * enough:
                return some.followed_by(finest_sift(gray, most=enough - len(some)))
            return some

        features = []
        for i, some in enumerate(in_threads(features_of, range(len(keyframes.images)))):
            features.append(some)
            found(i)
        return [some.first(most) for some in drop_invalid(keyframes, features)]

    def match(
        self, keyframes: Keyframes, features: list[Features], pairs: list[tuple[int, int]]
    ) -> tuple[list[Features], Iterator[PairMatches]]:
        """Return nearest neighbors."""
        del keyframes

        def matches_of(pair: tuple[int, int]) -> PairMatches:
            i, j = pair
            return PairMatches(i=i, j=j, matches=match(features[i], features[j]))

        return features, in_threads(matches_of, pairs)


def strongest(features: list[Features]) -> list[Features]:
    """Return the `COARSE` strongest features of each image."""
    return [Features(xy=f.xy[:COARSE], descriptors=f.descriptors[:COARSE]) for f in features]


def _shared(features: list[Features], shot: Array) -> float:
    """Return how many of their strongest features keyframes share with the next but one."""
    few = strongest(features)
    pairs = [i for i in range(len(few) - 2) if shot[i] == shot[i + 2]]
    return float(np.median([len(match(few[i], few[i + 2])) for i in pairs])) if pairs else np.inf


def valid_points(keyframes: Keyframes, i: int, xy: Array) -> Array:
    """Return which points [N, 2] px of keyframe i are valid, bool [N].

    Applied to the keypoints of every front end: valid ones are finite, inside the image and not on
    a moving object.
    """
    height, width = keyframes.images.shape[1:3]
    # NaN compares as False.
    inside: Array = np.all((xy >= 0) & (xy <= (width, height)), axis=1)
    if keyframes.masks is None:
        return inside
    return inside & at_rest(xy, keyframes.masks[i])


def drop_invalid(keyframes: Keyframes, features: list[Features]) -> list[Features]:
    """Return the features with valid points and finite descriptors."""
    result = []
    for i, some in enumerate(features):
        rows = valid_points(keyframes, i, some.xy) & np.isfinite(some.descriptors).all(axis=1)
        if not rows.all():
            some = replace(some, xy=some.xy[rows], descriptors=some.descriptors[rows])
        result.append(some)
    return result


def is_large(keyframes: Keyframes) -> bool:
    """Return whether images have at least `LARGE_PX`."""
    return max(keyframes.images.shape[1:3]) >= LARGE_PX
