"""FFmpeg's messages to one thread: the only place where it reports lost RTP packets and redirects.

They may contain the URL with its password, so they are searched, but never shown.
"""

from __future__ import annotations

import logging
import re
import threading
from typing import ClassVar, Self

import av.logging

__all__ = ["FFmpegLog"]

MISSED = re.compile(r"RTP: missed (\d+) packets")
"""Reported by libavformat's `rtpdec.c` before it returns the first packet after a gap."""


class FFmpegLog:
    """Context manager that collects the messages of the thread that creates it.

    Decoders with threads must be flushed before they are freed: PyAV holds the GIL meanwhile, and
    a thread that logs waits for it.
    """

    _lock: ClassVar = threading.Lock()
    _open: ClassVar[int] = 0

    def __init__(self) -> None:
        self._capture = av.logging.Capture()

    def __enter__(self) -> Self:
        self._messages = self._capture.__enter__()
        with self._lock:
            FFmpegLog._open += 1
            # PyAV passes the messages of all other threads to this logger.
            others = logging.getLogger("libav")
            others.propagate, others.handlers = False, [logging.NullHandler()]
            av.logging.set_skip_repeated(False)
            av.logging.set_level(av.logging.INFO)
        return self

    def __exit__(self, *exc: object) -> None:
        with self._lock:
            FFmpegLog._open -= 1
            if not FFmpegLog._open:
                av.logging.set_level(None)
        self._capture.__exit__(None, None, None)

    def take(self) -> str:
        """Return the messages since the last call."""
        text = "".join(message for _, _, message in self._messages)
        self._messages.clear()
        return text

    def take_lost_packets(self) -> int:
        """Return the number of RTP packets that were lost since the last call; see `take`."""
        return sum(map(int, MISSED.findall(self.take())))
