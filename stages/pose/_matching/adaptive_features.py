"""Gives a new keyframe of a growing place more features where it needs them.

A camera on a vehicle sees most things small at first, and in only a few keyframes. So a keyframe
that shares little with the one before it gets more features of fast SIFT. If it shares very little,
features of the keyframe before are also tracked into it. So they are in a turn on the spot, where a
point must last for many keyframes to show any parallax.
"""

from __future__ import annotations

import numpy as np

from pipeline.contract import Array, Keyframes
from stages._geometry.pure_rotation import LEAST_TURN_DEG, fit_rotation_zoom
from stages.pose._matching.features import Features, match
from stages.pose._matching.front_end import SiftFrontEnd
from stages.pose._matching.klt import FEWEST_MATCHES, with_tracks
from stages.pose._matching.selection import select

__all__ = ["FILE_FEATURES", "LIVE_FEATURES", "WITH_FINEST", "add_features"]

LIVE_FEATURES, FILE_FEATURES = 550, 700
"""Number of features of an ordinary keyframe of a camera, and of a file. Measured on ten rendered
films with 500 and with 600: trajectory errors of at most 0.024 % of the path."""
FEW_SHARED, WANTED_SHARED = 190, 330
"""Number of matches with the keyframe before below which a new one gets more features, and the
number that these are to give. Measured medians: rooms and hand-held clips 280 to 360, KITTI 70 to
180, rendered drives 60 to 190."""
MOST_ADAPTED, FADING = 1500, 0.85
"""Largest number of features that are detected in it, and the share that the next one has at least:
a point needs three keyframes to give a pose. Only where it needs more are features tracked as well;
elsewhere, that takes a fifth more time and leaves the errors of rendered drives as they are."""
TURN_PX, JUDGED = 0.5, 100
"""Largest median residual of the rotation of a turn on the spot, and the number of matches that it
is fitted to. Measured in rendered rooms: 0.2 to 0.4 px in such turns, and mostly more than 0.5 px
on straight walks."""
TURN_SIDE_PX = 640
"""Longer side of the images of this measurement. In smaller ones, a step leaves less."""
WITH_FINEST = SiftFrontEnd(fast=True, finest=True)


def add_features(keyframes: Keyframes, features: list[Features], row: int, most: int) -> None:
    """Give a new keyframe more than `most` features if it needs them.

    Args:
        keyframes: The keyframes.
        features: Those of each keyframe up to the new one; its entry is replaced.
        row: The new keyframe, which follows another one of its shot.
        most: Number of features that a keyframe has otherwise.
    """
    before, own = features[row - 1], features[row]
    shared = match(before.first(most), own)
    needed = most * WANTED_SHARED / max(len(shared), 1) if len(shared) < FEW_SHARED else 0
    count = min(max(needed, FADING * before.detected), MOST_ADAPTED)
    if count > most:
        # Earlier ones have matches already, except for the very first.
        first = 0 if row == 1 else row
        again = select(keyframes, np.isin(np.arange(len(keyframes.index)), (first, row)))
        features[first : row + 1] = WITH_FINEST.describe(again, round(count), lambda _: None)
    p, q = before.xy[shared[:JUDGED, 0]], own.xy[shared[:JUDGED, 1]]
    if needed > MOST_ADAPTED or _is_turn(keyframes, p, q):
        features[row] = with_tracks(keyframes, row, features[row - 1], features[row])


def _is_turn(keyframes: Keyframes, p: Array, q: Array) -> bool:
    """Return whether a rotation of the camera explains putative matches, px [M, 2] each."""
    if len(p) < FEWEST_MATCHES:
        return False
    height, width = keyframes.images.shape[1:3]
    fit = fit_rotation_zoom(p, q, (width, height))
    turned = fit.R[2, 2] < np.cos(np.radians(LEAST_TURN_DEG))
    most_px = TURN_PX * min(max(width, height) / TURN_SIDE_PX, 1)
    return bool(turned and np.median(fit.residual_px) < most_px)
