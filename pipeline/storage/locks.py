"""Locks that keep a second process out of a folder."""

from __future__ import annotations

import fcntl
import os
import time
from pathlib import Path
from typing import IO

__all__ = ["is_gone", "is_locked", "lock"]

ATTEMPTS, PAUSE_S = 20, 0.01
"""`is_locked` holds the lock for a moment, which must not refuse another process."""


def lock(path: Path) -> IO[str] | None:
    """Return a file that is locked until it is closed; None if another process holds it."""
    held = path.open("w")
    try:
        for _ in range(ATTEMPTS):
            try:
                fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                time.sleep(PAUSE_S)
            else:
                return held
    except BaseException:
        held.close()
        raise
    held.close()
    return None


def is_gone(held: IO[str]) -> bool:
    """Return whether the file of a `lock` was deleted, moved or replaced."""
    try:
        return not os.path.samestat(os.fstat(held.fileno()), Path(held.name).stat())
    except (FileNotFoundError, NotADirectoryError):
        return True
    except OSError:
        # A network drive may come back; if it does not, writing fails.
        return False


def is_locked(path: Path) -> bool:
    """Return whether a process holds the lock of a file."""
    try:
        with path.open() as file:
            fcntl.flock(file, fcntl.LOCK_SH | fcntl.LOCK_NB)
    except OSError as error:
        return isinstance(error, BlockingIOError)
    return False
