"""Depth of the ground before a camera that moves ahead, as on a vehicle.

From one keyframe to the next, a piece of road grows to several times its height in the image. Its
features and square windows do not match then, so it has neither sparse points nor depth. Here the
planes of a sweep lie below the path instead of across it (Gallup et al., CVPR 2007).
"""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

from pipeline.contract import Array
from stages.depth._matching.consistency import drop_speckles
from stages.depth._matching.rig import Rig

__all__ = ["ground"]

Map = npt.NDArray[np.float32]

AHEAD = 0.85
"""Minimum cosine between the path and the optical axis."""
FARTHEST = 4.0
"""Depth up to which the ground is followed, in multiples of that at the lower border."""
MISSING = 0.4
"""Share of that part of the image that must be unknown."""
RATIOS = np.arange(0.2, 0.95, 0.015)
"""For each plane, its depth at the lower border over that of the same point from the view behind.
Image motion is about linear in it. From steps of three times the height, the road gets holes."""
RELIEF = 4
"""Number of planes on each side of the best one that curbs, verges and slopes may reach."""
APART = 3
"""Distance of the planes that a match must lead: a line along the road matches at any height."""
WINDOW_PX = 21, 11
"""Width and height of the windows that are compared."""
DETAIL_PX = 3, 11
"""Range of the size of what is compared; the view behind does not resolve anything smaller."""
NOISE = 0.5
"""Standard deviation of such detail on a plain surface, in gray levels."""
LEAST_MATCH, LEAST_LEAD = 0.6, 0.2
"""Minimum correlation of a window, and its minimum lead."""
LEAST_SHARE = 0.2
"""Share of the windows that must match on one plane. Measured: by chance 0.08, KITTI from 0.44."""
LEAST_PATCH_PX, PATCH_STEP = 400, 0.01
"""Minimum area of a patch, and the largest relative change of height between its pixels."""


def ground(rig: Rig, i: int, near: Map, gray: list[Map], scale: float) -> Map:
    """Return the inverse depth [H, W] of the ground in view i if it lacks that; 0 elsewhere.

    Args:
        rig: Cameras for images of full size, in the order of the path and roughly level.
        i: Index of the view.
        near: float32 [H, W]: its inverse depths so far, 0 unknown.
        gray: float32 [H, W] image of every view.
        scale: Size of these images relative to the full ones.
    """
    out = np.zeros_like(near)
    T = rig.T_camera_world[i]
    steps = -(rig.centers @ T[:3, :3].T + T[:3, 3])
    behind = steps[:, 2] > AHEAD * np.linalg.norm(steps, axis=1)
    j = next((j for j in (i - 1, i + 1) if 0 <= j < len(steps) and behind[j]), None)
    if j is None:
        return out
    # Its product with a pixel is proportional to the inverse depth of a plane below the path.
    plane = np.cross(steps[j], (1, 0, 0)) @ rig.K_inverse[i] / (scale, scale, 1)
    of_row = plane[1] * (np.arange(len(near)) + 0.5) + plane[2]
    top = int(np.searchsorted(of_row, of_row[-1] / FARTHEST))
    if len(near) - top < WINDOW_PX[1] or np.mean(near[top:] == 0) < MISSING:
        return out
    unit = 1 / (of_row[-1] * steps[j, 2])
    A, b = rig.relative(i, j, scale)
    homographies = [A + np.outer(b, (1 / ratio - 1) * unit * plane) for ratio in RATIOS]
    found = _best_planes(_correlations(gray[i], gray[j], homographies, top))
    out[top:] = drop_speckles(found, LEAST_PATCH_PX, PATCH_STEP) * unit * of_row[top:, None]
    return out


def _correlations(image: Map, other: Map, homographies: list[Array], top: int) -> Map:
    """Return how well the windows of the rows from `top` on match by each homography, [D, h, W]."""
    own = _detail(image[top:])
    spread = cv2.blur(own * own, WINDOW_PX) + NOISE**2
    # OpenCV has the centers of pixels at integers.
    here, there = np.eye(3), np.eye(3)
    here[:2, 2], there[:2, 2] = (0.5, top + 0.5), -0.5
    flags = cv2.INTER_LINEAR | cv2.WARP_INVERSE_MAP
    out = np.empty((len(homographies), *own.shape), np.float32)
    for H, match in zip(homographies, out, strict=True):
        seen = _detail(cv2.warpPerspective(other, there @ H @ here, own.shape[::-1], flags=flags))
        both = spread * (cv2.blur(seen * seen, WINDOW_PX) + NOISE**2)
        np.divide(cv2.blur(own * seen, WINDOW_PX), np.sqrt(both), out=match)
    return out


def _best_planes(match: Map) -> Map:
    """Return 1 / ratio - 1 of the plane of each pixel [h, W]; 0 where none clearly matches."""
    shares = np.mean(match > LEAST_MATCH, axis=(1, 2))
    most = int(shares.argmax())
    if shares[most] < LEAST_SHARE:
        return np.zeros_like(match[0])
    first, last = np.clip((most - RELIEF, most + RELIEF), APART, len(match) - APART - 1)
    best = first + match[first : last + 1].argmax(axis=0)
    around = best + np.reshape((-APART, -1, 0, 1, APART), (-1, 1, 1))
    above, left, peak, right, below = np.take_along_axis(match, around, axis=0)
    clear = (peak > LEAST_MATCH) & (peak - np.maximum(above, below) > LEAST_LEAD)
    clear &= peak > np.maximum(left, right)
    between = 0.5 * (right - left) / np.maximum(2 * peak - left - right, 1e-6)
    ratio = np.interp(best + between, np.arange(len(RATIOS)), RATIOS)
    return np.where(clear, 1 / ratio - 1, 0).astype(np.float32)


def _detail(image: Map) -> Map:
    small, large = DETAIL_PX
    image = cv2.blur(image, (small, small))
    return image - cv2.blur(image, (large, large))
