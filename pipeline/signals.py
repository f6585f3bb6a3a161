"""The signals that ask the command to stop, and how its child processes are kept from them.

A terminal, `timeout` and systemd signal all processes of a command. The children are still needed
to finish the run, so their parent decides when they end.
"""

from __future__ import annotations

import signal
from collections.abc import Generator
from contextlib import contextmanager

__all__ = ["STOP_SIGNALS", "blocked_signals"]

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


@contextmanager
def blocked_signals() -> Generator[None]:
    """Block `STOP_SIGNALS` in this thread, and permanently in the processes that it starts.

    Unlike ignoring them, this holds if a library installs a handler, as pycolmap does for SIGTERM.
    """
    before = signal.pthread_sigmask(signal.SIG_BLOCK, STOP_SIGNALS)
    try:
        yield
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
