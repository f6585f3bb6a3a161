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
FIXED, MOST_FIXED = 0.02, 0.15
"""Share of the median motion below which a match may be on a clock that is not masked yet, and the
largest share of such matches: more are a distant background. They are left out of the fit, and
count as unexplained."""
ENOUGH = 0.3
"""Minimum share of matches unexplained by rotation and zoom, at the 80th percentile of the pairs.

Measured: rendered pans, tilts and zooms with hand shake 0.01 to 0.13, soft images of a camera that
pans and zooms 0.14 to 0.21; pure dollies (which a zoom explains best) 0.46 to 0.92, a real slow
hand-held pan with drift 0.45, every other real clip that reconstructs 0.93 to 0.98."""
LONG_LENS = 0.15
"""Share that a turn with a long lens may leave unexplained. It is smaller, since such a turn shifts
the whole image, which also explains much of a step sideways. Still longer lenses are not tried: one
of 7 degrees would explain a third of the rendered flights that look straight down."""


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
    long_lens: bool = False
    """Whether only a long lens explains some pairs. A flat scene that passes looks the same."""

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
    rows, long_lens = [], False
    for pair in pairs[:: max(1, len(pairs) // PAIRS)]:
        spread = np.linspace(0, len(pair.inliers) - 1, min(MATCHES, len(pair.inliers)))
        p, q = _points(pair.i, pair.j, features, pair.inliers[spread.astype(np.int64)])
        moved = np.linalg.norm(p - q, axis=1)
        fixed = moved < FIXED * np.median(moved)
        fixed &= fixed.mean() < MOST_FIXED
        p, q = p[~fixed], q[~fixed]
        share, residual, is_long = _fitted(p, q, size, focal_px)
        long_lens |= is_long
        share = fixed.mean() + (1 - fixed.mean()) * share
        rows.append((share, np.median(residual), np.median(moved)))
    unexplained, residual, moved = np.percentile(np.array(rows), 80, axis=0)
    return ParallaxEvidence(
        unexplained=float(unexplained),
        residual_px=float(residual),
        moved_px=float(moved),
        pairs=len(rows),
        long_lens=long_lens,
    )


def has_parallax(pairs: list[Pair], evidence: Callable[[list[Pair]], ParallaxEvidence]) -> bool:
    """Return whether those of some pairs that are farthest apart give `evidence` of parallax."""
    widest = sorted(pairs, key=lambda pair: pair.i - pair.j)[:JUDGED]
    return bool(widest) and not evidence(widest).no_parallax


def _points(i: int, j: int, features: list[Features], matches: Array) -> tuple[Array, Array]:
    return features[i].xy[matches[:, 0]], features[j].xy[matches[:, 1]]


def _fitted(
    p: Array, q: Array, size: tuple[int, int], focal_px: float | None
) -> tuple[float, Array, bool]:
    """Return the unexplained share of matches, their residuals, and whether the lens is long."""
    least_px = max(0.5, LEAST * max(size))
    residual = fit_rotation_zoom(p, q, size, focal_px=focal_px).residual_px
    share = _unexplained(p, q, residual, least_px)
    if focal_px is None and share >= ENOUGH:
        of_long = fit_rotation_zoom(p, q, size, long_lens=True).residual_px
        if (left := _unexplained(p, q, of_long, least_px)) < LONG_LENS:
            return left, of_long, True
    return share, residual, False


def _unexplained(p: Array, q: Array, residual_px: Array, least_px: float) -> float:
    """Return the share of verified matches whose residual is more than noise.

    Parallax lies along the epipolar lines, so the distances across them show the noise. That of
    soft images has a long tail, whose share is left out.
    """
    F, _ = cv2.findFundamentalMat(p, q, cv2.FM_8POINT)
    across = np.zeros(len(p)) if F is None else sampson(F, p, q)
    tolerance = max(least_px, NOISE * float(np.median(across)))
    # A residual holds the noise of two images in two directions.
    tail = float(np.mean(2 * across > tolerance))
    return max(0.0, float(np.mean(residual_px > tolerance)) - tail) / (1 - tail)
