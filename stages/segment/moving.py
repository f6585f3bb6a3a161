"""What moves by itself, from optical flow and change: no weights, and no name for what it is.

Once the camera's motion is compensated, a static point looks the same at some depth; a point that
does so at none has moved, however wrong its flow (`_change.py`). Flow that violates the camera's
geometry adds objects that change little (`_evidence.py`). Patches are propagated by the flow, so
that an object that pauses within a clip stays masked. Where the camera's motion is uncertain
nothing is masked: photographs far apart, and near objects that rush past. Motion along the
epipolar line that depth could explain is not detected.
"""

from __future__ import annotations

import cv2
import numpy as np
from pydantic import Field

from pipeline.contract import Array, Context, Frames, Masks, Motion, Options, Overlay, Stage
from stages.segment._motion import MOVING, moving_patches
from stages.segment._patches import grown

__all__ = ["Config", "Model"]


class Config(Options):
    """Options of `segment/moving`."""

    margin: float = Field(
        0.004, ge=0, le=0.1, description="how far masks are grown, share of the longer side"
    )
    working_side: int = Field(
        320, ge=64, le=4096, description="longer side in px at which motion is judged"
    )


class Model(Stage[Config]):
    """Patches whose motion or change the camera does not explain."""

    version = 5

    def open(self, context: Context) -> None:
        """Set the number of threads."""
        super().open(context)
        cv2.setNumThreads(context.threads)

    def process(self, frames: Frames, motion: Motion, overlay: Overlay | None = None) -> Masks:
        """Mask independently moving objects; a clip of one frame has none."""
        fixed = None if overlay is None else overlay.mask
        if frames.invalid is not None:
            padding = frames.invalid.any(axis=0)
            fixed = padding if fixed is None else fixed | padding
        found = moving_patches(frames, motion, self.config.working_side, fixed)
        count, height, width = frames.images.shape[:3]
        moving = np.zeros((count, height, width), np.bool_)
        instance = np.zeros((count, height, width), np.uint16)
        for t, patches in enumerate(found):
            if not len(patches.box):
                continue
            instance[t] = _enlarged(patches.number.astype(np.uint16), width, height)
            left_out = grown(patches.number > 0, self.config.margin).astype(np.uint8)
            moving[t] = _enlarged(left_out, width, height) > 0
        frame = np.repeat(np.arange(count, dtype=np.int32), [len(p.box) for p in found])
        return Masks(
            clip=frames.clip,
            moving=moving,
            frame=frame,
            box=np.concatenate([patches.box for patches in found]).astype(np.float32),
            score=np.array([s for patches in found for s in patches.score], np.float32),
            label=(MOVING,) * len(frame),
            model="segment/moving",
            instance=instance,
        )


def _enlarged(values: Array, width: int, height: int) -> Array:
    return cv2.resize(values, (width, height), interpolation=cv2.INTER_NEAREST)
