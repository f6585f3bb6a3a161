"""Events of live runs as they come, read from the run folders that other processes write.

They are taken from the feed of each run (`pipeline.contract.event_feed`), with either runner.
"""

from __future__ import annotations

import json
import logging
import threading
from collections import deque
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from itertools import chain, islice
from pathlib import Path
from typing import Any, Self

from pipeline.contract.event_feed import FEED

__all__ = ["EventFollower", "Receiver"]

log = logging.getLogger(__name__)

EVERY_S = 0.03
LAST_WAIT_S = 2.0
"""Longest wait for a blocked receiver if the run was aborted, s."""
REMEMBERED = 1000
"""Number of latest events that are recognized if a restarted worker repeats them."""
MOST_WAITING = 100_000
"""Number of events of ended runs that are held for a blocked receiver; about 30 MB."""


Receiver = Callable[[str], None]
"""Takes an event as one line of JSON."""


class EventFollower:
    """Within this context, delivers each event of some runs once, soon after it was written."""

    def __init__(
        self,
        folders: Mapping[str, Path],
        deliver: Receiver,
        wanted: Callable[[dict[str, Any]], bool] = lambda _: True,
    ) -> None:
        """Prepare to follow.

        Args:
            folders: Run folders by the name of their source; they need not exist yet. Events that
                they hold already are those of another run, and are not delivered.
            deliver: Receives every event as one line of JSON: the line of `events.jsonl`, and
                `source`, the name of the source. Called from a single thread, which it may block.
            wanted: Chooses the events to deliver; asked at the latest when their run is left.
        """
        self.lost = 0
        """Number of events that were dropped because the receiver was blocked."""
        self._wanted = wanted
        self._files: tuple[_EventFile, ...] = ()
        for name, folder in folders.items():
            self.follow(folder, source=name)
        self._deliver = deliver
        self._ended = threading.Event()
        self._thread = threading.Thread(target=self._run, name="events", daemon=True)

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, kind: type[BaseException] | None, *error: object) -> None:
        self._ended.set()
        self._thread.join(LAST_WAIT_S)
        if kind is None and self._thread.is_alive():
            log.warning("the run has ended; its last events wait until standard output is read")
            self._thread.join()

    def follow(self, folder: Path, **fields: str) -> None:
        """Deliver the events of one more run as well, with these fields before those of the event.

        This and `leave` are called from a single thread.
        """
        followed = (file for file in self._files if not file.left)
        self._files = (*followed, _EventFile(folder, fields, self._wanted))

    def leave(self, folder: Path, last: str | None = None) -> None:
        """Stop following a run that has ended, after its last events; then deliver `last`.

        They are read before this returns, so the folder may then be deleted.
        """
        for file in self._files:
            if file.folder == folder:
                file.read(ends=True)
                file.last = last
                file.ended = True
        excess = sum(len(file.waiting) for file in self._files) - MOST_WAITING
        oldest = chain.from_iterable(file.take() for file in self._files)
        if dropped := sum(1 for _ in islice(oldest, max(excess, 0))):
            self.lost += dropped
            log.warning("%d old events were dropped, since standard output is not read", dropped)

    def _run(self) -> None:
        last = False
        while not last:
            last = self._ended.wait(EVERY_S)
            for file in self._files:
                # Asked before reading, so that no event before the end is missed.
                ended = file.ended
                file.read()
                for line in file.take():
                    self._deliver(line)
                if ended and not file.left:
                    file.left = True
                    if file.last is not None:
                        self._deliver(file.last)


class _EventFile:
    """The feed of one run."""

    def __init__(
        self, folder: Path, fields: Mapping[str, str], wanted: Callable[[dict[str, Any]], bool]
    ) -> None:
        self.folder = folder
        self.ended = self.left = False
        self.last: str | None = None
        self.waiting = deque[str]()
        """Events that were read, but not delivered yet."""
        self._fields, self._wanted = fields, wanted
        self._reading = threading.Lock()
        self._complete = False
        self._path = folder / FEED
        self._read_bytes = 0
        with suppress(OSError):
            self._read_bytes = self._path.stat().st_size
        self._latest = deque[int](maxlen=REMEMBERED)
        """Hashes of the last lines."""

    def read(self, *, ends: bool = False) -> None:
        """Add the new events to `waiting`; with `ends`, for the last time."""
        with self._reading:
            for line in self._new_lines():
                if hash(line) in self._latest:
                    continue
                self._latest.append(hash(line))
                try:
                    event = {**self._fields, **json.loads(line)}
                except ValueError:
                    # Its writer died; the next one repeats it.
                    continue
                if self._wanted(event):
                    self.waiting.append(json.dumps(event))
            self._complete |= ends

    def take(self) -> Iterator[str]:
        """Remove and yield the events that wait; several threads may do so."""
        with suppress(IndexError):
            while True:
                yield self.waiting.popleft()

    def _new_lines(self) -> list[bytes]:
        try:
            if self._complete or self._path.stat().st_size == self._read_bytes:
                return []
            with self._path.open("rb") as file:
                file.seek(self._read_bytes)
                *lines, _incomplete = file.read().split(b"\n")
        except OSError:
            # There is no event yet, or a network drive is away: the next call reads all of them.
            return []
        self._read_bytes += sum(len(line) + 1 for line in lines)
        return lines
