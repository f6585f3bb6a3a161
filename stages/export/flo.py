"""`flow/*.flo`: every flow field in Middlebury's format, named by the first frame's number."""

from __future__ import annotations

import shutil
from pathlib import Path
from typing import Any, ClassVar, Literal

import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.atomic import disk_errors, link_or_copy
from pipeline.contract import Context, Frames, Motion, Options, Stage
from stages.export._publish import publish_folder
from stages.export._scratch import Scratch

__all__ = ["Config", "Model", "write_flo"]

MAGIC = np.float32(202021.25)
"""Magic number, which reads `PIEH` in little-endian files. Source: Middlebury's `flowIO.cpp`."""

UNKNOWN = np.float32(1.666666752e9)
"""Middlebury's value for unknown flow; readers treat any component above 1e9 as unknown."""


class Config(Options):
    """Selection of frame pairs."""

    every: int = Field(1, ge=1, description="write each n-th pair of frames")


class Model(Stage[Config]):
    """Writes each pair of frames once."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def open(self, context: Context) -> None:
        """Start without output."""
        super().open(context)
        assert context.folder is not None, "exporters are opened with a run folder"
        self._final = context.folder / "flow"
        self._scratch = Scratch(self)
        self._last_ns = -1
        self._pairs = 0

    def process(self, frames: Frames, motion: Motion) -> None:
        """Write the pairs of a clip that no earlier clip contained."""
        with disk_errors(self._final):
            folder = self._scratch.folder()
            if self._last_ns < 0:
                # Left by a run that stopped during its first clip.
                shutil.rmtree(folder / "fields", ignore_errors=True)
            (folder / "fields").mkdir(exist_ok=True)
            for t in np.flatnonzero(frames.pts_ns[:-1] > self._last_ns):
                if self._pairs % self.config.every == 0:
                    name = f"{int(frames.index[t]):06d}.flo"
                    write_flo(folder / "fields" / name, motion.flow[t])
                self._pairs += 1
                self._last_ns = int(frames.pts_ns[t])

    def finish(self) -> None:
        """Publish the fields; the scratch copies stay, so that this step can be repeated."""
        if self._last_ns >= 0:
            with publish_folder(self, "flow", "flow fields") as folder:
                for field in (self._scratch.folder() / "fields").iterdir():
                    link_or_copy(field, folder / field.name)

    def snapshot(self) -> dict[str, Any] | None:
        """Return the position in the stream; the fields are in the scratch folder."""
        if not self._scratch.lasts:
            return None
        return {"last_ns": self._last_ns, "pairs": self._pairs}

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot; fields written after it are written again, identically."""
        self._last_ns, self._pairs = state["last_ns"], state["pairs"]

    def close(self) -> None:
        """Remove temporary files."""
        if hasattr(self, "_scratch"):
            self._scratch.close()


def write_flo(path: Path, flow: npt.NDArray[np.float32]) -> None:
    """Write flow [H, W, 2]; non-finite values become Middlebury's unknown."""
    height, width = flow.shape[:2]
    known = np.isfinite(flow).all(axis=-1, keepdims=True)
    # An existing file may be a hard link to a published one, which must not change.
    path.unlink(missing_ok=True)
    with path.open("wb") as file:
        # Unlike `write`, `tofile` does not report a full disk.
        file.write(MAGIC.astype("<f4").tobytes())
        file.write(np.array([width, height], dtype="<i4").tobytes())
        file.write(np.where(known, flow, UNKNOWN).astype("<f4").data)
