"""Resampling of images as a pinhole camera with a global shutter would have taken them."""

from __future__ import annotations

import zlib
from collections import defaultdict
from collections.abc import Mapping
from copy import copy
from functools import cached_property, lru_cache

import cv2
import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from pipeline.shared_memory import GrowingStack
from stages.pose._mapping.readout import Readout

pycolmap = later("pycolmap")

__all__ = ["RESAMPLED", "Resampling", "UndistortedKeyframes", "Undistortion", "pinhole"]

NEGLIGIBLE_PX = 0.1
"""Distortion at the corners up to which images stay as they are."""
SAMPLES = 96
"""Number of columns and of rows at which the shift by a rolling shutter is computed."""


def pinhole(camera: pycolmap.Camera) -> Array:
    """Return the intrinsics [3, 3] of a camera without its distortion."""
    return np.asarray(camera.calibration_matrix(), np.float64)


class Resampling:
    """Moves the pixels of images, and of what belongs to them."""

    def __init__(self, source: Array | None) -> None:
        """Take the position in the given image of each pixel, float32 [H, W, 2]; None: its own.

        As for OpenCV, pixel centers are at integers.
        """
        self._source = source

    def through(self, readout: Readout | None) -> Resampling:
        """Return the same for an image whose readout is to be corrected as well."""
        if readout is None:
            return self
        source = _pixels(*readout.size) if self._source is None else self._source
        some = cv2.resize(source, (SAMPLES, SAMPLES)) + 0.5
        return Resampling(source + cv2.resize(readout.recorded(some) - some, readout.size))

    def image(self, image: Array) -> Array:
        """Return an image, interpolated; the border continues outside of it."""
        if self._source is None:
            return image
        return cv2.remap(
            image, self._source, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
        )

    def mask(self, mask: Array) -> Array:
        """Return a mask, bool [H, W]; a pixel that is partly masked becomes masked."""
        return mask if self._source is None else self.image(mask.astype(np.uint8) * 255) > 0

    def classes(self, classes: Array) -> Array:
        """Return numbers of classes, uint8 [H, W], not interpolated; 0 outside of the image."""
        return self._nearest(classes, outside=0)

    def measured(self, values: Array) -> Array:
        """Return measured values, not interpolated; NaN outside of the image."""
        return self._nearest(values, outside=np.nan)

    def _nearest(self, values: Array, outside: float) -> Array:
        if self._source is None:
            return values
        return cv2.remap(
            values, self._source, None, cv2.INTER_NEAREST,
            borderMode=cv2.BORDER_CONSTANT, borderValue=outside,
        )  # fmt: skip


class Undistortion:
    """The lens of one camera; its focal length and center stay the same."""

    def __init__(self, camera: pycolmap.Camera) -> None:
        """Take the lens of a camera as it is now."""
        self._camera = copy(camera)
        width, height = camera.width, camera.height
        corners = np.array([[0, 0], [width, 0], [0, height], [width, height]], np.float64)
        self._shift_px = self._distorted(corners) - corners
        self.negligible = bool(np.abs(self._shift_px).max() < NEGLIGIBLE_PX)
        """Whether images stay as they are."""

    def resembles(self, other: Undistortion) -> bool:
        """Return whether the difference to the images of another one is negligible."""
        return bool(np.abs(self._shift_px - other._shift_px).max() < NEGLIGIBLE_PX)

    @cached_property
    def resampling(self) -> Resampling:
        """What removes the distortion."""
        if self.negligible:
            return Resampling(None)
        pixels = _pixels(self._camera.width, self._camera.height).astype(np.float64) + 0.5
        source = self._distorted(pixels.reshape(-1, 2)).reshape(pixels.shape)
        # NaN where there is no solution: treated as outside and filled by the border mode.
        return Resampling(np.nan_to_num(source - 0.5, nan=-1).astype(np.float32))

    def _distorted(self, xy: Array) -> Array:
        K, (u, v) = pinhole(self._camera), xy.T
        rays = np.stack([(u - K[0, 2]) / K[0, 0], (v - K[1, 2]) / K[1, 1], np.ones_like(u)], -1)
        return np.asarray(self._camera.img_from_cam(rays))


@lru_cache(maxsize=1)
def _pixels(width: int, height: int) -> Array:
    """Return the column and row of all pixels, float32 [H, W, 2]."""
    return np.stack(np.meshgrid(np.arange(width), np.arange(height)), -1, dtype=np.float32)


RESAMPLED = {
    "images": Resampling.image,
    # Rectified pairs share the left camera.
    "right": Resampling.image,
    "depth": Resampling.measured,
    "masks": Resampling.mask,
    "classes": Resampling.classes,
}
"""Fields of `Keyframes` with a value for each pixel, and how they are resampled."""


class UndistortedKeyframes:
    """Resamples the keyframes of a growing place: again only if a lens or readout has changed."""

    def __init__(self) -> None:
        """Start without keyframes."""
        self._lenses: dict[int, Undistortion] = {}
        self._stacks: dict[str, GrowingStack] = defaultdict(GrowingStack)

    def of(
        self,
        keyframes: Keyframes,
        rows: list[int],
        cameras: list[pycolmap.Camera],
        readouts: Mapping[int, Readout] | None = None,
    ) -> dict[str, Array]:
        """Return those `RESAMPLED` fields that exist, for some keyframes with these cameras.

        `readouts` are by image id, which is the row plus 1.
        """
        readouts, before = readouts or {}, self._lenses
        self._lenses = {}
        for number, camera in {camera.camera_id: camera for camera in cameras}.items():
            lens = Undistortion(camera)
            holds = number in before and lens.resembles(before[number])
            self._lenses[number] = before[number] if holds else lens
        fields = {name: getattr(keyframes, name) for name in RESAMPLED}
        fields = {name: values for name, values in fields.items() if values is not None}
        lenses = [self._lenses[camera.camera_id] for camera in cameras]
        unchanged = not readouts and all(lens.negligible for lens in lenses)
        if unchanged and len(rows) == len(keyframes.index):
            self._stacks.clear()
            return fields
        return {name: self._stacked(keyframes, name, rows, lenses, readouts) for name in fields}

    def _stacked(
        self,
        keyframes: Keyframes,
        name: str,
        rows: list[int],
        lenses: list[Undistortion],
        readouts: Mapping[int, Readout],
    ) -> Array:
        values = getattr(keyframes, name)
        # The mask of a keyframe changes when an overlay is found later.
        contents = [zlib.crc32(np.packbits(values[row])) if name == "masks" else 0 for row in rows]
        moved = [readouts[row + 1].key if row + 1 in readouts else () for row in rows]
        keys = zip(lenses, rows, keyframes.index[rows].tolist(), contents, moved, strict=True)

        def resampled(key: tuple[Undistortion, int, int, int, object]) -> Array:
            lens, row, *_ = key
            return RESAMPLED[name](lens.resampling.through(readouts.get(row + 1)), values[row])

        return self._stacks[name].of(list(keys), resampled)
