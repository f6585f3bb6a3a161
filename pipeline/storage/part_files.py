"""Which files in a part of a recording were made by reel3d, and which were added by a user.

Files are identified by path, because timestamps change when a recording is copied. Each part stores
a list of the files that its process wrote; its manifest covers later exports and resumed runs.
"""

from __future__ import annotations

import json
import math
import os
import stat
from collections.abc import Collection, Iterator
from contextlib import suppress
from pathlib import Path

from pipeline.atomic import write_text
from pipeline.contract.recording import STATE
from pipeline.errors import OutputError
from pipeline.storage.run_folder import RunFolder

__all__ = ["MANIFEST", "disk_bytes", "list_files", "own_files"]

MANIFEST = "manifest.json"
LISTING = f"{STATE}/files.json"
SAME_RUN_S = 120.0
"""Time after the last change of its working files within which a run may have written others, s."""


def list_files(part: Path, *, ended: bool) -> list[str]:
    """Record in a part which files its process wrote; return the names at its top level.

    Args:
        part: The run folder.
        ended: Whether the process has just ended. Otherwise, as after a power failure, files that
            were added since are identified by their timestamps.

    Raises:
        OSError: The folder cannot be read.
    """
    # Every attempt to use the folder renews its lock.
    working = [status for path, status in _files(part / STATE) if path.name != "lock"]
    written_s = changed_s = math.inf
    if working and not ended:
        written_s = max(status.st_mtime for status in working) + SAME_RUN_S
        # Moving a file into the folder preserves its mtime, but updates its ctime.
        changed_s = max(status.st_ctime for status in working) + SAME_RUN_S
    own = {
        path.relative_to(part): status.st_mtime <= written_s and status.st_ctime <= changed_s
        for entry in part.iterdir()
        if entry.name != STATE
        for path, status in _files(entry)
    }
    listed = sorted(path for path in own if own[path])
    # Without the list, as on a full disk, the folders at the top level count as a whole.
    with suppress(OutputError):
        if (part / STATE).is_dir():
            write_text(part / LISTING, json.dumps([path.as_posix() for path in listed]))
    added = {path.parts[0] for path in own} - {path.parts[0] for path in listed}
    return sorted(set(os.listdir(part)) - added)


def own_files(part: Path, known: Collection[str]) -> list[Path]:
    """Return the files and whole folders that reel3d has made in a part, in order of deletion.

    Args:
        part: The run folder.
        known: The result of `list_files`.
    """
    folder = RunFolder(part)
    own = {MANIFEST, STATE, *_listing(part, known), *folder.facts().get("exported", ())}
    for artifact in (folder.manifest() or {}).get("artifacts", ()):
        if artifact.get("files"):
            own.discard(artifact["path"])
            own.update(f"{artifact['path']}/{name}" for name in artifact["files"])
        elif not any(name.startswith(f"{artifact['path']}/") for name in own):
            # A file, or a folder of an earlier version.
            own.add(artifact["path"])

    def pieces(path: Path) -> list[Path]:
        name = path.relative_to(part)
        if name.as_posix() in own:
            return [path]
        if path.is_symlink() or not path.is_dir():
            return []
        entries = list(path.iterdir())
        found = [piece for entry in entries for piece in pieces(entry)]
        return [path] if found == entries and (found or name.parts[0] in known) else found

    # Without its manifest the part is incomplete, in case the deletion is interrupted.
    entries = part.iterdir() if part.is_dir() else ()
    in_order = sorted(entries, key=lambda entry: (entry.name != MANIFEST, entry.name == STATE))
    return [piece for entry in in_order for piece in pieces(entry)]


def disk_bytes(*paths: Path) -> int:
    """Return the disk space that files and folders take, without following links."""
    # Earlier places are hard links.
    blocks = {status.st_ino: status.st_blocks for path in paths for _, status in _files(path)}
    return 512 * sum(blocks.values())


def _listing(part: Path, otherwise: Collection[str]) -> Collection[str]:
    try:
        return [*map(str, json.loads((part / LISTING).read_text(encoding="utf-8")))]
    except (FileNotFoundError, NotADirectoryError, ValueError, TypeError):
        return otherwise


def _files(path: Path) -> Iterator[tuple[Path, os.stat_result]]:
    """Yield a file or link with its status, or all those in a folder."""
    # It may be replaced or deleted in the meantime.
    with suppress(OSError):
        status = path.lstat()
        if not stat.S_ISDIR(status.st_mode):
            yield path, status
            return
        for entry in path.iterdir():
            yield from _files(entry)
