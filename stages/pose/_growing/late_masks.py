"""Removes the features of earlier keyframes on an overlay that was found only later.

A logo or a clock is known once the camera has moved for a second or more. Its matches agree on a
camera that stands still, and link any two keyframes.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import replace

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._matching.features import Features
from stages.pose._matching.masking import at_rest
from stages.pose._matching.pairs import MIN_INLIERS, Pair

pycolmap = later("pycolmap")

__all__ = ["without_overlay"]


def without_overlay(
    keyframes: Keyframes,
    features: list[Features],
    pairs: list[Pair],
    models: Iterable[pycolmap.Reconstruction],
) -> tuple[list[Features], list[Pair]]:
    """Return features and matches without the `invalid` pixels, and remove them from the models.

    Features keep their numbers, which the models refer to; their descriptors become zero.
    """
    if keyframes.invalid is None:
        return features, pairs
    features, gone = list(features), dict[int, Array]()
    for row, some in enumerate(features):
        covered = ~at_rest(some.xy, keyframes.invalid[row])
        if some.descriptors[covered].any():
            gone[row] = covered
            features[row] = replace(some, descriptors=some.descriptors * ~covered[:, None])
    if not gone:
        return features, pairs
    for model in models:
        for image_id in model.reg_image_ids():
            for keypoint in np.flatnonzero(gone.get(image_id - 1, ())).tolist():
                if model.image(image_id).point2D(keypoint).has_point3D():
                    model.delete_observation(image_id, keypoint)
    left = (_without(pair, gone) for pair in pairs)
    return features, [pair for pair in left if len(pair.inliers) >= MIN_INLIERS]


def _without(pair: Pair, gone: dict[int, Array]) -> Pair:
    """Return a pair without the matches of some features, bool [N] by keyframe."""
    inliers = pair.inliers
    for side, row in enumerate((pair.i, pair.j)):
        if row in gone:
            inliers = inliers[~gone[row][inliers[:, side]]]
    return replace(pair, inliers=inliers)
