"""A camera run of days: a folder of parts, each a complete run folder of its own.

::

    runs/yard/
              2026-01-31T08-00-00Z/     a part, named after the time when it began
              ...
              latest                    link to the newest part
              .reel3d/recording.json    the camera, and the parts made from it
              .reel3d/newest            name of the newest part

Only the parts that are listed there are ever deleted, and of these only the `own_files`: other
folders, links, and files that were added to a part are kept, and do not count towards a limit.
"""

from __future__ import annotations

import datetime
import json
import os
import shutil
import time
from collections.abc import Collection, Iterator
from contextlib import ExitStack, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import IO

from pipeline.atomic import creating, write_text
from pipeline.contract.recording import NEWEST, STATE
from pipeline.errors import OutputError
from pipeline.sources import mask
from pipeline.storage.locks import is_gone, lock
from pipeline.storage.part_files import MANIFEST, disk_bytes, list_files, own_files
from pipeline.storage.run_folder import RECORDING, RunFolder, free_folder, remove

__all__ = ["LATEST", "Limit", "Pruned", "Recording"]

NAME = "%Y-%m-%dT%H-%M-%SZ"
LATEST = "latest"
"""Name of the link to the newest part."""
LEAST_FREE_BYTES = 100_000_000
"""Free disk space below which parts are pruned, whatever the limit; more if parts need more."""


@dataclass(frozen=True)
class Limit:
    """A duration or an amount of data; exactly one of them is set."""

    text: str
    """As given by the user, such as `50GB`."""
    seconds: float | None = None
    bytes: int | None = None


@dataclass(frozen=True)
class Pruned:
    """A part that was deleted."""

    path: Path
    bytes: int
    left: int
    """Number of files and folders in it that were kept, since no run had made them."""
    no_space: bool = False
    """Whether the disk, not the limit, was the reason."""
    error: str = ""
    """Why it could not be deleted, if so; it no longer belongs to the recording then."""


class Recording:
    """The folder of one camera, locked until `close`."""

    def __init__(self, path: Path, camera: str) -> None:
        """Create the folder, or continue that of an earlier run of the same camera.

        Args:
            path: The folder.
            camera: Address of the camera, without credentials.

        Raises:
            OutputError: It belongs to another camera or process, holds anything else, or is not
                writable.
        """
        self.path = path
        self._camera = camera
        self._file = path / STATE / RECORDING
        self._parts: dict[str, list[str] | None] = {}
        """Name of each part, in order, to the names of the files and folders in it when its process
        ended; None if that was not seen."""
        self._sizes: dict[str, tuple[int, int]] = {}
        """Name of a part that has ended to the time of its manifest, ns, and its size, bytes."""
        self._created = not os.path.lexists(path)
        if not self._created:
            self._parts = self._load()
        self._held = self._lock()
        # On a full disk, an earlier recording must be able to delete its oldest part first.
        if not self._file.exists():
            self._save()

    def _lock(self) -> IO[str]:
        with creating(self.path):
            self._file.parent.mkdir(parents=True, exist_ok=True)
            held = lock(self._file.parent / "lock")
        if held is None:
            raise OutputError(
                f"another reel3d records into {self.path}; choose another folder with --out"
            )
        return held

    def _load(self) -> dict[str, list[str] | None]:
        if not self._file.is_file():
            if not self.path.is_dir() or any(self.path.iterdir()):
                raise OutputError(
                    f"{self.path} exists and is not the folder of a camera run with --split; "
                    "choose another one with --out"
                )
            return {}
        try:
            tree = json.loads(self._file.read_text(encoding="utf-8"))
            # Earlier versions masked fewer secrets.
            camera, parts = mask(tree["camera"]), dict(tree["parts"])
        except (OSError, ValueError, TypeError, KeyError) as error:
            raise OutputError(f"{self._file} is damaged ({error}); choose another --out") from None
        if any(Path(name).name != name or name.startswith(".") for name in parts):
            raise OutputError(f"{self._file} names folders outside {self.path}")
        if camera != self._camera:
            raise OutputError(
                f"{self.path} holds the parts of {camera}, not of {self._camera}; choose another "
                "folder with --out"
            )
        return parts

    def _save(self) -> None:
        if is_gone(self._held):
            # The folder may belong to another process until `new_part` has locked it again.
            return
        tree = {"camera": self._camera, "parts": self._parts}
        write_text(self._file, json.dumps(tree, indent=1))

    def _save_if_possible(self) -> None:
        """Save; a full disk must not prevent that parts are deleted. `new_part` reports errors."""
        with suppress(OutputError):
            self._save()

    @staticmethod
    def is_of(path: Path, camera: str) -> bool:
        """Return whether a folder holds the parts of this camera."""
        try:
            text = (path / STATE / RECORDING).read_text(encoding="utf-8")
            return mask(json.loads(text)["camera"]) == camera
        except (OSError, ValueError, TypeError, KeyError):
            return False

    def close(self) -> None:
        """Release the folder for other processes; without a part, leave it as it was found."""
        is_own = not self._held.closed and not is_gone(self._held)
        with suppress(OSError):
            if is_own and not any((self.path / name).is_dir() for name in self._parts):
                if (link := self.path / LATEST).is_symlink() and not link.exists():
                    link.unlink()
                shutil.rmtree(self.path / STATE)
                if self._created:
                    self.path.rmdir()
        self._held.close()

    def new_part(self) -> Path:
        """Return the folder of a part that begins now; the caller creates it.

        Raises:
            OutputError: The recording was deleted, and another process has taken its place.
        """
        if is_gone(self._held):
            with ExitStack() as unless_used:
                held = unless_used.enter_context(self._lock())
                # A drive that is mounted again has its earlier parts.
                if self._file.is_file():
                    self._parts = self._load() | self._parts
                unless_used.pop_all()
            self._held.close()
            self._held = held
        # An attempt that found no camera leaves no folder.
        self._parts = {n: made for n, made in self._parts.items() if (self.path / n).is_dir()}
        now = datetime.datetime.now(datetime.UTC)
        part = free_folder(self.path, now.strftime(NAME))
        self._parts[part.name] = None
        self._save()
        return part

    def end_part(self, part: Path) -> None:
        """Record what the process of a part has left: nothing else in it is ever deleted."""
        if part.name not in self._parts:
            return
        # An attempt that found no camera leaves no folder.
        with suppress(OSError):
            self._parts[part.name] = list_files(part, ended=True)
            self._sizes.pop(part.name, None)
            self._save_if_possible()

    def point_to(self, part: Path) -> bool:
        """Record a part as the newest; return whether `latest` could be made a link to it too.

        It cannot on file systems without links, and if the user has something else of that name.
        """
        with suppress(OutputError):
            write_text(self.path / NEWEST, part.name)
        link, temporary = self.path / LATEST, self.path / STATE / LATEST
        if os.path.lexists(link) and not link.is_symlink():
            return False
        try:
            temporary.unlink(missing_ok=True)
            temporary.symlink_to(part.name)
            temporary.replace(link)
        except OSError:
            return False
        return True

    def prune(self, keep: Limit, live: Collection[str]) -> Iterator[Pruned]:
        """Delete the oldest finished parts until the rest is within the limit and fits on the disk.

        Args:
            keep: Age of the oldest part, or total size of all parts.
            live: Names of the parts that are still written.
        """
        finished = [name for name in list(self._parts) if self._is_finished(name, live)]
        for name in finished:
            no_space = self._lacks_space(live)
            if not (no_space or self._exceeds(keep, name, live)):
                return
            yield replace(self._delete(name), no_space=no_space)

    def prune_oldest(self, live: Collection[str]) -> Pruned | None:
        """Delete the oldest finished part; return None if there is none."""
        for name in list(self._parts):
            if self._is_finished(name, live):
                return self._delete(name)
        return None

    def size(self, live: Collection[str] = ()) -> int:
        """Return the disk space that all parts take, bytes."""
        return sum(self._size_of(name, live) for name in self._parts)

    def _size_of(self, name: str, live: Collection[str]) -> int:
        path, known = self.path / name, self._parts[name]
        if name in live or known is None:
            return disk_bytes(path)
        # An export or a resumed run renews the manifest.
        written_ns = 0
        with suppress(OSError):
            written_ns = (path / MANIFEST).stat().st_mtime_ns
        if name not in self._sizes or self._sizes[name][0] != written_ns:
            self._sizes[name] = written_ns, disk_bytes(*own_files(path, known))
        return self._sizes[name][1]

    def _lacks_space(self, live: Collection[str]) -> bool:
        """Return whether the next part may not fit on the disk."""
        largest = max(self._size_of(name, live) for name in self._parts)
        return shutil.disk_usage(self.path).free < max(largest, LEAST_FREE_BYTES)

    def _exceeds(self, keep: Limit, name: str, live: Collection[str]) -> bool:
        if keep.bytes is not None:
            return self.size(live) > keep.bytes
        assert keep.seconds is not None
        names = list(self._parts)
        following = names[names.index(name) + 1 :]
        # A part ends when the next one begins, unless there was a pause.
        ended = _began(following[0]) if following else None
        if ended is None:
            return False
        ended_s = ended.timestamp()
        with suppress(OSError):
            ended_s = min(ended_s, (self.path / name / MANIFEST).stat().st_mtime)
        return time.time() - ended_s > keep.seconds

    def _is_finished(self, name: str, live: Collection[str]) -> bool:
        """Return whether nothing writes a part any more; forget it if it was moved or deleted."""
        path = self.path / name
        # While the whole folder is away, nothing is known about its parts.
        if name in live or is_gone(self._held) or RunFolder(path).busy:
            return False
        if path.is_symlink() or not path.is_dir():
            del self._parts[name]
            self._sizes.pop(name, None)
            return False
        if self._parts[name] is None:
            # Its supervisor was killed. A manifest tells its files from those added since.
            complete = RunFolder(path).manifest() is not None
            self._parts[name] = [MANIFEST, STATE] if complete else list_files(path, ended=False)
            self._sizes.pop(name, None)
            self._save_if_possible()
        return True

    def _delete(self, name: str) -> Pruned:
        path, made = self.path / name, own_files(self.path / name, self._parts[name] or ())
        size = disk_bytes(*made)
        why = ""
        for entry in made:
            try:
                remove(entry)
            except OSError as error:
                why = error.strerror or type(error).__name__
        left = len(os.listdir(path)) if path.is_dir() and not why else 0
        del self._parts[name]
        self._sizes.pop(name, None)
        self._save_if_possible()
        return Pruned(path, size, left, error=why)


def _began(name: str) -> datetime.datetime | None:
    try:
        # Parts that began within one second are numbered.
        when = datetime.datetime.strptime(name.partition("Z")[0] + "Z", NAME)
    except ValueError:
        return None
    return when.replace(tzinfo=datetime.UTC)
