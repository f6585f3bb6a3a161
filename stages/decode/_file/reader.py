"""Video reader that decodes each group of pictures at most once and converts frames on request."""

from __future__ import annotations

from collections.abc import Generator
from contextlib import closing
from typing import Any

import numpy as np
import numpy.typing as npt

from pipeline.contract import DecodedFrame, Source, Stage
from stages.decode._file.container import (
    chosen_span,
    frame_rate,
    rate_is_assumed,
    stated_length_s,
)
from stages.decode._file.indexed_stream import IndexedStream
from stages.decode._file.losses import CUT_OFF, NO_PICTURE, LossReport
from stages.decode._file.timestamps import JUMP_NS, clock_jumps, jump_warnings, length_ns, to_ns
from stages.decode._file.track_header import header_of
from stages.decode._options import VideoOptions
from stages.decode._recording import RecordingReader
from stages.decode._video.converter import Converter
from stages.decode._video.deinterlacing import Deinterlacer
from stages.decode._video.frame import DecodedVideoFrame
from stages.decode._video.picture_format import ContainerFormat

__all__ = ["VideoReader"]

Ints = npt.NDArray[np.int64]


class VideoReader(RecordingReader):
    """An open video file."""

    def __init__(self, source: Source, options: VideoOptions, stage: Stage[Any]) -> None:
        """Open the file and index its packets.

        Raises:
            SourceError: The file is missing, not a video, too damaged to use, or over the limits.
        """
        super().__init__(source, stage)
        self._options = options
        self._stream = IndexedStream(source, options, stage)
        try:
            self._prepare()
        except BaseException:
            self.close()
            raise

    def close(self) -> None:
        """Close the file and end the decoder's threads."""
        self._stream.close()

    def _prepare(self) -> None:
        demuxer = self._stream.demuxer
        header = header_of(self.source.uri, demuxer.container, demuxer.stream)
        stated = ContainerFormat.of(
            demuxer.stream,
            interlaced=header.interlaced,
            aperture=header.aperture,
            sizes_views=header.sizes_views,
        )
        first = self._stream.survey()
        self._set_times()
        self._converter = Converter(self.source, first, stated, self._options, self._stage.warn)
        self.baseline_m = self._converter.coded.baseline_m
        self._deinterlacer = Deinterlacer(
            len(self._pts_ns), interlaced=bool(self._converter.coded.fields)
        )
        self._describe(stated.codec)

    def _set_times(self) -> None:
        """Make timestamps relative to the container's start, as players and the ffmpeg command do.

        A video that starts after its audio therefore starts above zero.
        """
        index, demuxer = self._stream.index, self._stream.demuxer
        base, start = demuxer.stream.time_base, demuxer.container.start_time
        times = to_ns(index.ticks, base)
        zero = int(times[0])
        ahead = 0 if start is None or not index.timed else zero - start * 1000
        if ahead > JUMP_NS:
            self._stage.warn(
                f"its pictures begin {ahead / 1e9:.0f} s after its sound or subtitles; time counts "
                "from the first picture"
            )
        elif ahead > 1000:
            # The container's start time is in microseconds: a smaller difference means that it is
            # the first frame. Reconstructed timestamps are unrelated to the start time.
            zero -= ahead
        self._start_ns, self._pts_ns = zero, times - zero
        self._last_ns = int(to_ns(self._stream.table.last_duration, base))
        self._keyframe = index.keyframe[index.shown]
        self._jumps = clock_jumps(self._pts_ns)
        self._span = chosen_span(self.source, self._options, self._pts_ns, self._last_ns)

    def _describe(self, codec: str) -> None:
        indexed, warn = self._stream, self._stage.warn
        stream = indexed.demuxer.stream
        count, end_ns = len(self._pts_ns), int(self._pts_ns[-1]) + self._last_ns
        self._expected = max(count, self._stated_count())
        stated_s = stated_length_s(indexed.demuxer.container, stream)
        if rate_is_assumed(stream):
            warn("nothing in it states a frame rate; 25 pictures a second were assumed")
        # Timestamps are more reliable than the header's frame rate, unless some are missing.
        steps = count - len(self._jumps) - 1
        whole = steps > 0 and self._expected == count
        rate = steps / length_ns(self._pts_ns) * 1e9 if whole else frame_rate(stream)
        duration_s = (end_ns - int(self._pts_ns[0])) / 1e9
        self.probe = self._converter.probe(
            kind="video",
            duration_s=duration_s if whole or not stated_s else stated_s,
            fps=round(rate, 6) if rate else None,
            frames=stream.frames or None,
            codec=codec,
            container=indexed.container,
            start_s=self._start_ns / 1e9,
        )
        for jump in jump_warnings(self._pts_ns):
            warn(jump)
        # Some containers measure the duration from 0, even if the video starts later.
        end_s = (self._start_ns + end_ns) / 1e9
        if stated_s and self._expected == count and stated_s > 1.1 * (end_s + 1):
            warn(
                f"the header says {stated_s:.2f} s, but its last frame ends at {end_s:.2f} s; "
                "the file may be cut off"
            )
            if indexed.index.timed and indexed.resynchronizes:
                # The truncation may have damaged the last packet.
                indexed.damage[len(indexed.table) - 1] = CUT_OFF
        elif indexed.container == "avi" and stated_s and rate and stated_s - end_s > 1.5 / rate:
            warn(
                f"the header says {stated_s:.2f} s, but its last frame ends at {end_s:.2f} s; AVI "
                "has no timestamps, so after frames that are missing, times are too early"
            )

    def _stated_count(self) -> int:
        """Return the number of displayed frames by the header, if it is reliable (MP4), else 0.

        AVI headers also count frames that were dropped while recording.
        """
        indexed = self._stream
        if not indexed.index.timed or "mp4" not in indexed.container:
            return 0
        return indexed.demuxer.stream.frames - (len(indexed.table) - len(indexed.index.shown))

    def _read(self, indices: Ints, first: int) -> Generator[DecodedFrame]:
        """Yield frames, the interlaced ones deinterlaced with the help of their neighbors."""
        wanted = indices[indices >= first]
        to_end = self._span[1] == len(self._pts_ns)
        losses = LossReport(
            self._stage,
            self._pts_ns,
            wanted,
            expected=self._expected if to_end else 0,
            unread=[n for n in self._stream.unread if len(wanted) and indices[0] < n <= wanted[-1]],
        )
        deliver = self._deinterlacer.frames(indices, lambda needed: self._deliver(needed, losses))
        try:
            with closing(deliver) as frames:
                yield from frames
        finally:
            losses.report()

    def _deliver(self, indices: Ints, losses: LossReport) -> Generator[DecodedVideoFrame]:
        """Decode the frames with these indices, and record those that are lost."""
        index = self._stream.index
        for run in index.plan(indices):
            numbers = index.shown[run.ranks].tolist()
            wanted = dict(zip(numbers, run.ranks.tolist(), strict=True))
            for picture in self._stream.decode(run.first, run.last, wanted):
                frame = wanted.pop(picture.number)
                if picture.lost:
                    losses.add(frame, picture.lost)
                else:
                    yield self._converter.frame(
                        picture,
                        index=frame,
                        pts_ns=int(self._pts_ns[frame]),
                        keyframe=bool(self._keyframe[frame]),
                    )
            cut_off = self._stream.demuxer.position <= run.last
            for frame in wanted.values():
                losses.add(frame, CUT_OFF if cut_off else NO_PICTURE)
