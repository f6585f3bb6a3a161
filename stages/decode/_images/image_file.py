"""Reading of one image file: as upright 8-bit RGB, as stored, or as depth.

Pillow decodes most formats. JPEG is decoded by libjpeg-turbo directly, which alone reports damage
inside an image; 16-bit images are decoded by OpenCV, since Pillow reduces them to 8 bits.
"""

from __future__ import annotations

import io
import os
import zlib
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import av
import av.error
import cv2
import numpy as np
import numpy.typing as npt

from stages.decode._datasets.sensor_depth import SensorDepth
from stages.decode._images.image_header import (
    BadImage,
    Header,
    bits_of,
    opened,
    orientation_of,
    refusing,
)
from stages.decode._jpeg import decode_jpeg
from stages.decode._placement import OPAQUE, Orientation, Size

__all__ = ["DecodedImage", "read_depth", "read_image", "white_of"]

DepthMap = npt.NDArray[np.float32]

WHITE = 65535
"""Value of white in 16-bit images that use the full range."""
UNMEASURED = (0, 65535)
"""Values of depth images for pixels without a measurement."""
LOOKED_AT = 8
"""Number of images sampled to determine how many of 16 bits are used."""
PNG_END = b"\0\0\0\0IEND\xaeB`\x82"
"""The last PNG chunk, without which OpenCV rejects a file that is otherwise complete."""


@dataclass(frozen=True)
class DecodedImage:
    """A decoded image."""

    rgb: npt.NDArray[np.uint8]
    """Image, uint8 [H, W, 3]."""
    invalid: npt.NDArray[np.bool_] | None
    """Transparent pixels, bool [H, W]; None if there are none."""

    @property
    def size(self) -> Size:
        """(width, height), px."""
        return self.rgb.shape[1], self.rgb.shape[0]


def read_image(
    path: Path, max_pixels: int, *, upright: bool = True, white: int = WHITE
) -> DecodedImage:
    """Decode an image to 8-bit RGB; gray images get three channels.

    Args:
        path: Image file.
        max_pixels: Maximum number of pixels, checked before memory is allocated.
        upright: Whether to apply the EXIF orientation.
        white: Value of white in 16-bit images.

    Raises:
        BadImage: The file cannot be read, is too large, truncated, damaged or fully transparent.
    """
    pixels, turn = _decoded(path, max_pixels)
    if pixels.dtype == np.uint16:
        pixels = cv2.convertScaleAbs(pixels, alpha=255 / white)
    if pixels.dtype != np.uint8:
        raise BadImage(f"it holds {pixels.dtype}; pictures hold 8 or 16 bits")
    pixels = pixels[..., None] if pixels.ndim == 2 else pixels
    if upright:
        height, width = pixels.shape[:2]
        # OpenCV drops the axis of a single channel.
        pixels = turn.apply(pixels).reshape(*turn.turned(height, width), -1)
    channels = pixels.shape[2]
    rgb = pixels[..., :3] if channels > 2 else np.repeat(pixels[..., :1], 3, axis=2)
    invalid = pixels[..., -1] < OPAQUE if channels in (2, 4) else None
    if invalid is not None and not invalid.any():
        invalid = None
    elif invalid is not None and invalid.all():
        raise BadImage("it is wholly transparent")
    return DecodedImage(np.ascontiguousarray(rgb), invalid)


def _read_raw(path: Path, max_pixels: int) -> npt.NDArray[Any]:
    """Return the values of an image as stored in the file, [H, W] or [H, W, channels].

    Raises:
        BadImage: The file cannot be read, is too large, truncated or damaged.
    """
    return _decoded(path, max_pixels)[0]


def read_depth(path: Path, found: SensorDepth, size: tuple[int, int], max_pixels: int) -> DepthMap:
    """Return a depth image in meters, float32 [H, W], NaN where nothing was measured.

    Args:
        path: Depth image.
        found: Result of `find_depth`.
        size: (width, height) of the frame before scaling, px.
        max_pixels: Maximum number of pixels, checked before memory is allocated.

    Raises:
        BadImage: The file is not a complete 16-bit gray image, or not of the frame's aspect ratio.
    """
    raw = _read_raw(path, max_pixels)
    if raw.dtype != np.uint16 or raw.ndim != 2:
        raise BadImage(f"it holds {raw.dtype} {list(raw.shape)}; depth images hold 16 bits, gray")
    height, width = raw.shape
    if abs((width * size[1]) / (height * size[0]) - 1) > 0.01:
        raise BadImage(
            f"it is {width}x{height} and the frame {size[0]}x{size[1]}, which is another shape: "
            "depth must be registered to the frames"
        )
    depth = raw.astype(np.float32) / np.float32(found.per_m)
    depth[np.isin(raw, UNMEASURED)] = np.nan
    return depth if found.zoom == 1 else _zoomed(depth, found.zoom)


def white_of(headers: dict[Path, Header], max_pixels: int) -> tuple[int, str]:
    """Return the value of white in a source's 16-bit images, and a warning if it is not 65535.

    Cameras with 10, 12 or 14 bits leave the upper bits empty: read as 16 bits, all is nearly black.
    """
    deep = [path for path, header in headers.items() if header.bits > 8]
    brightest = 0
    for path in deep[:: max(1, len(deep) // LOOKED_AT)]:
        with suppress(BadImage):
            raw = _read_raw(path, max_pixels)
            if raw.dtype == np.uint16:
                brightest = max(brightest, int(raw[..., :3].max() if raw.ndim == 3 else raw.max()))
    bits = next((bits for bits in (10, 12, 14) if brightest < 1 << bits), 16)
    if not brightest or bits == 16:
        return WHITE, ""
    return (1 << bits) - 1, (
        f"the images have 16 bits, but no value above {brightest}: they are taken for {bits} bits"
    )


def _decoded(path: Path, max_pixels: int) -> tuple[npt.NDArray[Any], Orientation]:
    """Return the pixels, RGB if in color, and the transform that makes them upright."""
    try:
        data = path.read_bytes()
    except OSError as error:
        raise BadImage(f"it cannot be read ({error.strerror})") from error
    if not data:
        raise BadImage("it is empty (0 bytes)")
    with refusing(), opened(data) as image:
        width, height = image.size
        if width * height > max_pixels:
            raise BadImage(
                f"it is {width}x{height}; at most {max_pixels} pixels are allowed "
                "(decode.max_pixels)"
            )
        turn = orientation_of(image)
        if image.format in ("JPEG", "MPO") and image.mode in ("L", "RGB"):
            try:
                return decode_jpeg(data, gray=image.mode == "L"), turn
            except ValueError as error:
                raise BadImage(str(error)) from None
        if image.format == "PNG":
            _check_png(data)
        if image.format == "TIFF":
            # Pillow and OpenCV apply the orientation themselves.
            turn = Orientation()
            with _silent():
                image.load()
        if bits_of(image, data) > 8:
            return _by_opencv(data + PNG_END if image.format == "PNG" else data), turn
        if image.mode.startswith("I;16"):
            return np.asarray(image).astype(np.uint16), turn
        if image.format == "AVIF":
            _check_avif(data)
        if image.mode != "L":
            image = image.convert("RGBA" if image.has_transparency_data else "RGB")
        return np.asarray(image), turn


@contextmanager
def _silent() -> Iterator[None]:
    """Suppress libtiff's messages on the terminal: Pillow raises the same errors."""
    terminal, nowhere = os.dup(2), os.open(os.devnull, os.O_WRONLY)
    os.dup2(nowhere, 2)
    try:
        yield
    finally:
        os.dup2(terminal, 2)
        os.close(terminal)
        os.close(nowhere)


def _by_opencv(data: bytes) -> npt.NDArray[Any]:
    try:
        raw = cv2.imdecode(np.frombuffer(data, np.uint8), cv2.IMREAD_UNCHANGED)
    except cv2.error:
        raw = None
    if raw is None:
        raise BadImage("it cannot be decoded")
    if raw.ndim == 3 and raw.shape[2] >= 3:
        raw = raw[..., [2, 1, 0, *range(3, raw.shape[2])]]
    return raw


def _check_png(data: bytes) -> None:
    """Verify the checksums of the chunks (PNG, third edition, 5.3), which decoders ignore."""
    position = 8
    while position + 12 <= len(data):
        length = int.from_bytes(data[position : position + 4])
        kind = data[position + 4 : position + 8]
        end = position + 8 + length
        if end + 4 > len(data):
            raise BadImage("it is cut off")
        if zlib.crc32(data[position + 4 : end]) != int.from_bytes(data[end : end + 4]):
            raise BadImage("it is damaged (a check sum is wrong)")
        if kind == b"IEND":
            return
        position = end + 4
    if position != len(data):
        raise BadImage("it is cut off")
    # Only the last chunk is missing: the decoder decides whether the image is complete.


def _check_avif(data: bytes) -> None:
    """Decode an image in dav1d's strict mode, which verifies the end of the coded data.

    Pillow does not offer it (measured: of 24 images with wrong bytes, it delivers 3).

    Raises:
        FFmpegError: The image is damaged.
    """
    try:
        container = av.open(io.BytesIO(data), format="mov")
    except av.error.FFmpegError:
        # FFmpeg does not read every arrangement of images in a file.
        return
    with container:
        for stream in container.streams.video:
            stream.codec_context.options = {"strict": "strict"}
        for packet in container.demux(container.streams.video):
            packet.decode()


def _zoomed(depth: DepthMap, zoom: float) -> DepthMap:
    """Resample depth to another focal length, with the camera at the same position."""
    height, width = depth.shape
    u = ((np.arange(width) + 0.5 - width / 2) * zoom + width / 2).astype(np.float32) - 0.5
    v = ((np.arange(height) + 0.5 - height / 2) * zoom + height / 2).astype(np.float32) - 0.5
    maps = np.meshgrid(u, v)
    return cv2.remap(
        depth, *maps, cv2.INTER_NEAREST, borderMode=cv2.BORDER_CONSTANT, borderValue=np.nan
    )
