"""Every n-th frame as a keyframe: for photographs, or if sampling has made the selection."""

from __future__ import annotations

from typing import Any

import cv2
from pydantic import Field

from pipeline.contract import Context, Frames, Keyframes, Masks, Options, Overlay, Stage
from pipeline.errors import PartNotMade
from stages.keyframe._assembly import Assembler
from stages.keyframe._candidate import CandidateFrame

__all__ = ["Config", "Model"]


class Config(Options):
    """Options of `keyframe/every`."""

    n: int = Field(1, ge=1, le=100_000, description="every n-th sampled frame is a keyframe")
    max_keyframes: int = Field(
        400, ge=2, le=10_000, description="more keyframes than this are refused"
    )


class Model(Stage[Config]):
    """Selection of every n-th frame."""

    scope = "stream"
    version = 4

    def open(self, context: Context) -> None:
        """Start with an empty stream."""
        super().open(context)
        cv2.setNumThreads(context.threads)
        self._keyframes: list[CandidateFrame] = []
        self._assembler = Assembler(self.warn)
        self._seen = 0
        self._last_index = -1

    def process(
        self, frames: Frames, masks: Masks | None = None, overlay: Overlay | None = None
    ) -> None:
        """Keep every n-th frame of the stream."""
        self._assembler.begin_clip(frames, overlay)
        for t in range(len(frames.images)):
            if frames.index[t] <= self._last_index:
                continue
            self._last_index = int(frames.index[t])
            self._seen += 1
            if (self._seen - 1) % self.config.n:
                continue
            if len(self._keyframes) == self.config.max_keyframes:
                raise PartNotMade(
                    f"every {self.config.n}. frame gives more than {self.config.max_keyframes} "
                    "keyframes: raise keyframe.n or keyframe.max_keyframes"
                )
            self._keyframes.append(self._assembler.frame(frames, t, masks).owned())

    def snapshot(self) -> dict[str, Any]:
        """Return the keyframes and the position in the stream."""
        return {
            "kept": [frame.snapshot() for frame in self._keyframes],
            **self._assembler.snapshot(),
            "seen": self._seen,
            "last_index": self._last_index,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self._keyframes = [CandidateFrame.restored(frame) for frame in state["kept"]]
        self._assembler.restore(state)
        self._seen, self._last_index = state["seen"], state["last_index"]

    def finish(self) -> Keyframes:
        """Stack the keyframes."""
        if not self._seen:
            raise PartNotMade("it has lost every clip")
        self.measure("keyframes_count", len(self._keyframes))
        return self._assembler.keyframes(self._keyframes)
