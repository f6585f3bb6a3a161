"""Safe opening of untrusted video files.

Containers and protocols are allow-listed, so that a playlist cannot make FFmpeg read other files.
Frame size, duration, frame rate and number of streams are checked before the first frame is
decoded. Every rejection is a one-line `SourceError`.
"""

from __future__ import annotations

import os
import re
import stat
from typing import Any

import av
import av.error
import numpy as np
import numpy.typing as npt
from av.container import InputContainer
from av.video.stream import VideoStream

from pipeline.contract import Source
from pipeline.errors import SourceError
from stages.decode._error_text import named
from stages.decode._file.diagnosis import what_it_is
from stages.decode._file.timestamps import length_ns
from stages.decode._file.track_header import header_of
from stages.decode._options import VideoOptions

__all__ = [
    "check_file",
    "chosen_span",
    "frame_rate",
    "open_video",
    "rate_is_assumed",
    "stated_length_s",
]

CONTAINERS = (
    "mov,mp4,m4a,3gp,3g2,mj2,matroska,webm,avi,mpegts,mpeg,mpegvideo,asf,flv,ogg,mxf,nut,dv,rm,"
    "ivf,h264,hevc,av1,obu,m4v,mjpeg,yuv4mpegpipe,wtv,"
    # Audio formats, opened only to report that there is no video.
    "mp3,wav,flac,aac,ac3"
)
PROBED_PIXELS = 1 << 27
"""Number of pixels up to which a frame is probed even if it is rejected, so that the error can
state its size."""
UNTIMED = frozenset(
    ["h264", "hevc", "vvc", "mpegvideo", "m4v", "h263", "mjpeg", "obu", "av1", "dv"]
)
"""Raw stream formats, which store no frame rate; the codec may."""
ATTACHED_PICTURE = 0x400
"""AV_DISPOSITION_ATTACHED_PIC: cover art, not a video."""


def check_file(source: Source) -> None:
    """Raise an error unless the source is a readable, regular, non-empty file.

    Raises:
        SourceError: The file cannot be used; the message says why and what to do.
    """
    shown = named(source)
    try:
        status = os.stat(source.uri)
    except (OSError, ValueError) as error:
        if isinstance(error, PermissionError):
            raise SourceError(f"cannot read {shown}: it may not be read by this user") from error
        if isinstance(error, OSError) and not isinstance(
            error, FileNotFoundError | NotADirectoryError
        ):
            raise SourceError(f"cannot read {shown}: {error.strerror}") from error
        raise SourceError(
            f"cannot read {shown}: there is no such file; give a video file, a folder of images "
            "or a glob such as 'frames/*.png'"
        ) from error
    mode = status.st_mode
    if stat.S_ISDIR(mode):
        raise SourceError(
            f"cannot read {shown} as a video: it is a folder; a folder of images is read with "
            "decode.model=images"
        )
    if not stat.S_ISREG(mode):
        kind = "a named pipe" if stat.S_ISFIFO(mode) else "a device or socket"
        raise SourceError(
            f"cannot read {shown}: it is {kind}; give a regular file, so that it can be read twice"
        )
    if status.st_size == 0:
        raise SourceError(f"cannot read {shown}: it is empty (0 bytes); copy or record it again")
    if not os.access(source.uri, os.R_OK):
        raise SourceError(f"cannot read {shown}: it may not be read by this user")


def open_video(source: Source, options: VideoOptions) -> tuple[InputContainer, VideoStream]:
    """Open a container and select its video stream; only FFmpeg's own probing decodes frames.

    Raises:
        SourceError: The file is not a video, or is over the limits.
    """
    check_file(source)
    # The prefix prevents names such as "concat:a" from being parsed as a protocol.
    url = "file:" + source.uri
    try:
        container = av.open(
            url,
            options={
                "protocol_whitelist": "file",
                "format_whitelist": CONTAINERS,
                "max_streams": str(options.max_streams),
                # For the decoders used in probing: larger frames are never allocated.
                "max_pixels": str(max(options.max_pixels, PROBED_PIXELS)),
            },
        )
    except (av.error.FFmpegError, UnicodeError, ValueError, OSError) as error:
        raise SourceError(
            f"cannot read {named(source)}: {what_it_is(source.uri, error)}"
        ) from error
    try:
        stream = _choose(source, container, options)
        _check_limits(source, container, stream, options)
    except BaseException:
        container.close()
        raise
    return container, stream


def _choose(source: Source, container: InputContainer, options: VideoOptions) -> VideoStream:
    shown = named(source)
    everything = list(container.streams)
    videos = [s for s in container.streams.video if not int(s.disposition) & ATTACHED_PICTURE]
    if len(everything) > options.max_streams:
        raise SourceError(
            f"{shown} has {len(everything)} streams; at most {options.max_streams} are allowed "
            "(decode.max_streams)"
        )
    if options.stream is not None:
        for video in videos:
            if video.index == options.stream:
                return video
        allowed = ", ".join(str(v.index) for v in videos) or "none"
        raise SourceError(
            f"{shown} has no video stream number {options.stream}; its video streams are {allowed} "
            "(decode.stream)"
        )
    if not videos:
        kinds = {s.type for s in everything}
        cover = len(container.streams.video) > 0
        if "audio" in kinds:
            held = "audio and a cover picture" if cover else "audio"
            raise SourceError(f"{shown} has no video stream: only {held}; give a video file")
        raise SourceError(f"{shown} has no video stream; give a video file")
    best = container.streams.best("video")
    return next((v for v in videos if best is not None and v.index == best.index), videos[0])


def frame_rate(stream: VideoStream) -> float | None:
    """Return the average frame rate stated by the container or else by the codec, or None."""
    rate: Any = stream.average_rate or stream.guessed_rate
    if stream.container.format.name in UNTIMED:
        # FFmpeg sets the average rate to its own guess.
        rate = stream.guessed_rate or rate
    return float(rate) if rate else None


def rate_is_assumed(stream: VideoStream) -> bool:
    """Return whether no frame rate is stated by the container or, after one frame, by the codec."""
    return stream.container.format.name in UNTIMED and not stream.codec_context.framerate


def _check_limits(
    source: Source, container: InputContainer, stream: VideoStream, options: VideoOptions
) -> None:
    shown = named(source)
    context = stream.codec_context
    if header_of(source.uri, container, stream).encrypted:
        raise SourceError(
            f"{shown} is encrypted (copy protection): its pictures cannot be decoded without the "
            "key; give a copy that is not protected"
        )
    if context is None:
        raise SourceError(f"{shown}: no decoder for its video; convert it to H.264 with ffmpeg")
    width, height = context.width, context.height
    if width < 1 or height < 1:
        raise SourceError(
            f"{shown} does not say how large its pictures are, or they are far beyond "
            f"{options.max_pixels} pixels (decode.max_pixels); it is damaged, or scale it down"
        )
    options.check_size(shown, width, height)
    rate = frame_rate(stream)
    if rate is not None and not 0 <= rate <= options.max_fps:
        raise SourceError(
            f"{shown} says {rate:g} frames a second; at most {options.max_fps:g} are allowed "
            "(decode.max_fps); its header may be damaged"
        )


def stated_length_s(container: InputContainer, stream: VideoStream) -> float | None:
    """Return the stated duration of the video stream, s; None if only a total is known."""
    if stream.duration:
        return float(stream.duration * stream.time_base)
    # Matroska stores the duration of a track as a tag, such as 00:00:04.000000000.
    tag = stream.metadata.get("DURATION", "")
    if re.fullmatch(r"\d+:\d\d:\d\d(\.\d+)?", tag):
        hours, minutes, seconds = tag.split(":")
        return 3600.0 * int(hours) + 60.0 * int(minutes) + float(seconds)
    alone = len(container.streams) == 1
    return container.duration / 1e6 if alone and container.duration else None


def chosen_span(
    source: Source, options: VideoOptions, pts_ns: npt.NDArray[np.int64], last_ns: int
) -> tuple[int, int]:
    """Return the index range of the frames between `start_s` and `end_s`, end exclusive.

    Args:
        source: Source of the frames.
        options: Time range, and its longest duration.
        pts_ns: int64 [N], timestamps of all frames.
        last_ns: Duration of the last frame, ns.

    Raises:
        SourceError: There is no frame between them, or that part is longer than `max_duration_s`.
    """
    end_ns = np.iinfo(np.int64).max if options.end_s is None else round(options.end_s * 1e9)
    low, high = np.searchsorted(pts_ns, [round(options.start_s * 1e9), end_ns])
    if low >= high:
        raise SourceError(
            f"{named(source)} has no frame between decode.start_s = {options.start_s:g} "
            f"and decode.end_s = {options.end_s if options.end_s is not None else 'its end'}; "
            f"its frames lie between {pts_ns[0] / 1e9:.3f} and {pts_ns[-1] / 1e9:.3f} s"
        )
    length_s = (length_ns(pts_ns[low:high]) + last_ns) / 1e9
    if length_s > options.max_duration_s:
        raise SourceError(
            f"{named(source)} lasts {length_s:g} s; at most {options.max_duration_s:g} are read "
            "(decode.max_duration_s); take a part with decode.start_s and decode.end_s"
        )
    return int(low), int(high)
