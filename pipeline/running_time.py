"""A clock for deadlines, which stands still while this process is stopped.

After Ctrl-Z and `fg`, or `docker pause`, the monotonic clock has run on although no worker could
answer. A healthy worker would be taken for a hung one.
"""

from __future__ import annotations

import threading
import time

__all__ = ["running_s"]

LONGEST_STEP_S = 5.0
"""Most that the clock advances between two readings, s."""

_lock = threading.Lock()
_read_at = time.monotonic()
_stopped_s = 0.0


def running_s() -> float:
    """Return the time, s, from an arbitrary start; a caller that waits must read it regularly."""
    global _read_at, _stopped_s
    with _lock:
        now = time.monotonic()
        _stopped_s += max(0.0, now - _read_at - LONGEST_STEP_S)
        _read_at = now
        return now - _stopped_s
