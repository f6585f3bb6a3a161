"""Things followed by overlap: what lies where a thing was expected, and is called the same, is it.

SORT (Bewley et al., ICIP 2016) without its Kalman filter: velocity is constant between
observations. All pairs are assigned jointly (Hungarian method). Overlap is that of the masks where
they are known, else of the boxes.
"""

from __future__ import annotations

from typing import Any, ClassVar, Literal, NamedTuple

import numpy as np
from pydantic import Field

from pipeline.contract import Array, Context, Frames, Masks, Options, Stage, Tracks
from stages.track._object_track import ObjectTrack, Observation, assigned, overlaps

__all__ = ["Config", "Model"]

SHORTEST_NS = 1_000_000


class Config(Options):
    """Options of `track/overlap`."""

    min_overlap: float = Field(
        0.3, gt=0, le=1, description="least overlap (intersection over union) of one and the same"
    )
    min_seen: int = Field(
        3, ge=1, le=1000, description="things seen in fewer frames are taken for errors"
    )
    patience_s: float = Field(
        1.0, ge=0, le=60, description="a thing that was not seen for so long is gone, s"
    )
    longest_s: float | None = Field(
        None, gt=0, description="a track ends after this time, and a new one follows it, s"
    )


class _Frame(NamedTuple):
    """Number and time (ns) of a frame, and what was detected in it."""

    number: int
    now: int
    observations: list[Observation]


class Model(Stage[Config]):
    """Assigns track numbers to the objects of a stream; a track is returned once it has ended."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"
    version: ClassVar[int] = 4

    def open(self, context: Context) -> None:
        """Start without tracks."""
        super().open(context)
        self._tracks: list[ObjectTrack] = []
        self._confirmed = 0
        self._reported = 0
        self._shot = -1
        self._last_index = -1
        self._model = ""
        self._held: _Frame | None = None
        """Last frame of the last clip. If the next clip has it too, the masks there are better,
        since it starts a pair of frames."""

    def process(self, frames: Frames, masks: Masks) -> Tracks | None:
        """Track the objects of a clip; return the tracks that have ended."""
        self._model = masks.model
        if self._held is not None and self._held.number in frames.index[:-1]:
            self._held = None
        finished = self._take_held()
        if frames.shot != self._shot:
            finished, self._tracks = finished + self._tracks, []
        self._shot = frames.shot
        for track in self._tracks:
            track.object_id = 0
        for t in range(len(frames.images)):
            if frames.index[t] > self._last_index:
                finished += self._take_held()
                seen = _observations(masks, t)
                self._held = _Frame(int(frames.index[t]), int(frames.pts_ns[t]), seen)
        if frames.ends_shot:
            finished += self._take_held()
            finished, self._tracks = finished + self._tracks, []
        return self._message(finished)

    def finish(self) -> Tracks | None:
        """Return the remaining tracks."""
        finished = self._take_held()
        tracks = self._message(finished + self._tracks)
        self.measure("tracks_count", self._reported)
        return tracks

    def snapshot(self) -> dict[str, Any]:
        """Return the active tracks as plain data."""
        held = self._held
        return {
            "held": held and [held.number, held.now, [one.snapshot() for one in held.observations]],
            "things": [track.snapshot() for track in self._tracks],
            "numbers": [self._confirmed, self._reported, self._shot, self._last_index],
            "model": self._model,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._tracks = [ObjectTrack.restored(track) for track in state["things"]]
        self._confirmed, self._reported, self._shot, self._last_index = state["numbers"]
        self._model, self._held = state["model"], None
        if state["held"] is not None:
            index, now, seen = state["held"]
            self._held = _Frame(index, now, [Observation.restored(one) for one in seen])

    def _take_held(self) -> list[ObjectTrack]:
        """Track the objects of the held frame, if any; return the tracks that end with it."""
        frame, self._held = self._held, None
        if frame is None:
            return []
        self._follow(*frame)
        self._last_index = frame.number
        ended = [track for track in self._tracks if self._ended(track, frame.now)]
        self._tracks = [track for track in self._tracks if track not in ended]
        return ended

    def _ended(self, track: ObjectTrack, now: int) -> bool:
        longest_s = self.config.longest_s
        if longest_s is not None and now - track.first_ns >= round(longest_s * 1e9):
            return True
        return now - track.last_ns > round(self.config.patience_s * 1e9)

    def _follow(self, index: int, now: int, observations: list[Observation]) -> None:
        fresh = set(range(len(observations)))
        overlap = overlaps(self._tracks, observations, now)
        for track, row in assigned(np.where(overlap < self.config.min_overlap, 0, overlap)):
            self._tracks[track].update(observations[row], index, now)
            fresh.discard(row)
        self._tracks += [ObjectTrack.begin(observations[row], index, now) for row in sorted(fresh)]
        for track in self._tracks:
            if not track.number and track.times >= self.config.min_seen:
                self._confirmed += 1
                track.number = self._confirmed

    def _message(self, finished: list[ObjectTrack]) -> Tracks | None:
        known = sorted((track for track in finished if track.number), key=lambda t: t.number)
        if not known:
            return None
        self._reported += len(known)
        start = np.array([track.first_ns for track in known], np.int64)
        frames = np.concatenate([track.frames for track in known])
        return Tracks(
            start_ns=start,
            end_ns=np.maximum([track.last_ns for track in known], start + SHORTEST_NS),
            score=np.array([track.score / track.times for track in known], np.float32),
            label=tuple(track.label for track in known),
            kind=("object",) * len(known),
            model=(self._model,) * len(known),
            track=np.array([track.number for track in known], np.int64),
            start_box=np.array([track.first_box for track in known], np.float32),
            end_box=np.array([track.box for track in known], np.float32),
            observed_track=np.repeat([t.number for t in known], [t.times for t in known]),
            observed_index=frames[:, 0].copy(),
            observed_ns=frames[:, 1].copy(),
            observed_box=np.concatenate([track.boxes for track in known]),
        )


def _observations(masks: Masks, t: int) -> list[Observation]:
    """Return the detections in one frame of a clip."""
    rows = np.flatnonzero(masks.frame == t)
    found = list[Observation]()
    for n, row in enumerate(rows.tolist(), 1):
        mask: Array | None = None if masks.instance is None else masks.instance[t] == n
        number = 0 if masks.thing is None else int(masks.thing[row])
        found.append(
            Observation(masks.box[row], masks.label[row], float(masks.score[row]), mask, number)
        )
    return found
