"""Cameras in a row, while there are more and more of them."""

from dataclasses import replace
from typing import Any

import numpy as np
from stages.flow.accident import befall

from pipeline.contract import Keyframes, Views
from pipeline.errors import PartNotMade
from stages.pose import scripted


class Config(scripted.Config):
    counts: bool = False
    """Whether the result depends on all states of the place, and on their order."""
    least: int = 0
    """Number of keyframes from which there is a place."""
    archived: tuple[int, ...] = ()
    """Numbers of keyframes with which a state is `archived`."""
    leaves: tuple[int, ...] = ()
    """Numbers of keyframes after which all views get other indices, as those of another place."""
    leaves_at_end: bool = False
    """Whether the finished place has other ones too."""
    drops_first: int = 0
    """Number of keyframes after which the first one counts as dropped; 0: never."""
    returns: bool = False
    """Whether the finished place has the indices of the first again."""
    accident: str = ""
    """What happens with every state of the place, except for the last."""
    warns: bool = False
    """Whether it warns of the finished place."""
    finishes: bool = True
    """Whether there is a place when the stream has ended."""


class Model(scripted.Model):
    grows = True
    config: Config
    _states = 0

    def process(self, keyframes: Keyframes) -> tuple[Views, ...]:
        if len(keyframes.index) < self.config.least:
            raise PartNotMade("not yet")
        if not (keyframes.growing or self.config.finishes):
            raise PartNotMade("rejected")
        if keyframes.growing:
            if self.config.accident:
                befall(self.config.accident)
            self._states = 3 * self._states + len(keyframes.index)
        elif self.config.warns:
            self.warn("finished")
        moved = np.float32(self._states % 1009 if self.config.counts else 0)
        archived = keyframes.growing and len(keyframes.index) in self.config.archived
        place = 1000 * sum(count < len(keyframes.index) for count in self.config.leaves)
        place += 1000 * (self.config.leaves_at_end and not keyframes.growing)
        place *= keyframes.growing or not self.config.returns
        dropped_before = int(0 < self.config.drops_first < len(keyframes.index))
        return tuple(
            replace(
                views,
                points=views.points + moved,
                index=views.index + place,
                archived=archived,
                dropped_before=dropped_before,
            )
            for views in super().process(keyframes)
        )

    def snapshot(self) -> Any:
        return {"states": self._states}

    def restore(self, state: Any) -> None:
        self._states = state["states"]
