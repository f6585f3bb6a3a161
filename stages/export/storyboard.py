"""`storyboard.jpg` and `storyboard.vtt`: the video at a glance, and a player's scrub preview."""

from __future__ import annotations

import math
from collections.abc import Iterator
from typing import Any, ClassVar, Literal

import cv2
import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import Context, Frames, Options, Stage
from stages.export._publish import publish
from stages.export._scratch import Scratch, Spool
from stages.export._vtt import timestamp

__all__ = ["Config", "Model"]


class Config(Options):
    """Number and size of the images."""

    pictures: int = Field(24, ge=2, le=400, description="at most twice as many are kept")
    width: int = Field(240, ge=32, le=1024, description="width of one picture, px")
    quality: int = Field(82, ge=1, le=100, description="JPEG quality")


class Model(Stage[Config]):
    """Keeps images at regular intervals, on disk; the interval doubles when there are too many."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def open(self, context: Context) -> None:
        """Start without images."""
        super().open(context)
        assert context.folder is not None, "exporters are opened with a run folder"
        self._scratch = Scratch(self)
        self._spool = Spool(self._scratch, "pictures", context.folder / "storyboard.jpg")
        self._pictures: list[tuple[int, int]] = []
        """Time of each image, ns, and where it begins in the spool."""
        self._size: tuple[int, int] | None = None
        """Width and height of all images, px."""
        self._step_ns = 0
        self._last_ns = -1

    def process(self, frames: Frames) -> None:
        """Keep the frames that start a new interval."""
        for t in np.flatnonzero(frames.pts_ns > self._last_ns):
            pts_ns = int(frames.pts_ns[t])
            self._last_ns = pts_ns
            if self._pictures and pts_ns < self._pictures[-1][0] + self._step_ns:
                continue
            self._pictures.append((pts_ns, self._spool.length))
            self._spool.append(self._small(frames.images[t]).tobytes())
            if len(self._pictures) >= 2 * self.config.pictures:
                span_ns = self._pictures[-1][0] - self._pictures[0][0]
                self._step_ns = max(2 * self._step_ns, span_ns // self.config.pictures)
                self._thin()

    def _thin(self) -> None:
        kept = self._pictures[:1]
        for picture in self._pictures[1:]:
            if picture[0] >= kept[-1][0] + self._step_ns:
                kept.append(picture)
        self._pictures = kept

    def _small(self, image: npt.NDArray[np.uint8]) -> npt.NDArray[Any]:
        if self._size is None:
            width = self.config.width
            self._size = width, max(1, round(width * image.shape[0] / image.shape[1]))
        return cv2.resize(image, self._size, interpolation=cv2.INTER_AREA)

    def _read(self, width: int, height: int) -> Iterator[tuple[int, npt.NDArray[np.uint8]]]:
        with self._spool.reading() as file:
            for pts_ns, start in self._pictures:
                file.seek(start)
                data = file.read(height * width * 3)
                yield pts_ns, np.frombuffer(data, np.uint8).reshape(height, width, 3)

    def snapshot(self) -> dict[str, Any] | None:
        """Return the times of the images; they are in the scratch folder."""
        if not self._scratch.lasts:
            return None
        return {
            "spool": self._spool.length,
            "pictures": [list(picture) for picture in self._pictures],
            "size": self._size and list(self._size),
            "step_ns": self._step_ns,
            "last_ns": self._last_ns,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._spool.restore(state["spool"])
        self._pictures = [(pts_ns, start) for pts_ns, start in state["pictures"]]
        self._size = state["size"] and tuple(state["size"])
        self._step_ns, self._last_ns = state["step_ns"], state["last_ns"]

    def close(self) -> None:
        """Close the spool."""
        if hasattr(self, "_spool"):
            self._spool.close()
            self._scratch.close()

    def finish(self) -> None:
        """Write the sheet and the time and position of each image; without frames, nothing."""
        if self._size is None:
            return
        width, height = self._size
        columns = math.ceil(math.sqrt(len(self._pictures)))
        rows = math.ceil(len(self._pictures) / columns)
        sheet = np.zeros((rows * height, columns * width, 3), dtype=np.uint8)
        cues = ["WEBVTT\n"]
        ends = [pts_ns for pts_ns, _ in self._pictures[1:]] + [self._last_ns]
        for n, (pts_ns, picture) in enumerate(self._read(width, height)):
            y, x = n // columns * height, n % columns * width
            sheet[y : y + height, x : x + width] = picture
            start, end = pts_ns // 1_000_000, max(ends[n], pts_ns + 1_000_000) // 1_000_000
            cues.append(
                f"{timestamp(start)} --> {timestamp(end)}\n"
                f"storyboard.jpg#xywh={x},{y},{width},{height}\n"
            )
        quality = [cv2.IMWRITE_JPEG_QUALITY, self.config.quality]
        encoded = cv2.imencode(".jpg", cv2.cvtColor(sheet, cv2.COLOR_RGB2BGR), quality)[1]
        with publish(self, "storyboard.jpg", "storyboard") as path:
            path.write_bytes(encoded.tobytes())
        with publish(self, "storyboard.vtt", "storyboard times") as path:
            path.write_text("\n".join(cues), encoding="utf-8")
