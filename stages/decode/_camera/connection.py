"""A camera connection, opened, read and decoded in its own thread.

FFmpeg's timeouts are set, but reads have been seen to block forever regardless. A thread cannot be
killed, so the supervisor monitors packets and frames and abandons a connection that stalls; an
abandoned connection delivers no more frames.
"""

from __future__ import annotations

import threading
import time
from collections.abc import Generator, Iterator
from dataclasses import dataclass
from fractions import Fraction
from typing import Any, Protocol

import av
import av.error
from av.container import InputContainer
from av.packet import Packet
from av.video.stream import VideoStream

from pipeline.contract import Source
from pipeline.errors import SourceError
from pipeline.sources import scheme
from stages.decode._bitstream.headers import StreamHeaders
from stages.decode._bitstream.nal import START_CODE
from stages.decode._camera.backlog import Backlog
from stages.decode._camera.duplicates import Duplicates
from stages.decode._camera.ffmpeg_log import FFmpegLog
from stages.decode._camera.inputs import Trouble
from stages.decode._camera.network_camera import NetworkCamera
from stages.decode._camera.pace import Pace
from stages.decode._camera.usb_camera import UsbCamera
from stages.decode._error_text import named, one_line
from stages.decode._options import CameraOptions
from stages.decode._video.decoder import NOTICING, PARTS_MISSING, Picture, PictureDecoder

__all__ = ["Connection", "PictureReceiver", "StreamFormat"]

KEYFRAME_WITHIN_S = 10.0
"""Longest wait for a keyframe, s. Cameras with gradual intra refresh never send one; after this
time the decoder receives all packets."""
KEYFRAME_WITHIN_PICTURES, KEYFRAME_WITHIN_MOST_S = 300, 60.0
"""The same for slow cameras, which count pictures from one keyframe to the next, not seconds."""
SILENT_INTERVALS = 3
"""Number of usual intervals between pictures after which a slow camera counts as silent."""
NOTHING_YET = (TimeoutError, BlockingIOError, av.error.ExitError)
"""Errors of a read that returned in time, without a picture."""
PROBED_PICTURES = 32
"""Most pictures that FFmpeg reads ahead while connecting, in addition to those of one second. Which
of them a loss concerns is not known."""
GAPS_LEFT_TO_DECODER = {"tcp": NOTICING, "udp": frozenset({"mjpeg"})}
"""Codecs, by transport, whose pictures are decoded despite a gap in the numbers of the packets.

FFmpeg passes incomplete pictures on, except those of Motion JPEG. The decoder of HEVC rarely
notices, and that of H.264 missed 16 of 2218 lost packets. Over TCP, that is the lesser risk: some
cameras leave gaps although nothing is lost."""
MAY_DUPLICATE = {"tcp": frozenset[str](), "udp": frozenset({"h264", "hevc"})}
"""Codecs, by transport, that are examined for `Duplicates`."""
END_UNNOTICED = frozenset({"hevc"})
"""Codecs whose pictures only count as complete once the next one has arrived.

If a read fails or takes too long, FFmpeg returns the part of a picture that it has, and their
decoders do not notice that the end is missing."""
START_CODES = (START_CODE, b"\0" + START_CODE)
"""What a packet of these codecs begins with, unless it continues the previous one."""
HELD_S = 0.25
"""Longest time that the decoder's threads may hold a picture, s: each one holds another."""
USUAL_FPS = 30.0
"""Frame rate that is assumed if the camera's is not known."""
LOOK_AGAIN_S = 0.005
"""Pause before the next look for a picture of a camera whose reads do not wait, s."""


@dataclass(frozen=True)
class StreamFormat:
    """Codec, frame rate and container format reported by a connection."""

    codec: str
    container: str
    fps: float | None


class PictureReceiver(Protocol):
    """Destination of the pictures of a connection."""

    def take(
        self, connection: Connection, picture: Picture, camera_ns: int | None, arrived_ns: int
    ) -> None:
        """Accept an intact picture; those of an abandoned connection are discarded.

        Args:
            connection: Connection that received the picture.
            picture: The decoded picture.
            camera_ns: Timestamp by the camera's clock, ns; None if missing.
            arrived_ns: Arrival time (`time.monotonic_ns`), without the wait for the next picture.
        """
        ...


class Connection(threading.Thread):
    """Thread that runs one connection; at its end `ended` is set and `trouble` says why."""

    def __init__(
        self,
        source: Source,
        options: CameraOptions,
        receiver: PictureReceiver,
        *,
        threads: int,
        again: bool = False,
        fps: float | None = None,
        patient: bool = False,
    ) -> None:
        """Prepare to connect.

        Args:
            source: The camera.
            options: Limits of time and size.
            receiver: Receives the pictures.
            threads: Number of threads that the decoder may use.
            again: Whether the camera was connected before.
            fps: Frame rate of its first connection, if known; later ones do not measure it.
            patient: Whether each read may take `connect_s`. FFmpeg has one timeout for answers
                and pictures, so only the supervisor then notices a silent camera in time.
        """
        super().__init__(name="camera-connection", daemon=True)
        self._threads, self._fps = threads, fps
        self._source = source
        self._options = options
        self._receiver = receiver
        kind = NetworkCamera if scheme(source.uri) else UsbCamera
        waiting = {"read_s": max(options.connect_s, options.read_s)} if patient else {}
        self._input = kind(source.uri, options.model_copy(update=waiting))
        self._again = again
        self._pace = Pace()
        self._abandoned = False
        self.stream: StreamFormat | None = None
        """Codec and frame rate; None until the connection is established."""
        self.last_packet_at = self.last_frame_at = time.monotonic()
        """Arrival times of the last packet and the last frame (`time.monotonic`, s)."""
        self.frames_decoded = 0
        self.damaged = 0
        """Number of frames and packets discarded as damaged."""
        self.lost_packets = 0
        """Number of RTP packets that are missing by their sequence numbers."""
        self.skipped = 0
        """Number of frames that were not decoded because decoding could not keep up."""
        self._catching_up = False
        self._holds_last = False
        """Whether each picture waits for the next one; see `END_UNNOTICED`."""
        self._waited_s = 0.0
        """Time between the last two packets, s."""
        self.ended = threading.Event()
        self.trouble = Trouble("the camera closed the connection")
        """Why it ended."""
        self.unfit: SourceError | None = None
        """Error that explains why the stream can never be used; else None."""
        self.refused = False
        """Whether the camera rejected the user and password."""
        self.unanswered = False
        """Whether the camera did not answer, but was given less than `connect_s`."""

    @property
    def patience_s(self) -> float:
        """Time without a packet after which the camera counts as silent, s."""
        options, interval_s = self._options, self._pace.interval_s
        # After a single picture, the next one may take long.
        return max(
            options.read_s,
            options.connect_s if interval_s is None else SILENT_INTERVALS * interval_s,
        )

    @property
    def hangs_after_s(self) -> float:
        """Time without a packet after which the thread should long have ended, s."""
        options = self._options
        if self.stream is None:
            # Two phases, each with its own timeout: the RTSP handshake and the first packets.
            return 2 * options.connect_s
        return self.patience_s + (options.read_s if self.patience_s > options.read_s else 0)

    @property
    def keyframe_within_s(self) -> float:
        """Longest wait for a picture that can be decoded, s."""
        slow_s = KEYFRAME_WITHIN_PICTURES * (self._pace.interval_s or 0)
        return max(KEYFRAME_WITHIN_S, min(slow_s, KEYFRAME_WITHIN_MOST_S))

    def abandon(self, trouble: Trouble | None = None) -> None:
        """Stop reading, for a reason if given; returns at once, even if the thread is blocked."""
        self.trouble = trouble or self.trouble
        self._abandoned = True

    def run(self) -> None:
        """Connect, read until the stream ends, and close."""
        with FFmpegLog() as log:
            self._run(log)

    def _run(self, log: FFmpegLog) -> None:
        container: InputContainer | None = None
        try:
            container = self._open()
            self._read(container, log)
        except SourceError as error:
            self.unfit, self.trouble = error, Trouble(str(error))
        except (av.error.FFmpegError, OSError, ValueError, EOFError) as error:
            self.refused = isinstance(error, av.error.HTTPUnauthorizedError)
            self.trouble = self._explain(error, log.take())
        except Exception as error:
            # Other messages may contain the URL as well, so only the type is reported.
            self.trouble = Trouble(f"reading failed ({type(error).__name__})")
        finally:
            if not self._input.exclusive:
                # Closing may wait for the camera.
                self.ended.set()
            if container is not None:
                container.close()
            self.ended.set()

    def _open(self) -> InputContainer:
        return self._input.open(again=self._again)

    def _read(self, container: InputContainer, log: FFmpegLog) -> None:
        """Decode packets, except those that depend on damaged or earlier data.

        Cameras with gradual intra refresh never send a keyframe: after `keyframe_within_s` all
        packets are accepted.
        """
        stream = self._video(container)
        base = Fraction(stream.time_base.numerator, stream.time_base.denominator)
        codec, transport = stream.codec_context.name, self._options.transport
        headers = StreamHeaders(codec, stream.codec_context.extradata)
        self._holds_last = codec in END_UNNOTICED
        decoder = self._decoder(stream)
        decoder.wait_for_keyframe()
        intact_at = time.monotonic()
        self.lost_packets = log.take_lost_packets()
        gaps_spoil = codec not in GAPS_LEFT_TO_DECODER[transport]
        duplicates = Duplicates() if codec in MAY_DUPLICATE[transport] else None
        suspects = PROBED_PICTURES + self._rate if self.lost_packets else 0
        # A slow camera has sent far fewer.
        suspect_until = intact_at + self._options.read_s
        packets = self._packets(container, stream)
        backlog = Backlog(packets)
        try:
            for number, packet in enumerate(backlog):
                if self._abandoned:
                    return
                if not packet.size:
                    # FFmpeg empties the buffers that a driver has flagged as damaged.
                    self.damaged += self._input.lends_packets and self.frames_decoded > 0
                    continue
                at = packet.pts if packet.dts is None else packet.dts
                self._pace.take(None if at is None else float(at * base))
                if at is None and self._waited_s >= self._options.read_s:
                    self._pace.waited(self._waited_s)
                header = headers.read(packet)
                lost = log.take_lost_packets()
                self.lost_packets += lost
                cut, doubled = duplicates.found_in(bytes(packet)) if duplicates else (False, False)
                continues = not bytes(memoryview(packet)[:4]).startswith(START_CODES)
                if self._holds_last and (cut or continues):
                    decoder.reject_last()
                if backlog.grows:
                    if not self._catching_up:
                        self._deliver(decoder.drain(), base)
                        decoder.wait_for_keyframe()
                        self._catching_up = True
                    self.skipped += 1
                    intact_at = self.last_packet_at
                    continue
                if decoder.broken and self.last_packet_at - intact_at >= self.keyframe_within_s:
                    decoder = self._decoder(stream, decoder)
                damage = PARTS_MISSING if packet.is_corrupt else ""
                gap = lost or (number < suspects and self.last_packet_at < suspect_until)
                if doubled or (gap and gaps_spoil):
                    # The gap may also have held a reference picture.
                    header, damage = header._replace(reference=True), PARTS_MISSING
                pictures = decoder.decode(number, packet, header, damage=damage)
                self._deliver(pictures, base)
                if not decoder.broken:
                    intact_at = self.last_packet_at
        finally:
            # It holds the last packet, which must not outlive the container.
            packets.close()
            if self._holds_last and not self._abandoned:
                decoder.reject_last()
            self._deliver(decoder.drain(), base)

    def _packets(self, container: InputContainer, stream: VideoStream) -> Generator[Packet[Any]]:
        """Yield packets until the camera ends the stream or falls silent."""
        self.last_packet_at = time.monotonic()
        read_s = self._options.read_s
        while not self._abandoned:
            try:
                for packet in container.demux(stream):
                    before, self.last_packet_at = self.last_packet_at, time.monotonic()
                    self._waited_s = self.last_packet_at - before
                    yield _copied(packet) if self._input.lends_packets else packet
                    # FFmpeg's parser holds every picture until the next one begins. When a read
                    # takes too long, it returns the last one, and then waits as long again.
                    if self._waited_s >= read_s >= self.patience_s:
                        self.trouble = self._silence()
                        return
                return
            except NOTHING_YET:
                if time.monotonic() - self.last_packet_at >= self.patience_s:
                    self.trouble = self._silence()
                    return
                time.sleep(LOOK_AGAIN_S)

    @property
    def _rate(self) -> float:
        return (self.stream and self.stream.fps) or self._fps or USUAL_FPS

    def _decoder(
        self, stream: VideoStream, previous: PictureDecoder | None = None
    ) -> PictureDecoder:
        threads = min(self._threads, 1 + int(HELD_S * self._rate))
        return PictureDecoder(
            stream,
            max_pixels=self._options.max_pixels,
            threads=threads,
            neighbors=self._holds_last,
            previous=previous,
        )

    def _deliver(self, pictures: Iterator[Picture], base: Fraction) -> None:
        for picture in pictures:
            if picture.lost or picture.frame is None:
                if self._catching_up:
                    self.skipped += 1
                else:
                    # Packets before the first keyframe are not damaged.
                    self.damaged += self.frames_decoded > 0
                continue
            frame, self._catching_up = picture.frame, False
            self._options.check_size(named(self._source), frame.width, frame.height)
            self.frames_decoded += 1
            self.last_frame_at = time.monotonic()
            camera_ns = None if picture.pts is None else round(picture.pts * base * 1_000_000_000)
            # Pictures that FFmpeg has read ahead arrive at once, but were sent one after another.
            held_s = max(self._waited_s, 1 / self._rate) if self._holds_last else 0
            self._receiver.take(self, picture, camera_ns, time.monotonic_ns() - round(1e9 * held_s))

    def _video(self, container: InputContainer) -> VideoStream:
        shown = named(self._source)
        stream = next(iter(container.streams.video), None)
        context: Any = None if stream is None else stream.codec_context
        if stream is None or context is None:
            what = "no video stream" if stream is None else "no video that can be decoded"
            raise SourceError(f"{shown} has {what}; choose another stream of the camera")
        if context.width and context.height:
            self._options.check_size(shown, context.width, context.height)
        # Without the first pictures, FFmpeg only guesses it.
        rate = 0.0 if self._again else float(stream.average_rate or _guessed_rate(stream) or 0)
        fps = rate if 0 < rate <= self._options.max_fps else None
        self.stream = StreamFormat(context.name, container.format.name, fps)
        return stream

    def _silence(self) -> Trouble:
        return Trouble(f"it sent nothing for {self.patience_s:g} s")

    def _explain(self, error: Exception, log: str) -> Trouble:
        """Return what an error and FFmpeg's messages before it mean, never including the URL."""
        connected, silence = self.stream is not None, ""
        silent_s = time.monotonic() - self.last_packet_at
        if not connected and silent_s >= 0.9 * min(self._options.connect_s, self._options.read_s):
            silence = f"it does not answer within {silent_s:.0f} s"
            timed_out = isinstance(error, av.error.FFmpegError)
            self.unanswered = timed_out and silent_s < 0.9 * self._options.connect_s
        if trouble := self._input.trouble(error, log, connected=connected, silence=silence):
            return trouble
        said = getattr(error, "strerror", None) or type(error).__name__
        return Trouble(one_line(str(said)).replace(self._source.uri, named(self._source)))


def _guessed_rate(stream: VideoStream) -> Fraction | None:
    """Return FFmpeg's guess of the frame rate; after few pictures of H.264, it counts fields."""
    stated, guessed = stream.codec_context.framerate, stream.guessed_rate
    return stated if stated and guessed == 2 * stated else guessed


def _copied(packet: Packet[Any]) -> Packet[Any]:
    """Return a packet that owns its data."""
    if not packet.size:
        return packet
    own: Packet[Any] = Packet(packet.size)
    own.update(packet)
    own.stream, own.time_base = packet.stream, packet.time_base
    own.pts, own.dts = packet.pts, packet.dts
    own.is_keyframe, own.is_corrupt = packet.is_keyframe, packet.is_corrupt
    return own
