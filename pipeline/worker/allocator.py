"""Keeps freed memory in the process, since the next clip allocates arrays of the same sizes.

glibc returns every freed block above 32 MB to the system, and free memory at the end of the heap.
The next clip then causes page faults that cost up to a third of its optical flow (measured: 43 MB
of flow and confidence, 5500 page faults, 15 to 40 ms a clip).

Free memory is returned when the process is idle, or when there is much of it. A busy process keeps
the free blocks within the heap: malloc chooses among them without knowing which are resident, so
that returned pages are soon touched again, and resident memory would vary by tens of MB over an
hour. It returns the end of the heap, though. That grows whenever more clips wait than ever before,
as after a stall of the machine (measured: in steps of 4 to 7 MB, 33 to 44 MB in all).

Python keeps freed objects too: in free lists, and names in its cache of methods. A worker fills
these over more than an hour, so they are emptied every minute.
"""

from __future__ import annotations

import ctypes
import functools
import gc
import itertools
import math
import os
import sys
import threading
import time
from typing import Any

__all__ = ["give_back", "keep_freed"]

M_TRIM_THRESHOLD, M_MMAP_MAX, M_ARENA_MAX = -1, -4, -8
"""Parameters of mallopt(3)."""
MOST_KEPT_BYTES = 1 << 30
"""Largest amount of free memory kept at the end of the heap."""
TRIMMING_BYTES = 1 << 17
"""Size of a block that makes glibc examine the end of the heap when it is freed; 64 kB or more."""
KEPT_S = 10.0
"""Time between two checks for memory to return, s."""
COLLECTED_EVERY = 6
"""Number of these checks between two garbage collections. One takes 1 to 70 ms; Python itself may
not begin a full one for hours."""
SPARE_BYTES = 256 << 20
"""Free memory that a busy process keeps beyond that time. A camera of 640x360 leaves 110 MB."""
IDLE_SHARE = 0.01
"""Share of a core below which a process is idle."""


class _Mallinfo(ctypes.Structure):
    """Result of mallinfo2(3)."""

    _fields_ = (
        ("before", ctypes.c_size_t * 8),
        ("fordblks", ctypes.c_size_t),
        ("keepcost", ctypes.c_size_t),
    )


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
    for check in itertools.count(1):
        start_s = time.process_time()
        time.sleep(KEPT_S)
        idle = time.process_time() - start_s < IDLE_SHARE * KEPT_S
        if check % COLLECTED_EVERY == 0:
            _empty_python_caches()
        if idle or _free_bytes() > SPARE_BYTES:
            give_back()
        else:
            _shrink_heap()


def _empty_python_caches() -> None:
    # Renamed in Python 3.13.
    (getattr(sys, "_clear_internal_caches", None) or vars(sys)["_clear_type_cache"])()
    # Only a full collection empties the free lists.
    gc.collect()


def _shrink_heap() -> None:
    """Return only the free memory at the end of the heap; `malloc_trim` returns all free pages."""
    libc = _glibc()
    libc.malloc.restype = ctypes.c_void_p
    libc.mallopt(M_TRIM_THRESHOLD, 0)
    libc.free(ctypes.c_void_p(libc.malloc(ctypes.c_size_t(TRIMMING_BYTES))))
    libc.mallopt(M_TRIM_THRESHOLD, MOST_KEPT_BYTES)


def _free_bytes() -> float:
    """Return the size of the free blocks of the heap; infinite before glibc 2.33."""
    mallinfo = getattr(_glibc(), "mallinfo2", None)
    if mallinfo is None:
        return math.inf
    mallinfo.restype = _Mallinfo
    return mallinfo().fordblks


@functools.cache
def _glibc() -> Any:
    """Return the C library, or None if it is not glibc."""
    try:
        libc = ctypes.CDLL(None)
    except (OSError, TypeError):
        return None
    return libc if hasattr(libc, "mallopt") and hasattr(libc, "malloc_trim") else None
