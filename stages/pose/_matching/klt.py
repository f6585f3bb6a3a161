"""Tracks the features that SIFT has not found again into the next keyframe (KLT).

A detector finds about half of its keypoints again, so few points last for many keyframes. Pyramidal
Lucas-Kanade (Bouguet 2001) follows many of the others; a track counts if it leads back to its start
(Kalal, Mikolajczyk and Matas, ICPR 2010). A tracked feature keeps its descriptor, so it is matched
and verified like any other.
"""

from __future__ import annotations

from dataclasses import replace

import cv2
import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._matching.features import Features, match
from stages.pose._matching.front_end import valid_points
from stages.pose._matching.patch_alignment import align, smoothed

spatial = later("scipy.spatial")

__all__ = ["FEWEST_MATCHES", "with_tracks"]

MOST = 300
"""Largest number of features that are tracked into a keyframe."""
FEWEST_MATCHES, PLANE_PX, TRIALS = 15, 3.0, 200
"""Number of matches that must fit the homography from which the tracks start, the distance up to
which they do, and the iterations of its RANSAC."""
NEIGHBORS = 3
"""Number of nearest matches whose median offset from the homography is expected of a track."""
RADIUS_PX, LEVELS = 7, 2
"""Radius of the patches, and number of pyramid levels above the image."""
STEPS, SETTLED_PX = 15, 0.02
"""Maximum number of iterations on a level, and the step after which no further one follows."""
RETURN_PX = 0.5
"""Largest distance from its start at which the backward track may end."""
LEAST_CORRELATION = 0.9
"""Of the two patches of a track, after their alignment."""


def with_tracks(keyframes: Keyframes, row: int, before: Features, own: Features) -> Features:
    """Return the features of a keyframe, followed by those tracked from the keyframe before it.

    Args:
        keyframes: The keyframes.
        row: The keyframe, at least 1.
        before: Features of the keyframe before it.
        own: Those that were detected in it.
    """
    matches = match(before, own)
    lost = _lost(before, matches[:, 0])
    if len(matches) < FEWEST_MATCHES or not len(lost):
        return own
    # OpenCV has pixel centers at whole numbers.
    known, q = before.xy - 0.5, own.xy[matches[:, 1]] - 0.5
    p = known[matches[:, 0]]
    H, fits = cv2.findHomography(p, q, cv2.RANSAC, PLANE_PX, maxIters=TRIALS)
    # SIFT matches symmetric patches in a mirror image, and tracks would add all the others.
    if H is None or np.count_nonzero(fits) < FEWEST_MATCHES or _mirrors(H, p[fits.ravel() > 0]):
        return own
    start = _mapped(known[lost], H)
    _, nearest = spatial.cKDTree(p).query(known[lost], NEIGHBORS)
    offset = np.median((q - _mapped(p, H))[nearest], axis=1)
    height, width = keyframes.images.shape[1:3]
    ends, last = np.stack([start, start + offset]), np.array([width, height]) - 1
    rows = np.flatnonzero(np.all((ends > RADIUS_PX) & (ends < last - RADIUS_PX), (0, 2)))[:MOST]
    if not len(rows):
        return own
    first, second = smoothed(keyframes.images[row - 1]), smoothed(keyframes.images[row])
    # Lucas-Kanade only shifts its patches, so rotation and scale are removed first.
    first = cv2.warpPerspective(first, H, (width, height), borderMode=cv2.BORDER_REPLICATE)
    xy, kept = _tracked(np.stack([first, second]), start[rows], offset[rows])
    kept &= valid_points(keyframes, row, xy)
    more = Features(xy=xy[kept], descriptors=before.descriptors[lost[rows[kept]]])
    return replace(own.followed_by(more), tracked=len(more))


def _lost(features: Features, matched: Array) -> Array:
    """Return the features to track, int64 [N]: those that were tracked before, then the strongest.

    SIFT has several features where a patch has several orientations; at most one of them counts.
    """
    _, first, position = np.unique(features.xy, axis=0, return_index=True, return_inverse=True)
    lost = np.sort(np.delete(first, position[matched]))
    # Features on an overlay that was found late have no descriptor.
    lost = lost[features.descriptors[lost].any(axis=1)]
    return lost[np.argsort(lost < features.detected, kind="stable")]


def _mirrors(H: Array, xy: Array) -> bool:
    """Return whether a homography reverses the orientation amid some points [N, 2] px."""
    return bool(np.linalg.det(H) * (H[2] @ (*xy.mean(axis=0), 1)) <= 0)


def _tracked(gray: Array, start: Array, offset: Array) -> tuple[Array, Array]:
    """Track points from the first image into the second.

    Args:
        gray: The images, float32 [2, H, W].
        start: The points, float32 [N, 2] px; pixel centers are at whole numbers.
        offset: Their expected motion, float32 [N, 2] px.

    Returns:
        Their positions, float32 [N, 2] px with pixel centers at 0.5, and which are reliable.
    """
    first, second = np.rint(gray).astype(np.uint8)
    end, forward = _lucas_kanade(first, second, start, offset)
    back, backward = _lucas_kanade(second, first, end, -offset)
    returns = forward & backward & (np.linalg.norm(back - start, axis=1) < RETURN_PX)
    # An affine alignment follows: off the plane of the homography, a shift alone is biased.
    xy = np.stack([start, np.where(returns[:, None], end, start)], axis=1).reshape(-1, 2)
    view, warp = np.arange(len(xy)) % 2, np.tile(np.eye(2), (len(xy), 1, 1))
    reference = np.arange(len(xy)) - view
    xy, correlation, _ = align(gray, view, xy.astype(np.float64) + 0.5, warp, reference, RADIUS_PX)
    return xy[1::2].astype(np.float32), returns & (correlation[1::2] > LEAST_CORRELATION)


def _lucas_kanade(first: Array, second: Array, xy: Array, offset: Array) -> tuple[Array, Array]:
    """Return where points [N, 2] px of one image are in another, and which were found."""
    end, found, _ = cv2.calcOpticalFlowPyrLK(
        first,
        second,
        xy,
        xy + offset,
        winSize=(2 * RADIUS_PX + 1,) * 2,
        maxLevel=LEVELS,
        criteria=(cv2.TERM_CRITERIA_COUNT | cv2.TERM_CRITERIA_EPS, STEPS, SETTLED_PX),
        flags=cv2.OPTFLOW_USE_INITIAL_FLOW,
    )
    return end, found.ravel() > 0


def _mapped(xy: Array, H: Array) -> Array:
    return cv2.perspectiveTransform(xy[None], H)[0]
