"""Dense two-image flow over the neighboring frames of a clip, forward and backward."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import Frames, Motion, Options
from stages._geometry.flicker import without_flicker
from stages._geometry.vector_fields import scaled
from stages.flow._consistency import confidence

__all__ = ["SMALLEST_PX", "FlowOptions", "dense_motion", "lumas", "scale_flow", "working_size"]

GrayArray = npt.NDArray[Any]
FloatArray = npt.NDArray[Any]

SMALLEST_PX = 12
"""Shortest side for flow: smaller frames have nothing to match (and OpenCV's DIS rejects them)."""
NARROWEST = 16
"""Aspect ratio above which frames are padded by their border. DIS halves the image until the long
side is about 20 px; a short side under 1/32 of the long one would vanish."""
PADDED_PX = 32
"""Side up to which frames are padded as well: DIS crashes on wide images that are lower."""


class FlowOptions(Options):
    """Options of all flow models."""

    working_side: int = Field(
        640,
        ge=32,
        le=4096,
        description="longest side in px at which flow is computed; larger frames are reduced",
    )


def working_size(width: int, height: int, working_side: int) -> tuple[int, int]:
    """Return the width and height in px at which flow is computed."""
    scale = min(1.0, working_side / max(height, width))
    return max(round(width * scale), 1), max(round(height * scale), 1)


def lumas(frames: Frames, working_side: int) -> list[GrayArray]:
    """Return the luma of each frame, uint8 [h, w] with a longest side up to `working_side`."""
    h, w = frames.images.shape[1:3]
    size = working_size(w, h, working_side)
    gray = (cv2.cvtColor(image, cv2.COLOR_RGB2GRAY) for image in frames.images)
    if size == (w, h):
        return list(gray)
    return [cv2.resize(image, size, interpolation=cv2.INTER_AREA) for image in gray]


def dense_motion(
    frames: Frames,
    working_side: int,
    flow_between: Callable[[GrayArray, GrayArray], FloatArray],
) -> Motion:
    """Return the flow of every pair, computed on lumas of up to `working_side` and scaled up.

    Frames with a side under `SMALLEST_PX` at the working size get zero flow with zero confidence,
    and so does the padding around a picture of another shape.

    Args:
        frames: A clip.
        working_side: Longest side in px at which flow is computed.
        flow_between: Returns the flow from the first luma to the second, float32 [h, w, 2] px.
    """
    count, h, w = len(frames.images) - 1, *frames.images.shape[1:3]
    flow = np.zeros((max(count, 0), h, w, 2), np.float32)
    trust = np.zeros((max(count, 0), h, w), np.float32)
    gray = lumas(frames, working_side)
    box = _inside_padding(frames, gray[0].shape)
    if min(gray[0][box].shape) >= SMALLEST_PX:
        for t in range(count):
            first, second = (np.ascontiguousarray(one[box]) for one in gray[t : t + 2])
            forward, weight = _both_ways(first, second, flow_between)
            if first.shape != gray[0].shape:
                forward, weight = (_placed(one, box, gray[0].shape) for one in (forward, weight))
            scale_flow(forward, weight, flow[t], trust[t])
    return Motion(clip=frames.clip, flow=flow, confidence=trust)


def _inside_padding(frames: Frames, shape: tuple[int, ...]) -> tuple[slice, slice]:
    """Return the rows and columns of lumas of a shape that hold the pictures of a clip.

    The edge of the padding stays in place, and would slow down the flow beside it.
    """
    if frames.invalid is None:
        return slice(None), slice(None)
    padding = frames.invalid.all(axis=0).astype(np.float32)
    inside = cv2.resize(padding, shape[::-1], interpolation=cv2.INTER_AREA) == 0
    left, top, width, height = cv2.boundingRect(inside.astype(np.uint8))
    return slice(top, top + height), slice(left, left + width)


def _placed(part: FloatArray, box: tuple[slice, slice], shape: tuple[int, ...]) -> FloatArray:
    whole = np.zeros((*shape, *part.shape[2:]), part.dtype)
    whole[box] = part
    return whole


def _both_ways(
    first: GrayArray, second: GrayArray, flow_between: Callable[[GrayArray, GrayArray], FloatArray]
) -> tuple[FloatArray, FloatArray]:
    h, w = first.shape
    first, second = without_flicker(first, second)
    shortest = max(PADDED_PX, -(-max(h, w) // NARROWEST))
    if min(h, w) < shortest:
        more = (0, max(shortest - h, 0), 0, max(shortest - w, 0))
        first = cv2.copyMakeBorder(first, *more, cv2.BORDER_REPLICATE)
        second = cv2.copyMakeBorder(second, *more, cv2.BORDER_REPLICATE)
    forward = flow_between(first, second)[:h, :w]
    backward = flow_between(second, first)[:h, :w]
    return forward, confidence(forward, backward)


def scale_flow(flow: FloatArray, trust: FloatArray, out: FloatArray, out_trust: FloatArray) -> None:
    """Resize a flow [h, w, 2] px and its confidence [h, w] into float32 arrays of another size."""
    (h, w), (height, width) = trust.shape, out_trust.shape
    flow = scaled(flow, width / w, height / h)
    # OpenCV ignores a destination of another dtype.
    assert flow.dtype == trust.dtype == out.dtype == out_trust.dtype
    cv2.resize(flow, (width, height), out, interpolation=cv2.INTER_LINEAR)
    cv2.resize(trust, (width, height), out_trust, interpolation=cv2.INTER_LINEAR)
