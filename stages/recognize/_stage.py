"""Common part of the recognition models: clips to windows, and windows to scores."""

from __future__ import annotations

from abc import abstractmethod
from collections.abc import Sequence
from itertools import compress
from typing import Any, TypeVar

import numpy as np
import numpy.typing as npt

from pipeline.contract import Array, Context, Frames, Scores
from stages._networks.batching import Batches
from stages._networks.learned_stage import LearnedStage
from stages.recognize._windows import Window, WindowOptions, crops, windows

__all__ = ["Recognizer"]

GPU_BATCH = 8

C = TypeVar("C", bound=WindowOptions)


class Recognizer(LearnedStage[C]):
    """A network that scores windows of a clip.

    It is clip-scoped: any worker may process any clip, and `action` converts the scores to events.
    """

    instead = "recognize.model=none"
    option = "recognize.checkpoint"

    def open(self, context: Context) -> None:
        """Set the batch size."""
        super().open(context)
        self._checkpoint = self.weights[0]
        default = GPU_BATCH if self.device == "cuda" else 1
        self._batches: Batches[list[Any]] = Batches(
            self.config.batch or default,
            "windows",
            "take a smaller checkpoint, or recognize.device=cpu",
            self.warn,
        )
        self._frames = 0
        self._warned = False

    def score_clip(self, frames: Frames, labels: tuple[str, ...]) -> Scores | None:
        """Return the scores of a clip's windows; None if none of them is finite.

        A single frame has no windows. Its scores are passed on nevertheless, since it may end the
        shot of a camera, and `action` then reports what is still open.
        """
        if len(frames.pts_ns) < 2:
            return self._scores(frames, [], np.zeros((0, len(labels)), np.float32), labels)
        if len(frames.pts_ns) < self._frames and not self._warned:
            self._warned = True
            self.warn(
                f"{self._checkpoint.id} looks at {self._frames} frames, and the clip "
                f"{frames.clip} has {len(frames.pts_ns)}: some count twice; "
                f"sample.clip_frames={self._frames} gives it more"
            )
        config = self.config
        chosen = windows(frames, self._frames, config.stride, config.views)
        parts = [crops(frames.images[window.frames], config.crops) for window in chosen]
        flat = [part for several in parts for part in several]
        score = np.concatenate(self._batches.attempt(lambda size: self._in_batches(flat, size)))
        score = score.reshape(len(chosen), config.crops, -1).mean(axis=1)
        known = np.isfinite(score).all(axis=1)
        if not known.all():
            self.lost(
                f"actions of clip {frames.clip}",
                f"{self._checkpoint.id} gave scores that are no numbers; "
                "its weights may be damaged",
            )
        if not known.any():
            return None
        return self._scores(frames, list(compress(chosen, known)), score[known], labels)

    def _scores(
        self, frames: Frames, chosen: list[Window], score: Array, labels: tuple[str, ...]
    ) -> Scores:
        return Scores(
            clip=frames.clip,
            shot=frames.shot,
            start_ns=np.array([w.start_ns for w in chosen], np.int64),
            end_ns=np.array([w.end_ns for w in chosen], np.int64),
            score=np.ascontiguousarray(score, np.float32),
            label=labels,
            model=self._checkpoint.id,
        )

    def _in_batches(self, videos: Sequence[npt.NDArray[np.uint8]], size: int) -> list[Any]:
        return [self.score_windows(videos[at : at + size]) for at in range(0, len(videos), size)]

    @abstractmethod
    def score_windows(self, videos: Sequence[npt.NDArray[np.uint8]]) -> npt.NDArray[np.float32]:
        """Return the scores [N, labels] of N windows, each uint8 [frames, H, W, 3]."""
