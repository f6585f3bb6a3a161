"""Independently moving patches of a clip, per frame."""

from __future__ import annotations

from dataclasses import dataclass

import cv2
import numpy as np

from pipeline.contract import Array, Frames, Motion
from stages._geometry.vector_fields import masked, resized
from stages.segment._change import WINDOW, compared_pairs
from stages.segment._evidence import SURE, changed_since, evidence_of_motion
from stages.segment._patches import followed, grown, matters, numbered, patches

__all__ = ["MOVING", "Patches", "moving_patches"]

MOVING = "moving"
"""Label of the patches: motion alone does not identify an object."""
FLOW_SIDE = 640
"""Default longer side, in px, at which flow is computed."""
SPARSE_REACH = 0.03
"""Distance up to which a vector of a sparse flow holds, as a share of the longer side."""
SLIVER = 1 / 3
"""Minimum share of a frame's patches that its own pair must show to be used alone."""
LONGEST_NS = 500_000_000
"""Time between two frames from which they count as separate photographs: with parallax, too much
else differs between them."""


@dataclass(frozen=True, slots=True, eq=False)
class Patches:
    """Moving patches of one frame, numbered from 1."""

    number: Array
    """int32 [h, w] at the resolution of motion detection; 0 where nothing moves."""
    box: Array
    """float64 [N, 4] px of the frame: left, top, right, bottom."""
    score: tuple[float, ...]
    """N scores in 0..1: strength of the evidence that each patch moves."""
    now: Array | None
    """bool [h, w]: pixels that this frame and the next alone show to move. A patch also covers
    where the object moves shortly before or after, and its trail. None unless requested."""


def moving_patches(
    frames: Frames, motion: Motion, side: int, fixed: Array | None = None, *, now: bool = False
) -> list[Patches]:
    """Return the independently moving patches of each frame; none for a clip of one frame.

    Args:
        frames: The clip.
        motion: Optical flow of the clip.
        side: Longer side in px at which motion is detected.
        fixed: bool [H, W]: overlays, such as logos, which are no objects; None for none.
        now: Whether to fill `Patches.now`.
    """
    count, height, width = frames.images.shape[:3]
    share = min(1.0, side / max(height, width))
    size = (max(1, round(width * share)), max(1, round(height * share)))
    nothing = np.zeros((count, size[1], size[0]), np.float32)
    found, alone = nothing, nothing > 0
    if count > 1:
        reduced = [
            _reduced(*pair, size) for pair in zip(motion.flow, motion.confidence, strict=True)
        ]
        flow, trust = np.stack([one for one, _ in reduced]), [one for _, one in reduced]
        hidden = ignored = None
        if fixed is not None:
            covered = cv2.resize(fixed.astype(np.uint8), size, interpolation=cv2.INTER_NEAREST) > 0
            hidden = cv2.resize(fixed.astype(np.float32), size, interpolation=cv2.INTER_AREA) > 0
            # Change is averaged over windows, which may contain a part of the overlay.
            ignored = grown(covered, WINDOW)
            for confidence in trust:
                confidence[ignored] = 0
        pictures = compared_pairs(frames.images, size, hidden)
        pixel = max(size) / min(max(height, width), FLOW_SIDE)
        apart_ns = np.diff(frames.pts_ns)
        pairs = [
            evidence_of_motion(
                flow[t],
                trust[t],
                *pictures[t],
                pixel,
                apart_ns[t] < LONGEST_NS,
                ignored,
            )
            for t in range(count - 1)
        ]
        # Change since the previous frame as well marks the object itself, not the area that it is
        # about to cover (three-frame differencing).
        both = [pair.change for pair in pairs]
        latest = nothing[0] > 0
        if matters(both[-1]):
            before, here = pictures[-1]
            latest = changed_since(here, before, pairs[-1], both[-1] > 1) > 1
        for t in range(1, count - 1):
            if matters(both[t]) and pairs[t - 1].camera is not None:
                before, here = pictures[t - 1]
                since = changed_since(here, before, pairs[t - 1], both[t] > 1)
                both[t] = np.minimum(both[t], since)
        strength = [np.maximum(pair.motion, one) for pair, one in zip(pairs, both, strict=True)]
        certain = np.stack([patches(one) for one in both])
        moved = np.stack([patches(one) for one in strength])
        for t in range(1, count - 2):
            if pairs[t].camera is None and pairs[t - 1].camera and pairs[t + 1].camera:
                # Nothing is known of this pair, and objects do not vanish for one frame.
                certain[t] = certain[t - 1] | certain[t + 1]
                moved[t] = moved[t - 1] | moved[t + 1]
        trusted = (np.stack(trust) >= SURE) & np.isfinite(flow[..., 0])
        found = followed(moved, certain, latest, flow, trusted)
        if now:
            alone = _alone(np.stack([patches(pair.motion) for pair in pairs]), certain, found > 0)
    scale = np.array([width, height, width, height]) / np.tile(size, 2)
    return [_counted(found[t], scale, alone[t] if now else None) for t in range(count)]


def _reduced(flow: Array, confidence: Array, size: tuple[int, int]) -> tuple[Array, Array]:
    """Return flow and confidence at a size; a vector of sparse flow covers its surroundings."""
    if np.isnan(flow[::8, ::8, 0]).mean() > 0.5 and (known := np.isfinite(flow[..., 0])).any():
        away, label = cv2.distanceTransformWithLabels(
            (~known).astype(np.uint8), cv2.DIST_L2, 3, labelType=cv2.DIST_LABEL_PIXEL
        )
        near = away <= SPARSE_REACH * max(known.shape)
        flow = masked(flow[known][label - 1], near, np.nan)
        confidence = confidence[known][label - 1] * near
    nearest = cv2.INTER_NEAREST
    return resized(flow, size, nearest), cv2.resize(confidence, size, interpolation=nearest)


def _alone(flow: Array, certain: Array, found: Array) -> Array:
    """Return the pixels that each frame's own pair shows to move, bool [T, h, w].

    Args:
        flow: bool [T-1, h, w]: patches of each pair by flow.
        certain: bool [T-1, h, w]: patches of each pair by change.
        found: bool [T, h, w]: patches of all pairs together.
    """
    # Flow has sharper boundaries; change is the fallback where flow finds nothing.
    own = np.where(flow.any(axis=(1, 2), keepdims=True), flow, certain)
    # The last frame starts no pair: reuse the result of the previous one.
    own = np.concatenate([own, own[-1:]])
    for t, moving in enumerate(found):
        # Where a pair shows only a sliver, the other pairs are more reliable.
        if np.count_nonzero(own[t] & moving) < SLIVER * np.count_nonzero(moving):
            own[t] = moving
    return own


def _counted(evidence: Array, scale: Array, now: Array | None) -> Patches:
    number, boxes = numbered(evidence > 0)
    means = [float(evidence[number == n + 1].mean()) for n in range(len(boxes))]
    return Patches(number, boxes * scale, tuple(mean / (1 + mean) for mean in means), now)
