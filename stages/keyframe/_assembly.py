"""Takes single frames out of clips, and assembles the selected ones into `Keyframes`."""

from __future__ import annotations

from collections import defaultdict
from collections.abc import Callable
from functools import lru_cache, reduce
from typing import Any

import cv2
import numpy as np

from pipeline.contract import Array, Frames, Keyframes, Masks, Overlay, stack_known
from pipeline.shared_memory import GrowingStack
from stages._formats.packed_masks import packed, unpacked
from stages.keyframe._candidate import CandidateFrame
from stages.keyframe._classes import ClassNames
from stages.keyframe._tracks import PointTracks

__all__ = ["Assembler"]

Layers = tuple[Array | None, ...]
"""Packed masks of one frame; None is an empty one."""


class Assembler:
    """Holds what applies to all keyframes of a stream, and their pixels.

    Pixels are stored once, in shared memory. Each state of a growing place writes only the rows
    that are new or have changed.
    """

    def __init__(self, warn: Callable[[str], None]) -> None:
        """Start with an empty stream; `warn` is called with each warning."""
        self._warn = warn
        self._overlays: dict[int, Array] = {}
        """Packed mask of the pixels fixed to the image in each shot, as known at its end."""
        self._fixed: Array | None = None
        """The same for the current clip, bool [H, W]."""
        self._classes = ClassNames()
        self._metric = False
        self._baseline_m: float | None = None
        self._stacks: dict[str, GrowingStack] = defaultdict(GrowingStack)

    def begin_clip(self, frames: Frames, overlay: Overlay | None) -> None:
        """Take the scale of the source and the latest overlay of the shot from a clip."""
        self._metric, self._baseline_m = frames.metric, frames.baseline_m
        if overlay is None:
            # There is no such stage, or it has lost this clip.
            known, size = self._overlays.get(frames.shot), frames.images.shape[1:3]
            self._fixed = None if known is None else unpacked(known, *size)
            return
        self._fixed = overlay.mask
        if self._fixed is None:
            self._overlays.pop(frames.shot, None)
        else:
            # A camera that is often lost has many shots with the same overlay.
            mask, before = packed(self._fixed), self._overlays.get(frames.shot - 1)
            if before is not None and np.array_equal(before, mask):
                mask = before
            self._overlays[frames.shot] = mask

    def keep_shots(self, shots: set[int]) -> None:
        """Release the overlays of all other shots."""
        self._overlays = {shot: mask for shot, mask in self._overlays.items() if shot in shots}

    def frame(self, frames: Frames, t: int, masks: Masks | None) -> CandidateFrame:
        """Return frame t of that clip, without copying its pixels."""
        height, width = frames.images.shape[1:3]
        invalid = None if frames.invalid is None else frames.invalid[t]
        ignored = [mask for mask in (self._fixed, invalid) if mask is not None]
        if masks is not None and len(masks.moving) != len(frames.images):
            masks = None
        between_ns = 0 if frames.adjacent_ns is None else int(np.ptp(frames.adjacent_ns[t]))
        return CandidateFrame(
            image=frames.images[t],
            pts_ns=int(frames.pts_ns[t]),
            index=int(frames.index[t]),
            sharpness=float(frames.sharpness[t]),
            shot=frames.shot,
            intrinsics=None if frames.intrinsics is None else frames.intrinsics[t],
            T_world_camera=None if frames.T_world_camera is None else frames.T_world_camera[t],
            moving=None if masks is None else packed(masks.moving[t]),
            tracks=PointTracks(height, width, reduce(np.logical_or, ignored) if ignored else None),
            invalid=packed(invalid) if invalid is not None and invalid.any() else None,
            camera=0 if frames.camera is None else int(frames.camera[t]),
            name=frames.names[t] if frames.names else "",
            depth=None if frames.depth is None else frames.depth[t],
            right=None if frames.right is None else frames.right[t],
            classes=None if masks is None else self._classes.of(masks, t),
            adjacent=None if frames.adjacent is None else frames.adjacent[t],
            adjacent_s=between_ns / 1e9,
        )

    def keyframes(
        self,
        kept: list[CandidateFrame],
        *,
        dropped: Array | None = None,
        growing: bool = False,
        full: bool = False,
        resting: bool = False,
    ) -> Keyframes:
        """Return some frames as a message, whose pixels they then share."""
        size = kept[0].image.shape[:2]
        ignored: list[Layers] = [(one.invalid, self._overlays.get(one.shot)) for one in kept]
        masks = invalid = self._masks("invalid", ignored, size)
        lacking = sum(frame.moving is None for frame in kept)
        if lacking < len(kept):
            layers = [(frame.moving, *more) for frame, more in zip(kept, ignored, strict=True)]
            masks = self._masks("masks", layers, size)
            if lacking:
                # A text with numbers would be another one for each state.
                some = "some" if growing else f"{lacking} of {len(kept)}"
                self._warn(
                    f"{some} keyframes have no mask, since their clips "
                    "could not be segmented: what moves in them is not left out"
                )
        for frame in kept:
            frame.measure_velocity()
        return Keyframes(
            images=self._pixels("image", kept),
            pts_ns=np.array([frame.pts_ns for frame in kept], np.int64),
            index=np.array([frame.index for frame in kept], np.int64),
            sharpness=np.array([frame.sharpness for frame in kept], np.float32),
            shot=np.array([frame.shot for frame in kept], np.int32),
            intrinsics=stack_known([frame.intrinsics for frame in kept], missing=np.nan),
            T_world_camera=stack_known([frame.T_world_camera for frame in kept], missing=np.nan),
            depth=self._pixels("depth", kept),
            right=self._pixels("right", kept),
            baseline_m=self._baseline_m,
            metric=self._metric,
            invalid=invalid,
            camera=np.array([frame.camera for frame in kept], np.int32),
            names=tuple(frame.name for frame in kept if frame.name),
            masks=masks,
            classes=self._class_maps(kept, size),
            class_names=self._classes.names,
            velocity=self._pixels("velocity", kept),
            dropped=dropped,
            growing=growing,
            full=full,
            resting=resting,
        )

    def snapshot(self) -> dict[str, Any]:
        """Return the state as plain data."""
        return {
            "overlays": {str(shot): mask for shot, mask in self._overlays.items()},
            "classes": list(self._classes.names),
            "metric": self._metric,
            "baseline_m": self._baseline_m,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self._overlays = {int(shot): mask for shot, mask in state["overlays"].items()}
        self._classes = ClassNames(state["classes"])
        self._metric, self._baseline_m = state["metric"], state["baseline_m"]

    def _pixels(self, field: str, kept: list[CandidateFrame]) -> Any:
        """Move a field of the frames into its stack and return that; None if a frame lacks it."""
        arrays = {(frame.index,): getattr(frame, field) for frame in kept}
        if any(array is None for array in arrays.values()):
            return None
        stack = self._stacks[field].of(list(arrays), arrays.__getitem__)
        for frame, array, row in zip(kept, arrays.values(), stack, strict=True):
            # A snapshot writes an array again unless it is the same object.
            if not np.may_share_memory(array, row):
                setattr(frame, field, row)
        return stack

    def _masks(self, name: str, layers: list[Layers], size: tuple[int, ...]) -> Array | None:
        """Return the union of the layers of each frame, bool [K, H, W]; None if there are none."""
        rows = [tuple(one.tobytes() for one in some if one is not None) for some in layers]

        @lru_cache(len(layers[0]))
        def layer(data: bytes) -> Array:
            return unpacked(np.frombuffer(data, np.uint8), *size)

        def union(row: tuple[bytes, ...]) -> Array:
            return reduce(np.logical_or, map(layer, row), np.zeros(size, np.bool_))

        return self._stacks[name].of(rows, union) if any(rows) else None

    def _class_maps(self, kept: list[CandidateFrame], size: tuple[int, ...]) -> Array | None:
        """Return uint8 [K, H, W], 0 where nothing was detected; None if nothing was in any."""
        rows = [frame.classes for frame in kept]
        if all(png is None for png in rows):
            return None

        def decoded(png: Array | None) -> Any:
            if png is None:
                return np.zeros(size, np.uint8)
            return cv2.imdecode(png, cv2.IMREAD_GRAYSCALE)

        return self._stacks["classes"].of(rows, decoded)
