"""The first Ctrl-C ends a camera and lets the run finish; the second one aborts it."""

from __future__ import annotations

import signal
import sys
import threading
import time
from collections.abc import Callable
from types import FrameType
from typing import Any, Self

from pipeline.signals import STOP_SIGNALS
from pipeline.worker import stop_sources

__all__ = ["GracefulEnd"]

ASK_AGAIN_S = 0.1
"""The camera may not be open yet when it is to be stopped."""
REPEATED_S = 0.25
"""Time within which signals count as one: `timeout` signals its child, and then the whole group."""


class GracefulEnd:
    """Within this context, the first Ctrl-C or SIGTERM calls `stop`, and the second one aborts.

    The hangup of a terminal calls `stop` too, unless it is ignored (`nohup`), and never aborts.
    """

    def __init__(self, stop: Callable[[], None] = stop_sources) -> None:
        self._stop = stop
        self._heard_at: float | None = None
        self._before: dict[int, Any] = {}
        self._left = threading.Event()

    def __enter__(self) -> Self:
        # Python handles signals in the main thread only; elsewhere the caller is responsible.
        if threading.current_thread() is threading.main_thread():
            for number in STOP_SIGNALS:
                if number != signal.SIGHUP or signal.getsignal(number) != signal.SIG_IGN:
                    self._before[number] = signal.signal(number, self._hear)
            threading.Thread(target=self._ask_again, name="graceful-end", daemon=True).start()
        return self

    def __exit__(self, *exc: object) -> None:
        self._left.set()
        for number, before in self._before.items():
            signal.signal(number, before)

    def _ask_again(self) -> None:
        # A signal handler may interrupt anything, so the message is printed here.
        while self._heard_at is None:
            if self._left.wait(ASK_AGAIN_S):
                return
        text = "\nreel3d: stopping the camera and finishing the run; once more to abort"
        print(text, file=sys.stderr)
        while not self._left.wait(ASK_AGAIN_S):
            self._stop()

    def _hear(self, number: int, frame: FrameType | None) -> None:
        del frame
        if self._heard_at is None:
            self._heard_at = time.monotonic()
            self._stop()
        elif number != signal.SIGHUP and time.monotonic() - self._heard_at > REPEATED_S:
            raise KeyboardInterrupt
