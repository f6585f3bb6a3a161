"""The video stream of a file: order, timestamps and known damage of its pictures."""

from __future__ import annotations

from collections.abc import Iterator
from typing import Any

import av.error
import numpy as np

from pipeline.contract import Source, Stage
from pipeline.errors import SourceError
from stages.decode._error_text import named
from stages.decode._file.container import frame_rate, open_video
from stages.decode._file.demuxer import Demuxer
from stages.decode._file.losses import CUT_OFF, UNREADABLE
from stages.decode._file.packet_index import PacketIndex
from stages.decode._file.packet_table import PacketTable
from stages.decode._file.timestamps import frame_ticks, rising, to_ns
from stages.decode._file.truncation import is_truncated
from stages.decode._file.unnumbered_gaps import find_gaps, first_affected, pictures_are_wrong
from stages.decode._options import VideoOptions
from stages.decode._video.decoder import Picture, PictureDecoder

__all__ = ["IndexedStream"]

RESYNCHRONIZED = frozenset({"matroska", "webm", "flv"})
"""Containers whose demuxers resume at the next valid position after damaged data."""
SET_BACK_S = 1
"""Backward step above which the clock counts as reset, s."""


class IndexedStream:
    """The video stream of an open file; any run of its pictures can be decoded."""

    def __init__(self, source: Source, options: VideoOptions, stage: Stage[Any]) -> None:
        """Open the file. `survey` must be called before anything else.

        Raises:
            SourceError: The file is missing, not a video, or over the limits.
        """
        self._source = source
        self._options = options
        self._stage = stage
        self.demuxer = Demuxer(source, options)
        self._last_decoder: PictureDecoder | None = None
        self.table = PacketTable(self.demuxer.stream)
        self.damage: dict[int, str] = {}
        """Packets known to be damaged, with the reason."""
        self.unread: list[int] = []
        """Frames directly after data that cannot be read."""

    def close(self) -> None:
        """Close the file and end the decoder's threads."""
        self.demuxer.close()

    @property
    def container(self) -> str:
        """FFmpeg's name of the container format."""
        return self.demuxer.container.format.name

    @property
    def resynchronizes(self) -> bool:
        """Whether the demuxer skips damaged data without reporting it."""
        return not RESYNCHRONIZED.isdisjoint(self.container.split(","))

    def survey(self) -> Picture:
        """Read all packets; return the first picture, which determines the format.

        Raises:
            SourceError: No picture can be decoded.
        """
        first = self._read_packets()
        if first is None:
            raise SourceError(
                f"{named(self._source)} holds no frame that decodes ({len(self.table)} packets of "
                f"{self.demuxer.stream.codec_context.name} were tried); copy it again or convert "
                "it with ffmpeg"
            )
        self.damage |= self.table.damage()
        self.index = self._order(first)
        return first

    def decode(
        self, first: int, last: int, wanted: dict[int, int] | None = None
    ) -> Iterator[Picture]:
        """Decode the packets `first`..`last`, and yield the pictures in `wanted`; None for all.

        The caller removes them from `wanted`; decoding ends once it is empty.
        """
        self.demuxer.go_to(first)
        decoder, count = self._decoder(), len(wanted or ())
        for number, packet in self.demuxer.packets():
            if number < first:
                continue
            pictures = decoder.decode(
                number,
                packet,
                self.table.headers[number],
                keyframe=bool(self.table.keyframe[number]),
                damage=self.damage.get(number, ""),
                wanted=wanted is None or number in wanted,
            )
            yield from (p for p in pictures if wanted is None or p.number in wanted)
            if number >= last or (wanted is not None and not wanted):
                break
        if wanted is None or wanted:
            yield from (p for p in decoder.drain() if wanted is None or p.number in wanted)
        if first > 0 and wanted and len(wanted) == count and self.demuxer.position > last:
            # Nothing came out: the keyframe was not a real one.
            yield from self.decode(0, last, wanted)

    def _decoder(self) -> PictureDecoder:
        """Return a decoder that starts at any keyframe."""
        self._last_decoder = PictureDecoder(
            self.demuxer.stream,
            max_pixels=self._options.max_pixels,
            threads=self._stage.context.threads,
            neighbors=True,
            previous=self._last_decoder,
        )
        return self._last_decoder

    def _read_packets(self) -> Picture | None:
        """Read all packets, and decode up to the first picture."""
        table, decoder, first = self.table, self._decoder(), None
        keyframe = packet = None
        try:
            for packet in self.demuxer.survey():
                table.add(packet)
                if table.headers[-1].entry:
                    keyframe = packet
                if first is None:
                    first = _first(decoder.decode(len(table), packet, table.headers[-1]))
        except av.error.FFmpegError as error:
            self._stage.warn(f"the file cannot be read to its end: {error.strerror}")
        if (
            keyframe is not None
            and packet is not None
            and is_truncated(
                self.demuxer.stream, keyframe, packet, max_pixels=self._options.max_pixels
            )
        ):
            self.damage[len(table) - 1] = CUT_OFF
        return first or _first(decoder.drain())

    def _order(self, first: Picture) -> PacketIndex:
        """Determine the order and timestamps of frames from the packets, or else by decoding."""
        stream, table = self.demuxer.stream, self.table
        step = frame_ticks(frame_rate(stream), stream.time_base)
        # AVI stores no presentation timestamps: with reordering, it returns decoding timestamps.
        guessed = self.container == "avi" and bool(stream.codec_context.has_b_frames)
        if table.timed and not guessed:
            early, discard = table.before_begin(first.pts), np.array(table.discard, dtype=bool)
            index = PacketIndex.of(
                np.array(table.pts, dtype=np.int64),
                table.dts,
                self.table.keyframe,
                discard | early,
                step=step,
                back=round(SET_BACK_S / stream.time_base),
                pairs=table.pairs,
            )
            if len(index.shown):
                self.demuxer.use(index)
                self._warn_of_begin(int((early & ~discard).sum()))
                if index.set_back:
                    self._stage.warn("its clock was set back; what follows was put behind")
                if self.resynchronizes:
                    self._find_unread(index, step)
                if not table.detects_gaps:
                    self._find_gaps(index)
                return index
        return self._order_by_decoding(step, guessed=guessed)

    def _order_by_decoding(self, step: int, *, guessed: bool) -> PacketIndex:
        table, early = self.table, self.table.before_begin(None)
        times = np.zeros(len(table), dtype=np.int64)
        unordered = PacketIndex.counted(times, self.table.keyframe, times[:0], table.pairs)
        self.demuxer.use(unordered)
        shown: list[int] = []
        ticks: list[int | None] = []
        for picture in self.decode(0, len(table) - 1):
            if not early[picture.number]:
                tick = table.pts[picture.number]
                ticks.append(picture.frame.dts if tick is None and picture.frame else tick)
                shown.append(picture.number)
        if not shown:
            raise SourceError(f"{named(self._source)} holds no frame that decodes; copy it again")
        known = sorted({tick for tick in ticks if tick is not None})
        lacking = sum(tick is None for tick in ticks)
        if guessed and len(known) == len(ticks):
            # The decoding timestamps are the presentation timestamps in another order.
            ticks = list(known)
        times[shown], changed = rising(ticks, step)
        self._warn_of_begin(int(early.sum()))
        # In a raw stream, which has no timestamps, frames follow at the codec's frame rate.
        if changed and not (lacking == len(ticks) and frame_rate(self.demuxer.stream)):
            self._stage.warn(
                f"{changed} of {len(ticks)} frames have no presentation time or one that does not "
                f"rise ({lacking} have none); they were put after the frame before"
            )
        index = PacketIndex.counted(times, self.table.keyframe, np.array(shown), table.pairs)
        self.demuxer.use(index)
        return index

    def _warn_of_begin(self, early: int) -> None:
        if early:
            self._stage.warn(
                f"it begins inside a group of pictures: its first {early} build on pictures that "
                "are not in the file, and are left out"
            )

    def _find_unread(self, index: PacketIndex, step: int) -> None:
        """Record where frames are missing because part of the file is unreadable."""
        alone = len(self.demuxer.container.streams) == 1
        reopen = None if alone else lambda: open_video(self._source, self._options)[0]
        for place in self.table.unread(index.times, step, reopen).tolist():
            # The damage starts in the last packets before the gap; some of them may be intact.
            for last in range(int(index.times[: place + 1].argmax()), place + 1):
                self.damage[last] = UNREADABLE
            after = index.times[place + 1 :].min()
            self.unread.append(int(np.searchsorted(index.ticks, after)))

    def _find_gaps(self, index: PacketIndex) -> None:
        """Look for lost frames in codecs that do not number them."""
        headers = self.table.headers
        gaps = {
            int(rank): first_affected(index, int(rank))
            for rank in np.setdiff1d(find_gaps(index.ticks), self.unread)
        }
        gaps = {rank: place for rank, place in gaps.items() if not headers[place].missing}
        if not gaps:
            return
        if pictures_are_wrong(index, list(gaps.values()), self.decode):
            for place in gaps.values():
                headers[place] = headers[place]._replace(missing=True)
            return
        base = self.demuxer.stream.time_base
        first_s = float(to_ns(index.ticks[min(gaps)] - index.ticks[0], base)) / 1e9
        self._stage.warn(
            f"its times skip a picture {len(gaps)} times, first before {first_s:.2f} s; "
            f"{self.demuxer.stream.codec_context.name} does not number pictures: if one is "
            "missing there, those up to the next keyframe are slightly wrong"
        )


def _first(pictures: Iterator[Picture]) -> Picture | None:
    return next((picture for picture in pictures if picture.frame is not None), None)
