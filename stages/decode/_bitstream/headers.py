"""Picture headers of any codec, read packet by packet."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from av.packet import Packet

from stages.decode._bitstream.av1 import AV1Headers
from stages.decode._bitstream.h264 import H264Headers
from stages.decode._bitstream.hevc import HevcHeaders
from stages.decode._bitstream.mpeg import Mpeg4Headers, Mpeg12Headers
from stages.decode._bitstream.picture import HeaderReader, PictureHeader, picture_header
from stages.decode._bitstream.vpx import VP8Headers, VP9Headers

__all__ = ["StreamHeaders"]

READERS: dict[str, Callable[[bytes], HeaderReader]] = {
    "av1": AV1Headers,
    "libdav1d": AV1Headers,
    "h264": H264Headers,
    "hevc": HevcHeaders,
    "mpeg1video": lambda _: Mpeg12Headers(),
    "mpeg2video": lambda _: Mpeg12Headers(),
    "mpeg4": Mpeg4Headers,
    "vp8": lambda _: VP8Headers(),
    "vp9": lambda _: VP9Headers(),
}
HEAD_BYTES = 512
"""Length of the packet prefix that nearly always contains the headers; copying all of it is
slower."""


class StreamHeaders:
    """Reader of the picture headers of one stream; for other codecs, all headers are empty."""

    def __init__(self, codec: str, extradata: bytes | None) -> None:
        """Start before the first packet.

        Args:
            codec: FFmpeg's name of the decoder.
            extradata: Codec configuration record of the container.
        """
        make = READERS.get(codec)
        self._reader = make(extradata or b"") if make else None

    @property
    def detects_gaps(self) -> bool:
        """Whether a missing picture is noticed, by the headers or by the decoder."""
        return self._reader is not None and self._reader.detects_gaps

    def has_blank(self, packet: Packet[Any]) -> bool:
        """Return whether a packet has a blank block that its decoder would not notice."""
        return isinstance(self._reader, HevcHeaders) and self._reader.has_blank(bytes(packet))

    def read(self, packet: Packet[Any]) -> PictureHeader:
        """Read the header of the next packet; an empty one if it is unreadable."""
        if self._reader is not None:
            view = memoryview(packet)
            for size in (len(view),) if self._reader.whole else (HEAD_BYTES, len(view)):
                try:
                    return self._reader.read(bytes(view[:size]))
                except ValueError:
                    continue
        return picture_header()
