"""Bounded prefetching between stages: `Prefetch` runs the upstream stage ahead in a thread."""

from __future__ import annotations

import os
import threading
import time
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import suppress
from typing import Generic, TypeGuard, TypeVar, cast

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
    dropped in favor of a newer such item, unless `kept` returns True for the waiting items and that
    one; the queue then takes one item more. Those for which `small` returns True do not count, and
    never wait. With a `niceness`, the upstream gives way to other threads, as do the processes that
    it starts.
    """

    def __init__(
        self,
        upstream: Iterator[T],
        depth: int,
        name: str = "prefetch",
        *,
        replaced: Callable[[T], bool] | None = None,
        kept: Callable[[list[T], T], bool] | None = None,
        small: Callable[[T], bool] | None = None,
        niceness: int = 0,
    ) -> None:
        self._depth, self._niceness = depth, niceness
        self._replaced, self._kept, self._small = replaced, kept, small
        self._queue: deque[T | _End] = deque()
        self._changed = threading.Condition()
        """Guards the queue."""
        self._stopped = False
        self.blocks = False
        """Whether the upstream waits for the consumer."""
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
                del item
        except BaseException as error:
            end = _End(error)
        finally:
            close = getattr(self._upstream, "close", None)
            if close is not None:
                close()
        self._put(end)

    def _put(self, item: T | _End) -> bool:
        with self._changed:
            while not (self._stopped or self._make_room(item)):
                self.blocks = not isinstance(item, _End)
                self._changed.wait()
            self.blocks = False
            if not self._stopped:
                self._queue.append(item)
                self._changed.notify_all()
            return not self._stopped

    def _make_room(self, item: T | _End) -> bool:
        """Return whether an item may be added, after dropping one that it replaces."""
        counted = {n: one for n, one in enumerate(self._queue) if self._counts(one)}
        if len(counted) < self._depth or not self._counts(item):
            return True
        last = max(counted)
        if not (self._replaceable(item) and self._replaceable(counted[last])):
            return False
        if self._kept is not None and self._kept(cast("list[T]", [*counted.values()]), item):
            return len(counted) == self._depth
        del self._queue[last]
        return True

    def _counts(self, item: T | _End) -> bool:
        return self._small is None or isinstance(item, _End) or not self._small(item)

    def __iter__(self) -> Prefetch[T]:
        return self

    def __next__(self) -> T:
        if self._ended:
            raise StopIteration
        if self._behind:
            now = time.monotonic()
            self._delays = [*self._recent(now), (now, now - self._taken_at)]
        with self._changed:
            self._changed.wait_for(lambda: self._queue)
            item = self._queue.popleft()
            self._changed.notify_all()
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
        return bool(self._queue)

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
        with self._changed:
            return any(map(self._replaceable, self._queue))

    def _replaceable(self, item: T | _End) -> TypeGuard[T]:
        return self._replaced is not None and not isinstance(item, _End) and self._replaced(item)

    def _recent(self, now: float) -> list[tuple[float, float]]:
        return [(at, took_s) for at, took_s in self._delays if now - at < REMEMBERED_S]

    def close(self) -> None:
        """Stop the upstream iterator and wait for its thread, unless a stage blocks it for long."""
        self._ended = True
        with self._changed:
            self._stopped = True
            self._changed.notify_all()
        self._thread.join(CLOSE_GRACE_S)
