"""Detection of what is fixed to the image, from the video itself: it stays while the scene moves.

This includes logos, clocks and subtitles, black bars, a vignette, the hood of a car or the frame of
a drone. At every step of the scene, the gradients of a downscaled frame are accumulated: those of
the scene average out, those of an overlay remain (`_evidence.py`). Areas enclosed by fixed edges
are included, and so are areas that stay black beside a lit scene (`_regions.py`). A static camera
makes no steps, so nothing is ever masked.
"""

from __future__ import annotations

from typing import Any, ClassVar, Literal

import cv2
import numpy as np
from pydantic import Field

from pipeline.contract import Array, Context, Frames, Motion, Options, Overlay, Stage
from stages.overlay._evidence import Details, Evidence
from stages.overlay._regions import fixed_pixels
from stages.overlay._steps import STEP, SceneStep, scene_motion

__all__ = ["Config", "Model"]

WORKING_SIDE = 320
"""Longer side of the downscaled frames that are compared, px."""
SPARSE = 2
"""Minimum number of frame pairs in a step once there is much evidence: a fast camera would
otherwise make one at every frame, for little news."""


class Config(Options):
    """Options of `overlay/fixed`."""

    margin: float = Field(
        0.008, ge=0, le=0.1, description="how far masks are grown, share of the longer side"
    )


class Model(Stage[Config]):
    """Detector of what does not move with the scene; the mask of a shot grows over time."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"
    version: ClassVar[int] = 3

    def open(self, context: Context) -> None:
        """Start without evidence."""
        super().open(context)
        cv2.setNumThreads(context.threads)
        self._shot = -1
        self._last_index = -1
        self._evidence: Evidence | None = None
        self._step: SceneStep | None = None
        self._mask = np.zeros((0, 0), np.bool_)
        self._black = self._mask
        """The pixels of the mask that were black when they were added."""
        self._largest = 0.0

    def process(self, frames: Frames, motion: Motion) -> Overlay:
        """Return the pixels fixed to the image, as known at the end of the clip."""
        count, height, width = frames.images.shape[:3]
        scale = min(1.0, WORKING_SIDE / max(height, width))
        size = max(1, round(width * scale)), max(1, round(height * scale))
        evidence = self._evidence
        if evidence is None or evidence.steps.shape != size[::-1]:
            evidence = self._evidence = Evidence.none(size[1], size[0])
            self._mask = self._black = np.zeros(size[::-1], np.bool_)
            self._step = None
        news = False
        for t in range(count):
            if frames.index[t] <= self._last_index:
                continue
            details: Details | None = None
            if frames.shot != self._shot:
                details = Details.of(frames.images[t], size)
                self._mask = evidence.cut(self._mask, details)
                self._shot = frames.shot
            elif self._step is not None and t and frames.index[t - 1] == self._last_index:
                step = self._step
                step.follow(motion.flow[t - 1], motion.confidence[t - 1], scale)
                length = step.length()
                if length >= STEP * max(size) and step.pairs >= (
                    SPARSE if evidence.complete else 1
                ):
                    details = Details.of(frames.images[t], size)
                    moved = scene_motion(step, length)
                    evidence.step(moved is not None)
                    if moved is not None:
                        evidence.add(details, moved, length)
                    news = True
                elif step.stale:
                    details = Details.of(frames.images[t], size)
            else:
                details = Details.of(frames.images[t], size)
            if details is not None:
                self._step = SceneStep.begin(details.strength, self._mask)
            self._last_index = int(frames.index[t])
        if news and evidence.camera_moves:
            # Snapshots refer to the mask: it is never modified in place.
            new = fixed_pixels(evidence) & ~self._mask
            self._black = (self._black & self._mask) | (new & evidence.black)
            self._mask = self._mask | new
        elif news:
            self._mask = np.zeros_like(self._mask)
        if (self._black & self._mask).any():
            # A night sky above a lit street looks like a bar, until dawn.
            self._mask = evidence.without_lit(self._mask, self._black, frames.images)
        return Overlay(clip=frames.clip, mask=self._enlarged(width, height, frames.invalid))

    def snapshot(self) -> dict[str, Any]:
        """Return the state as plain data."""
        self._mask.flags.writeable = self._black.flags.writeable = False
        state: dict[str, Any] = {
            "shot": self._shot,
            "last_index": self._last_index,
            "mask": self._mask,
            "black": self._black,
            "largest": self._largest,
        }
        for name in ("evidence", "step"):
            part: Evidence | SceneStep | None = getattr(self, f"_{name}")
            if part is not None:
                state[name] = part.snapshot()
        return state

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self._shot, self._last_index = state["shot"], state["last_index"]
        self._mask, self._black, self._largest = state["mask"], state["black"], state["largest"]
        self._evidence = Evidence.restored(state["evidence"]) if "evidence" in state else None
        self._step = SceneStep.restored(state["step"]) if "step" in state else None

    def _enlarged(self, width: int, height: int, invalid: Array | None) -> Array | None:
        side = 2 * round(self.config.margin * max(self._mask.shape)) + 1
        fixed = self._mask
        if invalid is not None:
            # The padding around a picture of another shape is known, and its edge is no overlay.
            small = cv2.resize(invalid.all(axis=0).astype(np.uint8), fixed.shape[::-1])
            fixed = fixed & (cv2.dilate(small, np.ones((3 * side, 3 * side), np.uint8)) == 0)
        if not fixed.any():
            return None
        grown = cv2.dilate(fixed.astype(np.uint8), np.ones((side, side), np.uint8))
        mask = cv2.resize(grown, (width, height), interpolation=cv2.INTER_NEAREST) > 0
        self._largest = max(self._largest, float(mask.mean()))
        return mask

    def finish(self) -> None:
        """Report the largest share of the image that was masked."""
        if self._largest:
            self.measure("fixed_share", self._largest)
            self.warn(
                f"masked {100 * self._largest:.2g} % of the picture: fixed to the camera, such as "
                "a logo, bars or a bonnet; overlay.model=none keeps it"
            )
