"""Atomic writes: to a temporary file in the same folder, which is then renamed."""

from __future__ import annotations

import ctypes
import errno
import functools
import itertools
import os
import shutil
import tempfile
import threading
from collections.abc import Generator
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from pathlib import Path

from pipeline.errors import DiskFull, OutputError

__all__ = [
    "FLUSHED_TOGETHER",
    "WRITING",
    "creating",
    "disk_errors",
    "flush_to_disk",
    "full_temporary_folder",
    "link_or_copy",
    "remove_folder",
    "remove_temporaries",
    "replacing",
    "replacing_folder",
    "write_text",
]

WRITING = ".writing-"
"""Beginning of the names of temporary files and folders."""
FLUSHED_TOGETHER = 16
"""Number of files that wait for the disk at once; on a hard disk, each wait takes tens of ms."""
AT_FDCWD, RENAME_EXCHANGE = -100, 2
"""Of renameat2(2)."""
_PROCESS = os.urandom(6).hex()
"""Distinguishes processes of different machines that write to the same folder."""


DISCONNECTED = (errno.EIO, errno.ENODEV, errno.ENXIO, errno.ENOTCONN, errno.ESTALE)


@contextmanager
def creating(path: Path) -> Generator[None]:
    """Turn any reason why the folder `path` cannot be created into a clear error."""
    try:
        str(path).encode()
    except UnicodeError:
        # Several libraries take no such name, and OpenCV crashes.
        raise OutputError(
            f"the name {str(path)!a} is not UTF-8; choose another folder with --out"
        ) from None
    try:
        with disk_errors(path):
            yield
    except OSError as error:
        raise OutputError(
            f"cannot write {path}: {error.strerror}; choose another folder with --out"
        ) from error


def full_temporary_folder(path: Path) -> OutputError:
    """Return the error for a folder of temporary files without space.

    It is no `DiskFull`, for which a recording, maybe on another disk, deletes parts.
    """
    return OutputError(
        f"cannot write {path}: no space is left there; free some, or let TMPDIR name another folder"
    )


@contextmanager
def disk_errors(path: Path) -> Generator[None]:
    """Turn a full disk, missing permission or read-only disk under `path` into a clear error."""
    try:
        yield
    except OSError as error:
        if error.errno in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            # `gettempdir` would try to write there.
            if tempfile.tempdir and path == Path(tempfile.tempdir):
                raise full_temporary_folder(path) from error
            raise DiskFull(
                f"cannot write {path}: no space is left there; free some, then add --resume to the "
                "same command"
            ) from error
        if error.errno in (errno.EACCES, errno.EPERM, errno.EROFS):
            why = "it may not be written; choose another folder with --out"
        elif error.errno == errno.ENAMETOOLONG:
            why = "the name is too long; choose a shorter one with --out"
        elif error.errno in DISCONNECTED:
            why = f"its disk fails, or was disconnected ({error.strerror})"
        else:
            raise
        raise OutputError(f"cannot write {path}: {why}") from error


@contextmanager
def replacing(path: Path, *, flush: bool = True) -> Generator[Path]:
    """Yield a temporary path with the same suffix that becomes `path` on a clean exit.

    On an error it is removed, and an existing `path` is kept.

    Args:
        path: The file.
        flush: Write it to the disk before it is renamed, so that it is complete even after a power
            failure; this takes milliseconds.

    Raises:
        OutputError: The disk is full or not writable.
    """
    with disk_errors(path):
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary = _temporary_beside(path, path.suffix)
        temporary.touch(exist_ok=False)
        # Some libraries replace the file with one that only its owner can read.
        mode = temporary.stat().st_mode
    try:
        with disk_errors(path):
            yield temporary
            if flush:
                flush_to_disk(temporary)
            temporary.chmod(mode)
            temporary.replace(path)
    finally:
        # On a disk that has failed, this must not hide the clear error.
        with suppress(OSError):
            temporary.unlink()


@contextmanager
def replacing_folder(path: Path) -> Generator[Path]:
    """Yield an empty temporary folder that becomes `path` on a clean exit.

    It replaces an existing one whole, so that `path` never lacks. Its files are written to the disk
    first: a power failure would otherwise leave them empty under their final names.
    """
    with disk_errors(path):
        path.parent.mkdir(parents=True, exist_ok=True)
        temporary = _temporary_beside(path)
        temporary.mkdir()
    try:
        with disk_errors(path):
            yield temporary
            for folder, _, names in os.walk(temporary):
                flush_to_disk(folder, *(os.path.join(folder, name) for name in names))
            _replace_folder(temporary, path)
    finally:
        shutil.rmtree(temporary, ignore_errors=True)


def flush_to_disk(*paths: Path | str) -> None:
    """Wait until the contents of files, and the names in folders, are on the disk."""
    if len(paths) == 1:
        _flush(paths[0])
        return
    with ThreadPoolExecutor(FLUSHED_TOGETHER, "flush") as threads:
        list(threads.map(_flush, paths))


def _flush(path: Path | str) -> None:
    handle = os.open(path, os.O_RDONLY)
    try:
        os.fsync(handle)
    except OSError as error:
        # Some network file systems cannot do that for folders.
        if error.errno not in (errno.EINVAL, errno.ENOTSUP):
            raise
    finally:
        os.close(handle)


def _replace_folder(fresh: Path, path: Path) -> None:
    """Rename a folder to `path`; an existing one gets the name `fresh` in the same moment."""
    if not path.is_dir() or path.is_symlink():
        fresh.replace(path)
        return
    renameat2 = getattr(ctypes.CDLL(None, use_errno=True), "renameat2", None)
    names = [os.fsencode(name) for name in (fresh, path)]
    if renameat2 and renameat2(AT_FDCWD, names[0], AT_FDCWD, names[1], RENAME_EXCHANGE) == 0:
        return
    # Some file systems cannot exchange names; `path` lacks for some microseconds then.
    former = fresh.with_name(fresh.name + "-former")
    path.replace(former)
    fresh.replace(path)
    former.replace(fresh)


def remove_folder(path: Path) -> None:
    """Remove a folder, so that no part of it is ever seen under its name; an empty parent too."""
    temporary = _temporary_beside(path)
    path.replace(temporary)
    # On NFS and FUSE, a file that a viewer has open keeps its folder.
    shutil.rmtree(temporary, ignore_errors=True)
    with suppress(OSError):
        path.parent.rmdir()


def remove_temporaries(folder: Path) -> None:
    """Remove what killed processes were writing below a folder; none may be writing there now."""
    for path in list(folder.rglob(f"{WRITING}*")):
        if path.is_dir() and not path.is_symlink():
            shutil.rmtree(path, ignore_errors=True)
        else:
            path.unlink(missing_ok=True)


def link_or_copy(source: Path, target: Path) -> None:
    """Create a hard link, or copy the file where links are not supported."""
    with suppress(OSError):
        os.link(source, target)
        return
    shutil.copyfile(source, target)


def write_text(path: Path, text: str) -> None:
    """Write UTF-8 text atomically."""
    with replacing(path) as temporary:
        temporary.write_text(text, encoding="utf-8")


def _temporary_beside(path: Path, suffix: str = "") -> Path:
    # `tempfile` ignores the umask, which cannot be read without changing it for all threads.
    writer = os.getpid(), threading.get_ident()
    paths = (path.parent / _temporary_name(*writer, number, suffix) for number in itertools.count())
    return next(free for free in paths if not os.path.lexists(free))


@functools.lru_cache(256)
def _temporary_name(process: int, thread: int, number: int, suffix: str) -> str:
    # The same object each time: `pathlib` interns names, and Python 3.12 never frees those.
    return f"{WRITING}{_PROCESS}-{process}-{thread:x}-{number}{suffix}"
