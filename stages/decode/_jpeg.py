"""Detection of damage inside a JPEG that decoders do not report.

A decoder resynchronizes after damaged data. The data that follows is valid, but brightness and
colors, which are coded as differences, are shifted from there to the end. libjpeg reports only
damage after which it fails to resynchronize.
"""

from __future__ import annotations

import math
import re
from collections import deque
from collections.abc import Iterator

import numpy as np
import numpy.typing as npt

from pipeline.errors import later

simplejpeg = later("simplejpeg")

__all__ = ["MotionJpegCheck", "decode_jpeg"]

Floats = npt.NDArray[np.float32]

END = b"\xff\xd9"
TRAILER = 64
"""Maximum number of bytes that cameras append after the end marker."""
ZEROS = bytes(32)
PADDING = 10
"""Maximum number of stray bytes before a marker in a video: webcams leave up to 9."""
USUAL, RECENT = 3, 30
"""Number of pictures with such bytes at their end, among the last so many, that is no accident."""
JFIF, SCAN = 0xE0, 0xDA
RESTART = re.compile(rb"\xff[\xd0-\xd7]")
SEQUENTIAL, WHOLE_SCAN = {0xC0, 0xC1}, b"\x00\x3f\x00"
"""Markers of sequential images, and the only parameters that their scans can have."""
BLOCKS = {"420": (16, 16), "422": (16, 8), "440": (8, 16), "411": (32, 8)}
"""Chroma subsampling to the width and height of the blocks coded together, px; 8x8 for others."""
COLUMNS = 48
SHIFT = 3.0
"""Score above which an image counts as shifted from some block on. Measured: 234 intact photographs
and video frames reach at most 1.9; of 89 damaged ones that libjpeg decodes without a warning, 63 %
exceed 3."""
LUMA_CHROMA = np.array(
    [[0.299, -0.168736, 0.5], [0.587, -0.331264, -0.418688], [0.114, 0.5, -0.081312]], np.float32
)
"""RGB to Y, Cb, Cr (JFIF 1.02)."""


class MotionJpegCheck:
    """Finds the damaged pictures of a Motion JPEG video.

    FFmpeg misses most damage (measured: with 50 bytes zeroed, it rejects 2 of 51 pictures, and
    libjpeg-turbo 50). Decoding at 1/8 size takes a third of FFmpeg's time.

    Some webcams leave stray bytes before markers. After those before a restart marker, only missing
    data is noticed. Damage can also leave a few before the end marker, so these only pass if other
    recent pictures had them too.
    """

    def __init__(self) -> None:
        self._stray_ends = deque[bool](maxlen=RECENT)
        """Whether each of the last pictures had a few stray bytes at its end."""

    def damage(self, data: bytes) -> str:
        """Return the damage of the next picture; empty if it is intact."""
        data = _with_plain_header(data)
        self._stray_ends.append(False)
        try:
            decode_jpeg(data, gray=True, min_height=1, min_width=1, min_factor=8)
        except ValueError as error:
            extra = re.search(r"(\d+) extraneous bytes before marker 0xd([0-79])", str(error))
            if not extra or int(extra[1]) > PADDING:
                return str(error)
            self._stray_ends[-1] = at_end = extra[2] == "9"
            intact = sum(self._stray_ends) >= USUAL if at_end else _has_all_restarts(data)
            return "" if intact else str(error)
        return ""


def decode_jpeg(data: bytes, *, gray: bool = False, **scale: int) -> npt.NDArray[np.uint8]:
    """Decode a complete JPEG to uint8 [H, W, 3], or [H, W] if `gray`.

    The end marker may be missing or preceded by padding, and the scan of a sequential image may
    have any parameters, as some cameras write it. `scale` holds simplejpeg's options for decoding
    at a smaller size.

    Raises:
        ValueError: The data is truncated or damaged; the message says which.
    """
    data = _with_whole_scan(data)
    if ZEROS in data and _is_overwritten(data + END):
        # At the end, they are padding if the image is complete without them.
        data = data.rstrip(b"\0").removesuffix(END).rstrip(b"\0") + bytes(PADDING) + END
        if _is_overwritten(data):
            raise ValueError("it is damaged (a stretch of it is overwritten with zeros)")
    ended, space = data + END, "GRAY" if gray else "RGB"
    try:
        image = simplejpeg.decode_jpeg(ended, space, **scale)
    except ValueError as error:
        why = str(error)
        extra = re.search(r"(\d+) extraneous bytes before marker 0xd9", why)
        if not extra or not _padding_before_end(data, int(extra[1])):
            cut = "premature end" in why.lower() and END not in data[-TRAILER:]
            raise ValueError("it is cut off" if cut else f"it is damaged ({why})") from None
        image = simplejpeg.decode_jpeg(ended, space, strict=False, **scale)
    if not gray:
        sampling = simplejpeg.decode_jpeg_header(ended)[3]
        if _shift(image, *BLOCKS.get(str(sampling), (8, 8))) > SHIFT:
            raise ValueError("it is damaged (its colors are shifted from some place on)")
    return image[..., 0] if gray else image


def _header(data: bytes, stray: int = 0) -> Iterator[tuple[int, bytes, int]]:
    """Yield marker, content and end of each segment, up to that of the first scan.

    Up to `stray` bytes are skipped before each.
    """
    position = 2
    while 0 <= (position := data.find(b"\xff", position, position + stray + 1)) <= len(data) - 4:
        marker, start = data[position + 1], position + 4
        position += 2 + int.from_bytes(data[position + 2 : start])
        yield marker, data[start:position], position
        if marker == SCAN:
            return


def _with_plain_header(data: bytes) -> bytes:
    """Return a JPEG without stray bytes between the segments of its header, and without JFIF's.

    libjpeg reports both these bytes and an unknown version of JFIF, and then stops checking.
    """
    position, parts = 2, [data[:2]]
    for marker, _, end in _header(data, PADDING):
        start, position = data.index(b"\xff", position), end
        if marker == SCAN:
            return b"".join([*parts, data[start:]])
        if marker != JFIF:
            parts.append(data[start:end])
    return data


def _with_whole_scan(data: bytes) -> bytes:
    """Return a sequential JPEG with valid scan parameters: others are ignored, but reported."""
    ends = {marker: end for marker, _, end in _header(data)}
    if not (ends.keys() & SEQUENTIAL and ends.get(SCAN, len(data)) < len(data)):
        return data
    scan = ends[SCAN]
    if data[scan - 3 : scan] == WHOLE_SCAN:
        return data
    return data[: scan - 3] + WHOLE_SCAN + data[scan:]


def _has_all_restarts(data: bytes) -> bool:
    """Return whether the restart markers of a JPEG are complete and in order, up to its end."""
    header = {marker: (segment, end) for marker, segment, end in _header(data)}
    if not header.keys() >= {0xC0, 0xDD, SCAN} or (end := data.find(END, header[SCAN][1])) < 0:
        return False
    frame, interval = header[0xC0][0], int.from_bytes(header[0xDD][0])
    height, width = int.from_bytes(frame[1:3]), int.from_bytes(frame[3:5])
    # The first component has the most samples.
    across, down = (8 * side for side in divmod(frame[7], 16)) if frame[5] > 1 else (8, 8)
    count = math.ceil(math.ceil(width / across) * math.ceil(height / down) / max(interval, 1)) - 1
    found = [marker[1] - 0xD0 for marker in RESTART.findall(data, header[SCAN][1], end)]
    return found == [n % 8 for n in range(count)]


def _is_overwritten(data: bytes) -> bool:
    """Return whether the compressed data has a run of zeros that no image produces.

    If a Huffman table has a code of one bit, as those optimized for flat images do, zeros are
    valid data (ITU T.81, annexes B and C).
    """
    for marker, segment, position in _header(data):
        tables = segment if marker == 0xC4 else b""
        while len(tables) > 17:
            if tables[1]:
                return False
            tables = tables[17 + sum(tables[1:17]) :]
        if marker == SCAN:
            return 0 <= data.find(ZEROS, position) < data.find(END, position)
    return False


def _padding_before_end(data: bytes, count: int) -> bool:
    """Return whether the `count` bytes before an end marker are padding: all 0 or all 255."""
    end = data.find(END, count)
    while end >= 0:
        if data[end - count : end] in (b"\0" * count, b"\xff" * count):
            return True
        end = data.find(END, end + 2)
    return False


def _shift(image: npt.NDArray[np.uint8], across: int, down: int) -> float:
    """Return how clearly the image is shifted from some block on, in coding order.

    Such an image has a step along the upper edge of the blocks from there to the end of the row,
    the same step above the preceding blocks of the next row, and no step elsewhere.

    Args:
        image: uint8 [H, W, 3].
        across: Width of a block, px.
        down: Height of a block, px.
    """
    # Neighboring blocks of large images are merged: this is faster and equally reliable.
    across *= -(-image.shape[1] // (across * COLUMNS))
    step = _steps(image, across, down)
    best = 0.0
    for column in range(2, step.shape[1] - 1):
        before = np.median(step[:, :column], axis=1)
        behind = np.median(step[:, column:], axis=1)
        shift = (behind[:-1] + before[1:]) / 2
        wrong = [behind[:-1] - before[1:], before[:-1], behind[1:]]
        score = _length(shift) / (1 + np.max([_length(part) for part in wrong], axis=0))
        for row in np.flatnonzero(score > max(best, SHIFT)):
            # Drawings have such steps between areas of uniform color.
            luma = np.concatenate([step[row, column:, 0], step[row + 1, :column, 0]])
            if np.percentile(np.abs(luma - np.median(luma)), 25) > 0.1:
                best = float(score[row])
    return best


def _steps(image: npt.NDArray[np.uint8], across: int, down: int) -> Floats:
    """Return the steps of Y, Cb and Cr at the upper edge of each block beyond the local gradient.

    float32 [rows - 1, columns, 3], averaged over the block's width.
    """
    rows, columns = image.shape[0] // down, image.shape[1] // across
    if rows < 3:
        return np.zeros((0, 0, 3), np.float32)
    edge = np.arange(1, rows) * down
    above2, above, below, below2 = (
        image[edge + offset, : columns * across]
        .reshape(rows - 1, columns, across, 3)
        .mean(axis=2, dtype=np.float32)
        for offset in (-2, -1, 0, 1)
    )
    return (below - above - (above - above2 + below2 - below) / 2) @ LUMA_CHROMA


def _length(vectors: Floats) -> Floats:
    return np.linalg.norm(vectors, axis=-1)
