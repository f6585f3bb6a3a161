"""Keeps freed memory in the process, since the next clip allocates arrays of the same sizes.

glibc returns every freed block above 32 MB to the system, and free memory at the end of the heap.
The next clip then causes page faults that cost up to a third of its optical flow (measured: 43 MB
of flow and confidence, 5500 page faults, 15 to 40 ms a clip).

What is kept is returned every few seconds. Otherwise a process would hold its highest peak for
ever, such as the clips that piled up during one pause of the disk.
"""

from __future__ import annotations

import ctypes
import functools
import os
import threading
import time
from typing import Any

__all__ = ["give_back", "keep_freed"]

M_TRIM_THRESHOLD, M_MMAP_MAX, M_ARENA_MAX = -1, -4, -8
"""Parameters of mallopt(3)."""
MOST_KEPT_BYTES = 1 << 30
"""Largest amount of free memory kept at the end of the heap."""
KEPT_S = 10.0
"""Longest time for which free memory is kept, s."""


def keep_freed() -> None:
    """Keep freed memory for a while; call it once, and only in reel3d's own processes."""
    libc = _glibc()
    if libc is not None:
        libc.mallopt(M_MMAP_MAX, 0)
        libc.mallopt(M_TRIM_THRESHOLD, MOST_KEPT_BYTES)
        # glibc reads the variable only when a process starts, and the command may set it later.
        if (arenas := os.environ.get("MALLOC_ARENA_MAX", "")).isdecimal():
            libc.mallopt(M_ARENA_MAX, int(arenas))
        threading.Thread(target=_give_back_regularly, name="allocator", daemon=True).start()


def give_back() -> None:
    """Return free pages to the system."""
    libc = _glibc()
    if libc is not None:
        libc.malloc_trim(0)


def _give_back_regularly() -> None:
    while True:
        time.sleep(KEPT_S)
        give_back()


@functools.cache
def _glibc() -> Any:
    """Return the C library, or None if it is not glibc."""
    try:
        libc = ctypes.CDLL(None)
    except (OSError, TypeError):
        return None
    return libc if hasattr(libc, "mallopt") and hasattr(libc, "malloc_trim") else None
