"""Selection of sharp frames by image motion, never across a cut: the default.

Every frame is decoded once and examined as a small luma preview; only selected frames are
converted. A frame is selected when the image has moved by `motion` of its width since the last
selected one, or after `1 / min_fps`. Memory is bounded by a few frames.

Photographs may be any time apart: only motion counts between them, and there are no cuts. If there
are few, all are selected.

Clips of a video also hold previews of the frames around the selected ones, for its rolling shutter.
These show how a rolling shutter has bent them.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from itertools import chain
from typing import Any, Self

import cv2
from pydantic import Field, model_validator

from pipeline.contract import Context, DecodedFrame, Frames, Reader, Stage
from stages.sample._clips import (
    SampleOptions,
    SelectedFrame,
    clips,
    contiguous_scans,
    convert,
    sharpness_of,
)
from stages.sample._cursor import CarryOver, Cursor
from stages.sample._exposure_times import TIMES, sensor_period_ns
from stages.sample._shot_detection import (
    Preview,
    PreviewFlow,
    ShotDetector,
    detect_shots,
    preview_frames,
    with_shot,
)

__all__ = ["Config", "Model"]

SHARPER = 1.15
"""Minimum ratio of sharpness at which a neighbor is selected instead: less is noise."""
NEIGHBORS = 3
"""Number of latest frames whose sharpness is compared."""
RECENT = NEIGHBORS + 3
"""Number of latest frames that hold any selected one, the one after it and two before."""
REPEATED = 0.1
"""Difference from the frame on one side, relative to that on the other, below which a frame is a
copy, as after a conversion from 24 to 30 fps. Measured: copies up to 0.03, a shaking hand 0.3."""
PROGRESS_EVERY = 32
FEW = 24
"""Number of photographs up to which all are selected; keyframe/parallax keeps as many."""


class Config(SampleOptions):
    """Options of `sample/adaptive`."""

    min_fps: float = Field(5.0, gt=0, le=240, description="frames a second of a still camera")
    max_fps: float = Field(15.0, gt=0, le=240, description="frames a second under fast motion")
    motion: float = Field(
        0.015, gt=0, le=0.5, description="motion between kept frames, as a fraction of the width"
    )

    @model_validator(mode="after")
    def _ordered(self) -> Self:
        if self.max_fps < self.min_fps:
            raise ValueError(
                f"max_fps ({self.max_fps:g}) must be at least min_fps ({self.min_fps:g})"
            )
        return self


@dataclass
class SelectionState:
    """State of the selection between two frames."""

    last: Preview | None = None
    """The last selected frame."""
    before: Preview | None = None
    """The previous frame."""
    near: list[tuple[Preview, float, bool]] = field(
        default_factory=list[tuple[Preview, float, bool]]
    )
    """Latest frames with their sharpness, and whether each may replace a frame that is due."""
    ready: deque[tuple[Preview, float]] = field(default_factory=deque[tuple[Preview, float]])
    """Selected frames with their sharpness that have not been yielded yet."""
    recent: deque[Preview] = field(default_factory=lambda: deque(maxlen=0))
    """Latest frames, if the adjacent ones of a selected frame are wanted."""
    times_ns: deque[int] = field(default_factory=lambda: deque(maxlen=TIMES))
    """Timestamps of the latest frames."""

    def due(self) -> Iterator[tuple[Preview, float]]:
        """Yield those that are ready, unless they wait for the next frame."""
        newest = self.recent[-1].frame.index if self.recent else None
        while self.ready and self.ready[0][0].frame.index != newest:
            yield self.ready.popleft()

    def adjacent(self, preview: Preview) -> list[tuple[DecodedFrame, int]]:
        """Return the frames before and after one, and when each was exposed; nothing if not wanted.

        It takes the place of one that is missing, or that only repeats it. If the one before is
        itself a copy, it is left out where possible: it may stand in for a frame that was lost.
        """
        if not self.recent:
            return []
        recent = {one.frame.index: one for one in self.recent if one.shot == preview.shot}
        own = preview.frame
        before, after = (recent.get(own.index + side, preview) for side in (-1, 1))
        if _repeats(preview, after, before):
            after = preview
        earlier = recent.get(own.index - 2)
        follows_copy = earlier is not None and _repeats(before, earlier, preview)
        if _repeats(preview, before, after) or (follows_copy and after is not preview):
            before = preview
        frames = before.frame, after.frame
        period_ns = sensor_period_ns(self.times_ns)
        if period_ns is None:
            return [(one, one.pts_ns) for one in frames]
        return [(one, own.pts_ns + (one.index - own.index) * period_ns) for one in frames]

    def is_copy(self, preview: Preview, within_ns: int) -> bool:
        """Return whether a new frame repeats the latest so soon, if adjacent ones are wanted."""
        if len(self.recent) < 2 or self.recent[-2].shot != preview.shot:
            return False
        soon = preview.frame.pts_ns - self.recent[-1].frame.pts_ns < within_ns
        return soon and _repeats(self.recent[-1], preview, self.recent[-2])

    def snapshot(self) -> dict[str, Any]:
        """Return the state as plain data, with frames as index in the source and shot."""
        return {
            "last": self.last and _named(self.last),
            "before": self.before and _named(self.before),
            "near": [(*_named(preview), sharp, ripe) for preview, sharp, ripe in self.near],
            "ready": [(*_named(preview), sharp) for preview, sharp in self.ready],
            "recent": [_named(preview) for preview in self.recent],
            "times_ns": list(self.times_ns),
        }

    @classmethod
    def restored(cls, state: dict[str, Any], previews: Mapping[int, Preview]) -> SelectionState:
        """Return the state described by a snapshot, with new previews of its frames."""

        def preview(index: int, shot: int) -> Preview:
            return with_shot(previews[index], shot)

        return cls(
            state["last"] and preview(*state["last"]),
            state["before"] and preview(*state["before"]),
            [(preview(index, shot), sharp, ripe) for index, shot, sharp, ripe in state["near"]],
            deque((preview(index, shot), sharp) for index, shot, sharp in state["ready"]),
            deque((preview(*named) for named in state["recent"]), RECENT if state["recent"] else 0),
            deque(state["times_ns"], TIMES),
        )


class Model(Stage[Config]):
    """Sampler by motion, time and sharpness, with shot detection."""

    isolated = True
    version = 6

    def open(self, context: Context) -> None:
        """Limit OpenCV to the allowed number of threads."""
        super().open(context)
        cv2.setNumThreads(context.threads)

    def process(self, reader: Reader) -> Iterator[Frames]:
        """Select frames as they are decoded and group them into clips."""
        if reader.probe.kind == "camera":
            return self._from_camera(reader)
        return self._from_file(reader)

    def snapshot(self) -> dict[str, Any] | None:
        """Return the state between two clips; None for a camera."""
        if self._cursor is None:
            return None
        pending = len(self._carry_over.frames) > self._carry_over.shared
        waiting = pending or bool(self._shot_detector.ready or self._selection.ready)
        cursor = self._cursor.snapshot(waiting=waiting)
        return cursor and {
            "course": cursor,
            "carry": self._carry_over.snapshot(),
            "shots": self._shot_detector.snapshot(),
            "choice": self._selection.snapshot(),
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Restore a snapshot: `process` yields the clips after it."""
        self._restored = state

    _cursor: Cursor | None = None
    _restored: dict[str, Any] | None = None

    def _from_camera(self, reader: Reader) -> Iterator[Frames]:
        shot = 0
        for scan in contiguous_scans(reader):
            matcher = PreviewFlow()
            previews = detect_shots(preview_frames(scan), matcher, ShotDetector())
            self._selection = self._new_selection(reader)
            selected = self._selected(self._select(previews, matcher, timed=True), shot)
            seconds, frames = self.config.clip_s, self.config.clip_frames
            for clip in clips(reader, selected, frames=frames, seconds=seconds):
                yield clip
                shot = clip.shot + 1

    def _from_file(self, reader: Reader) -> Iterator[Frames]:
        timeline = reader.timeline()
        self._cursor = cursor = Cursor(reader, timeline.index)
        self._carry_over, self._shot_detector, self._selection = (
            CarryOver(),
            ShotDetector(),
            self._new_selection(reader),
        )
        carried_over: list[SelectedFrame] = []
        if self._restored is not None and not self._restored["course"]["over"]:
            carried_over = self._resume(cursor, self._restored)
        elif self._restored is not None:
            return iter(())
        self._shot_detector.jumps = timeline.jumps
        matcher = PreviewFlow()
        previews: Iterator[Preview] = self._counted(preview_frames(cursor), cursor)
        timed = reader.probe.fps is not None
        if timed:
            previews = detect_shots(previews, matcher, self._shot_detector)
        if not timed and cursor.total <= FEW:
            selected = self._selected((each, sharpness_of(each.luma)) for each in previews)
        else:
            selected = self._selected(self._select(previews, matcher, timed=timed))
        return clips(
            reader,
            chain(carried_over, selected),
            frames=self.config.clip_frames,
            seconds=self.config.clip_s,
            carry_over=self._carry_over,
        )

    def _new_selection(self, reader: Reader) -> SelectionState:
        wanted = reader.probe.kind != "images"
        return SelectionState(recent=deque(maxlen=RECENT if wanted else 0))

    def _resume(self, cursor: Cursor, state: dict[str, Any]) -> list[SelectedFrame]:
        """Restore the state of a snapshot; return the beginning of the next clip."""
        carry_over, cuts, selection = state["carry"], state["shots"], state["choice"]
        needed = [index for index, _, _ in carry_over["frames"]]
        needed += [index for index in (cuts["before"], cuts["waiting"]) if index is not None]
        needed += [row[0] for row in (selection["last"], selection["before"]) if row is not None]
        needed += [row[0] for row in (*cuts["ready"], *selection["near"], *selection["ready"])]
        needed += [index for index, _ in selection["recent"]]
        frames = cursor.resume(state["course"], needed)
        previews = {preview.frame.index: preview for preview in preview_frames(frames.values())}
        self._carry_over = CarryOver.restored(carry_over)
        self._shot_detector = ShotDetector.restored(cuts, previews)
        self._selection = SelectionState.restored(selection, previews)
        carried = [
            (with_shot(previews[index], shot), sharpness)
            for index, sharpness, shot in self._carry_over.frames
        ]
        return list(self._selected(carried))

    def _selected(
        self, chosen: Iterable[tuple[Preview, float]], first_shot: int = 0
    ) -> Iterator[SelectedFrame]:
        for preview, sharpness in chosen:
            shot, adjacent = first_shot + preview.shot, self._selection.adjacent(preview)
            yield convert(preview.frame, shot=shot, sharpness=sharpness, adjacent=adjacent)

    def _counted(self, previews: Iterable[Preview], cursor: Cursor) -> Iterator[Preview]:
        for preview in previews:
            yield preview
            if cursor.done % PROGRESS_EVERY == 0 or cursor.done == cursor.total:
                self.progress(cursor.done, cursor.total)

    def _select(
        self, previews: Iterable[Preview], matcher: PreviewFlow, *, timed: bool
    ) -> Iterator[tuple[Preview, float]]:
        """Yield the selected frames with their sharpness; the state is complete at each one."""
        selection = self._selection
        # Containers round timestamps: a frame may be slightly early or late.
        shortest_ns = round(0.95e9 / self.config.max_fps) if timed else 1
        yield from selection.due()
        for preview in previews:
            copied = selection.is_copy(preview, shortest_ns)
            selection.recent.append(preview)
            selection.times_ns.append(preview.frame.pts_ns)
            # The image motion at a copy is not known: the next frame may be one or two later.
            if not copied:
                self._weigh(preview, matcher, selection, shortest_ns)
            elif selection.near and self._is_due(preview, selection.recent[-2], selection):
                _take_sharpest(selection)
            yield from selection.due()
        _close(selection, shortest_ns)
        while selection.ready:
            yield selection.ready.popleft()

    def _weigh(
        self, preview: Preview, matcher: PreviewFlow, selection: SelectionState, shortest_ns: int
    ) -> None:
        last, before = selection.last, selection.before
        if last is None or before is None or preview.shot != last.shot:
            _close(selection, shortest_ns)
            selection.ready.append((preview, sharpness_of(preview.luma)))
            selection.last, selection.before, selection.near = preview, preview, []
            return
        gap_ns = preview.frame.pts_ns - last.frame.pts_ns
        selection.before = preview
        if gap_ns < shortest_ns:
            return
        motion = matcher.motion(last.thumbnail, preview.thumbnail)
        # Nearly due: if sharp, it may replace the frame that is due.
        ripe = motion > 0.6 * self.config.motion or gap_ns > 0.7 * self._longest_ns
        selection.near = [
            *selection.near[1 - NEIGHBORS :],
            (preview, sharpness_of(preview.luma), ripe),
        ]
        if motion >= self.config.motion or self._is_due(preview, before, selection):
            _take_sharpest(selection)

    @property
    def _longest_ns(self) -> int:
        return round(1.02e9 / self.config.min_fps)

    def _is_due(self, preview: Preview, before: Preview, selection: SelectionState) -> bool:
        """Return whether the frame after one would come too late after the last selected one."""
        assert selection.last is not None
        next_ns = 2 * preview.frame.pts_ns - before.frame.pts_ns
        return next_ns - selection.last.frame.pts_ns > self._longest_ns


def _take_sharpest(selection: SelectionState) -> None:
    selection.last, sharpness = _sharpest(selection.near)
    selection.near = []
    selection.ready.append((selection.last, sharpness))


def _repeats(one: Preview, same: Preview, other: Preview) -> bool:
    """Return whether a frame is the same as that on one side of it, compared with the other."""
    small, large = (cv2.norm(one.thumbnail, side.thumbnail, cv2.NORM_L1) for side in (same, other))
    return small < REPEATED * large


def _named(preview: Preview) -> tuple[int, int]:
    return preview.frame.index, preview.shot


def _close(selection: SelectionState, shortest_ns: int) -> None:
    """Select the last frame of a shot as well, so that its end is covered."""
    end, last = selection.before, selection.last
    if end is None or last is None:
        return
    if end.frame.pts_ns - last.frame.pts_ns >= shortest_ns:
        selection.ready.append((end, sharpness_of(end.luma)))


def _sharpest(near: list[tuple[Preview, float, bool]]) -> tuple[Preview, float]:
    """Return the newest frame, or a clearly sharper neighbor that may replace it."""
    best, sharpness, _ = near[-1]
    for preview, other, ripe in near[:-1]:
        if ripe and other > SHARPER * sharpness:
            best, sharpness = preview, other
    return best, sharpness
