"""Video encoding in independent groups of pictures (GOPs).

The state of an encoder cannot be saved. So each group is encoded by a new encoder with the same
settings, its packets are appended to a spool immediately, and the file is muxed from them at the
end. (Raw frames kept for a single encoder would take 350 kB each: 18 GB per hour.) Compared with a
single encoder this costs 1 to 3 % in size (measured: flow of three real clips, groups of 15
frames), and the file does not depend on the number of threads.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Any

import av
import numpy as np
from av.bitstream import BitStreamFilterContext
from av.video.frame import PictureType

from stages._rendering.colormaps import UNKNOWN_RGB
from stages._rendering.video_writer import (
    FRAME_RATE,
    LONGEST_TICKS,
    TIME_BASE,
    configure,
    repeats,
    ticks,
    yuv,
)
from stages.export._scratch import Spool

__all__ = ["GopVideo"]

HEADER = struct.Struct("<qqI?")
"""Presentation time and duration (ticks), size in bytes, and whether it is a keyframe."""

QUICK = {"preset": "ultrafast", "x264-params": "cabac=1:no-deblock=0"}
"""x264 options. The colors of flow are smooth: motion search gains little, as does a rate factor,
whose look-ahead analyzes every frame again. Measured at 640x360 on flow of a rendered and two real
clips against `veryfast` with a rate factor of 26: a third of the time (1.9 ms per frame), the same
error (-0.3 dB on average) and 0.7 to 1.2 of the bytes."""

GLOBAL_HEADER = 1 << 22
"""AV_CODEC_FLAG_GLOBAL_HEADER: parameter sets are stored in the file's header."""

WITHOUT_SEI = "filter_units=remove_types=6"
"""Removes supplemental information (H.264, table 7-1), which x264 writes before every group."""


class GopVideo:
    """H.264 in MP4, for a stream that must survive a crash.

    Args:
        spool: Spool for the packets.
        quality: Quantizer of x264: 18 looks lossless, 28 is small.
    """

    def __init__(self, spool: Spool, *, quality: int) -> None:
        self._spool = spool
        self._quality = quality
        self._size: tuple[int, int] | None = None
        self._alone = False
        """Whether the last group was a single frame with idr_pic_id 0."""
        self._last = (0, 0)
        """Start and end of the last frame, ticks."""

    @property
    def size(self) -> tuple[int, int] | None:
        """Height and width; None before the first frame."""
        return self._size

    def add(self, frames: Sequence[av.VideoFrame], ends_ns: Sequence[int]) -> None:
        """Encode a group: show each frame (all of one size) from its own time until `ends_ns`.

        The last frame of the group before stays until this one begins; a gap of hours is gray.
        """
        if self._size is None:
            self._size = frames[0].height, frames[0].width
        spans = [(frame, frame.pts, ticks(end)) for frame, end in zip(frames, ends_ns, strict=True)]
        (last, ended), first = self._last, spans[0][1]
        if ended and first - last > LONGEST_TICKS and first > ended:
            gray = yuv(np.full((*self._size, 3), UNKNOWN_RGB, np.uint8), self._size, 0)
            spans.insert(0, (gray, ended, first))
        shown = [(frame, *one) for frame, begin, end in spans for one in repeats(begin, end)]
        packets = self._encode([(frame, pts) for frame, pts, _ in shown])
        data = bytearray()
        for packet, (_, pts, duration) in zip(packets, shown, strict=True):
            payload = bytes(packet)
            data += HEADER.pack(pts, duration, len(payload), packet.is_keyframe) + payload
            self._last = pts, pts + duration
        self._spool.append(bytes(data))

    def _encode(self, frames: Sequence[tuple[av.VideoFrame, int]]) -> list[Any]:
        context = self._encoder()
        # Consecutive keyframes must differ in idr_pic_id (H.264, 7.4.3). An encoder assigns 0 to
        # its first and 1 to its second: after a group of one, the first frame is encoded twice.
        again = self._alone
        if again:
            first, pts = frames[0]
            first.pts = pts - 1
            context.encode(first)
            first.pict_type = PictureType.I
        packets = list[Any]()
        for frame, pts in frames:
            frame.pts = pts
            packets += context.encode(frame)
        packets += context.encode(None)
        packets = packets[-len(frames) :]
        self._alone = len(packets) == 1 and not again
        return packets

    def _encoder(self) -> Any:
        context: Any = av.CodecContext.create("libx264", "w")
        assert self._size is not None
        configure(context, self._size, threads=1)
        context.framerate = FRAME_RATE
        context.options = {"qp": str(self._quality), **QUICK}
        context.flags |= GLOBAL_HEADER
        return context

    def write(self, path: Path) -> None:
        """Mux the packets into an .mp4 file; there must be at least one."""
        assert self._size is not None, "a video has at least one picture"
        with av.open(str(path), "w", format="mp4", options={"movflags": "+faststart"}) as file:
            options = {"qp": str(self._quality), **QUICK}
            stream: Any = file.add_stream("libx264", rate=FRAME_RATE, options=options)
            # Never encodes: opening it writes the same parameter sets to the file's header.
            configure(stream.codec_context, self._size, threads=1)
            file.start_encoding()
            without_sei = BitStreamFilterContext(WITHOUT_SEI, stream)
            for pts, duration, key, payload in self._packets():
                packet = av.Packet(payload)
                packet.stream = stream
                packet.time_base = TIME_BASE
                packet.pts = packet.dts = pts
                packet.duration = duration
                packet.is_keyframe = key
                for bare in without_sei.filter(packet):
                    bare.stream = stream
                    file.mux(bare)

    def _packets(self) -> Iterator[tuple[int, int, bool, bytes]]:
        with self._spool.reading() as file:
            while header := file.read(HEADER.size):
                pts, duration, size, key = HEADER.unpack(header)
                yield pts, duration, key, file.read(size)

    def snapshot(self) -> dict[str, Any]:
        """Return the state as plain data."""
        return {
            "spool": self._spool.length,
            "size": self._size,
            "alone": self._alone,
            "last": self._last,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._spool.restore(state["spool"])
        self._size = state["size"] and tuple(state["size"])
        self._alone = state["alone"]
        self._last = tuple(state["last"])
