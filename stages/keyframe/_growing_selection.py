"""Keyframes that are passed on while the stream runs: what was passed on once stays.

Where the camera has been before, a stream for hours adds nothing: once there are many keyframes,
frames that look like an earlier one are left out. So is the noise of a camera in the dark, which
cannot be tracked, and would replace all keyframes within a minute.
"""

from __future__ import annotations

from itertools import pairwise
from math import inf
from typing import Any

import numpy as np

from pipeline.contract import Array
from stages.keyframe._appearance import Appearance, is_familiar
from stages.keyframe._candidate import CandidateFrame, thinned

__all__ = ["GrowingSelection"]

LEAST_MORE = 1 / 128
"""Share of the keyframes that must be new at each update: every state of a place takes time."""
MANY = 0.5
"""Share of the largest number from which familiar frames are left out."""
CLOSING = 4
"""Number of familiar frames that are kept after as many new ones: they close the loop."""
TRACKED = 6
"""Number of newest keyframes that are not thinned with the older: the next are matched to them."""
MOST_LEFT = 0.85
"""Share of the keyframes up to which thinning is worth it: their points are triangulated again."""
FEW = 8
"""Number of keyframes up to which they are half as far apart: a place begins with these."""
AT_ONCE = 0.8
"""Share of the step that is enough for the very next frame: the one after it may have too little in
common, as with photographs. A frame that could not be tracked counts as that far at least."""
OVERDUE, SOONER = 0.15, 0.25
"""Share of the step that is enough once a keyframe is overdue, and share of the interval after
which each of the first `FEW` is."""
RESTING = 2
"""Number of intervals without a keyframe after which the camera rests, and is not just slow."""
SLOW_S, MOST_SPARSE = 1.5, 1.35
"""Time for a state of the place above which its keyframes are farther apart, and the largest
factor: with a third more everywhere, the final F-score of an arc is .84 instead of .87."""


class GrowingSelection:
    """The keyframes so far, chosen at a fixed distance from each other."""

    def __init__(
        self,
        *,
        step: float,
        spacing_s: float,
        first: int,
        drops: bool = False,
        interval_s: float | None = None,
    ) -> None:
        """Start without keyframes.

        Args:
            step: Image motion between keyframes, in units of the longer side.
            spacing_s: Time between keyframes up to which they must be twice as far apart.
            first: Up to this many keyframes, the frames between them are still needed.
            drops: Whether room is made among the older keyframes only, so that the step stays.
            interval_s: Time after which the newest frame is taken, if it has moved at all. Without
                one, the camera is only `resting` when it is lost.
        """
        self._step, self._first, self._drops = step, first, drops
        self._spacing_ns = round(1e9 * spacing_s)
        self._interval_ns = inf if interval_s is None else 1e9 * interval_s
        self.frames: list[CandidateFrame] = []
        self.thinned = False
        """Whether there were too many, so that some were left out."""
        self.full = False
        """Whether the older half is dropped before the next `take` adds any."""
        self.resting = False
        """Whether no keyframe has been added for a while."""
        self.dropped: Array | None = None
        """See `Keyframes.dropped`."""
        self._last: CandidateFrame | None = None
        """Frame from which the distance to the next keyframe is measured."""
        self._views: list[Appearance] = []
        self._new = self._closing = 0
        """Number of frames in a row that are new, and of familiar ones that may still be kept."""
        self._passed_on = 0
        self._changed = False
        """Whether there are other keyframes than those passed on last, or a rest has begun."""

    def take(
        self, frames: list[CandidateFrame], most: int, delay_s: float = 0.0, now_ns: float = 0
    ) -> list[CandidateFrame]:
        """Choose keyframes among new frames; return the frames that are still needed.

        Args:
            frames: Frames in order; those before the last call's may be missing.
            most: Largest number of keyframes.
            delay_s: How long a state of the place takes while the next one waits.
            now_ns: Time that the stream has reached; infinite if the camera was lost.
        """
        sparser = min(max(delay_s / SLOW_S, 1.0), MOST_SPARSE)
        last, was_full, left_out = self._last, self.full, False
        for before, frame in pairwise([None, *frames]):
            steps = AT_ONCE if before is last else sparser
            if last is not None and (
                frame.index <= last.index
                or not (
                    frame.shot != last.shot
                    or self._far_enough(frame, last, steps)
                    or (frame is frames[-1] and self._overdue(frame, last, now_ns))
                )
            ):
                continue
            since = (one for one in frames if last and last.index < one.index <= frame.index)
            untracked = any(one.untracked for one in since)
            last, view = frame, Appearance(frame)
            if (untracked and view.differs_by_noise(self._views[-1])) or (
                len(self.frames) >= MANY * most and not self._adds_something(view, untracked)
            ):
                left_out = True
                continue
            if was_full:
                self._drop_older()
                was_full = False
            self.frames.append(frame)
            self._views.append(view)
            self._changed, self.resting = True, False
            if len(self.frames) > most or (self._drops and len(self.frames) == most):
                self._make_room()
        self._last = last
        if self.frames and now_ns - self.frames[-1].pts_ns >= RESTING * self._interval_ns:
            self._changed, self.resting = self._changed or not self.resting, True
        if last is None:
            return frames
        if len(self.frames) >= self._first or self.dropped is not None:
            return [frame for frame in frames if frame.index >= last.index]
        # Frames that were left out must not accumulate.
        gap = range(self.frames[-1].index + 1, last.index if left_out else 0)
        return [frame for frame in frames if frame.index not in gap]

    def due(self) -> bool:
        """Return whether the keyframes are to be passed on now."""
        enough = self.full or self.resting or len(self.frames) >= (1 + LEAST_MORE) * self._passed_on
        due = self._changed and enough
        if due:
            self._passed_on, self._changed = len(self.frames), False
        return due

    def is_late_to_begin(self, waited_ns: int) -> bool:
        """Return whether a place still lacks its first keyframes, and the next one is overdue."""
        return len(self.frames) < FEW and waited_ns >= SOONER * self._interval_ns

    def held(self) -> list[CandidateFrame]:
        """Return the frames that a snapshot refers to; the last one taken may be no keyframe."""
        return self.frames if self._last is None else [*self.frames, self._last]

    def snapshot(self, place: dict[CandidateFrame, int]) -> dict[str, Any]:
        """Return the state, with frames as numbers."""
        return {
            "frames": [place[frame] for frame in self.frames],
            "last": None if self._last is None else place[self._last],
            "step": self._step,
            "thinned": self.thinned,
            "dropped": self.dropped,
            "updated": [self._passed_on, self._changed, self.full, self.resting],
            "loop": [self._new, self._closing],
        }

    def restore(self, state: dict[str, Any], frames: list[CandidateFrame]) -> None:
        """Continue from a snapshot."""
        self.frames = [frames[n] for n in state["frames"]]
        self._views = [Appearance(frame) for frame in self.frames]
        self._last = None if state["last"] is None else frames[state["last"]]
        self._step, self.thinned, self.dropped = state["step"], state["thinned"], state["dropped"]
        self._passed_on, self._changed, self.full, self.resting = state["updated"]
        self._new, self._closing = state["loop"]

    def _far_enough(self, frame: CandidateFrame, last: CandidateFrame, steps: float) -> bool:
        """Return whether a frame is far enough from the one before: usually so many `steps`."""
        if frame.pts_ns - last.pts_ns < self._spacing_ns:
            steps = 2.0
        if self.thinned and not self._drops:
            # The step is doubled already. Measured at twice that: 0.22 % off instead of 0.006 %.
            steps = min(steps, 1.0)
        if len(self.frames) < FEW:
            steps = 0.5
        return frame.way - last.way >= 0.999 * steps * self._step

    def _overdue(self, frame: CandidateFrame, last: CandidateFrame, now_ns: float) -> bool:
        """Return whether a slow camera, or one that has stopped, should not wait for a step."""
        interval_ns = self._interval_ns * (SOONER if len(self.frames) < FEW else 1)
        return now_ns - last.pts_ns >= interval_ns and frame.way - last.way >= OVERDUE * self._step

    def _adds_something(self, view: Appearance, untracked: bool) -> bool:
        """Return whether a view is new, or among the first familiar ones, which close a loop.

        They also find the camera again after a new view that is `untracked`, as of a covered lens.
        """
        if is_familiar(view, self._views):
            self._new, self._closing = 0, self._closing - 1
            return self._closing >= 0
        self._new += 1
        if untracked or self._new >= CLOSING:
            self._closing = CLOSING
        return True

    def _make_room(self) -> None:
        """Leave out keyframes, first those that were only taken because they were overdue."""
        if self.full or (self._interval_ns < inf and self._thin_older(AT_ONCE)):
            return
        if not self._drops:
            self._thin()
        elif self._thin_older(2):
            self.thinned = True
        else:
            self.full = True

    def _thin(self) -> None:
        """Double the distance between keyframes; the newest stays."""
        self._step *= 2
        *older, newest = self.frames
        older = thinned(older, self._step)
        if len(older) > 0.75 * len(self.frames):
            # Many short shots.
            older = older[::2]
        self._keep([*older, newest])
        self.thinned = True

    def _thin_older(self, steps: float) -> bool:
        """Leave the older keyframes `steps` apart; return False if that would free too few.

        Measured on a walk through four rooms: the cloud has an F-score of .81 with keyframes two
        steps apart, and of .61 with four.
        """
        left = thinned(self.frames[:-TRACKED], steps * self._step) + self.frames[-TRACKED:]
        if len(left) > MOST_LEFT * len(self.frames):
            return False
        self._keep(left)
        return True

    def _drop_older(self) -> None:
        half = len(self.frames) // 2
        older = np.array([frame.index for frame in self.frames[:half]], np.int64)
        self._keep(self.frames[half:])
        self.dropped = older if self.dropped is None else np.concatenate([self.dropped, older])
        self.full = False

    def _keep(self, frames: list[CandidateFrame]) -> None:
        views = dict(zip(self.frames, self._views, strict=True))
        self.frames, self._views = frames, [views[frame] for frame in frames]
        self._passed_on = 0
