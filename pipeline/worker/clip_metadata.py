"""Everything of a clip except its pixels: enough to decode the same clip again."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass, fields
from typing import Any

import numpy as np

from pipeline.contract import Array, Frames, stack_known

__all__ = ["ClipMetadata"]

PIXELS = ("images", "depth", "right", "invalid", "adjacent")
"""Fields of `Frames` that are decoded again; every other field is metadata."""


@dataclass(frozen=True)
class ClipMetadata:
    """A clip without its pixels, as JSON-compatible values.

    The journal stores `values`; the fields are derived from `Frames`.
    """

    values: dict[str, Any]

    @classmethod
    def of(cls, clip: Frames) -> ClipMetadata:
        """Return the metadata of a clip."""
        values: dict[str, Any] = {}
        for part in fields(clip):
            if part.name not in PIXELS:
                value = getattr(clip, part.name)
                values[part.name] = value.tolist() if isinstance(value, np.ndarray) else value
        return cls(values)

    @property
    def name(self) -> str:
        """Name of the clip."""
        return self.values["clip"]

    @property
    def index(self) -> list[int]:
        """Indices of the frames in the source."""
        return [int(i) for i in self.values["index"]]

    @property
    def adjacent_index(self) -> list[list[int]]:
        """Indices in the source of the two frames around each one; empty if the clip has none."""
        if self.values.get("adjacent_ns") is None:
            return []
        side = np.sign(np.array(self.values["adjacent_ns"]).T - self.values["pts_ns"])
        return (self.index + side).T.tolist()

    @property
    def frame_count(self) -> int:
        """Number of frames."""
        return len(self.values["pts_ns"])

    @property
    def end_s(self) -> float:
        """Timestamp of the last frame, in seconds."""
        return self.values["pts_ns"][-1] / 1e9

    @property
    def duration_s(self) -> float:
        """Time from the first frame to the last, in seconds."""
        return self.end_s - self.values["pts_ns"][0] / 1e9

    def with_pixels(
        self,
        images: Sequence[Array],
        depth: Sequence[Array | None],
        right: Sequence[Array | None],
        invalid: Sequence[Array | None],
        previews: Mapping[int, Array] | None = None,
    ) -> Frames:
        """Return the clip, given its decoded frames.

        Args:
            images: RGB of each frame, uint8 [H, W, 3].
            depth: Sensor depth of each frame, or None.
            right: Right view of each frame, or None.
            invalid: Pixels of each frame that hold no image, or None.
            previews: Luma of each frame in `adjacent_index`, uint8 [h, w].
        """
        given = dict(self.values, names=tuple(self.values.get("names", ())))
        for name, (dtype, _) in Frames.SPEC.items():
            if given.get(name) is not None:
                given[name] = np.array(given[name], dtype)
        if previews:
            given["adjacent"] = np.array(
                [[previews[i] for i in two] for two in self.adjacent_index]
            )
        return Frames(
            images=np.stack(images),
            depth=_stacked(depth),
            right=_stacked(right),
            invalid=stack_known(invalid, missing=False),
            **given,
        )


def _stacked(parts: Sequence[Array | None]) -> Array | None:
    """Stack the arrays of all frames; None if any frame has none."""
    present = [part for part in parts if part is not None]
    return np.stack(present) if len(present) == len(parts) else None
