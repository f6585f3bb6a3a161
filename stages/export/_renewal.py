"""When a file is written again while the stream runs."""

from __future__ import annotations

import math
import time
from collections.abc import Generator
from contextlib import contextmanager

__all__ = ["Renewal"]

WRITING_PAUSE = 50
"""Minimum pause between two writes, as a multiple of the last write's duration: 2 % of the time."""


class Renewal:
    """Limits how often a growing file is written again.

    Args:
        every_s: Shortest time between two writes.
        at_once: Whether the first write is due immediately.
    """

    def __init__(self, every_s: float, *, at_once: bool = False) -> None:
        self._every_s = every_s
        self._written_at = -math.inf if at_once else time.monotonic()
        self._write_s = 0.0

    @property
    def due(self) -> bool:
        """Whether the file may be written again."""
        return not self.remaining_s

    @property
    def remaining_s(self) -> float:
        """Time until the file may be written again, s."""
        pause_s = max(self._every_s, WRITING_PAUSE * self._write_s)
        return max(0.0, self._written_at + pause_s - time.monotonic())

    @contextmanager
    def writing(self) -> Generator[None]:
        """Measure a write, in CPU time: on a busy machine, it takes longer."""
        start = time.thread_time()
        yield
        self._written_at = time.monotonic()
        self._write_s = time.thread_time() - start
