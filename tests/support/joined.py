"""Videos that change in the middle, and headers that say what an encoder of ours does not write."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from dataclasses import dataclass, field
from fractions import Fraction
from pathlib import Path
from typing import Any

import av
import numpy as np

from tests.support.media import Image

RATE = 30
TICKS = 90_000 // RATE


@dataclass
class Part:
    """Pictures that are encoded alike."""

    images: Sequence[Image | av.VideoFrame]
    aspect: Fraction | None = None
    options: dict[str, str] = field(default_factory=dict[str, str])
    tags: dict[str, int] = field(default_factory=dict[str, int])
    before: Callable[[int], bytes] = lambda _: b""
    """What to put before the packet of each number."""


def write_joined(
    path: Path,
    parts: Iterable[Part],
    *,
    codec: str = "libx264",
    pix_fmt: str = "yuv420p",
    **stream_options: Any,
) -> Path:
    """Encode each part with an encoder of its own into one stream, 30 pictures a second."""
    with av.open(str(path), "w", **stream_options) as container:
        stream: Any = None
        start = 0
        for part in parts:
            images = [
                image
                if isinstance(image, av.VideoFrame)
                else av.VideoFrame.from_ndarray(image, format="rgb24")
                for image in part.images
            ]
            encoder: Any = av.CodecContext.create(codec, "w")
            if stream is None:
                stream = container.add_stream(codec, rate=RATE)
                stream.time_base = Fraction(1, 90_000)
            for target in (encoder, *([] if start else [stream.codec_context])):
                target.width, target.height, target.pix_fmt = (
                    images[0].width,
                    images[0].height,
                    pix_fmt,
                )
                target.time_base, target.framerate = Fraction(1, RATE), Fraction(RATE)
                target.thread_count = 1
                target.options = {"g": "15", "bf": "0", **part.options}
                if part.aspect is not None:
                    target.sample_aspect_ratio = part.aspect
                for name, value in part.tags.items():
                    setattr(target, name, value)
            count = 0
            for i, image in enumerate((*images, None)):
                if image is not None:
                    image.pts, image.time_base = i, Fraction(1, RATE)
                for encoded in encoder.encode(image):
                    packet = av.Packet(part.before(count) + bytes(encoded))
                    packet.stream, packet.time_base = stream, Fraction(1, 90_000)
                    packet.pts = (start + encoded.pts) * TICKS
                    packet.dts = (start + encoded.dts) * TICKS
                    packet.is_keyframe = encoded.is_keyframe
                    container.mux(packet)
                    count += 1
            start += len(images)
    return path


def display_orientation(turn_deg: int) -> bytes:
    """Return an H.264 SEI message (ITU-T H.264, D.1.27): turn the picture counter-clockwise."""
    turn = f"{turn_deg * 65536 // 360:016b}"
    # Not cancelled, not mirrored, the turn, it lasts until the next, no extension; then the end.
    bits = f"000{turn}01001"
    payload = int(bits, 2).to_bytes(3, "big")
    return b"\0\0\0\1\x06\x2f\x03" + payload + b"\x80"


def insert_box(path: Path, way: Sequence[bytes], box: bytes) -> Path:
    """Put a box at the end of another in an MP4 whose index lies behind its pictures."""
    data = path.read_bytes()
    start, end, parents = 0, len(data), list[int]()
    for kind in way:
        at = start
        while data[at + 4 : at + 8] != kind:
            at += int.from_bytes(data[at : at + 4], "big")
            assert at < end, kind
        parents.append(at)
        end = at + int.from_bytes(data[at : at + 4], "big")
        # What lies between a box and those in it.
        start = at + 8 + {b"stsd": 8, b"avc1": 78, b"hvc1": 78, b"hev1": 78}.get(kind, 0)
    changed = bytearray(data[:end] + box + data[end:])
    for at in parents:
        length = int.from_bytes(changed[at : at + 4], "big") + len(box)
        changed[at : at + 4] = length.to_bytes(4, "big")
    path.write_bytes(changed)
    return path


STSD = (b"moov", b"trak", b"mdia", b"minf", b"stbl", b"stsd")


def woven(first: Image, second: Image, *, top_first: bool, pix_fmt: str) -> av.VideoFrame:
    """Return an interlaced frame of two pictures taken one after the other."""
    frames = [
        av.VideoFrame.from_ndarray(image, format="rgb24").reformat(format=pix_fmt)
        for image in (first, second)
    ]
    upper, lower = frames if top_first else frames[::-1]
    out = av.VideoFrame(upper.width, upper.height, pix_fmt)
    for plane, *fields in zip(out.planes, upper.planes, lower.planes, strict=True):
        rows = np.zeros((plane.height, plane.line_size), np.uint8)
        for parity, source in enumerate(fields):
            # The padding of the lines may differ.
            width = min(source.line_size, plane.line_size)
            lines = np.frombuffer(source, np.uint8).reshape(-1, source.line_size)
            rows[parity::2, :width] = lines[parity::2, :width]
        plane.update(rows.tobytes())
    return out
