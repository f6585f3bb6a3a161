"""Keeps files up to date from a thread, also if the stage is not called again for hours."""

from __future__ import annotations

import threading
from collections.abc import Callable

from stages.export._renewal import Renewal

__all__ = ["Rewriter"]


class Rewriter:
    """Calls a function from a thread, as soon after a request as `Renewal` allows.

    Unlike `BackgroundWriter`, it needs no further call to catch up.

    Args:
        write: Writes the latest state.
        name: Name of the thread.
        every_s: Shortest time between two writes.
    """

    def __init__(self, write: Callable[[], object], name: str, every_s: float = 0.0) -> None:
        self._write = write
        self._renewal = Renewal(every_s, at_once=True)
        self._outdated, self._ended = threading.Event(), threading.Event()
        self._error: Exception | None = None
        self._thread = threading.Thread(target=self._run, name=name, daemon=True)

    def request(self) -> None:
        """Schedule a write.

        Raises:
            OutputError: An earlier write failed.
        """
        self.check()
        self._outdated.set()
        if self._thread.ident is None:
            self._thread.start()

    def check(self) -> None:
        """Raise the error of an earlier write, if there was one."""
        if self._error is not None:
            raise self._error

    def stop(self) -> None:
        """End the thread after a running write; one that is only scheduled is dropped."""
        self._ended.set()
        self._outdated.set()
        if self._thread.is_alive():
            self._thread.join()

    def _run(self) -> None:
        try:
            while self._outdated.wait() and not self._ended.wait(self._renewal.remaining_s):
                self._outdated.clear()
                with self._renewal.writing():
                    self._write()
                if self._ended.is_set():
                    break
        except Exception as error:
            self._error = error
