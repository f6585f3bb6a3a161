"""Cores and memory that this process may use.

Containers and systemd services are limited by control groups, while the usual calls return the
figures of the whole host. Both versions are read: `Documentation/admin-guide/cgroup-v2.rst` and
`cgroup-v1/` of Linux.
"""

from __future__ import annotations

import errno
import math
import os
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from traceback import walk_tb
from typing import NamedTuple

__all__ = ["Memory", "cpu_count", "exhausted", "memory"]

PROC = Path("/proc/self")
MEMORY_FILES = (
    ("memory.max", "memory.current", ""),
    ("memory.limit_in_bytes", "memory.usage_in_bytes", "total_"),
)
"""Files with the limit and the usage of a group, and the prefix in `memory.stat`, by version."""


class Memory(NamedTuple):
    """Memory of the machine, or of the control group if that has less."""

    total_bytes: int
    available_bytes: int
    """What can still be allocated without swapping; cached files count as available."""


def cpu_count() -> int:
    """Return the number of cores; a quota of CPU time (`docker run --cpus`) is rounded up."""
    count = len(os.sched_getaffinity(0))
    for group in _groups("cpu"):
        for names in (("cpu.max",), ("cpu.cfs_quota_us", "cpu.cfs_period_us")):
            # Without a limit, the quota is `max` or -1.
            with suppress(OSError, ValueError):
                words = " ".join((group / name).read_text() for name in names).split()
                quota, period = map(int, words)
                if quota > 0:
                    count = min(count, math.ceil(quota / period))
    return count


def memory() -> Memory:
    """Return the memory within all limits (`docker run --memory`, `MemoryMax` of systemd)."""
    # Not above: this module is imported before the first worker is started.
    import psutil

    host = psutil.virtual_memory()
    total, available = host.total, host.available
    for group in _groups("memory"):
        for limit_name, usage_name, prefix in MEMORY_FILES:
            with suppress(OSError, ValueError, KeyError):
                limit = int((group / limit_name).read_text())
                if limit >= host.total:
                    continue
                stat = dict(map(str.split, (group / "memory.stat").read_text().splitlines()))
                cached = sum(int(stat[f"{prefix}{kind}_file"]) for kind in ("active", "inactive"))
                used = int((group / usage_name).read_text()) - cached
                total, available = min(total, limit), min(available, max(0, limit - used))
    return Memory(total, available)


def exhausted(error: BaseException) -> str:
    """Return which limit of the machine an exception stands for, with advice; empty if none."""
    code = error.errno if isinstance(error, OSError) else None
    if isinstance(error, MemoryError) or code == errno.ENOMEM:
        return "there is not enough memory; allow more, or lower decode.max_side"
    if code in (errno.EMFILE, errno.ENFILE):
        return "too many files are open; raise the limit (ulimit -n, LimitNOFILE)"
    modules = {frame.f_globals.get("__name__") for frame, _ in walk_tb(error.__traceback__)}
    no_process = code == errno.EAGAIN and "subprocess" in modules
    if no_process or str(error) == "can't start new thread":
        return (
            "no further thread or process can be started; raise the limit (ulimit -u or -v, "
            "--pids-limit, TasksMax), or lower run.threads"
        )
    return ""


def _groups(controller: str) -> Iterator[Path]:
    """Yield the folders of this process's control groups, and of the visible ones above them."""
    try:
        members = [line.split(":", 2) for line in (PROC / "cgroup").read_text().splitlines()]
        mounts = (PROC / "mountinfo").read_text(errors="replace").splitlines()
    except OSError:
        return
    for mount in mounts:
        before, _, after = mount.partition(" - ")
        if not after.startswith("cgroup"):
            continue
        (root, point), (kind, *_, options) = before.split()[3:5], after.split()
        # Version 2 has a single hierarchy, which names no controller.
        wanted = "" if kind == "cgroup2" else controller
        if wanted and wanted not in options.split(","):
            continue
        for _, names, path in members:
            if wanted in names.split(",") and Path(path).is_relative_to(root):
                own = Path(path).relative_to(root)
                yield from (Path(point) / group for group in (own, *own.parents))
