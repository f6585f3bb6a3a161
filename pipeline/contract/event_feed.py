"""The feed of a live run: its events in the order in which they became known.

`events.jsonl` is sorted by time, so it is written as a whole, which takes longer with every event.
The feed has the same lines and is only appended to: an event costs the same after days as at the
start. A worker that replaces a dead one may repeat the last lines, and may find one incomplete.
"""

from __future__ import annotations

import os
from collections.abc import Iterable
from pathlib import Path

from pipeline.atomic import disk_errors
from pipeline.contract.recording import STATE

__all__ = ["FEED", "append_to_feed"]

FEED = f"{STATE}/feed.jsonl"
"""File in the run folder."""


def append_to_feed(folder: Path, lines: Iterable[str]) -> None:
    """Add lines of `events.jsonl` to the feed of a run, without waiting for the disk.

    Raises:
        OutputError: The disk is full or not writable.
    """
    with disk_errors(folder / FEED), (folder / FEED).open("a+b") as file:
        size = file.tell()
        if size and os.pread(file.fileno(), 1, size - 1) != b"\n":
            file.write(b"\n")
        file.write("".join(lines).encode())
