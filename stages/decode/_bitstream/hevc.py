"""HEVC keyframes and reference pictures, by NAL unit type (ITU-T H.265, table 7-1).

HEVC pictures list their reference pictures, so FFmpeg detects missing ones and withholds the
pictures that depend on them; it rarely detects damaged data.
"""

from __future__ import annotations

from stages.decode._bitstream.nal import displayed, length_bytes_of, nal_units, sei_messages
from stages.decode._bitstream.picture import DisplayProperties, PictureHeader, picture_header

__all__ = ["HevcHeaders"]

SLICES, RANDOM_ACCESS = range(32), range(16, 24)
SPS, SEI = 33, 39
BLANKS = (b"\0" * 256, b"\xff" * 256)
"""What a disk, a memory card or a download leaves of a lost block. Slices must not contain the
first (7.4.2), and entropy coding does not produce the second."""


class HevcHeaders:
    """Reader of NAL unit types and SEI messages."""

    detects_gaps = True
    whole = False

    def __init__(self, extradata: bytes) -> None:
        """Read the configuration record of the container, if present (ISO 14496-15, 8.3.3.1)."""
        self._length_bytes = length_bytes_of(extradata, 21)
        # 0 means an unknown number of temporal layers.
        self._layers = (extradata[21] >> 3 & 7) or 7 if self._length_bytes else 1
        self._display = DisplayProperties()

    def read(self, data: bytes) -> PictureHeader:
        """Read the header of the first slice of a packet.

        Raises:
            ValueError: The packet has no slice.
        """
        for begin, end in nal_units(data, self._length_bytes):
            kind = data[begin] >> 1 & 63
            if kind in SLICES:
                # Even types below 16 are not referenced by pictures of their own temporal layer.
                top = data[begin + 1] & 7 >= self._layers if begin + 1 < end else False
                return picture_header(
                    entry=kind in RANDOM_ACCESS,
                    reference=kind > 15 or kind % 2 == 1 or not top,
                    display=self._display,
                )
            if kind == SPS and begin + 2 < end:
                self._layers = (data[begin + 2] >> 1 & 7) + 1
            elif kind == SEI:
                for message, content in sei_messages(data, begin + 2, end):
                    self._display = displayed(self._display, message, content)
        raise ValueError("no slice")

    def has_blank(self, data: bytes) -> bool:
        """Return whether a slice of a packet contains a blank block, other than padding."""
        if not any(blank in data for blank in BLANKS):
            return False
        slices = (
            data[begin:end].rstrip(b"\0\xff")
            for begin, end in nal_units(data, self._length_bytes)
            if data[begin] >> 1 & 63 in SLICES
        )
        return any(blank in unit for unit in slices for blank in BLANKS)
