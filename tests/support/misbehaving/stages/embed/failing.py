"""A stage that warns about its first clips, and then gives up."""

from pipeline.contract import Embeddings, Frames, Options, Stage
from pipeline.errors import PartNotMade


class Config(Options):
    pass


class Model(Stage[Config]):
    scope = "stream"
    _clips = 0

    def process(self, frames: Frames) -> Embeddings | None:
        self._clips += 1
        if self._clips > 3:
            raise PartNotMade("it has given up")
        self.warn(f"it has doubts about frame {frames.index[0]}")
        return None
