"""A frame that is or may become a keyframe."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

from pipeline.contract import Array
from stages.keyframe._tracks import PointTracks
from stages.keyframe._velocity import image_velocity

__all__ = ["CandidateFrame", "thinned"]


@dataclass(kw_only=True, slots=True, eq=False)
class CandidateFrame:
    """A frame that is or may become a keyframe."""

    image: Array
    """Image, uint8 [H, W, 3]; that of a kept frame is not part of a clip, and never modified."""
    pts_ns: int
    index: int
    sharpness: float
    shot: int
    intrinsics: Array | None
    T_world_camera: Array | None
    moving: Array | None
    """Packed mask of moving objects."""
    tracks: PointTracks
    invalid: Array | None = None
    """Packed mask of pixels without image content."""
    camera: int = 0
    name: str = ""
    """File name; empty if it is not a file."""
    depth: Array | None = None
    """Depth, float32 [H, W] meters."""
    right: Array | None = None
    """Right view, uint8 [H, W, 3]."""
    classes: Array | None = None
    """Class of each pixel, as a PNG; see `ClassNames`."""
    adjacent: Array | None = None
    """Previews of the frames around it, uint8 [2, h, w], until its `velocity` is measured."""
    adjacent_s: float = 0.0
    """Time between these."""
    velocity: Array | None = None
    """As in `Keyframes`, float32 [h, w, 2] px/s."""
    way: float = 0.0
    """Image motion since the start of the shot, in units of the longer side."""
    untracked: bool = False
    """Whether it became a keyframe since it could not be tracked from the one before."""
    own: bool = False

    def owned(self) -> CandidateFrame:
        """Copy the arrays, so that the clip can be released."""
        if not self.own:
            self.image = self.image.copy()
            self.image.flags.writeable = False
            if self.intrinsics is not None:
                self.intrinsics = self.intrinsics.copy()
            if self.T_world_camera is not None:
                self.T_world_camera = self.T_world_camera.copy()
            if self.depth is not None:
                self.depth = self.depth.copy()
                self.depth.flags.writeable = False
            if self.right is not None:
                self.right = self.right.copy()
                self.right.flags.writeable = False
            if self.adjacent is not None:
                self.adjacent = self.adjacent.copy()
                self.adjacent.flags.writeable = False
            self.own = True
        return self

    def measure_velocity(self) -> None:
        """Replace the adjacent frames by the `velocity` that they show."""
        if self.adjacent is not None:
            height, width = self.image.shape[:2]
            self.velocity = image_velocity(self.adjacent, self.adjacent_s, (width, height))
            self.adjacent = None

    @property
    def nbytes(self) -> int:
        """Size of its images in memory, bytes."""
        pictures = (self.image, self.depth, self.right)
        return sum(picture.nbytes for picture in pictures if picture is not None)

    def snapshot(self) -> dict[str, Any]:
        """Return the frame as plain data, without its tracks."""
        names = ("image", "pts_ns", "index", "sharpness", "shot", "way", "camera", "name")
        state = {name: getattr(self, name) for name in (*names, "adjacent_s", "untracked")}
        given = ("intrinsics", "T_world_camera", "depth", "right", "moving", "invalid", "classes")
        for name in (*given, "adjacent", "velocity"):
            if getattr(self, name) is not None:
                state[name] = getattr(self, name)
        return state

    @classmethod
    def restored(cls, state: dict[str, Any]) -> CandidateFrame:
        """Return the frame of a snapshot, with new tracks."""
        height, width = state["image"].shape[:2]
        given: dict[str, Any] = {"intrinsics": None, "T_world_camera": None, "moving": None}
        return cls(**given | state, tracks=PointTracks(height, width), own=True)


def thinned(frames: list[CandidateFrame], step: float) -> list[CandidateFrame]:
    """Keep the first frame of each shot, and then each one that is `step` further."""
    kept = frames[:1]
    for frame in frames[1:]:
        if frame.shot != kept[-1].shot or frame.way - kept[-1].way >= step * 0.999:
            kept.append(frame)
    return kept
