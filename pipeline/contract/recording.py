"""Folders that hold several runs: those of several cameras, or the parts of one camera run.

The name of the newest part is in a file, since not every file system has symbolic links: exFAT, as
on most USB disks and SD cards, has none.
"""

from __future__ import annotations

from pathlib import Path

from pipeline.errors import UsageError

__all__ = ["NEWEST", "STATE", "newest_part", "refuse_folder_of_runs"]

STATE = ".reel3d"
"""Folder of the saved state, which every run folder has."""
NEWEST = f"{STATE}/newest"
"""File in the folder of the parts."""


def newest_part(folder: Path) -> Path:
    """Return the newest part in a folder of parts; any other folder is returned as it is."""
    try:
        name = (folder / NEWEST).read_text(encoding="utf-8")
    except (OSError, ValueError):
        return folder
    return folder / name if name[:1].isalnum() and Path(name).name == name else folder


def refuse_folder_of_runs(folder: Path) -> None:
    """Check that a folder is not the parent of the run folders that are meant.

    Raises:
        UsageError: It is no run folder, but holds some.
    """
    inner = min(folder.glob(f"[!.]*/{STATE}"), default=None)
    if inner is not None and not (folder / STATE).exists():
        raise UsageError(f"{folder} holds run folders; give one of them, such as {inner.parent}")
