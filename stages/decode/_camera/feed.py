"""The way from a live source to its reader: a thread, a queue, and counts of what came through."""

from __future__ import annotations

import threading
import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Generic, TypeVar

from pipeline.contract import Event
from stages.decode._camera.drop_oldest import DropOldest
from stages.decode._options import CameraOptions

__all__ = ["LiveFeed", "Passed"]

T = TypeVar("T")


@dataclass(frozen=True, kw_only=True)
class Passed:
    """What has passed of a live source, for a reader that continues in another process."""

    at: float
    """Time of this record (`time.time`, s)."""
    started_ns: int | None = None
    """When stream time 0 was, ns since 1970; None if stream time is not that of a clock."""
    stream_s: float = 0.0
    """Time of the last frame."""
    lasted_s: float = 0.0
    """Time since the first frame was due."""
    index: int = 0
    """Number of the next frame that was not read."""
    received: int = 0
    """Number of received frames, each of which was read, was dropped, or has failed."""
    processed: int = 0
    dropped: int = 0
    failed: int = 0
    """Number of frames that were damaged, or lost with a process."""
    damaged: int = 0
    lost_packets: int = 0
    segments: int = 0
    reconnects: int = 0
    shape: Sequence[str] | None = None
    """`Converter.shape` of a camera's first picture, as text."""

    @property
    def ago_s(self) -> float:
        """Time since this record, s."""
        return max(0.0, time.time() - self.at)


class LiveFeed(ABC, Generic[T]):
    """Thread that queues what a live source sends until `close`, `stop` or the end of `for_s`.

    The queue drops the oldest items: a slow pipeline never blocks the source.
    """

    def __init__(self, options: CameraOptions, stopped: threading.Event | None = None) -> None:
        """Prepare to start; setting `stopped` ends the source at any time."""
        self._options = options
        self._stop = stopped or threading.Event()
        self._thread = threading.Thread(target=self._run, name="camera", daemon=True)
        self.queue: DropOldest[T] = DropOldest(options.buffer_frames, options.buffer_mb * 2**20)
        self.events: deque[Event] = deque()
        """Warnings and losses not yet forwarded to the user."""
        self.failed: Exception | None = None
        """Reason why no frame ever arrived, or why no more can be read; else None."""
        self.first_received = threading.Event()
        """Set when the first frame arrives, or when it is certain that none will."""
        self.finished = False
        """Whether no more frames will arrive."""
        self.closed = -1
        """Index of the last complete segment; -1 if there is none."""
        self.segments = self.reconnects = self.received = self.damaged = self.lost_packets = 0
        self.skipped = 0
        """Number of received frames that were dropped before the queue."""
        self.limited = 0
        """Number of those that came faster than `max_fps` allows."""
        self.missed = 0
        """Number of those that were due while the process was being replaced."""
        self.undecoded = 0
        """Number of frames that were dropped before decoding; they have no index."""
        self.seconds = 0.0
        """Stream duration from the first to the last frame, s."""
        self.delay_s = 0.0
        """How much later than its timestamp the last frame has arrived, s."""
        self.was_late = False
        """Whether it was reported that frames arrive late."""
        self._first_at = 0.0
        """When the first frame was due (`time.monotonic`, s)."""
        self.started_ns: int | None = None
        """When stream time 0 was, ns since 1970; None if stream time is not that of a clock."""
        self.before = Passed(at=0.0)
        """What an earlier reader of this stream has counted."""

    def resume(self, passed: Passed) -> None:
        """Continue the stream of a reader whose process has died; call before `start`."""
        self.before = passed
        self.received, self.seconds, self.damaged = passed.received, passed.stream_s, passed.damaged
        self.segments, self.reconnects = passed.segments, passed.reconnects
        self.lost_packets = passed.lost_packets
        self.closed = self.segments - 1
        self.started_ns = passed.started_ns
        self._first_at = time.monotonic() - passed.ago_s - passed.lasted_s

    def passed(self, *, unread: int = 0) -> Passed:
        """Return what has passed so far; `unread` items were taken from the queue, but not read."""
        before = self.before
        skipped, damaged = self.skipped + self.undecoded, self.damaged - before.damaged
        taken, dropped, waiting = self.queue.counts
        return Passed(
            at=time.time(),
            started_ns=self.started_ns,
            stream_s=self.seconds,
            lasted_s=time.monotonic() - self._first_at if self.segments else 0.0,
            received=before.received + skipped + damaged + taken,
            processed=before.processed + taken - dropped - waiting - unread,
            dropped=before.dropped + skipped + dropped,
            failed=before.failed + damaged,
            damaged=before.damaged + damaged,
            lost_packets=self.lost_packets,
            segments=self.segments,
            reconnects=self.reconnects,
        )

    @property
    def overrun(self) -> int:
        """Number of frames that were dropped for lack of time, before or in the queue."""
        return self.skipped - self.limited - self.missed + self.undecoded + self.queue.dropped

    def start(self) -> None:
        """Start the thread."""
        self._thread.start()

    def date_start(self) -> int | None:
        """Determine and return `started_ns`; call once, after the first frame has arrived."""
        return self.started_ns

    def stop(self) -> None:
        """Stop accepting frames immediately."""
        self._stop.set()
        self.queue.close()

    @property
    def stopped(self) -> bool:
        """Whether `stop` was called."""
        return self._stop.is_set()

    def close(self) -> None:
        """Stop, and wait up to 1 s for the thread to end."""
        self.stop()
        if self._thread.is_alive():
            self._thread.join(1.0)

    @abstractmethod
    def _run(self) -> None:
        """Fill the queue; call `_finish` at the end, whatever happened."""

    def _finish(self) -> None:
        self.finished = True
        self.closed = self.segments - 1
        self.queue.close()
        self.first_received.set()

    def _time_is_up(self) -> bool:
        for_s = self._options.for_s
        if for_s is None or not self.segments:
            return False
        # The first frames arrive late and together.
        return max(self.seconds, time.monotonic() - self._first_at) > for_s

    def _too_fast(self, pts_ns: int) -> bool:
        """Return whether a frame follows the last one faster than `max_fps` allows."""
        before_ns = round(self.seconds * 1e9)
        return self.received > 1 and pts_ns - before_ns < 0.5e9 / self._options.max_fps
