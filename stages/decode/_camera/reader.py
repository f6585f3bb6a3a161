"""Reader for cameras: yields frames as they arrive, until stopped."""

from __future__ import annotations

import threading
from collections.abc import Iterator
from dataclasses import replace
from fractions import Fraction
from typing import Any

from pipeline.contract import Source, Stage
from stages.decode._camera.feed import Passed
from stages.decode._camera.live_reader import LiveReader
from stages.decode._camera.supervisor import ConnectionSupervisor, Received
from stages.decode._options import CameraOptions
from stages.decode._video.converter import Converter
from stages.decode._video.deinterlacing import deinterlaced
from stages.decode._video.frame import DecodedVideoFrame
from stages.decode._video.picture_format import ContainerFormat

__all__ = ["CameraReader"]

OTHER_RATE = 0.05
"""Relative difference from which a frame rate is not the requested one."""


class CameraReader(LiveReader[Received]):
    """An open camera; each call to `scan` yields the frames of one connection."""

    def __init__(
        self,
        source: Source,
        options: CameraOptions,
        stage: Stage[Any],
        passed: Passed | None = None,
        stopped: threading.Event | None = None,
    ) -> None:
        """Connect and wait for the first frame, or until `stopped` is set.

        Raises:
            SourceError: No frame arrives, or the stream is not allowed.
        """
        self._options = options
        self._shape = None if passed is None else passed.shape
        self._supervisor = ConnectionSupervisor(
            source, options, stopped, threads=stage.context.threads
        )
        super().__init__(source, self._supervisor, stage, passed)

    def _begin(self, first: Received) -> None:
        stream, options, warn = self._supervisor.stream, self._options, self._stage.warn
        assert stream is not None
        stated = ContainerFormat(codec=stream.codec)
        before = self._shape
        shape = None if before is None else (Fraction(before[0]), Fraction(before[1]))
        self._converter = Converter(self.source, first.picture, stated, options, warn, shape)
        self._shape = [str(side) for side in self._converter.shape]
        self.baseline_m = self._converter.coded.baseline_m
        self.probe = self._converter.probe(
            kind="camera",
            duration_s=None,
            fps=stream.fps,
            frames=None,
            codec=stated.codec,
            container=stream.container,
        )
        size = "x".join(map(str, self._converter.coded.size))
        if options.usb_size not in (None, size) and stream.container != "rtsp":
            warn(f"it gives pictures of {size}, not of decode.usb_size = {options.usb_size}")
        frame = first.picture.frame
        if stream.container != "rtsp" and frame and frame.format.name.startswith("gray16"):
            warn(
                "it gives 16-bit gray pictures, as depth and thermal sensors do, and these may be "
                "almost black; a color sensor beside it is another /dev/video device"
            )
        if options.usb_fps and stream.fps and abs(stream.fps / options.usb_fps - 1) > OTHER_RATE:
            warn(
                f"it gives {stream.fps:.3g} pictures a second, not decode.usb_fps = "
                f"{options.usb_fps:g}"
            )

    def passed(self) -> Passed:
        """Return what has passed so far; later readers must deliver images of the same size."""
        return replace(super().passed(), shape=self._shape)

    def _frame(self, item: Received) -> DecodedVideoFrame:
        picture = item.picture
        return self._converter.frame(
            picture,
            index=item.index,
            pts_ns=item.pts_ns,
            keyframe=bool(picture.frame and picture.frame.key_frame),
        )

    def scan(self) -> Iterator[DecodedVideoFrame]:
        """Yield the frames of one connection, waiting for it if necessary.

        Yields nothing once the camera was stopped, `for_s` has elapsed or reconnecting was given
        up.
        """
        return deinterlaced(map(self._frame, self._segment()))
