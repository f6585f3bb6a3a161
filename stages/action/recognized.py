"""Events out of what a recognizer sees alone, for chains without optical flow."""

from __future__ import annotations

from typing import Any

from pipeline.contract import Actions, Frames, Scores, Stage
from stages.action._recognized import Recognized, RecognizedOptions
from stages.action._rows import actions_of, recognized_rows

__all__ = ["Config", "Model"]


class Config(RecognizedOptions):
    """Options of `action/recognized`."""


class Model(Stage[Config]):
    """Segments of the labels of `recognize` (kind `action`), without camera labels."""

    scope = "stream"

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._recognized = Recognized(config)

    def process(self, scores: Scores, frames: Frames | None = None) -> Actions | None:
        """Process the scores of the next clip and return the segments that become final."""
        segments = self._recognized.push(scores)
        if frames is not None and frames.ends_shot:
            segments += self._recognized.flush()
        return actions_of(recognized_rows(segments))

    def finish(self) -> Actions | None:
        """Return the remaining segments."""
        return actions_of(recognized_rows(self._recognized.flush()))

    def snapshot(self) -> Any:
        """Return the open and undecided segments."""
        return self._recognized.snapshot()

    def restore(self, state: Any) -> None:
        """Resume from a snapshot."""
        self._recognized.restore(state)
