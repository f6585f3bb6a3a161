"""Detects from matches alone whether the camera translated.

COLMAP registers every frame of a pan: any small translation explains its matches as well as none.
So the test is reversed, for many pairs of keyframes: what share of the verified matches is not
explained by a pure rotation and zoom?
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import cv2
import numpy as np

from pipeline.contract import Array
from stages._geometry.pure_rotation import fit_rotation_zoom
from stages.pose._matching.epipolar import sampson
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import MIN_INLIERS, Pair

__all__ = ["ParallaxEvidence", "has_parallax", "parallax_evidence"]

PAIRS = 30
MATCHES = 250
JUDGED = 4
"""Number of the pairs of a few keyframes, those farthest apart, that must show parallax."""
NOISE = 5.0
"""A match is unexplained if its residual exceeds this multiple of the pair's noise, the median
distance of its matches from their epipolar lines: 3.4 deviations, 0.4 % of pure noise."""
LEAST = 0.001
"""Smallest significant residual as a share of the longer side, and at least half a pixel
(rolling shutter, lens distortion)."""
ENOUGH = 0.3
"""Minimum share of matches unexplained by rotation and zoom, at the 80th percentile of the pairs.

Measured: rendered pans, tilts, rolls, zooms and hand shake of 12 mm 0.02 to 0.14, a real zoom from
afar 0.22; pure dollies (which a zoom explains best) 0.47 to 0.98, a real slow hand-held pan with
drift 0.53, every other real clip that reconstructs 0.90 to 1.00."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ParallaxEvidence:
    """Evidence from matches of a translation of the camera."""

    unexplained: float = 0.0
    """80th percentile over the pairs of the share of matches unexplained by rotation and zoom."""
    residual_px: float = 0.0
    """80th percentile over the pairs of the median residual of rotation and zoom."""
    moved_px: float = 0.0
    """80th percentile over the pairs of the median motion."""
    pairs: int = 0
    """Number of pairs evaluated."""

    @property
    def no_parallax(self) -> bool:
        """Whether a camera that does not translate explains all matches."""
        return self.pairs > 0 and self.unexplained < ENOUGH


def parallax_evidence(
    pairs: list[Pair],
    features: list[Features],
    size: tuple[int, int],
    focal_px: float | None,
) -> ParallaxEvidence:
    """Fit rotation and zoom to the matches of about 30 pairs, spread evenly over all."""
    # A join or a late mask may leave a pair too few to tell noise from parallax.
    pairs = [pair for pair in pairs if len(pair.inliers) >= MIN_INLIERS]
    if not pairs:
        return ParallaxEvidence()
    least_px = max(0.5, LEAST * max(size))
    rows = []
    for pair in pairs[:: max(1, len(pairs) // PAIRS)]:
        spread = np.linspace(0, len(pair.inliers) - 1, min(MATCHES, len(pair.inliers)))
        p, q = _points(pair.i, pair.j, features, pair.inliers[spread.astype(np.int64)])
        residual = fit_rotation_zoom(p, q, size, focal_px=focal_px).residual_px
        moved = np.linalg.norm(p - q, axis=1)
        tolerance = max(least_px, NOISE * _epipolar_noise_px(p, q))
        rows.append((np.mean(residual > tolerance), np.median(residual), np.median(moved)))
    unexplained, residual, moved = np.percentile(np.array(rows), 80, axis=0)
    return ParallaxEvidence(
        unexplained=float(unexplained),
        residual_px=float(residual),
        moved_px=float(moved),
        pairs=len(rows),
    )


def has_parallax(pairs: list[Pair], evidence: Callable[[list[Pair]], ParallaxEvidence]) -> bool:
    """Return whether those of some pairs that are farthest apart give `evidence` of parallax."""
    widest = sorted(pairs, key=lambda pair: pair.i - pair.j)[:JUDGED]
    return bool(widest) and not evidence(widest).no_parallax


def _points(i: int, j: int, features: list[Features], matches: Array) -> tuple[Array, Array]:
    return features[i].xy[matches[:, 0]], features[j].xy[matches[:, 1]]


def _epipolar_noise_px(p: Array, q: Array) -> float:
    """Return the median distance of verified matches from the best epipolar geometry (Sampson)."""
    F, _ = cv2.findFundamentalMat(p, q, cv2.FM_8POINT)
    return 0.0 if F is None else float(np.median(sampson(F, p, q)))
