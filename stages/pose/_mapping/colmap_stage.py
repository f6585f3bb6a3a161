"""Shared by all models that call COLMAP: isolated process, thread count, seed, quiet logging."""

from __future__ import annotations

from typing import ClassVar, TypeVar

import cv2

from pipeline.contract import Context, Options, Stage
from pipeline.errors import later

pycolmap = later("pycolmap")

__all__ = ["ColmapStage", "silence_colmap"]

C = TypeVar("C", bound=Options)


def silence_colmap() -> None:
    """Let COLMAP log fatal errors only, and to no file."""
    log = pycolmap.logging
    log.minloglevel = 3
    for level in (log.INFO, log.WARNING, log.ERROR):
        log.set_log_destination(level, "")


class ColmapStage(Stage[C]):
    """A stage that calls COLMAP."""

    isolated = True
    deadline_s: ClassVar[float | None] = 3600.0

    def open(self, context: Context) -> None:
        """Set the number of threads and the seed, and silence COLMAP's log."""
        super().open(context)
        cv2.setNumThreads(context.threads)
        silence_colmap()
        pycolmap.set_random_seed(context.seed)
