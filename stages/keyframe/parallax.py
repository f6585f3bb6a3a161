"""Keyframes by image motion: the sharpest frame each time the image has moved far enough.

A source of at most `min_keyframes` frames is kept completely. Otherwise a grid of points is tracked
through the flow from every candidate. Once the median point has moved by `step` of the longer side
since the last keyframe, or too few points can still be tracked, the sharpest recent candidate
becomes a keyframe. A static camera thus yields a handful, a fast one many, and frames between which
flow fails (one photo per second) are all kept.

Memory is bounded: frames are first selected more densely than needed; if there are too many, the
step is increased and they are thinned evenly; at the end of the stream they are thinned to `step`,
or less if the stream is short or slow, so that `min_keyframes` remain.
"""

from __future__ import annotations

from math import inf
from typing import Any

import cv2
from pydantic import Field

from pipeline.contract import (
    Array,
    Context,
    Frames,
    Keyframes,
    Masks,
    Motion,
    Options,
    Overlay,
    Stage,
)
from pipeline.contract.places import DROPPED
from pipeline.errors import PartNotMade
from stages._geometry.static_camera import STATIC_SHARE, static_share
from stages.keyframe._assembly import Assembler
from stages.keyframe._candidate import CandidateFrame, thinned
from stages.keyframe._growing_selection import GrowingSelection

__all__ = ["Config", "Model"]

FINE = 0.35
"""Share of the step at which frames are collected, so that thinning has a choice."""
NEIGHBORHOOD = 0.6
"""Share of the distance to the next keyframe from which frames are candidates."""
CANDIDATES = 4
"""Maximum number of candidates kept in memory."""
STILL = 0.004
"""Image motion, as a share of the longer side, that counts as noise and shake."""
SPREAD_WEIGHT = 4.0
"""Factor on the motion of points against each other, where that counts. Measured: it is a quarter
of the median motion in a pan, half of it on an arc, and more than twice on a way ahead."""
MOST_SPREAD = 3.0
"""Largest multiple of the median motion that it counts as: before a camera that rests, things that
pass move against the others too."""
PATIENCE_S, FEW = 15.0, 3
"""Time after which a camera that has given fewer keyframes than this is said to stand still."""
SPARSER = 1.5
"""Factor on the step of a growing place. Measured on 10 s of video: a third less time, and an
F-score of the cloud of .814 instead of .818."""
ENOUGH = 0.5
"""Share of `min_keyframes` from which those of a growing place stay as they are: other ones would
begin its reconstruction again."""
MOST = 160
"""Largest number of keyframes of a place that is reconstructed at once: more take minutes."""


class Config(Options):
    """Options of `keyframe/parallax`.

    The default step suits depth rather than SIFT, which tolerates twice as much: 26 px at 640x360,
    where DIS flow to a neighboring keyframe is still reliable (it fails between 27 and 49 px).
    """

    step: float = Field(
        0.04, gt=0, le=0.5, description="median image motion between keyframes, share of the width"
    )
    spacing_s: float = Field(
        0.0,
        ge=0,
        le=60,
        description="while a place grows, keyframes that follow each other faster are twice as far "
        "apart: each takes time",
    )
    interval_s: float | None = Field(
        None,
        gt=0,
        le=3600,
        description="while a place grows, a camera that moves slowly gives a keyframe after this "
        "time already, so that what it sees is soon in the cloud; after twice the time without "
        "one, or when the connection ends, pending loops, joins and checks are done",
    )
    min_tracked: float = Field(
        0.65, ge=0, le=1, description="a keyframe is due when fewer points than this are followed"
    )
    min_keyframes: int = Field(
        24, ge=2, le=1000, description="below this many keyframes the step is made smaller"
    )
    max_keyframes: int | None = Field(
        None,
        ge=2,
        le=10_000,
        description="above this many keyframes the step is made larger; unset: "
        f"{MOST}, and with pose.model=odometry as many as fit into max_memory_mb",
    )
    drop_oldest: bool | None = Field(
        None,
        description="with too many keyframes in a growing place, keep the step: thin the older "
        "ones once, then drop the older half; export.earlier_places keeps that part; unset: "
        "unless max_keyframes is set",
    )
    max_memory_mb: int = Field(
        500,
        ge=16,
        le=100_000,
        description="memory for the images (and depth and right views) of the keyframes",
    )


class Model(Stage[Config]):
    """Selection of keyframes by image motion and sharpness."""

    scope = "stream"
    version = 13

    def open(self, context: Context) -> None:
        """Start with an empty stream."""
        super().open(context)
        cv2.setNumThreads(context.threads)
        self._keyframes: list[CandidateFrame] = []
        self._candidates: list[CandidateFrame] = []
        self._all: list[CandidateFrame] = []
        self._assembler = Assembler(self.warn)
        self._fine = self.config.step * FINE
        self._seen = 0
        self._shot = -1
        self._last_index = -1
        self._warned = False
        """Whether it was checked that the camera moves."""
        drops = self.config.drop_oldest
        self._growing = GrowingSelection(
            step=SPARSER * self.config.step * (1 - FINE / 2),
            spacing_s=self.config.spacing_s,
            interval_s=self.config.interval_s,
            first=self.config.min_keyframes,
            drops=self.config.max_keyframes is None if drops is None else drops,
        )

    def process(
        self,
        frames: Frames,
        motion: Motion,
        masks: Masks | None = None,
        overlay: Overlay | None = None,
    ) -> Keyframes | None:
        """Track points through the clip and select its keyframes.

        Returns:
            The keyframes so far, if a later stage takes a place that grows, and some are new or the
            camera has come to rest or was lost.
        """
        self._assembler.begin_clip(frames, overlay)
        if frames.shot != self._shot:
            self._assembler.keep_shots({frames.shot, *(frame.shot for frame in self._held())})
        for t in range(len(frames.images)):
            if frames.index[t] <= self._last_index:
                continue
            if t and frames.index[t - 1] == self._last_index:
                self._follow(motion.flow[t - 1], motion.confidence[t - 1])
            elif frames.shot == self._shot:
                for frame in (*self._keyframes[-1:], *self._candidates):
                    frame.tracks.lose_all()
            if frames.shot != self._shot:
                self._end_shot()
            self._shot = frames.shot
            self._last_index = int(frames.index[t])
            self._seen += 1
            self._take(self._assembler.frame(frames, t, masks))
            if self._seen > self.config.min_keyframes:
                self._all = []
        if not self.context.grows:
            return None
        limit, delay_s = self._limit(self._keyframes[0]), self.context.delay_s()
        # The next clip of a camera that was lost may never come.
        self._take_growing(limit, delay_s, inf if frames.ends_shot else int(frames.pts_ns[-1]))
        at_s = float(frames.pts_ns[-1]) / 1e9
        if at_s >= PATIENCE_S and not self._warned:
            self._warned = True
            if self._stands_still():
                self.warn(
                    f"no parallax yet: the camera hardly moved in its first {PATIENCE_S:.0f} s; "
                    "its place begins to grow when it moves sideways"
                )
        so_far = self._growing
        if not so_far.due():
            return None
        return self._assembler.keyframes(
            so_far.frames,
            dropped=so_far.dropped,
            growing=True,
            full=so_far.full,
            resting=so_far.resting,
        )

    def finish(self) -> Keyframes:
        """Thin the keyframes, and return them."""
        if not self._seen:
            raise PartNotMade("it has lost every clip")
        self._end_shot()
        if self.context.grows:
            self._take_growing(self._limit(self._keyframes[0]))
        kept, dropped = self._growing.frames, self._growing.dropped
        if dropped is not None:
            self.measure(DROPPED, len(dropped))
        elif len(kept) < ENOUGH * self.config.min_keyframes:
            kept = self._thin_to_step()
        self.measure("keyframes_count", len(kept))
        return self._assembler.keyframes(kept, dropped=dropped)

    def _stands_still(self) -> bool:
        """Return whether there are few keyframes, or only those that passing things caused."""
        if len(self._growing.frames) < FEW:
            return True
        shown = self._assembler.keyframes(self._growing.frames, growing=True)
        return static_share(shown.images, shown.shot, shown.masks) > STATIC_SHARE

    def _take_growing(self, limit: int, delay_s: float = 0.0, now_ns: float = 0) -> None:
        """Choose among the new frames; warn when there are too many for the first time."""
        growing = self._growing
        thinned_before, dropped_before = growing.thinned, growing.dropped
        self._keyframes = growing.take(self._keyframes, limit, delay_s, now_ns)
        if growing.thinned and not thinned_before:
            self.warn(
                "there are more keyframes than keyframe.max_keyframes or max_memory_mb allows: "
                "those that stay are farther apart, and the place is less exact"
            )
        if growing.dropped is not None and dropped_before is None:
            given = self.config.max_keyframes is not None
            self.warn(
                f"the camera has seen more than {limit} keyframes can hold: the oldest are dropped "
                "from now on, and only the last stretch is finished in the end; for all of a "
                f"long way in one place, raise keyframe.{'max_keyframes and ' * given}max_memory_mb"
            )

    def snapshot(self) -> dict[str, Any]:
        """Return the frames in memory, each once, and the position in the stream."""
        frames = self._held()
        place = {frame: n for n, frame in enumerate(frames)}
        followed = (*self._keyframes[-1:], *self._candidates)
        return {
            "frames": [frame.snapshot() for frame in frames],
            "all": [place[frame] for frame in self._all],
            "kept": [place[frame] for frame in self._keyframes],
            "candidates": [place[frame] for frame in self._candidates],
            "tracks": {str(place[frame]): frame.tracks.snapshot() for frame in followed},
            **self._assembler.snapshot(),
            "fine": self._fine,
            "seen": self._seen,
            "shot": self._shot,
            "last_index": self._last_index,
            "growing": self._growing.snapshot(place),
            "warned": self._warned,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        frames = [CandidateFrame.restored(frame) for frame in state["frames"]]
        for n, tracks in state["tracks"].items():
            frames[int(n)].tracks.restore(tracks)
        self._all = [frames[n] for n in state["all"]]
        self._keyframes = [frames[n] for n in state["kept"]]
        self._candidates = [frames[n] for n in state["candidates"]]
        self._assembler.restore(state)
        self._fine, self._seen = state["fine"], state["seen"]
        self._shot = state["shot"]
        self._last_index = state["last_index"]
        self._growing.restore(state["growing"], frames)
        self._warned = state["warned"]

    def _held(self) -> list[CandidateFrame]:
        """Return the frames in memory, each once."""
        passed = self._growing.held()
        return list(dict.fromkeys((*self._all, *passed, *self._keyframes, *self._candidates)))

    def _follow(self, flow: Array, confidence: Array) -> None:
        for frame in (*self._keyframes[-1:], *self._candidates):
            frame.tracks.follow(flow, confidence)

    def _take(self, frame: CandidateFrame) -> None:
        """Process one new frame: it becomes a keyframe, a candidate, or neither."""
        if self._seen <= self.config.min_keyframes:
            self._all.append(frame.owned())
        if not self._keyframes or self._keyframes[-1].shot != frame.shot:
            frame.untracked = bool(self._keyframes)
            self._add_keyframe(frame)
            return
        moved, lost = self._progress(frame), self._lost()
        # A frame that could not be tracked is at least a whole step away.
        frame.way = self._keyframes[-1].way + (max(self.config.step, moved) if lost else moved)
        if not lost and moved >= self._fine * NEIGHBORHOOD:
            self._add_candidate(frame)
        if self._candidates and (lost or moved >= self._fine):
            self._add_sharpest()
            moved, lost = self._progress(frame), self._lost()
            frame.way = self._keyframes[-1].way + (max(self.config.step, moved) if lost else moved)
        if lost and frame.index > self._keyframes[-1].index:
            frame.untracked = True
            self._add_keyframe(frame)

    def _moved(self) -> float:
        frame = self._keyframes[-1]
        return frame.tracks.displacement_px / max(frame.image.shape)

    def _progress(self, frame: CandidateFrame) -> float:
        """Return how far a new frame is from the last keyframe, as a share of the longer side.

        A slow camera, above all one that moves ahead or circles, has parallax long before its image
        has moved by a step. That counts while a place waits for its first keyframes.
        """
        last, moved = self._keyframes[-1], self._moved()
        if not (self.context.grows and self._growing.is_late_to_begin(frame.pts_ns - last.pts_ns)):
            return moved
        spread = last.tracks.spread_px / max(last.image.shape)
        return min(max(moved, SPREAD_WEIGHT * spread), MOST_SPREAD * moved)

    def _lost(self) -> bool:
        """Return whether too few points of the last keyframe are left to continue from it.

        People who walk through a static image cover point after point: this alone does not
        matter until few are left.
        """
        share = self._keyframes[-1].tracks.share
        return share < 0.2 or (share < self.config.min_tracked and self._moved() > STILL)

    def _add_candidate(self, frame: CandidateFrame) -> None:
        self._candidates.append(frame.owned())
        if len(self._candidates) > CANDIDATES:
            self._candidates.remove(min(self._candidates, key=lambda c: c.sharpness))

    def _add_sharpest(self) -> None:
        best = max(self._candidates, key=lambda c: c.sharpness)
        self._add_keyframe(best)

    def _add_keyframe(self, frame: CandidateFrame) -> None:
        """Add a keyframe; later candidates are measured from it."""
        self._keyframes.append(frame.owned())
        self._candidates = []
        limit = self._limit(frame)
        while len(self._keyframes) > limit:
            # The newest stays: it is tracked. Doubling keeps old and new frames equally spaced.
            *older, newest = self._keyframes
            older = thinned(older, self._fine) if self._fine < 1e3 else older[::2]
            self._keyframes = [*older, newest]
            if len(self._keyframes) > limit:
                self._fine *= 2

    def _limit(self, frame: CandidateFrame) -> int:
        """Return how many frames of this size are kept."""
        in_memory = self.config.max_memory_mb * 2**20 // frame.nbytes
        most = self.config.max_keyframes
        if most is None:
            most = in_memory if self.context.grows else MOST
        return max(2, min(most, in_memory))

    def _end_shot(self) -> None:
        """Select the best candidate left at the end of a shot."""
        if self._candidates:
            self._add_sharpest()
        self._candidates = []

    def _thin_to_step(self) -> list[CandidateFrame]:
        """Thin to the largest step that leaves enough keyframes."""
        if self._seen <= self.config.min_keyframes:
            return self._all
        step = self.config.step
        while step > self._fine:
            # Half a fine step early: the frame nearest to the step, not the first beyond it.
            kept = thinned(self._keyframes, step - self._fine / 2)
            if len(kept) >= self.config.min_keyframes:
                return kept
            step *= 0.8
        return thinned(self._keyframes, self._fine)
