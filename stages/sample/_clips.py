"""Grouping of selected frames into clips that never cross a cut."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Sequence
from dataclasses import dataclass
from itertools import chain

import cv2
import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import ADJACENT_WIDTH_PX, DecodedFrame, Frames, Options, Reader, stack_known
from stages.sample._cursor import CarryOver

__all__ = [
    "SHARPNESS_WIDTH_PX",
    "ClipOptions",
    "SampleOptions",
    "SelectedFrame",
    "ShotCounter",
    "clips",
    "contiguous_scans",
    "convert",
    "sharpness_of",
]

SHARPNESS_WIDTH_PX = 320
"""Width at which sharpness is measured, so that frames of different sizes are comparable."""


CAMERA_CLIP_S = 2.0
"""Default `clip_s` of a camera: live frames must not wait longer for their clip to fill."""


class ClipOptions(Options):
    """Limit on the duration of a clip."""

    clip_s: float | None = Field(
        None, gt=0, le=3600, description="longest time of a clip, s; unset: 2 of a camera, else any"
    )


class SampleOptions(ClipOptions):
    """Options of all samplers."""

    clip_frames: int = Field(16, ge=2, le=64, description="frames in a clip")


@dataclass(frozen=True)
class SelectedFrame:
    """A selected frame after conversion."""

    image: npt.NDArray[np.uint8]
    pts_ns: int
    index: int
    sharpness: float
    shot: int
    intrinsics: npt.NDArray[np.float64] | None
    T_world_camera: npt.NDArray[np.float64] | None
    depth: npt.NDArray[np.float32] | None
    right: npt.NDArray[np.uint8] | None
    invalid: npt.NDArray[np.bool_] | None
    camera: int
    adjacent: npt.NDArray[np.uint8] | None = None
    adjacent_ns: npt.NDArray[np.int64] | None = None


class ShotCounter:
    """Shot numbering without cut detection: by gaps, clock jumps and changes of camera."""

    def __init__(self, reader: Reader, shot: int = 0, part: Sequence[int] | None = None) -> None:
        """Start, or continue after a frame of shot `shot` in part `part` of the source."""
        # Photographs of several cameras are not parts of a video.
        self._counts = reader.probe.kind != "images"
        film = reader.probe.kind == "video"
        self._jumps = reader.timeline().jumps if film else np.zeros(0, np.int64)
        self.shot = shot
        self.part = None if part is None else (part[0], part[1])
        """Part of the last frame: the number of clock jumps before it, and its camera."""

    def after_gap(self) -> None:
        """Start a new shot with the next frame."""
        self.shot += self.part is not None
        self.part = None

    def number(self, frame: DecodedFrame) -> int:
        """Return the shot of the next frame."""
        part = int(np.searchsorted(self._jumps, frame.index, side="right")), frame.camera
        if self._counts and self.part not in (None, part):
            self.shot += 1
        self.part = part
        return self.shot


def sharpness_of(luma: npt.NDArray[np.uint8]) -> float:
    """Return the variance of the Laplacian (Pech-Pacheco et al., ICPR 2000)."""
    return float(cv2.Laplacian(luma, cv2.CV_16S).var())


def convert(
    frame: DecodedFrame,
    *,
    shot: int = 0,
    sharpness: float | None = None,
    adjacent: Sequence[tuple[DecodedFrame, int]] = (),
) -> SelectedFrame:
    """Convert a selected frame, with previews of the two `adjacent` ones and their times."""
    if sharpness is None:
        sharpness = sharpness_of(frame.luma(SHARPNESS_WIDTH_PX))
    return SelectedFrame(
        frame.rgb(),
        frame.pts_ns,
        frame.index,
        sharpness,
        shot,
        frame.intrinsics,
        frame.T_world_camera,
        frame.depth(),
        frame.right(),
        frame.invalid(),
        frame.camera,
        np.stack([one.luma(ADJACENT_WIDTH_PX) for one, _ in adjacent]) if adjacent else None,
        np.array([at_ns for _, at_ns in adjacent], np.int64) if adjacent else None,
    )


def contiguous_scans(reader: Reader) -> Iterator[Iterator[DecodedFrame]]:
    """Yield runs of frames without gaps; a file is a single run.

    A camera's run ends when the connection is lost; no shot and no clip may span the gap.
    """
    if reader.probe.kind != "camera":
        yield iter(reader.scan())
        return
    while True:
        frames = iter(reader.scan())
        first = next(frames, None)
        if first is None:
            return
        yield chain([first], frames)


def clips(
    reader: Reader,
    selected: Iterable[SelectedFrame],
    *,
    frames: int,
    overlap: int = 1,
    seconds: float | None = None,
    carry_over: CarryOver | None = None,
) -> Iterator[Frames]:
    """Group frames in order into clips of at most `frames`, each yielded as soon as it is full.

    A clip is also full when it lasts `seconds`; if unset, the limit is `CAMERA_CLIP_S` for a camera
    and there is none for other sources. Within a shot, each clip begins with the last `overlap`
    frames of the previous one, so that every pair of neighbors is in some clip. Memory is bounded
    by one clip.

    The frames of a camera are those of one connection, and the last clip has `ends_shot`. If the
    clip before has taken all frames, it repeats the last one.

    Before a clip is yielded, `carry_over` is updated with the beginning of the next one. A restored
    `carry_over` states how many of the first frames were already in a clip.
    """
    carry_over = carry_over or CarryOver()
    live = reader.probe.kind == "camera"
    if live:
        # Its clock is corrected slowly: the last frame may come slightly early.
        seconds = 0.95 * (CAMERA_CLIP_S if seconds is None else seconds)
    longest_ns = None if seconds is None else round(seconds * 1e9)
    current: list[SelectedFrame] = []
    shared = carry_over.shared
    frame = None
    for frame in selected:
        if current and frame.shot != current[-1].shot:
            if len(current) > shared:
                _update_carry_over(carry_over, [frame], 0)
                yield _frames(reader, current, shared)
            current, shared = [], 0
        current.append(frame)
        lasts_ns = frame.pts_ns - current[0].pts_ns
        full = len(current) == frames or (longest_ns is not None and lasts_ns >= longest_ns)
        if full and len(current) > shared:
            rest = current[max(len(current) - overlap, 0) :]
            _update_carry_over(carry_over, rest, len(rest))
            yield _frames(reader, current, shared)
            current, shared = rest, len(rest)
    if len(current) > shared:
        _update_carry_over(carry_over, [], 0)
        yield _frames(reader, current, shared, ends_shot=live)
    elif live and frame is not None:
        yield _frames(reader, [frame], 1, ends_shot=True)


def _update_carry_over(carry_over: CarryOver, frames: list[SelectedFrame], shared: int) -> None:
    carry_over.frames = [(k.index, k.sharpness, k.shot) for k in frames]
    carry_over.shared = shared


def _frames(
    reader: Reader, current: list[SelectedFrame], shared: int, *, ends_shot: bool = False
) -> Frames:
    depth = [k.depth for k in current if k.depth is not None]
    right = [k.right for k in current if k.right is not None]
    cameras = [k.camera for k in current]
    names = reader.timeline().names if reader.probe.kind == "images" else ()
    return Frames(
        clip=f"{reader.source.name}/{current[0].index}-{current[-1].index}",
        images=np.stack([k.image for k in current]),
        pts_ns=np.array([k.pts_ns for k in current], dtype=np.int64),
        index=np.array([k.index for k in current], dtype=np.int64),
        sharpness=np.array([k.sharpness for k in current], dtype=np.float32),
        shot=current[0].shot,
        overlap=shared,
        ends_shot=ends_shot,
        adjacent=stack_known([k.adjacent for k in current], missing=0),
        adjacent_ns=stack_known([k.adjacent_ns for k in current], missing=0),
        intrinsics=stack_known([k.intrinsics for k in current], missing=np.nan),
        T_world_camera=stack_known([k.T_world_camera for k in current], missing=np.nan),
        metric=reader.metric,
        depth=np.stack(depth) if len(depth) == len(current) else None,
        right=np.stack(right) if len(right) == len(current) else None,
        baseline_m=reader.baseline_m,
        invalid=stack_known([k.invalid for k in current], missing=False),
        camera=np.array(cameras, np.int32) if any(cameras) else None,
        names=tuple(names[k.index] for k in current) if names else (),
    )
