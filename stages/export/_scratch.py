"""Temporary storage of exporters during a stream, for resuming after a crash."""

from __future__ import annotations

import os
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any, BinaryIO

from pipeline.atomic import WRITING, disk_errors
from pipeline.contract import Stage

__all__ = ["Scratch", "Spool"]


class Scratch:
    """Scratch folder of a stage; if the runner provides none, a temporary one in the run folder."""

    def __init__(self, stage: Stage[Any]) -> None:
        self._stage = stage
        self._temporary: TemporaryDirectory[str] | None = None

    @property
    def lasts(self) -> bool:
        """Whether the folder outlives this process."""
        return self._stage.context.scratch is not None

    def folder(self) -> Path:
        """Return the folder, creating it if needed."""
        context = self._stage.context
        if context.scratch is not None:
            context.scratch.mkdir(parents=True, exist_ok=True)
            return context.scratch
        if self._temporary is None:
            self._temporary = TemporaryDirectory(prefix=WRITING, dir=context.folder)
        return Path(self._temporary.name)

    def close(self) -> None:
        """Remove the folder if it is temporary."""
        if self._temporary is not None:
            self._temporary.cleanup()
            self._temporary = None


class Spool:
    """An append-only file in the scratch folder.

    A snapshot stores its `length`. Data that a crash left beyond it is truncated.

    Args:
        scratch: The folder.
        name: File name.
        final: Artifact that the data is for, named in errors.
    """

    def __init__(self, scratch: Scratch, name: str, final: Path) -> None:
        self.length = 0
        """Number of valid bytes."""
        self._scratch = scratch
        self._name = name
        self._final = final
        self._handle: int | None = None

    def append(self, data: bytes) -> None:
        """Append to the file; on return the data has been passed to the operating system.

        Raises:
            OutputError: The disk is full or not writable.
        """
        with disk_errors(self._final):
            handle = self._opened()
            rest = memoryview(data)
            while rest:
                written = os.pwrite(handle, rest, self.length)
                self.length += written
                rest = rest[written:]

    def reading(self) -> BinaryIO:
        """Open the file for reading from the start."""
        with disk_errors(self._final):
            self._opened()
            return (self._scratch.folder() / self._name).open("rb")

    def restore(self, length: int) -> None:
        """Resume at the length stored in a snapshot.

        Raises:
            ValueError: The file is shorter than that.
        """
        path = self._scratch.folder() / self._name
        size = path.stat().st_size if path.exists() else 0
        if size < length:
            raise ValueError(f"{self._name} holds {size} bytes, its snapshot names {length}")
        self.close()
        self.length = length

    def close(self) -> None:
        """Close the file without deleting it."""
        if self._handle is not None:
            os.close(self._handle)
            self._handle = None

    def _opened(self) -> int:
        if self._handle is None:
            path = self._scratch.folder() / self._name
            self._handle = os.open(path, os.O_RDWR | os.O_CREAT, 0o666)
            os.ftruncate(self._handle, self.length)
        return self._handle
