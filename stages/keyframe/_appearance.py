"""Whether a frame shows the same as an earlier keyframe, from about the same position.

Candidates are found by small blurred images (Klein and Murray, "Improving the Agility of
Keyframe-Based SLAM", ECCV 2008). In these, rooms or corridors of the same shape look alike, so ORB
features must confirm a candidate. Both are measured against the keyframes beside the candidate.
"""

from __future__ import annotations

from functools import cached_property

import cv2
import numpy as np

from pipeline.contract import Array
from stages.keyframe._candidate import CandidateFrame

__all__ = ["Appearance", "is_familiar"]

RECENT, CANDIDATES = 4, 4
"""Number of newest keyframes that do not count as earlier ones, and of those that are examined."""
ALIKE = 0.85
"""Minimum correlation of two views of one position."""
SMALL = (64, 36)
"""Size of the correlated images, px."""
FEATURES, FEATURE_PX, RATIO = 300, 320, 0.75
"""Number of ORB features, longer side of their image, and the limit of Lowe's ratio test."""
CONFIRMED = 0.5
"""Share of the matches between a keyframe and its neighbor that confirms a view of it. Measured: at
most .26 for 580 views of similar rooms; at least .74 for views of the same in four real clips."""
NOISE, CHANCE = 3.0, 20
"""RMS difference of the small images in gray levels, and number of matches, below which two views
differ only by noise."""


class Appearance:
    """What is compared of the image of a frame."""

    def __init__(self, frame: CandidateFrame) -> None:
        self._frame = frame
        small = cv2.GaussianBlur(self._gray(SMALL).astype(np.float32), (0, 0), 1.0)
        small -= small.mean()
        self._norm = max(float(np.linalg.norm(small)), 1e-6)
        self._small = small / self._norm

    def correlation(self, other: Appearance) -> float:
        """Return the normalized correlation of the small images, -1 to 1."""
        return float(np.vdot(self._small, other._small))

    def differs_by_noise(self, other: Appearance) -> bool:
        """Return whether both have the same coarse image and no common detail, as in the dark."""
        difference = self._norm * self._small - other._norm * other._small
        return bool(difference.std() < NOISE) and self.matches(other) < CHANCE

    def matches(self, other: Appearance) -> int:
        """Return the number of features with an unambiguous match in the other image."""
        if min(len(self._descriptors), len(other._descriptors)) < 2:
            return 0
        nearest = cv2.BFMatcher(cv2.NORM_HAMMING).knnMatch(self._descriptors, other._descriptors, 2)
        return sum(best.distance < RATIO * second.distance for best, second in nearest)

    @cached_property
    def _descriptors(self) -> Array:
        """uint8 [N, 32]."""
        size = np.array(self._frame.image.shape[1::-1])
        width, height = np.ceil(FEATURE_PX * size / size.max()).astype(int).tolist()
        orb = cv2.ORB.create(FEATURES, nlevels=2, edgeThreshold=15, fastThreshold=7)
        keypoints, descriptors = orb.detectAndCompute(self._gray((width, height)), None)
        return descriptors if keypoints else np.zeros((0, 32), np.uint8)

    def _gray(self, size: tuple[int, int]) -> Array:
        resized = cv2.resize(self._frame.image, size, interpolation=cv2.INTER_AREA)
        return cv2.cvtColor(resized, cv2.COLOR_RGB2GRAY)


def is_familiar(view: Appearance, keyframes: list[Appearance]) -> bool:
    """Return whether a view looks more like an earlier keyframe than the neighbors of that do."""
    alike = np.array([view.correlation(other) for other in keyframes])
    for k in np.argsort(-alike)[:CANDIDATES].tolist():
        if k >= len(keyframes) - RECENT:
            continue
        earlier, beside = keyframes[k], [keyframes[n] for n in (k - 1, k + 1) if n >= 0]
        if alike[k] < max(ALIKE, *map(earlier.correlation, beside)):
            continue
        if earlier.matches(view) >= CONFIRMED * max(map(earlier.matches, beside)):
            return True
    return False
