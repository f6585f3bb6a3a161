"""Properties of all packets of a video, read once before frames are decoded for delivery."""

from __future__ import annotations

from collections.abc import Callable
from contextlib import closing
from functools import cached_property
from typing import Any

import numpy as np
import numpy.typing as npt
from av.container import InputContainer
from av.packet import Packet
from av.video.stream import VideoStream

from stages.decode._bitstream.headers import StreamHeaders
from stages.decode._bitstream.picture import PictureHeader
from stages.decode._video.decoder import PARTS_MISSING

__all__ = ["PacketTable"]

Bools = npt.NDArray[np.bool_]
Ints = npt.NDArray[np.int64]

TRUE_KEYFRAMES = [
    "h264",
    "hevc",
    "vvc",
    "vp8",
    "vp9",
    "av1",
    "libdav1d",
    "mpeg1video",
    "mpeg2video",
    "mpeg4",
    "h263",
    "msmpeg4v2",
    "msmpeg4v3",
    "wmv1",
    "wmv2",
    "wmv3",
    "vc1",
    "theora",
    "mjpeg",
    "prores",
    "dnxhd",
    "ffv1",
    "rawvideo",
    "huffyuv",
    "utvideo",
    "dvvideo",
]
"""Codecs with reliable keyframe flags. Old AVI codecs also flag frames that depend on the previous
one (measured: Cinepak in tree.avi)."""
BYTE_STREAMS = ("mpegts", "mpeg", "h264")
"""Formats whose packets FFmpeg extracts from a byte stream: one per field, not per frame."""
UNREAD_BYTES = 400
"""Gap between packets above which data was skipped, bytes. Headers take about 20 bytes, and more at
the start of a cluster."""
HEADER_BYTES = 7


class PacketTable:
    """Properties of the packets of a stream as lists, one row per frame in decoding order."""

    def __init__(self, stream: VideoStream) -> None:
        context = stream.codec_context
        self._codec = context.name
        self._splits_fields = stream.container.format.name in BYTE_STREAMS
        self._intra_only = context.codec.intra_only
        self._headers = StreamHeaders(context.name, context.extradata)
        self._flagged: list[bool] = []
        self._corrupt: list[int] = []
        self._blank: list[int] = []
        self._positions: list[int] = []
        self._sizes: list[int] = []
        self._field = 0
        self._last_pts: int | None = None
        self.headers: list[PictureHeader] = []
        self.pts: list[int | None] = []
        self.dts: list[int | None] = []
        self.discard: list[bool] = []
        self.pairs: set[int] = set()
        """Rows of frames whose two fields are separate packets."""
        self.last_duration: int = 0
        """Duration of the last packet in presentation order, ticks; 0 if the container does not
        state it."""

    def __len__(self) -> int:
        return len(self.pts)

    @property
    def timed(self) -> bool:
        """Whether every packet has a unique presentation timestamp."""
        return None not in self.pts and len(set(self.pts)) == len(self.pts)

    @property
    def detects_gaps(self) -> bool:
        """Whether missing pictures are noticed, by the headers or by the decoder."""
        return self._intra_only or self._headers.detects_gaps

    def add(self, packet: Packet[Any]) -> None:
        """Add the next packet."""
        header = self._headers.read(packet)
        before, self._field = self._field, header.field
        if self._splits_fields and before and header.field not in (0, before):
            self.pairs.add(len(self) - 1)
            self._sizes[-1] += packet.size
            if self.pts[-1] == self._last_pts:
                self.last_duration += packet.duration or 0
            self._field = 0
            return
        if packet.is_corrupt:
            self._corrupt.append(len(self))
        if self._headers.has_blank(packet):
            self._blank.append(len(self))
        if packet.pts is not None and (self._last_pts is None or packet.pts > self._last_pts):
            self._last_pts, self.last_duration = packet.pts, packet.duration or 0
        self._positions.append(-1 if packet.pos is None else packet.pos)
        self._sizes.append(packet.size)
        self._flagged.append(packet.is_keyframe)
        self.headers.append(header)
        self.pts.append(packet.pts)
        self.dts.append(packet.dts)
        self.discard.append(packet.is_discard)

    @cached_property
    def keyframe(self) -> Bools:
        """Bool [P]: packets at which decoding can start; valid once all packets are added."""
        flagged = np.array(self._flagged, dtype=bool)
        if self._intra_only:
            return flagged
        # Some muxers flag every packet as a keyframe.
        entries = [header.entry for header in self.headers]
        keyframe = flagged & np.array([entry is not False for entry in entries], dtype=bool)
        silent = flagged.all() and not any(entry is not None for entry in entries)
        if silent or self._codec not in TRUE_KEYFRAMES:
            keyframe[1:] = False
        return keyframe

    def before_begin(self, first_pts: int | None) -> Bools:
        """Return the mask of packets that depend on pictures before the file's start, bool [P].

        Args:
            first_pts: Timestamp of the first picture output by the decoder, ticks; leading pictures
                from there on need no earlier data. None if there are no timestamps.
        """
        early = np.zeros(len(self), dtype=bool)
        recovers = np.array([header.recovers for header in self.headers], dtype=bool)
        begins = np.flatnonzero(self.keyframe | (recovers & self._flagged))
        if self._intra_only or not len(begins):
            return early
        begin = int(begins[0])
        early[:begin] = True
        if first_pts is not None:
            later = np.flatnonzero(self.keyframe[begin + 1 :])
            leading = slice(begin, begin + 1 + int(later[0]) if len(later) else None)
            pts = np.array(self.pts, dtype=np.int64)
            early[leading] |= pts[leading] < min(first_pts, pts[begin])
        return early

    def unread(self, times: Ints, step: int, reopen: Callable[[], InputContainer] | None) -> Ints:
        """Return the rows of packets followed by unreadable data and missing frames.

        After damaged data, demuxers such as Matroska's resume at the next valid position, and
        FFmpeg reports nothing.

        Args:
            times: int64 [P] timestamps of the packets in decoding order, ticks.
            step: Usual duration of a frame, ticks.
            reopen: Function that reopens a file with other streams, whose data may fill the gaps;
                else None.
        """
        begins, sizes = np.array(self._positions, np.int64), np.array(self._sizes, np.int64)
        ends = begins[:-1] + sizes[:-1]
        between = begins[1:] - ends
        if (begins < 0).any() or (between < 0).any():
            return np.zeros(0, dtype=np.int64)
        shown_next = np.minimum.accumulate(times[::-1])[::-1][1:]
        lacks = shown_next - np.maximum.accumulate(times)[:-1] > 1.5 * step
        places = np.flatnonzero(lacks & (between > UNREAD_BYTES))
        if len(places) and reopen is not None:
            with closing(reopen()) as container:
                others = [(p.pos or 0, p.size + HEADER_BYTES) for p in container.demux() if p.size]
            at, taken = np.array(sorted(others), np.int64).T
            until = np.concatenate([[0], np.cumsum(taken)])
            first, last = np.searchsorted(at, ends[places]), np.searchsorted(at, begins[places + 1])
            places = places[between[places] - (until[last] - until[first]) > UNREAD_BYTES]
        return places

    def damage(self) -> dict[int, str]:
        """Return the packets that are blank in part or reported as damaged, with the reason.

        MPEG transport streams have continuity counters, and FFmpeg flags the packet before an
        incomplete one. The counters also break where recordings were joined; nothing is missing
        there, and a keyframe follows each time.
        """
        behind = [place + 1 for place in self._corrupt if place + 1 < len(self)]
        # If fields are separate packets, the flag is only half a frame early.
        least = 0 if self.pairs else 1
        joined = all(self.keyframe[place + least : place + 2].any() for place in behind)
        return dict.fromkeys(self._blank if joined else self._blank + behind, PARTS_MISSING)
