"""`preview.jpg`: the newest picture, for a look at a camera while it runs."""

from __future__ import annotations

import math
import time
from typing import Any, ClassVar, Literal

import cv2
import numpy as np
from PIL import Image
from pydantic import Field

from pipeline.contract import Context, Frames, Options, Stage
from stages.export._publish import publish

__all__ = ["Config", "Model"]


class Config(Options):
    """Size of the picture, and how often it is renewed."""

    width: int = Field(640, ge=32, le=4096, description="width of the picture, px; never enlarged")
    quality: int = Field(80, ge=1, le=100, description="JPEG quality")
    every_s: float = Field(1.0, ge=0, le=3600, description="shortest time between two renewals, s")


class Model(Stage[Config]):
    """Replaces the picture while the stream runs; its JPEG comment is its time in the source."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def open(self, context: Context) -> None:
        """Start without a picture."""
        super().open(context)
        self._picture: Any = None
        self._pts_ns = -1
        self._written_at = -math.inf

    def process(self, frames: Frames) -> None:
        """Take the last frame of the clip."""
        image = frames.images[-1]
        height, width = image.shape[:2]
        if width > self.config.width:
            size = (self.config.width, max(1, round(self.config.width * height / width)))
            image = cv2.resize(image, size, interpolation=cv2.INTER_AREA)
        else:
            # A view would keep the whole clip in memory.
            image = image.copy()
        image.flags.writeable = False
        self._picture, self._pts_ns = image, int(frames.pts_ns[-1])
        if time.monotonic() - self._written_at >= self.config.every_s:
            # The next clip would wait for the disk, which may be busy with a cloud or splats.
            self._write(flush=False)

    def snapshot(self) -> dict[str, Any]:
        """Return the picture and its time."""
        return {"picture": self._picture, "pts_ns": self._pts_ns}

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._picture, self._pts_ns = state["picture"], state["pts_ns"]

    def finish(self) -> None:
        """Write the last picture; without frames, nothing."""
        if self._picture is not None:
            self._write(flush=True)

    def _write(self, *, flush: bool) -> None:
        comment = f"{self._pts_ns / 1e9:.1f} s"
        with publish(self, "preview.jpg", "newest picture", flush=flush) as path:
            picture = Image.fromarray(np.ascontiguousarray(self._picture))
            picture.save(path, "JPEG", quality=self.config.quality, comment=comment)
        self._written_at = time.monotonic()
