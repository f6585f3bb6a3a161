"""Options of the readers: delivered size, time range and input limits."""

from __future__ import annotations

from contextlib import suppress
from typing import Any, Literal, Self

from pydantic import Field, field_validator, model_validator

from pipeline.contract import Options
from pipeline.errors import SourceError
from stages.decode._stereo import Layout

__all__ = [
    "SMALLEST_SIDE_PX",
    "CameraOptions",
    "DecodeOptions",
    "ImageOptions",
    "PackedOptions",
    "VideoOptions",
]

SMALLEST_SIDE_PX = 16
"""Shortest side of a usable picture, px (DIS optical flow requires 16 px)."""
PIXELS_8K = 8192 * 4320
WIDEST = 4
"""Largest ratio of the sides that a picture can be given."""


class DecodeOptions(Options):
    """Options of all readers."""

    max_side: int = Field(
        960, ge=32, le=8192, description="longest side of the delivered images, px; never upscales"
    )
    max_pixels: int = Field(
        PIXELS_8K, ge=256, description="refuse pictures of more pixels than this (8K)"
    )

    def check_size(self, shown: str, width: int, height: int) -> None:
        """Raise an error if frames are too large or too small.

        Raises:
            SourceError: The size is out of range; the message states it and the limit.
        """
        if width * height > self.max_pixels:
            raise SourceError(
                f"{shown} is {width}x{height}: {width * height} pixels; at most {self.max_pixels} "
                + (
                    "(8192x4320) are read; scale it down, or raise decode.max_pixels"
                    if self.max_pixels == PIXELS_8K
                    else "are allowed (decode.max_pixels)"
                )
            )
        if min(width, height) < SMALLEST_SIDE_PX:
            raise SourceError(
                f"{shown} is {width}x{height}; pictures need at least "
                f"{SMALLEST_SIDE_PX}x{SMALLEST_SIDE_PX} pixels"
            )


class PackedOptions(DecodeOptions):
    """Options of readers whose frames may hold two views."""

    stereo: Literal["auto", Layout] = Field(
        "auto",
        description="frames hold both views of a rectified stereo pair: the left or the top one is "
        "the picture, the other goes with it for depth/stereo; auto: as the video says, else each "
        "view has its full size (not squeezed to a half)",
    )
    flat: bool = Field(False, description="take a film as ordinary that looks like a 360° one")
    aspect: float | None = Field(
        None,
        description="true width / height of the upright picture, such as 16/9, for a video that "
        "looks squeezed; unset: as the video says",
    )

    @field_validator("aspect", mode="before")
    @classmethod
    def _ratio(cls, value: Any) -> float | None:
        if value is None:
            return None
        width, slash, height = str(value).partition("/")
        with suppress(ValueError, ZeroDivisionError):
            ratio = float(width) / float(height if slash else 1)
            if 1 / WIDEST <= ratio <= WIDEST:
                return ratio
        # YAML reads 16:9 as minutes and seconds.
        raise ValueError(
            f"from 1/{WIDEST} to {WIDEST}, such as 1.78 or 16/9 (with a slash, not a colon)"
        )


class VideoOptions(PackedOptions):
    """Options of the readers of video files."""

    start_s: float = Field(0.0, ge=0, description="skip what comes before this time")
    end_s: float | None = Field(None, gt=0, description="skip what comes from this time on")
    stream: int | None = Field(
        None, ge=0, description="number of the stream in the file; the best video stream if unset"
    )
    max_duration_s: float = Field(6 * 3600.0, gt=0, description="refuse longer videos")
    max_fps: float = Field(1000.0, gt=0, description="refuse higher frame rates")
    max_streams: int = Field(64, ge=1, description="refuse files with more streams")

    @model_validator(mode="after")
    def _span(self) -> Self:
        if self.end_s is not None and self.end_s <= self.start_s:
            raise ValueError(f"end_s ({self.end_s:g}) must lie after start_s ({self.start_s:g})")
        return self


class CameraOptions(PackedOptions):
    """Options of the readers of live sources."""

    for_s: float | None = Field(
        None, gt=0, description="stop by itself so long after the first picture; unset: never"
    )
    usb_size: str | None = Field(
        None,
        pattern=r"^[1-9]\d{1,4}x[1-9]\d{1,4}$",
        description="size to ask of a USB camera, such as 1280x720; unset: as it is set",
    )
    usb_fps: float | None = Field(
        None, gt=0, le=1000, description="pictures a second to ask of a USB camera"
    )
    usb_format: str | None = Field(
        None,
        pattern=r"^[a-z0-9_]{2,20}$",
        description="form of the pictures to ask of a USB camera: mjpeg allows the largest and "
        "most, yuyv422 is not compressed; unset: the first that it offers",
    )
    transport: Literal["tcp", "udp"] = Field(
        "tcp", description="how an RTSP camera sends; udp loses packets when a machine is busy"
    )
    clock: Literal["camera", "arrival"] = Field(
        "camera",
        description="what times the frames; arrival for a camera whose timestamps run too slowly "
        "or too fast, which hides delays of the network",
    )
    check_sequence: bool = Field(
        True,
        description="over TCP, take a gap in the numbers of the packets for a loss; false for a "
        "camera that numbers them wrongly",
    )
    tls_verify: bool = Field(True, description="check the certificate of an rtsps:// camera")
    ca_file: str | None = Field(
        None,
        description="PEM file with the certificate of the camera or of its issuer; unset: the "
        "issuers that the system trusts",
    )
    connect_s: float = Field(
        10.0, ge=0.1, le=50, description="longest wait for the camera to answer, s"
    )
    wait_s: float = Field(
        0.0,
        ge=0,
        le=1e9,
        description="try again for so long if the camera is not there at the start, s; not after a "
        "refused password",
    )
    read_s: float = Field(
        4.0,
        ge=0.1,
        le=50,
        description="reconnect to a camera that sends nothing for so long, s; three times as long "
        "as its pictures are apart, if that is more",
    )
    retry_first_s: float = Field(
        0.25, ge=0.01, le=3600, description="wait before the connection is made again; it doubles"
    )
    retry_longest_s: float = Field(
        1.0, ge=0.01, le=3600, description="longest such wait, s; 30 after a refused password"
    )
    give_up_s: float | None = Field(
        None, gt=0, description="end when no picture came for so long; unset: never"
    )
    buffer_frames: int = Field(
        120, ge=2, le=10_000, description="pictures that may wait for the chain; then oldest go"
    )
    buffer_mb: int = Field(256, ge=8, le=65_536, description="memory for the pictures that wait")
    max_fps: float = Field(240.0, gt=0, le=1000, description="drop what comes faster than this")

    @model_validator(mode="after")
    def _growing(self) -> Self:
        if self.retry_longest_s < self.retry_first_s:
            raise ValueError(
                f"retry_longest_s ({self.retry_longest_s:g}) must be at least retry_first_s "
                f"({self.retry_first_s:g})"
            )
        return self


class ImageOptions(DecodeOptions):
    """Options of the reader of images."""

    max_pixels: int = Field(
        200_000_000, ge=256, description="refuse images of more pixels than this (200 megapixels)"
    )
    fps: float | None = Field(
        None,
        gt=0,
        le=1000,
        description="images a second; unset: the times in their names, EXIF or times.txt, else 30",
    )
    stereo: Literal["auto", Layout] = Field(
        "auto",
        description="auto: the right images of rectified stereo pairs where they lie beside the "
        "left ones (image_2 and image_3, left and right, with the same names); side_by_side or "
        "top_bottom: an image holds both views, each at its full size (not squeezed to a half)",
    )
    depth: bool = Field(True, description="read the depth images of a sensor that lie beside them")
    depth_per_m: float | None = Field(
        None,
        gt=0,
        le=1e6,
        description="units of depth images a meter; unset: as the layout has it (TUM 5000, else "
        "1000)",
    )
    colmap_model: int | None = Field(
        None,
        ge=0,
        description="which of several COLMAP models gives the poses, such as 1 for sparse/1; "
        "unset: the one with the most images",
    )
