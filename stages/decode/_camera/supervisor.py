"""Supervises the connection to a camera: reconnects, and queues the frames that arrive.

A dedicated thread connects, monitors the connection and reconnects with exponential backoff and
jitter, so that many readers do not reconnect at once. Frames wait in a queue that drops the oldest:
a slow pipeline never blocks the camera.
"""

from __future__ import annotations

import datetime
import random
import re
import threading
import time
from collections import deque
from dataclasses import dataclass, replace

from pipeline.contract import Source, Warn
from pipeline.errors import SourceError
from pipeline.sources import scheme
from stages.decode._camera.clock import CameraClock, SystemClock
from stages.decode._camera.connection import Connection, StreamFormat
from stages.decode._camera.feed import LiveFeed, Passed
from stages.decode._camera.inputs import Trouble
from stages.decode._camera.lateness import Lateness
from stages.decode._camera.network_camera import TLS_ENDED
from stages.decode._error_text import named
from stages.decode._options import CameraOptions
from stages.decode._video.decoder import Picture

__all__ = ["ConnectionSupervisor", "Received"]

WATCH_S = 0.05
GRACE_S = 0.5
"""Time beyond FFmpeg's own timeouts after which a connection counts as hung, s."""
REFUSED_S = 30.0
"""Shortest backoff after rejected credentials, before jitter, s: cameras lock out repeated
failures."""
BURST_LOOK_S, BURST_LOOKS = 0.1, 10
"""Time between two checks whether the first frames still come faster than real time, s, and the
largest number of checks."""
JITTER_NS = 10_000_000
"""Gain on real time between two checks that does not count as faster, ns."""
MAX_HUNG_CONNECTIONS = 16
"""Number of hung connections, each holding a thread and its memory, above which reading ends."""
MAX_REPORTED_BREAKS = 20
"""Number of disconnections reported individually; later ones are only counted."""
OUTAGE_S, LONG_OUTAGE_S = 30.0, 600.0
"""Time without a picture from which it is reported why connecting fails, s; the second applies
once breaks are only counted."""
TOO_LATE_S = 30.0
"""Lasting delay of the frames from which a new connection skips those that wait, s."""
LEAST_SKIP_S = 1.0
"""Smallest gap after a step of the wall clock, s; setting it back and forth leaves none."""


@dataclass(frozen=True)
class Received:
    """A received picture with its index, timestamp and segment."""

    picture: Picture
    index: int
    pts_ns: int
    segment: int
    """Index of the connection, from 0, among those that delivered frames."""
    sent: int
    """See `Segmented`."""


class ConnectionSupervisor(LiveFeed[Received]):
    """Supervisor that keeps a camera connected until `close`, `stop` or the end of `for_s`."""

    def __init__(
        self,
        source: Source,
        options: CameraOptions,
        stopped: threading.Event | None = None,
        *,
        threads: int = 1,
    ) -> None:
        """Prepare to connect; the decoder may use `threads` threads."""
        super().__init__(options, stopped)
        self._threads = threads
        self._source = source
        self._clock = CameraClock(by_arrival=options.clock == "arrival")
        self._system_clock = SystemClock()
        self._lock = threading.Lock()
        self._jitter = random.Random()
        self._current: Connection | None = None
        self._delivering: Connection | None = None
        self._hung_connections: list[Connection] = []
        self.stream: StreamFormat | None = None
        self._last_at = time.monotonic()
        """When the last frame came, or else when reading began."""
        self._waited = False
        """Whether it was reported that the camera is not there at the start."""
        self._breaks = 0
        self._reasons: set[str] = set()
        """Reported reasons why connecting fails in this outage, without their numbers."""
        self._last_reasons: deque[str] = deque(maxlen=2)
        """Reasons of the last attempts, reported or not; two may alternate."""
        self._slow = False
        """Whether it was reported that decoding cannot keep up."""
        self._lossy = False
        """Whether it was reported that data arrives damaged."""
        self._lateness = Lateness()
        self._set_back_s = 0.0
        """How far the wall clock is behind the one that times in UTC follow, s."""
        self._patient = scheme(source.uri) == "rtsps"
        """Whether reads must not time out after `read_s`: the camera takes longer to answer, or
        uses TLS, whose session does not survive a timeout."""

    def resume(self, passed: Passed) -> None:
        """Continue the timestamps as well; frames that waited in the other process are lost."""
        waited = passed.received - passed.processed - passed.dropped - passed.failed
        super().resume(replace(passed, failed=passed.failed + waited))
        self._clock.resume(round(1e9 * passed.stream_s), round(1e9 * self._first_at))
        self._last_at = time.monotonic() - passed.ago_s

    def date_start(self) -> int:
        """Wait until frames arrive in real time, and date the first one by them.

        The first frames arrive late and together: FFmpeg holds them for a second to measure the
        frame rate, and some cameras begin with their last keyframe.
        """
        if self.started_ns is None:
            for _ in range(BURST_LOOKS):
                lead_ns = self._clock.lead_ns
                if self._stop.wait(BURST_LOOK_S) or self._clock.lead_ns - lead_ns < JITTER_NS:
                    break
            with self._lock:
                first_ns = self._clock.backdate()
                self._first_at = first_ns / 1e9
                self.started_ns = first_ns + time.time_ns() - time.monotonic_ns()
        return self.started_ns

    def close(self) -> None:
        """Stop, and wait up to 2 s for the connection to close."""
        super().close()
        connection = self._current
        if connection is not None and connection.is_alive():
            connection.join(1.0)

    def take(
        self, connection: Connection, picture: Picture, camera_ns: int | None, arrived_ns: int
    ) -> None:
        """Assign an index and a timestamp to a picture, and queue it."""
        with self._lock:
            if connection is not self._current or self.finished:
                return
            if self._follow_system_clock(connection):
                return
            if self._delivering is not connection:
                self._delivering = connection
                self._begin_segment(connection, arrived_ns)
            pts_ns = self._place(camera_ns, arrived_ns)
            self._check_delay(connection, (self._clock.time_ns(arrived_ns) - pts_ns) / 1e9)
            index, self.received = self.received, self.received + 1
            if self._too_fast(pts_ns):
                self.skipped, self.limited = self.skipped + 1, self.limited + 1
                return
            self.seconds = pts_ns / 1e9
            self._last_at = time.monotonic()
            sent = index - self.limited + connection.skipped + connection.damaged
            placed = Received(picture, index, pts_ns, self.segments - 1, sent)
        assert picture.frame is not None
        self.queue.put(placed, sum(plane.buffer_size for plane in picture.frame.planes))
        self.first_received.set()

    def _place(self, camera_ns: int | None, arrived_ns: int) -> int:
        """Return the timestamp of a frame, and report when the camera's clock is given up."""
        was_by_arrival = self._clock.by_arrival
        pts_ns = self._clock.place(camera_ns, arrived_ns)
        if self._clock.by_arrival and not was_by_arrival:
            self._report(
                "the camera's clock keeps running ahead; frames are now timed by their arrival "
                "(decode.clock=arrival does that from the start)"
            )
        return pts_ns

    def _follow_system_clock(self, connection: Connection) -> bool:
        """Keep stream time with the wall clock; return whether that has ended the connection."""
        step_s = self._system_clock.step_ns() / 1e9
        if not step_s or self.started_ns is None:
            return False
        if step_s < 0:
            self._report(
                f"the clock of this machine was set back by {-step_s:.0f} s; times in UTC keep "
                "following the earlier clock"
            )
        ahead_s = step_s - self._set_back_s
        self._set_back_s = max(0.0, -ahead_s)
        if ahead_s < LEAST_SKIP_S:
            return False
        self._report(
            f"this machine was suspended for {ahead_s:.0f} s, or its clock was set forward; the "
            "recording has a gap of that length"
        )
        self._clock.skip(round(1e9 * ahead_s))
        self._first_at -= ahead_s
        if connection is not self._delivering:
            return False
        self._give_up(connection, "the time has jumped")
        return True

    def _check_delay(self, connection: Connection, delay_s: float) -> None:
        """Report frames that keep arriving late, and replace a connection that is far behind."""
        self.delay_s = max(0.0, delay_s)
        if not self._lateness.lasts(delay_s, time.monotonic()):
            return
        if not self.was_late:
            self.was_late = True
            self._report(
                f"frames arrive {delay_s:.0f} s late, and so do events: the network or this "
                "machine is too slow for the stream; choose a lower bit rate or a smaller stream, "
                "or set decode.clock=arrival if the camera's clock runs slow"
            )
        if delay_s >= TOO_LATE_S:
            self._give_up(connection, f"its frames were {delay_s:.0f} s late")

    def _give_up(self, connection: Connection, why: str) -> None:
        """End a connection that still delivers frames; the lock must be held."""
        self._current = None
        connection.abandon(Trouble(why))

    def _begin_segment(self, connection: Connection, arrived_ns: int) -> None:
        self._clock.begin()
        if connection.stream is not None and connection.stream.fps:
            self._clock.step_ns = round(1e9 / connection.stream.fps)
        self.stream = self.stream or connection.stream
        if not self.segments:
            self._first_at = time.monotonic()
        else:
            self.reconnects += 1
            away_s = max(0.0, self._clock.time_ns(arrived_ns) / 1e9 - self.seconds)
            if self._breaks <= MAX_REPORTED_BREAKS or self._reasons:
                self._report(f"the camera was back after {away_s:.1f} s")
            self._reasons.clear()
            self._last_reasons.clear()
        self.segments += 1

    def _run(self) -> None:
        failures = 0
        try:
            while not self._stop.is_set():
                connection = self._connect_once()
                # A server that starts its camera on demand answers only then.
                on_demand = connection.unanswered and self.stream is None
                redirected_to_tls = connection.trouble is TLS_ENDED
                if not self._patient and (on_demand or redirected_to_tls):
                    self._patient = True
                    if self.stream is None:
                        continue
                failures = 0 if connection.frames_decoded else failures + 1
                if self._is_last(connection):
                    return
                wait_s = min(
                    self._options.retry_first_s * 2.0 ** min(failures, 20),
                    self._options.retry_longest_s,
                )
                if connection.refused:
                    wait_s = max(wait_s, REFUSED_S)
                self._pause(wait_s * self._jitter.uniform(0.5, 1.0))
        finally:
            if self._lossy:
                self._report(
                    f"{self.lost_packets} packets were lost, and {self.damaged} frames were "
                    "skipped as damaged"
                )
            with self._lock:
                self._finish()

    def _connect_once(self) -> Connection:
        """Run one connection until it ends, hangs or is no longer needed."""
        connection = Connection(
            self._source,
            self._options,
            self,
            threads=self._threads,
            again=self.segments > 0,
            fps=self.stream and self.stream.fps,
            patient=self._patient,
        )
        before = self.undecoded, self.damaged, self.lost_packets
        with self._lock:
            self._current = connection
        connection.start()
        looked_at = time.monotonic()
        while not connection.ended.wait(WATCH_S):
            self._count(connection, *before)
            hung = self._why_hung(connection)
            stopped_s, looked_at = time.monotonic() - looked_at, time.monotonic()
            if hung is not None:
                if stopped_s > self._options.read_s:
                    hung = Trouble(f"this process did not run for {stopped_s:.0f} s")
                connection.trouble = hung
                self._hung_connections.append(connection)
            if hung or self._stop.is_set() or self._time_is_up():
                connection.abandon()
                break
        with self._lock:
            # From here on, frames of this connection are rejected, even if its thread is still
            # running.
            self._current = None
            self.closed = self.segments - 1
        self._count(connection, *before)
        return connection

    def _count(self, connection: Connection, undecoded: int, damaged: int, lost: int) -> None:
        """Add the counts of a connection to those before it; report the first of each kind."""
        self.undecoded = undecoded + connection.skipped
        self.damaged = damaged + connection.damaged
        self.lost_packets = lost + connection.lost_packets
        if connection.skipped and not self._slow:
            self._slow = True
            self._report(
                "decoding takes longer than the pictures last, and some are skipped; choose a "
                "smaller stream of the camera, or run less on this machine"
            )
        # The end of a connection may cut its last picture, and is reported by itself.
        if (connection.lost_packets or connection.damaged > 1) and not self._lossy:
            self._lossy = True
            self._report(
                f"data arrived incomplete or damaged at {self.seconds:.1f} s; frames are then "
                "skipped up to the next keyframe; check the network or cable of the camera"
            )

    def _why_hung(self, connection: Connection) -> Trouble | None:
        """Return why a connection counts as hung; None if it does not."""
        now = time.monotonic()
        silent_s = now - connection.last_packet_at
        if silent_s > connection.hangs_after_s + GRACE_S:
            return Trouble(f"it sent nothing for {silent_s:.0f} s")
        longest_s = connection.keyframe_within_s + self._options.connect_s
        if connection.stream is not None and now - connection.last_frame_at > longest_s:
            if connection.lost_packets:
                return Trouble(
                    "so many packets are lost that no picture is complete",
                    "check the network of the camera, or choose a smaller stream; if a player "
                    "shows it without faults over TCP, set decode.check_sequence=false",
                )
            return Trouble(
                "it sends, but nothing that decodes to a picture",
                "its pictures are damaged: choose another format or size"
                if connection.stream.codec in ("mjpeg", "rawvideo")
                else "set a shorter interval between keyframes (I-frames) in the camera, turn off "
                "its smart codec (H.264+), or wait longer with decode.connect_s",
            )
        return None

    def _is_last(self, connection: Connection) -> bool:
        """Return whether no further connection should be made."""
        options = self._options
        if self._stop.is_set() or self._time_is_up():
            return True
        if not self.segments:
            if self._waits_for_start(connection):
                return False
            shown = named(self._source)
            self.failed = connection.unfit or SourceError(
                f"cannot read {shown}: {connection.trouble}"
            )
            return True
        if connection is self._delivering:
            self._breaks += 1
            last = (
                "; further breaks are only counted" if self._breaks == MAX_REPORTED_BREAKS else ""
            )
            if self._breaks <= MAX_REPORTED_BREAKS:
                why = connection.trouble.why
                self._report(f"the connection was lost at {self.seconds:.1f} s: {why}{last}")
        away_s = time.monotonic() - self._last_at
        if options.give_up_s is not None and away_s > options.give_up_s:
            why = connection.trouble.why
            self._report(
                f"the camera gave no picture for {away_s:.0f} s ({why}); the stream ends there"
            )
            return True
        if connection is not self._delivering:
            self._explain_outage(connection, away_s)
        if self._too_many_hung():
            self._report(f"{MAX_HUNG_CONNECTIONS} connections hung; the stream ends there")
            return True
        return False

    def _waits_for_start(self, connection: Connection) -> bool:
        """Return whether a camera that has not given a picture yet is tried again, and say so."""
        wait_s = self._options.wait_s
        in_vain = connection.unfit is not None or connection.refused or self._too_many_hung()
        if in_vain or time.monotonic() - self._last_at >= wait_s:
            return False
        if not self._waited:
            self._waited = True
            self._report(f"waiting up to {wait_s:g} s for the camera: {connection.trouble}")
        return True

    def _too_many_hung(self) -> bool:
        self._hung_connections = [left for left in self._hung_connections if left.is_alive()]
        return len(self._hung_connections) > MAX_HUNG_CONNECTIONS

    def _explain_outage(self, connection: Connection, away_s: float) -> None:
        """Report each reason why a camera stays away once, such as a password that was changed.

        A camera that restarts fails a single attempt in any way, so other reasons must recur.
        """
        trouble = connection.trouble
        reason = re.sub(r"\d+", "", trouble.why)
        recurs = connection.refused or reason in self._last_reasons
        self._last_reasons.append(reason)
        lasting_s = OUTAGE_S if self._breaks <= MAX_REPORTED_BREAKS else LONG_OUTAGE_S
        if recurs and away_s >= lasting_s and reason not in self._reasons:
            self._reasons.add(reason)
            self._report(f"no picture for {away_s:.0f} s, still trying: {trouble}")

    def _pause(self, seconds: float) -> None:
        until = time.monotonic() + seconds
        while not (self._stop.is_set() or self._time_is_up()):
            left_s = until - time.monotonic()
            if left_s <= 0:
                return
            self._stop.wait(min(left_s, 0.5))

    def _report(self, text: str) -> None:
        at = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
        self.events.append(Warn(text=f"{at}: {text}"))
