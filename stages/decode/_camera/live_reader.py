"""What the readers of live sources have in common: frames as they arrive, until stopped."""

from __future__ import annotations

import time
from abc import ABC, abstractmethod
from collections import deque
from collections.abc import Iterable, Iterator
from dataclasses import replace
from typing import Any, Generic, Protocol, TypeVar

from pipeline.contract import DecodedFrame, Probe, Source, Stage, Timeline
from pipeline.contract.wall_clock import utc_text
from pipeline.errors import SourceError
from stages.decode._camera.feed import LiveFeed, Passed
from stages.decode._error_text import named

__all__ = ["LiveReader"]

LISTEN_S = 0.25
WARN_DROPPED_SHARE = 0.01
"""Fraction of dropped frames above which a warning is issued."""
REPORT_EVERY_S = 5.0
"""Interval between metric reports, s; they also serve as a heartbeat while no frames arrive."""
SLOW_REPORTS = 3
"""Number of reports in a row with newly dropped frames after which that is a warning; a start
drops some as well."""
GAP_S = 10.0
"""Time of lost frames that ends a segment, as a lost connection does, s."""
TOO_SLOW = (
    "the chain is slower than the camera; take fewer (sample.max_fps) or smaller ones "
    "(decode.max_side), or faster models"
)


class Segmented(Protocol):
    """An item of the queue."""

    @property
    def segment(self) -> int:
        """Index of the uninterrupted stretch that it belongs to."""
        ...

    @property
    def index(self) -> int:
        """Number of the frame in the source."""
        ...

    @property
    def sent(self) -> int:
        """Number that rises with each wanted frame of a segment, also with those that are lost."""
        ...

    @property
    def pts_ns(self) -> int:
        """Timestamp of the frame."""
        ...


T = TypeVar("T", bound=Segmented)


class LiveReader(ABC, Generic[T]):
    """An open live source; each call to `scan` yields the frames of one segment."""

    metric = False
    probe: Probe
    baseline_m: float | None = None

    def __init__(
        self,
        source: Source,
        feed: LiveFeed[T],
        stage: Stage[Any],
        passed: Passed | None = None,
    ) -> None:
        """Start the feed and wait for the first frame.

        Args:
            source: The source.
            feed: Receives its frames.
            stage: The stage, for reports.
            passed: What an earlier reader of the stream returned for `passed`.

        Raises:
            SourceError: No frame arrives, or the stream is not allowed.
        """
        self.source = source
        self._stage = stage
        self._feed = feed
        self._pending: T | None = None
        self._reported_at = time.monotonic()
        self._next_index = 0
        """Number of the frame after the last one that was read."""
        self._left = 0
        """Number of frames that still waited when the source was stopped."""
        self._had_gap = False
        self._dropped = deque[int](maxlen=SLOW_REPORTS + 1)
        """Number of dropped frames at each of the latest reports."""
        if passed is not None:
            feed.resume(passed)
            self._next_index = passed.index
        feed.start()
        try:
            first = self._pending = self._wait_for_first()
            self._begin(first)
            if (started_ns := feed.date_start()) is not None:
                self.probe = replace(self.probe, started_at=utc_text(started_ns))
        except BaseException:
            feed.close()
            raise

    @abstractmethod
    def _begin(self, first: T) -> None:
        """Set `probe` and `baseline_m` by the first item."""

    @abstractmethod
    def _frame(self, item: T) -> DecodedFrame:
        """Return the frame of an item."""

    def _wait_for_first(self) -> T:
        feed = self._feed
        while not feed.first_received.wait(LISTEN_S):
            self._report_if_due()
        first = feed.queue.get(LISTEN_S)
        if first is None:
            raise feed.failed or SourceError(f"{named(self.source)} gave no picture")
        return first

    def timeline(self) -> Timeline:
        """Raise an error: the frames of a live source are not known in advance.

        Raises:
            SourceError: Always.
        """
        raise SourceError(
            f"{named(self.source)} is a camera, and its frames are not known beforehand; "
            "sample.model must be adaptive, fps or dense"
        )

    def frames_at(
        self, wanted: Iterable[int], first: int = 0, again: Iterable[int] = ()
    ) -> Iterator[DecodedFrame]:
        """Raise an error, as `timeline` does."""
        del wanted, first, again
        self.timeline()
        return iter(())

    def scan(self) -> Iterator[DecodedFrame]:
        """Yield the frames of one segment, waiting for it if necessary.

        It also ends where the frames of `GAP_S` are missing. Yields nothing once the source was
        stopped or has ended.
        """
        return map(self._frame, self._segment())

    def passed(self) -> Passed:
        """Return what has passed so far."""
        passed = self._feed.passed(unread=self._pending is not None)
        return replace(passed, index=self._next_index)

    def _segment(self) -> Iterator[T]:
        feed = self._feed
        last: T | None = None
        while not feed.stopped:
            # Read this before the queue, so that no frame queued before the end is missed.
            finished = feed.finished
            over = finished or (last is not None and feed.closed >= last.segment)
            item, self._pending = self._pending, None
            if item is None:
                item = feed.queue.get(0 if over else LISTEN_S)
            self._report_if_due()
            if item is None:
                if finished and feed.failed is not None:
                    raise feed.failed
                if over:
                    break
                continue
            if last is not None and (item.segment != last.segment or self._is_gap(last, item)):
                self._pending = item
                break
            last, self._next_index = item, item.index + 1
            yield item
        if feed.stopped:
            self._drop_waiting()
        self._report()

    def _is_gap(self, last: T, item: T) -> bool:
        """Return whether the frames of a long time are missing between two; report the first."""
        gap_s = (item.pts_ns - last.pts_ns) / 1e9
        if item.sent == last.sent + 1 or gap_s < GAP_S:
            return False
        if not self._had_gap:
            self._had_gap = True
            self._stage.warn(
                f"the frames of {gap_s:.0f} s after {last.pts_ns / 1e9:.1f} s were dropped or "
                "damaged; events end at such a gap, and a new shot begins after it"
            )
        return True

    def _drop_waiting(self) -> None:
        """Count the frames that will not be read any more."""
        self._left += self._feed.queue.clear(returned=self._pending is not None)
        self._pending = None

    def stop(self) -> None:
        """End `scan` after the current frame, or while it waits for a connection."""
        self._feed.stop()

    def close(self) -> None:
        """Close the source."""
        self._feed.close()
        self._drop_waiting()
        dropped, received = self._feed.overrun - self._left, self._feed.passed().received
        self._report()
        if dropped > WARN_DROPPED_SHARE * received:
            why = (
                f"late frames came all at once, or {TOO_SLOW}" if self._feed.was_late else TOO_SLOW
            )
            self._stage.warn(f"{dropped} of {received} frames were dropped: {why}")

    def _report_if_due(self) -> None:
        if self._feed.events or time.monotonic() - self._reported_at >= REPORT_EVERY_S:
            self._report()
            self._dropped.append(self._feed.queue.dropped)
            if len(set(self._dropped)) > SLOW_REPORTS:
                self._dropped.clear()
                self._stage.warn(f"frames are being dropped: {TOO_SLOW}")

    def _report(self) -> None:
        """Forward events and metrics; called only from the reading thread."""
        feed = self._feed
        self._reported_at = time.monotonic()
        while feed.events:
            self._stage.context.report(feed.events.popleft())
        passed = self.passed()
        self._stage.measure("received_frames", passed.received)
        self._stage.measure("processed_frames", passed.processed)
        self._stage.measure("dropped_frames", passed.dropped)
        self._stage.measure("failed_frames", passed.failed)
        self._stage.measure("dropped_share", passed.dropped / max(1, passed.received))
        self._stage.measure("damaged_frames", passed.damaged)
        self._stage.measure("lost_packets", passed.lost_packets)
        self._stage.measure("segments", feed.segments)
        self._stage.measure("reconnects", feed.reconnects)
        self._stage.measure("arrival_delay_s", round(feed.delay_s, 3))
        self._stage.measure("stream_s", round(feed.seconds, 3))
