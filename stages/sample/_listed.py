"""Samplers that select frames from the timeline, before anything is decoded."""

from __future__ import annotations

from collections.abc import Iterator
from itertools import chain
from typing import Any, TypeVar

import numpy as np
import numpy.typing as npt

from pipeline.contract import DecodedFrame, Frames, Reader, Stage, Timeline
from stages.sample._clips import (
    ClipOptions,
    SampleOptions,
    SelectedFrame,
    ShotCounter,
    clips,
    contiguous_scans,
    convert,
)
from stages.sample._cursor import CarryOver, Cursor

__all__ = ["FollowingSampler", "ListedSampler", "nearest_rows"]

C = TypeVar("C", bound=ClipOptions)
Ints = npt.NDArray[np.int64]


class ListedSampler(Stage[C]):
    """Sampler of the timeline rows returned by `choose`; only these frames are converted.

    Cuts between frames that are never decoded cannot be detected: all frames of one camera belong
    to one shot.
    """

    isolated = True
    overlap = 1

    def choose(self, timeline: Timeline) -> Ints:
        """Return the selected rows of the timeline, increasing."""
        raise NotImplementedError

    @property
    def clip_frames(self) -> int:
        """Number of frames in a clip."""
        assert isinstance(self.config, SampleOptions)
        return self.config.clip_frames

    def process(self, reader: Reader) -> Iterator[Frames]:
        """Select frames and group them into clips.

        Raises:
            SourceError: The source is a camera, which has no timeline.
        """
        timeline = reader.timeline()
        cursor = Cursor(reader, timeline.index[self.choose(timeline)])
        carry_over, carried_over = CarryOver(), list[SelectedFrame]()
        if self._restored is not None:
            carry_over = CarryOver.restored(self._restored["carry"])
            needed = [index for index, _, _ in carry_over.frames]
            again = cursor.resume(self._restored["course"], needed)
            carried_over = [
                convert(again[index], shot=shot, sharpness=sharpness)
                for index, sharpness, shot in carry_over.frames
            ]
        self._shots = ShotCounter(reader, *(self._restored or {}).get("shot", ()))
        self._cursor, self._carry_over = cursor, carry_over
        return self._clips(reader, chain(carried_over, self._take(cursor)), carry_over)

    def snapshot(self) -> dict[str, Any] | None:
        """Return the state between two clips; None for a camera."""
        cursor = self._cursor and self._cursor.snapshot()
        if cursor is None or self._shots is None:
            return None
        return {
            "course": cursor,
            "carry": self._carry_over.snapshot(),
            "shot": (self._shots.shot, self._shots.part),
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Restore a snapshot: `process` yields the clips after it."""
        self._restored = state

    _cursor: Cursor | None = None
    _carry_over = CarryOver()
    _shots: ShotCounter | None = None
    _restored: dict[str, Any] | None = None

    def _clips(
        self, reader: Reader, selected: Iterator[SelectedFrame], carry_over: CarryOver | None = None
    ) -> Iterator[Frames]:
        return clips(
            reader,
            selected,
            frames=self.clip_frames,
            overlap=self.overlap,
            seconds=self.config.clip_s,
            carry_over=carry_over,
        )

    def _take(self, cursor: Cursor) -> Iterator[SelectedFrame]:
        assert self._shots is not None
        for frame in cursor:
            yield convert(frame, shot=self._shots.number(frame))
            self.progress(cursor.done, cursor.total)


class FollowingSampler(ListedSampler[C]):
    """Sampler that can also select from a camera's frames as they arrive, by `follow`."""

    def follow(self, frames: Iterator[DecodedFrame]) -> Iterator[DecodedFrame]:
        """Yield the frames that `choose` would select if these were all; buffer at most one."""
        raise NotImplementedError

    def process(self, reader: Reader) -> Iterator[Frames]:
        """Select frames and group them into clips."""
        if reader.probe.kind != "camera":
            return super().process(reader)
        return self._from_camera(reader)

    def _from_camera(self, reader: Reader) -> Iterator[Frames]:
        shots = ShotCounter(reader)
        for frames in contiguous_scans(reader):
            shots.after_gap()
            selected = (convert(one, shot=shots.number(one)) for one in self.follow(frames))
            yield from self._clips(reader, selected)


def nearest_rows(times_ns: npt.NDArray[Any], pts_ns: Ints) -> Ints:
    """Return the rows nearest to the given increasing times, without duplicates."""
    after = np.clip(np.searchsorted(pts_ns, times_ns), 1, max(len(pts_ns) - 1, 1))
    if len(pts_ns) == 1:
        return np.zeros(1, dtype=np.int64)
    before = after - 1
    closer = times_ns - pts_ns[before] <= pts_ns[after] - times_ns
    return np.unique(np.where(closer, before, after))
