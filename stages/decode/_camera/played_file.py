"""Plays a recording at its real speed, as if it came from a camera.

Every frame is delivered when it is due. If decoding cannot keep up, it continues at a later
keyframe, and the frames between are dropped and counted, as those of a camera would be.
"""

from __future__ import annotations

import threading
import time
from collections import deque
from contextlib import closing
from dataclasses import dataclass, replace
from typing import Any

import av
import numpy as np

from pipeline.contract import DecodedFrame, Event, Probe, Reader, Stage, Warn
from pipeline.errors import SourceError
from stages.decode._camera.feed import LiveFeed, Passed
from stages.decode._camera.live_reader import LiveReader
from stages.decode._error_text import named
from stages.decode._options import CameraOptions

__all__ = ["PlayedFileReader"]

LATE_S = 1.0
"""Delay of the decoder above which frames are skipped, s."""
SLOWER = 1.1
"""Ratio of the time taken to the length of the recording above which a warning is issued."""


@dataclass(frozen=True)
class Played:
    """A frame that is due."""

    frame: DecodedFrame
    segment: int
    """Number of clock jumps before it."""
    sent: int
    """See `Segmented`."""

    @property
    def index(self) -> int:
        """Number of the frame in the recording."""
        return self.frame.index

    @property
    def pts_ns(self) -> int:
        """Timestamp of the frame."""
        return self.frame.pts_ns


class FilePlayer(LiveFeed[Played]):
    """Thread that decodes a recording and queues each frame when it is due."""

    def __init__(
        self,
        film: Reader,
        film_events: deque[Event],
        options: CameraOptions,
        stopped: threading.Event | None = None,
    ) -> None:
        """Prepare to play.

        Args:
            film: The open recording; closed at the end.
            film_events: Receives the events of `film`.
            options: Limits of the queue, and when to stop.
            stopped: See `LiveFeed`.
        """
        super().__init__(options, stopped)
        self._film = film
        self._film_events = film_events
        self._forwarded: set[Event] = set()
        self._frame_bytes = _frame_bytes(film.probe)
        timeline = film.timeline()
        self._index = timeline.index
        self._keyframes = np.flatnonzero(timeline.keyframe)
        self._jumps = np.searchsorted(timeline.index, timeline.jumps)
        steps_ns = np.diff(timeline.pts_ns, prepend=timeline.pts_ns[0])
        # A recorder was paused there: nothing is known of that time, so nothing is waited for.
        steps_ns[self._jumps] = np.median(steps_ns)
        self._due_ns = np.cumsum(steps_ns)
        """int64 [N]: when each frame is due, ns after the first."""
        self._began = 0.0
        """When a frame due at 0 was played (`time.monotonic`, s)."""
        self._next = 0
        """First frame that was neither delivered nor dropped yet."""

    def resume(self, passed: Passed) -> None:
        """Continue at the first frame that was not read, or at a later one if it is too late."""
        read = passed.processed + passed.dropped + passed.failed
        super().resume(replace(passed, received=read))
        self._began = self._first_at
        self._next = int(np.searchsorted(self._index, passed.index))

    def _run(self) -> None:
        try:
            if self.segments and self._next < len(self._index):
                self._skips()
                self.missed = self.skipped
            while self._next < len(self._index) and not self._ends():
                self._play()
            if not self.segments and not self.stopped:
                shown = named(self._film.source)
                self.failed = SourceError(f"{shown} holds no frame that can be decoded")
        except Exception as error:
            self.failed = error
        finally:
            self._film.close()
            self._forward_events()
            self._finish()

    def _ends(self) -> bool:
        return self.stopped or self._time_is_up()

    def _play(self) -> None:
        """Play on; return at the end, or to continue at a later frame."""
        frames: Any = self._film.frames_at(self._index[self._next :])
        with closing(frames):
            for count, frame in enumerate(frames):
                rank = int(np.searchsorted(self._index, frame.index))
                self.damaged += rank - self._next
                self._next = rank
                if not self.segments:
                    self._first_at = time.monotonic()
                    if not len(self._jumps):
                        self.started_ns = time.time_ns() - frame.pts_ns
                    self._began = self._first_at - self._due_ns[rank] / 1e9
                # The first frame is always delivered: it may take longer than it lasts.
                if (count and self._skips()) or not self._wait():
                    return
                self._take(frame)
        self.damaged += len(self._index) - self._next
        self._next = len(self._index)
        took_s, lasts_s = time.monotonic() - self._began, self._due_ns[-1] / 1e9
        if took_s > SLOWER * lasts_s + LATE_S:
            text = f"it was played at {lasts_s / took_s:.2f} of its speed: decoding takes longer"
            self.events.append(Warn(text=text))

    def _skips(self) -> bool:
        """Skip to a later keyframe if decoding is late; return whether there is one."""
        now_ns = (time.monotonic() - self._began) * 1e9
        later = self._keyframes[self._keyframes > self._next]
        if now_ns - self._due_ns[self._next] < LATE_S * 1e9 or not len(later):
            return False
        # The first that is not due yet, or else the last one.
        place = int(np.searchsorted(self._due_ns[later], now_ns))
        count = int(later[min(place, len(later) - 1)]) - self._next
        self.received += count
        self.skipped += count
        self._next += count
        return True

    def _wait(self) -> bool:
        """Wait until the next frame is due; return False if playing ends before."""
        due = self._began + self._due_ns[self._next] / 1e9
        while not self._ends():
            left_s = due - time.monotonic()
            if left_s <= 0:
                return True
            self._stop.wait(min(left_s, 0.25))
        return False

    def _take(self, frame: DecodedFrame) -> None:
        due_ns = int(self._due_ns[self._next])
        segment = int(np.searchsorted(self._jumps, self._next, side="right"))
        self._next += 1
        self.received += 1
        self._forward_events()
        if self._too_fast(due_ns):
            self.skipped, self.limited = self.skipped + 1, self.limited + 1
            return
        self.seconds = due_ns / 1e9
        self.segments, self.closed = segment + 1, segment - 1
        self.queue.put(Played(frame, segment, self._next - 1 - self.limited), self._frame_bytes)
        self.first_received.set()

    def _forward_events(self) -> None:
        """Forward what the recording reports, once; after a skip, it reports some of it again."""
        while self._film_events:
            event = self._film_events.popleft()
            if event not in self._forwarded:
                self._forwarded.add(event)
                self.events.append(event)


class PlayedFileReader(LiveReader[Played]):
    """A recording that is played as a camera; each call to `scan` ends where its clock jumps."""

    def __init__(
        self,
        film: Reader,
        film_events: deque[Event],
        options: CameraOptions,
        stage: Stage[Any],
        passed: Passed | None = None,
        stopped: threading.Event | None = None,
    ) -> None:
        """Start to play; see `FilePlayer` and `LiveReader` for the arguments."""
        self._film = film
        player = FilePlayer(film, film_events, options, stopped)
        super().__init__(film.source, player, stage, passed)

    def _begin(self, first: Played) -> None:
        del first
        self.baseline_m = self._film.baseline_m
        self.probe = replace(self._film.probe, kind="camera", duration_s=None, frames=None)

    def _frame(self, item: Played) -> DecodedFrame:
        return item.frame


def _frame_bytes(probe: Probe) -> int:
    """Return the memory that a decoded frame takes."""
    width, height = probe.source_width, probe.source_height
    return width * height * av.VideoFormat(probe.pixel_format).padded_bits_per_pixel // 8
