"""A segmenter that waits until the events of the clip are written, or gives up."""

import json
import time

import numpy as np

from pipeline.contract import Frames, Masks, Options, Stage
from pipeline.contract.event_feed import FEED
from pipeline.errors import PartNotMade


class Config(Options):
    seconds: float = 20.0


class Model(Stage[Config]):
    _clips = 0

    def process(self, frames: Frames) -> Masks:
        self._clips += 1
        # `action/scripted` has an event for every other clip.
        if self._clips % 2 == 0:
            self._wait_until(int(frames.pts_ns[-1]) / 1e9)
        t, h, w, _ = frames.images.shape
        return Masks(
            clip=frames.clip,
            moving=np.zeros((t, h, w), np.bool_),
            frame=np.zeros(0, np.int32),
            box=np.zeros((0, 4), np.float32),
            score=np.zeros(0, np.float32),
            label=(),
            model="segment/patient",
        )

    def _wait_until(self, end_s: float) -> None:
        assert self.context.folder is not None
        path = self.context.folder / FEED
        given_up = time.monotonic() + self.config.seconds
        while time.monotonic() < given_up:
            lines = path.read_text().splitlines() if path.exists() else []
            if any(json.loads(line)["end_s"] >= end_s for line in lines):
                return
            time.sleep(0.01)
        raise PartNotMade("the events of this clip come after it")
