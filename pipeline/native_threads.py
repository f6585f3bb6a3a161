"""Settings for the threads of native libraries, which read them when they are loaded.

The arrays here are small, and several stages run at once: threads that spin while they wait take
the time of others. Measured on a live camera at 640x360 with two cores: 0.26 instead of 0.37 CPU s
for the pose of a keyframe, 41 instead of 46 CPU ms for the flow and motion of a frame.
"""

from __future__ import annotations

__all__ = ["LIVE_SETTINGS", "SETTINGS"]

SETTINGS = {
    "OPENBLAS_NUM_THREADS": "1",
    # Number of times that a thread looks for work before it sleeps; by default 10,000 and 2,000.
    "OPENCV_THREAD_POOL_ACTIVE_WAIT_MAIN": "200",
    "OPENCV_THREAD_POOL_ACTIVE_WAIT_WORKER": "200",
    # Its own allocator keeps megabytes for each thread, in addition to what malloc keeps.
    "ARROW_DEFAULT_MEMORY_POOL": "system",
}
"""Environment variables; those of the user take precedence."""

LIVE_SETTINGS = {
    # `malloc_trim` leaves the end of all heaps but the first, and each thread would have its own.
    "MALLOC_ARENA_MAX": "1",
    # The kernel fills the holes in huge pages again, even those of an idle process.
    "NUMPY_MADVISE_HUGEPAGE": "0",
}
"""Further ones for cameras, which run for days: memory that is returned stays returned."""
