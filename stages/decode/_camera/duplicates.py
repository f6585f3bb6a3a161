"""Finds RTP packets of H.264 and HEVC that arrived twice in a row, as they may over UDP.

FFmpeg drops packets that are older than the last one, but passes a copy of the last one on without
a message. Decoders often take the result for intact. Entropy coding does not repeat itself, so the
copy shows in the data.
"""

from __future__ import annotations

from stages.decode._bitstream.nal import START_CODE

__all__ = ["Duplicates"]

FRAGMENT_BYTES = (480, 1500)
"""Range of the size of a packet that holds a part of a slice, other than the last part."""
PROBE_BYTES = 16
"""Length of the pieces that are looked for; fewer bytes may be equal by chance."""


class Duplicates:
    """Examines the coded pictures of one stream, in order."""

    def __init__(self) -> None:
        self._last_unit = b""

    def found_in(self, data: bytes) -> tuple[bool, bool]:
        """Return whether a duplicate has damaged the previous picture, and whether this one."""
        before, self._last_unit = self._last_unit, data[max(0, data.rfind(START_CODE)) :]
        # If the first packet of a picture is doubled, FFmpeg makes a picture of the first copy.
        unit = data[max(0, data.find(START_CODE)) :]
        begins_again = 0 < len(before) < len(unit) and unit.startswith(before)
        return begins_again, begins_again or _has_doubled_fragment(data)


def _has_doubled_fragment(data: bytes) -> bool:
    """Return whether a block is followed by exactly one copy; a regular pattern gives more."""
    least, most = FRAGMENT_BYTES
    for at in range(0, len(data) - least, least - PROBE_BYTES):
        probe = data[at : at + PROBE_BYTES]
        size = data.find(probe, at + 1, at + most + PROBE_BYTES) - at
        if size >= least and 0 <= _periodic_bytes(data, at, size) - size < PROBE_BYTES:
            return True
    return False


def _periodic_bytes(data: bytes, at: int, period: int) -> int:
    """Return the length of the run around a position whose bytes recur one period later."""
    begin = end = at
    first, last = max(0, at - 2 * period), min(len(data) - period, at + 2 * period)
    while begin > first and data[begin - 1] == data[begin - 1 + period]:
        begin -= 1
    while end < last and data[end] == data[end + period]:
        end += 1
    return end - begin
