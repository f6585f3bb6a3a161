"""A tracked object: position, predicted motion, and overlap with new detections."""

from __future__ import annotations

from array import array
from dataclasses import dataclass
from typing import Any

import cv2
import numpy as np

from pipeline.contract import Array
from stages._formats.packed_masks import packed, unpacked
from stages._geometry.boxes import overlap_of

__all__ = ["ObjectTrack", "Observation", "assigned", "overlaps"]


@dataclass(frozen=True, slots=True, eq=False)
class Observation:
    """Detection of an object in one frame."""

    box: Array
    """float32 [4] px: left, top, right, bottom."""
    label: str
    score: float
    mask: Array | None
    """bool [H, W], or None where only the box is known."""
    object_id: int = 0
    """Object number within the clip, from 1, if the model tracks objects itself."""

    def snapshot(self) -> dict[str, Any]:
        """Return the observation as plain data."""
        state = {name: getattr(self, name) for name in ("box", "label", "score", "object_id")}
        if self.mask is None:
            return state
        return {**state, "mask": packed(self.mask), "shape": list(self.mask.shape)}

    @classmethod
    def restored(cls, state: dict[str, Any]) -> Observation:
        """Restore an observation from a snapshot."""
        mask = unpacked(state["mask"], *state["shape"]) if "mask" in state else None
        return cls(state["box"], state["label"], state["score"], mask, state["object_id"])


@dataclass(kw_only=True, slots=True, eq=False)
class ObjectTrack:
    """An object that is being tracked."""

    label: str
    first_ns: int
    last_ns: int
    first_box: Array
    box: Array
    """float32 [4] px: last observed position."""
    score: float
    """Sum of the scores of all observations."""
    mask: Array | None
    """Last observed mask, as packed bits; None where only the box is known."""
    shape: tuple[int, int]
    """Height and width of the mask; (0, 0) without one."""
    speed: tuple[float, float] = (0.0, 0.0)
    """Velocity (x, y), px per second."""
    times: int = 1
    """Number of frames in which the object was observed."""
    number: int = 0
    """Track number from 1, assigned after enough observations; 0 before."""
    object_id: int = 0
    """Number assigned by the model in the current clip; 0 for none."""
    flat_frames: array[int]
    flat_boxes: array[float]
    """Values of `frames` and `boxes`, in a form that is fast to extend and to copy."""

    @property
    def frames(self) -> Array:
        """Number and time (ns) of each frame in which the object was observed, int64 [N, 2]."""
        return np.array(self.flat_frames, np.int64).reshape(-1, 2)

    @property
    def boxes(self) -> Array:
        """Its box in each of them, float32 [N, 4] px."""
        return np.array(self.flat_boxes, np.float32).reshape(-1, 4)

    @classmethod
    def begin(cls, observation: Observation, index: int, now: int) -> ObjectTrack:
        """Start a track at a new object in a frame with this number and time."""
        return cls(
            label=observation.label,
            first_ns=now,
            last_ns=now,
            first_box=observation.box.copy(),
            box=observation.box.copy(),
            score=observation.score,
            mask=None if observation.mask is None else packed(observation.mask),
            shape=(0, 0)
            if observation.mask is None
            else (observation.mask.shape[0], observation.mask.shape[1]),
            object_id=observation.object_id,
            flat_frames=array("q", (index, now)),
            flat_boxes=array("f", observation.box.tolist()),
        )

    def update(self, observation: Observation, index: int, now: int) -> None:
        """Update the track with a new observation."""
        self.flat_frames.extend((index, now))
        self.flat_boxes.extend(observation.box.tolist())
        dt_s = (now - self.last_ns) / 1e9
        step = (_center(observation.box) - _center(self.box)) / dt_s
        self.speed = (float(step[0]), float(step[1]))
        self.box, self.last_ns = observation.box.copy(), now
        self.mask = None if observation.mask is None else packed(observation.mask)
        self.score += observation.score
        self.times += 1
        self.object_id = observation.object_id

    def expected(self, now: int) -> tuple[float, float]:
        """Return the predicted displacement (x, y) since the last observation, px."""
        dt_s = (now - self.last_ns) / 1e9
        return self.speed[0] * dt_s, self.speed[1] * dt_s

    def snapshot(self) -> dict[str, Any]:
        """Return the track as plain data."""
        names = ("label", "first_ns", "last_ns", "first_box", "box", "score", "times", "number")
        names += ("object_id",)
        state: dict[str, Any] = {name: getattr(self, name) for name in names}
        state |= {"shape": list(self.shape), "speed": list(self.speed)}
        state |= {"frames": self.frames, "boxes": self.boxes}
        return state if self.mask is None else {**state, "mask": self.mask}

    @classmethod
    def restored(cls, state: dict[str, Any]) -> ObjectTrack:
        """Restore a track from a snapshot."""
        pairs = {name: tuple(state[name]) for name in ("shape", "speed")}
        fields = {"mask": None, **state, **pairs}
        frames, boxes = (fields.pop(name).ravel().tolist() for name in ("frames", "boxes"))
        return cls(**fields, flat_frames=array("q", frames), flat_boxes=array("f", boxes))


def overlaps(tracks: list[ObjectTrack], observations: list[Observation], now: int) -> Array:
    """Return the overlap of predicted tracks and observations, float64 [N, M] in 0..1.

    It is 0 for different labels. The last position counts as well as the predicted one: the outline
    of a mask may change, which looks like a motion of its center. Where the model has tracked both
    within the clip, it is 1 for equal object numbers and 0 for others, regardless of position.
    """
    out = np.zeros((len(tracks), len(observations)))
    for i, track in enumerate(tracks):
        ways = [track.expected(now), (0.0, 0.0)]
        masks: list[Array | None] = [None, None]
        for j, one in enumerate(observations):
            if one.label != track.label:
                continue
            if one.object_id and track.object_id:
                out[i, j] = float(one.object_id == track.object_id)
                continue
            for k, way in enumerate(ways):
                share = overlap_of(track.box + np.array([*way, *way], np.float32), one.box)
                if share > 0 and one.mask is not None and track.mask is not None:
                    mask = masks[k] = _moved(track, way) if masks[k] is None else masks[k]
                    share = np.sum(mask & one.mask) / max(np.sum(mask | one.mask), 1)
                out[i, j] = max(out[i, j], share)
    return out


def assigned(overlap: Array) -> list[tuple[int, int]]:
    """Return rows and columns of the largest total overlap [N, M], each at most once."""
    found = overlap > 0
    if any(found.sum(axis).max(initial=0) > 1 for axis in (0, 1)):
        # Imported where it is needed, since it takes half a second.
        from scipy.optimize import linear_sum_assignment

        chosen = np.zeros_like(found)
        chosen[linear_sum_assignment(-overlap)] = True
        found &= chosen
    return [(int(row), int(column)) for row, column in np.argwhere(found)]


def _moved(track: ObjectTrack, way: tuple[float, float]) -> Array:
    assert track.mask is not None
    height, width = track.shape
    mask = unpacked(track.mask, height, width).astype(np.uint8)
    shift = np.array([[1, 0, round(way[0])], [0, 1, round(way[1])]], np.float32)
    return cv2.warpAffine(mask, shift, (width, height), flags=cv2.INTER_NEAREST) > 0


def _center(box: Array) -> Array:
    return (box[:2] + box[2:]) / 2
