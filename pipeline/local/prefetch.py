"""Bounded prefetching between stages: `Prefetch` runs the upstream stage ahead in a thread."""

from __future__ import annotations

import os
import queue
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Generic, TypeVar

__all__ = ["Prefetch"]

T = TypeVar("T")

CLOSE_GRACE_S = 1.0
"""Time to wait for a thread that is busy in a stage; after it, the daemon thread is abandoned."""
REMEMBERED_S = 2.0
"""Time for which a delay counts. A consumer that has only just caught up has no time to spare."""


class _End:
    """Marks the end of the upstream iterator, with its exception, if any."""

    def __init__(self, error: BaseException | None = None) -> None:
        self.error = error


class Prefetch(Iterator[T], Generic[T]):
    """Runs an iterator in a separate thread, at most `depth` items ahead of the consumer.

    Closing it stops the thread and closes the upstream generator; an exception of the upstream
    is raised in the consumer. Where the queue is full, an item for which `replaced` returns True is
    dropped in favor of a newer such item. With a `niceness`, the upstream gives way to other
    threads, as do the processes that it starts.
    """

    def __init__(
        self,
        upstream: Iterator[T],
        depth: int,
        name: str = "prefetch",
        *,
        replaced: Callable[[T], bool] | None = None,
        niceness: int = 0,
    ) -> None:
        self._replaced, self._niceness = replaced, niceness
        self._queue: queue.Queue[T | _End] = queue.Queue(maxsize=depth)
        self._stop = threading.Event()
        self._upstream = upstream
        self._ended = False
        self._taken_at = time.monotonic()
        self._delays: list[tuple[float, float]] = []
        """When the consumer was done with an item while the next waited, and how long it took."""
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)
        self._thread.start()

    def _run(self) -> None:
        end = _End()
        if self._niceness:
            # On Linux, threads have their own, and new ones inherit it.
            with suppress(OSError):
                os.setpriority(os.PRIO_PROCESS, threading.get_native_id(), self._niceness)
        try:
            for item in self._upstream:
                if not self._put(item):
                    break
        except BaseException as error:
            end = _End(error)
        finally:
            close = getattr(self._upstream, "close", None)
            if close is not None:
                close()
        self._put(end)

    def _put(self, item: T | _End) -> bool:
        while not self._stop.is_set():
            if self._replaceable(item):
                self._drop_replaced()
            try:
                self._queue.put(item, timeout=0.1)
                return True
            except queue.Full:
                continue
        return False

    def _drop_replaced(self) -> None:
        with self._queue.mutex:
            waiting = self._queue.queue
            if len(waiting) == self._queue.maxsize and self._replaceable(waiting[-1]):
                waiting.pop()
                self._queue.not_full.notify()

    def __iter__(self) -> Prefetch[T]:
        return self

    def __next__(self) -> T:
        if self._ended:
            raise StopIteration
        if self._behind:
            now = time.monotonic()
            self._delays = [*self._recent(now), (now, now - self._taken_at)]
        item = self._queue.get()
        self._taken_at = time.monotonic()
        if isinstance(item, _End):
            self._ended = True
            self._thread.join()
            if item.error is not None:
                raise item.error
            raise StopIteration
        return item

    @property
    def ready(self) -> bool:
        """Whether the next item, or the end, waits."""
        return not self._queue.empty()

    @property
    def delay_s(self) -> float:
        """The longest that the consumer took lately while the next item waited; 0 if none did.

        Only items that may be `replaced` count: once a stream has ended, nothing falls behind.
        """
        now = time.monotonic()
        waits_s = now - self._taken_at if self._behind else 0.0
        return max([waits_s, *(took_s for _, took_s in self._recent(now))])

    @property
    def _behind(self) -> bool:
        """Whether the consumer is behind: an item that may be replaced waits."""
        with self._queue.mutex:
            return any(map(self._replaceable, self._queue.queue))

    def _replaceable(self, item: T | _End) -> bool:
        return self._replaced is not None and not isinstance(item, _End) and self._replaced(item)

    def _recent(self, now: float) -> list[tuple[float, float]]:
        return [(at, took_s) for at, took_s in self._delays if now - at < REMEMBERED_S]

    def close(self) -> None:
        """Stop the upstream iterator and wait for its thread, unless a stage blocks it for long."""
        self._ended = True
        self._stop.set()
        self._thread.join(CLOSE_GRACE_S)
