"""The newest part of a camera run that is recorded in parts, for those who follow it.

Its name is in a file, since not every file system has symbolic links: exFAT, as on most USB disks
and SD cards, has none.
"""

from __future__ import annotations

from pathlib import Path

__all__ = ["NEWEST", "newest_part"]

NEWEST = ".reel3d/newest"
"""File in the folder of the parts."""


def newest_part(folder: Path) -> Path:
    """Return the newest part in a folder of parts; any other folder is returned as it is."""
    try:
        name = (folder / NEWEST).read_text(encoding="utf-8")
    except (OSError, ValueError):
        return folder
    return folder / name if name[:1].isalnum() and Path(name).name == name else folder
