"""Detection of an HEVC picture whose end is missing, as in a recording that was cut off.

Byte streams do not state the length of a picture, and FFmpeg's decoder reads beyond the end of the
data without an error. But what follows a complete picture has no effect on it.
"""

from __future__ import annotations

from typing import Any

import av
import av.error
import numpy as np
from av.packet import Packet
from av.video.stream import VideoStream

__all__ = ["is_truncated"]

WITHOUT_LENGTHS = frozenset({"mpegts", "mpeg", "hevc"})
"""Containers of HEVC that do not state how long a picture is."""
FOLLOWING = (b"\x55" * 64, b"\xaa" * 64)
"""Two continuations of the data, without a start code."""


def is_truncated(
    stream: VideoStream, keyframe: Packet[Any], packet: Packet[Any], *, max_pixels: int
) -> bool:
    """Return whether the decoded picture of a packet depends on the bytes after it.

    Args:
        stream: Stream of the packets. For other codecs and containers the result is False: there,
            the decoder or the demuxer notices.
        keyframe: Last keyframe up to the packet, for its parameter sets. The decoder replaces other
            references by gray pictures, which does not change how it reads the data.
        packet: The packet to test.
        max_pixels: Largest frame for which memory is allocated, px.
    """
    if stream.codec_context.name != "hevc" or stream.container.format.name not in WITHOUT_LENGTHS:
        return False
    before = [] if keyframe is packet else [bytes(keyframe)]
    one, other = (
        _decoded(stream, [*before, bytes(packet) + following], max_pixels)
        for following in FOLLOWING
    )
    return one != other


def _decoded(stream: VideoStream, packets: list[bytes], max_pixels: int) -> list[bytes] | None:
    """Return the luma of the pictures; None if the decoder rejects the data."""
    context: Any = av.CodecContext.create(stream.codec_context.name, "r")
    context.extradata, context.thread_count = stream.codec_context.extradata, 1
    context.options = {"flags": "+output_corrupt", "max_pixels": str(max_pixels)}
    try:
        frames = [frame for data in packets for frame in context.decode(Packet(data))]
        frames += context.decode(None)
    except av.error.FFmpegError:
        return None
    return [_luma(frame) for frame in frames]


def _luma(frame: av.VideoFrame) -> bytes:
    """Return the first plane without the padding of its rows, which is undefined."""
    plane, sample_bytes = frame.planes[0], (frame.format.components[0].bits + 7) // 8
    rows = np.frombuffer(plane, np.uint8).reshape(plane.height, -1)
    return rows[:, : plane.width * sample_bytes].tobytes()
