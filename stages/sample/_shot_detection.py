"""Detection of hard cuts while frames are streamed, from small luma previews.

A cut is a change that motion does not explain and that stands out from recent changes. The next
frame distinguishes a cut from a flash. Slow transitions (fades, dissolves) are not cuts. A frame
from another camera, or after a clock jump, always starts a shot.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Iterator, Mapping
from dataclasses import dataclass, field
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt

from pipeline.contract import DecodedFrame
from stages.sample._clips import SHARPNESS_WIDTH_PX

__all__ = [
    "THUMBNAIL_WIDTH_PX",
    "Preview",
    "PreviewFlow",
    "ShotDetector",
    "detect_shots",
    "preview_frames",
    "with_shot",
]

Gray = npt.NDArray[np.uint8]

THUMBNAIL_WIDTH_PX = 160
"""Width at which motion and cuts are measured: DIS takes 0.15 ms per pair."""
LOWEST_PX = 32
"""Smallest height of a thumbnail: at this width, OpenCV's DIS crashes with lower ones."""

# Measured on 22 real clips (previews 160 px wide, gray levels): at true cuts the change is 43-72
# and the correlation after motion compensation is at most .35 (.51 if the histogram changes by
# half); within the shakiest hand-held shot, a change of 47 has a correlation of .95.
CHANGE_LEAST = 15.0
"""Mean absolute difference in gray levels below which there is no cut."""
CHANGE_RATIO = 2.5
"""Minimum ratio of the change at a cut to the median of recent changes."""
ALIKE = 0.45
"""Correlation after motion compensation below which two frames show different scenes."""
ALIKE_OTHER_TONES = 0.7
"""Correlation below which two frames with different histograms show different scenes."""
OTHER_TONES = 0.4
"""Share of pixels in other bins above which two histograms count as different."""
ACTIVITY_FRAMES = 12
ACTIVITY_PRIOR_PER_S = 80.0
"""Expected change in an unknown scene, gray levels per second between frames: views a second apart
may differ completely and still belong to one walk through a room."""


@dataclass(frozen=True)
class Preview:
    """A frame and its luma previews."""

    frame: DecodedFrame
    luma: Gray
    """Luma at a width of `SHARPNESS_WIDTH_PX`."""
    thumbnail: Gray
    """Luma at a width of `THUMBNAIL_WIDTH_PX`."""
    shot: int = 0


class PreviewFlow:
    """Dense flow between two previews (Kroeger et al., DIS, ECCV 2016)."""

    def __init__(self) -> None:
        self._dis = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST)
        self._grid: npt.NDArray[np.float32] | None = None

    def flow(self, a: Gray, b: Gray) -> npt.NDArray[np.float32]:
        """Return the flow from `a` to `b`, float32 [h, w, 2] px of the preview."""
        return self._dis.calc(a, b, None)

    def motion(self, a: Gray, b: Gray) -> float:
        """Return the upper quartile of the image motion, as a fraction of the width.

        This quartile covers nearby objects that pass by, and is robust to the few worst vectors.
        """
        # One vector per 4x4 block: the preset has no finer resolution.
        flow = self.flow(a, b)[2::4, 2::4]
        speed = np.hypot(flow[..., 0], flow[..., 1]).ravel()
        rank = 3 * len(speed) // 4
        return float(np.partition(speed, rank)[rank]) / a.shape[1]

    def likeness(self, a: Gray, b: Gray) -> float:
        """Return the correlation of `a` with `b` after motion compensation, -1..1."""
        flow = self.flow(a, b)
        if self._grid is None or self._grid.shape != flow.shape:
            h, w = a.shape
            self._grid = np.stack(np.meshgrid(np.arange(w), np.arange(h)), -1).astype(np.float32)
        warped = cv2.remap(
            b, self._grid + flow, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
        )
        x, y = a.astype(np.float32), warped.astype(np.float32)
        x -= x.mean()
        y -= y.mean()
        scale = float(np.sqrt((x * x).sum() * (y * y).sum()))
        return float((x * y).sum()) / scale if scale > 1 else 1.0


def preview_frames(frames: Iterable[DecodedFrame]) -> Iterator[Preview]:
    """Yield the previews of every frame without converting it."""
    for frame in frames:
        luma = frame.luma(SHARPNESS_WIDTH_PX)
        h = max(LOWEST_PX, round(luma.shape[0] * THUMBNAIL_WIDTH_PX / SHARPNESS_WIDTH_PX))
        thumbnail = cv2.resize(luma, (THUMBNAIL_WIDTH_PX, h), interpolation=cv2.INTER_AREA)
        yield Preview(frame, luma, thumbnail)


@dataclass
class ShotDetector:
    """State of shot detection between two frames."""

    shot: int = 0
    activity: deque[float] = field(default_factory=lambda: deque(maxlen=ACTIVITY_FRAMES))
    before: Preview | None = None
    waiting: Preview | None = None
    """Frame that looks like a cut: the next one decides."""
    ready: deque[Preview] = field(default_factory=deque[Preview])
    """Numbered frames that have not been yielded yet."""
    jumps: npt.NDArray[np.int64] = field(default_factory=lambda: np.zeros(0, np.int64))
    """Indices of the frames after clock jumps, which always start a shot."""

    def part_of(self, frame: DecodedFrame) -> tuple[int, int]:
        """Return the number of clock jumps before a frame, and its camera."""
        return int(np.searchsorted(self.jumps, frame.index, side="right")), frame.camera

    def snapshot(self) -> dict[str, Any]:
        """Return the state as plain data, with frames as indices in the source."""
        return {
            "shot": self.shot,
            "activity": list(self.activity),
            "before": self.before and self.before.frame.index,
            "waiting": self.waiting and self.waiting.frame.index,
            "ready": [(preview.frame.index, preview.shot) for preview in self.ready],
        }

    @classmethod
    def restored(cls, state: dict[str, Any], previews: Mapping[int, Preview]) -> ShotDetector:
        """Return the state described by a snapshot, with new previews of its frames."""
        before, waiting = state["before"], state["waiting"]
        return cls(
            state["shot"],
            deque(state["activity"], ACTIVITY_FRAMES),
            None if before is None else previews[before],
            None if waiting is None else previews[waiting],
            deque(with_shot(previews[index], shot) for index, shot in state["ready"]),
        )


def detect_shots(
    previews: Iterable[Preview], matcher: PreviewFlow, state: ShotDetector
) -> Iterator[Preview]:
    """Number the shots; `state` is complete whenever a frame is yielded."""
    yield from _drained(state.ready)
    for preview in previews:
        _number(preview, matcher, state)
        yield from _drained(state.ready)
    if state.waiting is not None:
        last, state.waiting = state.waiting, None
        yield with_shot(last, state.shot + 1)


def _drained(ready: deque[Preview]) -> Iterator[Preview]:
    while ready:
        yield ready.popleft()


def _number(preview: Preview, matcher: PreviewFlow, state: ShotDetector) -> None:
    if state.before is None:
        state.before = preview
        state.ready.append(preview)
        return
    if state.part_of(preview.frame) != state.part_of((state.waiting or state.before).frame):
        _begin_shot(preview, state)
        return
    if state.waiting is not None:
        if matcher.likeness(state.before.thumbnail, preview.thumbnail) < ALIKE_OTHER_TONES:
            state.shot += 1
            state.activity.clear()
            # A flash is not compared with: the way back from it would look like a cut.
            state.before = state.waiting
        state.ready.append(with_shot(state.waiting, state.shot))
        state.waiting = None
    before = state.before
    change = _change(before.thumbnail, preview.thumbnail)
    gap_s = (preview.frame.pts_ns - before.frame.pts_ns) / 1e9
    # The frame after a cut shows how much the new shot changes: it is not a cut itself.
    begins = state.shot > 0 and not state.activity
    if not begins and _cuts(before, preview, change, _typical(state.activity, gap_s), matcher):
        state.waiting = preview
        return
    state.activity.append(change)
    state.before = preview
    state.ready.append(with_shot(preview, state.shot))


def _begin_shot(preview: Preview, state: ShotDetector) -> None:
    """Start a shot regardless of the image content."""
    if state.waiting is not None:
        # As at the end of the stream, no next frame can distinguish a cut from a flash.
        state.shot += 1
        state.ready.append(with_shot(state.waiting, state.shot))
        state.waiting = None
    state.shot += 1
    state.activity.clear()
    state.before = preview
    state.ready.append(with_shot(preview, state.shot))


def with_shot(preview: Preview, shot: int) -> Preview:
    """Return the preview with another shot number."""
    return (
        preview
        if preview.shot == shot
        else Preview(preview.frame, preview.luma, preview.thumbnail, shot)
    )


def _change(a: Gray, b: Gray) -> float:
    return float(cv2.norm(a, b, cv2.NORM_L1)) / a.size


def _typical(activity: deque[float], gap_s: float) -> float:
    prior = [ACTIVITY_PRIOR_PER_S * gap_s] * (ACTIVITY_FRAMES // 2 - len(activity))
    return float(np.median([*activity, *prior]))


def _cuts(
    before: Preview, preview: Preview, change: float, typical: float, matcher: PreviewFlow
) -> bool:
    if change < CHANGE_LEAST or change < CHANGE_RATIO * typical:
        return False
    likeness = matcher.likeness(before.thumbnail, preview.thumbnail)
    if likeness < ALIKE:
        return True
    tones = 0.5 * np.abs(_histogram(before.thumbnail) - _histogram(preview.thumbnail)).sum()
    return bool(likeness < ALIKE_OTHER_TONES and tones > OTHER_TONES)


def _histogram(thumbnail: Gray) -> npt.NDArray[np.float64]:
    return np.bincount(thumbnail.ravel() >> 3, minlength=32) / thumbnail.size
