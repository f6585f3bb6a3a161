"""Decoder of a video stream that tells intact pictures from damaged ones, for files and cameras.

FFmpeg flags pictures that it could not decode completely, but not those predicted from them, and
nothing if whole packets are missing; the headers of the pictures reveal these gaps. Up to the next
keyframe, every picture is assumed to depend on all earlier ones except non-reference pictures.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import dataclass
from fractions import Fraction
from typing import Any

import av
import av.error
from av.packet import Packet
from av.video.codeccontext import VideoCodecContext
from av.video.stream import VideoStream

from stages.decode._bitstream.picture import PictureHeader
from stages.decode._jpeg import MotionJpegCheck

__all__ = ["NOTICING", "PARTS_MISSING", "Picture", "PictureDecoder"]

MISSING = "pictures that these build on are missing from the stream"
PARTS_MISSING = "parts of the data are missing"
CONCEALED = "the data is damaged, and the decoder could only guess parts of the picture"

THREADED_PIXELS = 1920 * 1088
"""Frame size above which decoding uses all allowed threads, px (full HD)."""
NOTICING = frozenset({"h264", "mjpeg", "mpeg1video", "mpeg2video", "mpeg4"})
"""Decoders that notice damage in the picture that holds it."""


@dataclass(slots=True)
class _Group:
    """Pictures from one keyframe to the next, in decoding order."""

    entry_pts: int | None = None
    """Timestamp of the keyframe, ticks; pictures shown earlier also depend on the previous
    group."""
    before: _Group | None = None
    damaged_from: int | None = None
    why: str = ""


@dataclass(slots=True, eq=False)
class Picture:
    """A coded picture, with its frame once it is decoded."""

    number: int
    """Index in decoding order."""
    pts: int | None
    """Timestamp of the packet, ticks."""
    header: PictureHeader
    group: _Group
    damage: str = ""
    aspect: Fraction | None = None
    """Pixel aspect ratio that the stream states, which may change at any keyframe."""
    frame: av.VideoFrame | None = None

    @property
    def lost(self) -> str:
        """Why the picture must not be used; empty if it is intact."""
        group, before = self.group, self.group.before
        if self.damage:
            return self.damage
        if group.damaged_from is not None and self.number >= group.damaged_from:
            return group.why
        leads = self.pts is not None and group.entry_pts is not None and self.pts < group.entry_pts
        return before.why if leads and before is not None else ""


class PictureDecoder:
    """Decoder that takes packets in decoding order and yields judged pictures in display order.

    A picture is held back until all pictures it may reference have left the decoder: a B picture is
    output before the later of its references, whose damage the decoder reports only then.
    """

    def __init__(
        self,
        stream: VideoStream,
        *,
        max_pixels: int,
        threads: int = 1,
        neighbors: bool = False,
        previous: PictureDecoder | None = None,
    ) -> None:
        """Start before any keyframe, which need not follow the packets decoded so far.

        Args:
            stream: Stream to decode.
            max_pixels: Largest frame for which memory is allocated, px.
            threads: Number of threads allowed, used for large frames only. A single one uses the
                least CPU and identifies the damaged packet exactly.
            neighbors: Whether packets are adjacent parts of a file or a byte stream. Damage that
                makes the decoder reject a packet then often starts, undetected, in the previous
                one, so each picture is held back until the next packet.
            previous: Decoder that was last used for the stream; both share FFmpeg's context.
        """
        context = self._context = _context_of(stream)
        size = stream.codec_context
        threads = threads if size.width * size.height > THREADED_PIXELS else 1
        if context.is_open:
            context.flush_buffers()
        else:
            context.copy_opaque = True
            context.thread_count = threads
            context.thread_type = "AUTO" if threads > 1 else "NONE"
            context.options = {"max_pixels": str(max_pixels)}
        self._threaded = threads > 1
        self._jpeg = MotionJpegCheck()
        self._neighbors = neighbors and context.name not in NOTICING
        self._group = _Group()
        self._holds_pictures = False
        self._met_damage: bool = previous is not None and previous._met_damage
        """Whether FFmpeg was given damaged data since `_clear_residuals`."""
        self._ahead: list[Picture] = []
        """Reference pictures in the decoder."""
        self._waiting: deque[Picture] = deque()
        start = Picture(-1, None, PictureHeader(), self._group)
        self._reference = self._before = self._last = start

    def wait_for_keyframe(self) -> None:
        """Reject all packets up to the next keyframe."""
        self._group.damaged_from, self._group.why = 0, MISSING

    def reject_last(self) -> None:
        """Count the last packet as incomplete; its picture is only held with `neighbors`."""
        self._spoil(self._last, PARTS_MISSING)

    @property
    def broken(self) -> str:
        """Reason why nothing can be decoded up to the next keyframe; else empty."""
        return self._group.why

    def decode(
        self,
        number: int,
        packet: Packet[Any],
        header: PictureHeader,
        *,
        keyframe: bool | None = None,
        damage: str = "",
        wanted: bool = True,
    ) -> Iterator[Picture]:
        """Decode the next packet; yield the pictures whose state is final.

        Pictures that cannot be decoded are yielded as well, without a frame.

        Args:
            number: Index of the packet in decoding order.
            packet: Next packet.
            header: Header of the picture in the packet.
            keyframe: Whether decoding can start here; None if the header and the container decide.
            damage: Damage of the packet that the caller knows of; else empty.
            wanted: Whether the picture is needed for itself, not only as a reference.
        """
        was_broken = self.broken
        picture = self._accept(number, packet, header, keyframe, damage)
        if not picture.lost:
            # At a new size, FFmpeg's MPEG decoder (8.1) would drop the picture that it still holds.
            # After damage, it only withholds pictures during a gradual refresh if it was flushed.
            if header.resized or was_broken:
                yield from self.drain()
            if self._met_damage and not self._holds_pictures:
                self._clear_residuals(packet)
            if not (wanted or header.reference):
                return
            if header.reference:
                self._reference = picture
                self._ahead.append(picture)
            packet.opaque = picture
            try:
                frames = self._context.decode(packet)
            except av.error.FFmpegError as error:
                self._reject(picture, packet, error)
            else:
                self._holds_pictures = True
                picture.aspect = self._context.sample_aspect_ratio
                for frame in frames:
                    yield from self._judge(frame)
                return
        if self.broken:
            yield from self.drain()
        yield picture

    def drain(self) -> Iterator[Picture]:
        """Yield the pictures that the decoder still holds; the next packet may be any keyframe."""
        if self._holds_pictures:
            self._holds_pictures = False
            try:
                frames = self._context.decode(None)
            except av.error.FFmpegError:
                frames = []
            for frame in frames:
                yield from self._judge(frame)
            self._context.flush_buffers()
        self._ahead.clear()
        while self._waiting:
            yield self._waiting.popleft()

    def _accept(
        self,
        number: int,
        packet: Packet[Any],
        header: PictureHeader,
        keyframe: bool | None,
        damage: str,
    ) -> Picture:
        """Record the next picture, and what is known of damage before it is decoded."""
        if keyframe is None:
            keyframe = packet.is_keyframe if header.entry is None else header.entry
        if keyframe or (self._group.why and header.recovers):
            self._group.before = None
            self._group = _Group(packet.pts, self._group)
        picture = Picture(number, packet.pts, header, self._group)
        self._before, self._last = self._last, picture
        if header.missing_before_last:
            self._spoil_from(self._reference, MISSING)
        if header.missing and not keyframe:
            self._spoil_from(picture, MISSING)
        if self._context.name == "mjpeg":
            damage = damage or self._jpeg.damage(bytes(packet))
        if damage:
            self._spoil(picture, damage)
        return picture

    def _clear_residuals(self, keyframe: Packet[Any]) -> None:
        """Decode a keyframe in every thread of the empty decoder, and discard the result.

        FFmpeg's H.264 decoder (8.1) keeps the coefficients of a macroblock in which it met an error
        (CAVLC), even when flushed, and adds them to the next picture. Intra prediction spreads them
        over all of it.
        """
        self._met_damage = False
        if self._context.name == "h264":
            for packet in [keyframe] * self._context.thread_count + [None]:
                with suppress(av.error.FFmpegError):
                    self._context.decode(packet)
            self._context.flush_buffers()

    def _reject(self, picture: Picture, packet: Packet[Any], error: av.error.FFmpegError) -> None:
        self._met_damage = True
        if picture in self._ahead:
            self._ahead.remove(picture)
        why = f"the data is damaged ({error.strerror or type(error).__name__})"
        self._spoil(picture, why)
        # A truncated packet does not imply damage in the previous one.
        if self._neighbors and not packet.is_corrupt:
            self._spoil(self._before, why)

    def _judge(self, frame: av.VideoFrame) -> Iterator[Picture]:
        """Take a decoded frame; yield the pictures that need not wait any longer."""
        # The frame would keep the picture, and the picture the frame.
        picture, frame.opaque = frame.opaque, None
        picture.frame = frame
        if self._threaded:
            # With frame threading, the context describes the frame that it returned last.
            picture.aspect = self._context.sample_aspect_ratio
        if picture in self._ahead:
            self._ahead.remove(picture)
        if frame.is_corrupt:
            self._met_damage = True
            self._spoil(picture, CONCEALED)
        self._waiting.append(picture)
        while self._waiting and not self._waits(self._waiting[0], picture.pts):
            yield self._waiting.popleft()

    def _waits(self, picture: Picture, shown: int | None) -> bool:
        """Return whether the decoder still holds a picture that this one may reference."""
        if self._neighbors and picture is self._last:
            return True
        if shown is None:
            return False
        # Pictures that should have been output by now are lost.
        self._ahead = [p for p in self._ahead if p.pts is not None and p.pts > shown]
        return any(p.number < picture.number for p in self._ahead)

    def _spoil(self, picture: Picture, why: str) -> None:
        if picture.header.reference:
            self._spoil_from(picture, why)
        else:
            picture.damage = picture.damage or why

    def _spoil_from(self, picture: Picture, why: str) -> None:
        group = picture.group
        if group.damaged_from is None or picture.number < group.damaged_from:
            group.damaged_from, group.why = picture.number, group.why or why


def _context_of(stream: VideoStream) -> VideoCodecContext:
    """Return the decoder of a stream.

    For 8-bit VP9 it is libvpx. It returns the same frames as FFmpeg's own decoder in the same time,
    but rejects damaged pictures and those after a missing one (measured: 20 of 20 with wrong bytes,
    of which FFmpeg's decoder rejects none).
    """
    context = stream.codec_context
    if context.name != "vp9" or (context.pix_fmt or "le").endswith("le"):
        return context
    libvpx: Any = av.CodecContext.create("libvpx-vp9", "r")
    libvpx.extradata = context.extradata
    if context.sample_aspect_ratio:
        libvpx.sample_aspect_ratio = context.sample_aspect_ratio
    return libvpx
