"""NAL units of H.264 and HEVC, and their SEI messages on how to display pictures.

Such a message applies until the next one. FFmpeg (8.1) attaches it only to the frame it came with,
and attaches nothing if a message cancels the rotation.
"""

from __future__ import annotations

from collections.abc import Iterator

from stages.decode._bitstream.bits import Bits
from stages.decode._bitstream.picture import NOT_TURNED, DisplayProperties, Turn
from stages.decode._placement import Orientation
from stages.decode._stereo import Packing

__all__ = ["START_CODE", "displayed", "length_bytes_of", "nal_units", "payload", "sei_messages"]

START_CODE = b"\0\0\1"
"""What precedes each NAL unit of a byte stream (H.264, annex B)."""
FRAME_PACKING, DISPLAY_ORIENTATION = 45, 47
LAYOUTS = {3: "side_by_side", 4: "top_bottom"}
SEI_BYTES = 4096
"""Number of bytes read of an SEI unit: enough for the messages used here; long encoder info is
cut."""


def length_bytes_of(extradata: bytes, at: int) -> int:
    """Return the size of the length prefix of NAL units; 0 if start codes separate them.

    Args:
        extradata: Codec configuration record (ISO 14496-15), which starts with 1, or else
            parameter sets with start codes.
        at: Position of the size in the record.
    """
    return (extradata[at] & 3) + 1 if extradata[:1] == b"\1" and len(extradata) > at else 0


def nal_units(data: bytes, length_bytes: int) -> Iterator[tuple[int, int]]:
    """Yield the start and end of each non-empty NAL unit in a packet.

    Args:
        data: The packet.
        length_bytes: Result of `length_bytes_of`.
    """
    at, size = 0, len(data)
    if length_bytes:
        while at + length_bytes < size:
            begin = at + length_bytes
            at = begin + int.from_bytes(data[at:begin])
            if begin < at:
                yield begin, min(at, size)
        return
    at = data.find(START_CODE)
    while 0 <= at < size - 3:
        begin = at + 3
        at = data.find(START_CODE, begin)
        if at != begin:
            yield begin, size if at < 0 else at


def payload(data: bytes, begin: int, end: int) -> bytes:
    """Return the payload of a NAL unit without emulation prevention bytes (H.264, 7.4.1.1)."""
    return data[begin:end].replace(b"\0\0\3", b"\0\0")


def sei_messages(data: bytes, begin: int, end: int) -> Iterator[tuple[int, bytes]]:
    """Yield the type and content of the messages in an SEI payload (H.264, 7.3.2.3.1)."""
    unit, at = payload(data, begin, min(end, begin + SEI_BYTES)), 0
    while at + 2 < len(unit):
        numbers = [0, 0]
        for i in range(2):
            while at < len(unit) and unit[at] == 255:
                numbers[i], at = numbers[i] + 255, at + 1
            numbers[i] += unit[at] if at < len(unit) else 0
            at += 1
        kind, size = numbers
        yield kind, unit[at : at + size]
        at += size


def displayed(before: DisplayProperties, kind: int, message: bytes) -> DisplayProperties:
    """Return how to display pictures after an SEI message."""
    try:
        if kind == DISPLAY_ORIENTATION:
            return before._replace(turn=_turn(Bits(message)))
        if kind == FRAME_PACKING:
            return before._replace(packing=_packing(Bits(message)))
    except ValueError:
        # A truncated message is ignored.
        pass
    return before


def _turn(bits: Bits) -> Turn:
    """Parse a display orientation (D.1.27): horizontal flip, vertical flip, then rotation."""
    if bits.unsigned(1):
        return NOT_TURNED
    across, down = bool(bits.unsigned(1)), bool(bits.unsigned(1))
    # Counterclockwise, in units of 1/65536 turn.
    angle = bits.unsigned(16) * 360 / 65536
    turn = round(angle / 90) * 90
    return Orientation((180 * down - turn) % 360, across != down), abs(angle - turn) < 0.5


def _packing(bits: Bits) -> Packing:
    """Parse a frame packing arrangement (D.1.26)."""
    bits.exp_golomb()
    if bits.unsigned(1):
        return Packing()
    kind, quincunx, right_first = bits.unsigned(7), bits.unsigned(1), bits.unsigned(6) == 2
    if quincunx or kind not in LAYOUTS:
        return Packing()
    return Packing(LAYOUTS[kind], right_first)  # type: ignore[arg-type]
