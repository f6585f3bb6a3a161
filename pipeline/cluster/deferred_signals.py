"""Defers Ctrl-C and SIGTERM to a point where the driver can stop safely.

Python raises `KeyboardInterrupt` between any two instructions, also while a lock is being taken.
The lock of a future then stays held, the thread of Ray that completes the future blocks for ever,
and so does every later call to Ray. `asyncio.Runner` defers Ctrl-C for the same reason.
"""

from __future__ import annotations

import signal
import threading
from collections.abc import Callable
from types import FrameType
from typing import Self

__all__ = ["DeferredSignals"]


class DeferredSignals:
    """Within this context, the handlers of SIGINT and SIGTERM run in `deliver`, or on exit.

    A second signal delivers both at once, so that a call that blocks can still be interrupted.
    """

    def __init__(self) -> None:
        self._handlers: dict[int, Callable[[int, FrameType | None], object]] = {}
        self._pending: list[int] = []

    def __enter__(self) -> Self:
        # Python handles signals in the main thread only.
        if threading.current_thread() is threading.main_thread():
            for number in (signal.SIGINT, signal.SIGTERM):
                if callable(handler := signal.getsignal(number)):
                    self._handlers[number] = handler
                    signal.signal(number, self._defer)
        return self

    def __exit__(self, *exc: object) -> None:
        for number, handler in self._handlers.items():
            signal.signal(number, handler)
        self.deliver()

    def deliver(self) -> None:
        """Call the handlers of the signals that have arrived; they may raise."""
        pending, self._pending = self._pending, []
        for number in pending:
            self._handlers[number](number, None)

    def _defer(self, number: int, frame: FrameType | None) -> None:
        del frame
        self._pending.append(number)
        if len(self._pending) > 1:
            self.deliver()
