"""Groups per-pixel evidence into whole patches, propagated between frames."""

from __future__ import annotations

import cv2
import numpy as np

from pipeline.contract import Array
from stages._geometry.vector_fields import masked

__all__ = ["followed", "grown", "matters", "numbered", "patches"]

SMALLEST = 1e-3
"""Minimum area of a patch, as a share of the image; smaller ones are errors at object edges."""
SMALL_PX = 8
"""Radius below which dilating with a disc is faster than a distance transform."""
WHOLE = 0.02
"""Maximum gap that is closed, as a share of the longer side: objects have textureless parts."""
NOTCH = 0.06
"""Maximum width of a notch in a patch that is closed, as `WHOLE`: a textureless part at the rim."""
RIM = 0.02
"""Width of the rim of an object at which flow is unreliable, as a share of the longer side."""
HALF_LIFE = 6
"""Number of pairs after which evidence has half its weight: an object that pauses, or briefly moves
with the camera, stays masked."""
MOST = 2.0
"""Maximum evidence that is propagated, so that long-term motion fades as fast as any other."""
ENOUGH = 1.5
"""Minimum evidence of a pixel, summed over the pairs before and after it: a single pair may be
wrong."""


def matters(strength: Array) -> bool:
    """Return whether evidence, float32 [H, W], may contain a patch that is large enough."""
    return bool(np.count_nonzero(strength > 1) >= SMALLEST * strength.size)


def patches(strength: Array) -> Array:
    """Return the moving patches, bool [H, W], of evidence float32 [H, W]."""
    found = (strength > 1).astype(np.uint8)
    if not matters(strength):
        return np.zeros(strength.shape, np.bool_)
    found = cv2.morphologyEx(found, cv2.MORPH_OPEN, np.ones((3, 3), np.uint8))
    found = _large(cv2.morphologyEx(found, cv2.MORPH_CLOSE, _disc(found.shape, WHOLE)))
    return _filled(found)


def followed(pairs: Array, certain: Array, latest: Array, flow: Array, trusted: Array) -> Array:
    """Merge the patches of all pairs of a clip, propagated by the flow.

    Args:
        pairs: bool [T-1, H, W]: patches in the first frame of each pair.
        certain: bool [T-1, H, W]: patches that need no confirmation by another pair.
        latest: bool [H, W]: pixels of the last frame that have changed since the one before. It
            starts no pair, and flow alone would lose the rims of its patches.
        flow: float32 [T-1, H, W, 2] px.
        trusted: bool [T-1, H, W]: pixels with known flow. Nothing is propagated elsewhere, since
            behind fast objects the background is uncovered, which does not move.

    Returns:
        float32 [T, H, W]: evidence of motion in each frame, 0 elsewhere.
    """
    count = len(pairs)
    if not pairs.any():
        return np.zeros((count + 1, *pairs.shape[1:]), np.float32)
    own = np.zeros((count + 1, *pairs.shape[1:]), np.float32)
    own[:count] = np.where(certain, np.float32(ENOUGH), pairs)
    keep = np.float32(0.5 ** (1 / HALF_LIFE))
    before, after = own.copy(), own.copy()
    grid = np.empty((*pairs.shape[1:], 2), np.float32)
    grid[..., 0] = np.arange(pairs.shape[2])
    grid[..., 1] = np.arange(pairs.shape[1])[:, None]
    steps = masked(flow, trusted, 0)
    for t in range(count):
        if not before[t].any():
            continue
        carried = _looked_up(before[t] * trusted[t], grid + _inverse(steps[t], grid))
        before[t + 1] += np.minimum(keep * carried, MOST)
    for t in reversed(range(count)):
        if not after[t + 1].any():
            continue
        carried = _looked_up(after[t + 1], grid + steps[t])
        after[t] += np.minimum(keep * carried, MOST) * trusted[t]
    # With only a pair or two, no further confirmation can follow.
    enough = min(ENOUGH, 0.75 * max(count, 1))
    total = before + after - own
    # Behind a patch lies background that it has uncovered, which has changed as well.
    known = before[count] >= 1
    total[count] = np.where(latest & grown(known, RIM), np.float32(enough), total[count])
    notches = _disc(total.shape[1:], NOTCH)
    moving = np.zeros(total.shape, np.bool_)
    for t, one in enumerate(total):
        if one.any():
            shown = cv2.morphologyEx((one >= enough).astype(np.uint8), cv2.MORPH_CLOSE, notches)
            moving[t] = _filled(_large(shown))
    # Textureless parts inside an object belong to it.
    return np.where(moving, np.maximum(total, enough), 0)


def grown(mask: Array, share: float) -> Array:
    """Dilate a mask [H, W] by a share of the longer side."""
    if share == 0 or not mask.any():
        return mask
    radius = share * max(mask.shape)
    if radius < SMALL_PX:
        reach = np.arange(-int(radius), int(radius) + 1)
        disc = (reach**2 + reach[:, None] ** 2 <= radius**2).astype(np.uint8)
        return cv2.dilate(mask.astype(np.uint8), disc) > 0
    # Dilation with a large disc would cost its area per pixel.
    away = cv2.distanceTransform((~mask).astype(np.uint8), cv2.DIST_L2, cv2.DIST_MASK_PRECISE)
    return away <= radius


def numbered(mask: Array) -> tuple[Array, Array]:
    """Return the connected patches, numbered from 1: int32 [H, W], and their boxes [N, 4] px."""
    if not mask.any():
        return np.zeros(mask.shape, np.int32), np.zeros((0, 4), np.float32)
    _, patch, stats, _ = cv2.connectedComponentsWithStats(mask.astype(np.uint8), connectivity=8)
    left, top, width, height, _ = stats[1:].T
    return patch, np.stack([left, top, left + width, top + height], axis=1).astype(np.float32)


def _disc(shape: tuple[int, ...], share: float) -> Array:
    """Return a disc as structuring element; its diameter is a share of the longer side."""
    side = 2 * round(share * max(shape) / 2) + 1
    return cv2.getStructuringElement(cv2.MORPH_ELLIPSE, (side, side))


def _large(found: Array) -> Array:
    _, patch, stats, _ = cv2.connectedComponentsWithStats(found, connectivity=8)
    large = stats[:, cv2.CC_STAT_AREA] >= SMALLEST * found.size
    large[0] = False
    return large[patch]


def _filled(mask: Array) -> Array:
    """Return a mask with its holes filled."""
    outlines, _ = cv2.findContours(mask.astype(np.uint8), cv2.RETR_EXTERNAL, cv2.CHAIN_APPROX_NONE)
    out = np.zeros(mask.shape, np.uint8)
    cv2.drawContours(out, outlines, -1, 1, cv2.FILLED)
    return out > 0


def _looked_up(values: Array, at: Array) -> Array:
    """Sample values [H, W] or [H, W, C] at positions [H, W, 2] px; 0 outside."""
    return cv2.remap(values, at, None, cv2.INTER_LINEAR)


def _inverse(flow: Array, grid: Array) -> Array:
    """Return the inverse flow, from the second frame to the first (fixed-point iteration)."""
    back = -flow
    for _ in range(2):
        back = -_looked_up(flow, grid + back)
    return back
