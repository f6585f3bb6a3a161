"""Snapshots of a stage on disk: plain data as JSON, large arrays as separate files.

::

    <folder>/12.json       the state after 12 work items, with the events reported until then
    <folder>/a7.npy        an array used by one or more states

A snapshot is taken after every clip, so an array shared with an earlier one (the same object) is
written only once. A state is valid once its JSON file exists; its arrays are written before.
"""

from __future__ import annotations

import base64
import json
import os
import re
import shutil
import weakref
from contextlib import suppress
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np

from pipeline.atomic import disk_errors
from pipeline.contract import Array

__all__ = ["Snapshots"]

INLINE_BYTES = 16_384
"""Arrays below this size are stored in the JSON, where a separate file would cost more."""
INLINE_READ_ONLY_BYTES = 4096
"""The same for read-only arrays, which usually stay for many snapshots."""
MARK = "__array__"

Written = dict[int, tuple[weakref.ref[Array], str]]
"""Identity of an array to the array and its file; a later array may get the same identity."""


class Snapshots:
    """The snapshots of one stage of one stream."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self._serial = 0
        self._written: Written = {}
        self._files: dict[int, set[str]] = {}
        """Snapshot number to its array files."""
        if folder.is_dir():
            self._tidy()

    @property
    def numbers(self) -> list[int]:
        """Numbers of the snapshots, ascending: how many work items each includes."""
        return sorted(self._files)

    def save(self, number: int, state: Any, beside: Any = None, *, needed_from: int = 0) -> None:
        """Write the state after `number` work items; remove snapshots that are no longer needed.

        Args:
            number: Number of work items that the stage has processed.
            state: Result of `Stage.snapshot`.
            beside: Plain data to save with it.
            needed_from: The newest snapshot up to this number is kept, all earlier ones are
                removed.

        Raises:
            OutputError: The disk is full or not writable.
            TypeError: The state is not plain data.
        """
        files: set[str] = set()
        held: Written = {}
        with disk_errors(self.folder):
            self.folder.mkdir(parents=True, exist_ok=True)
            tree = {"state": self._plain(state, files, held), "told": beside}
            temporary = self.folder / "state.writing"
            temporary.write_text(json.dumps(tree), encoding="utf-8")
            os.replace(temporary, self._path(f"{number}.json"))
        self._written, self._files[number] = held, files
        stays = max((n for n in self._files if n <= needed_from), default=0)
        for old in [n for n in self._files if n < stays]:
            self._remove(f"{old}.json")
            gone = self._files.pop(old)
            for name in gone - set[str]().union(*self._files.values()):
                self._remove(name)

    def load(self, number: int) -> tuple[Any, Any]:
        """Return a state and the data saved with it; later snapshots are removed.

        Raises:
            ValueError: The snapshot is missing or damaged.
        """
        try:
            text = (self.folder / f"{number}.json").read_text(encoding="utf-8")
            tree = json.loads(text)
            state = self._revived(tree["state"])
        except (OSError, ValueError, KeyError, TypeError, EOFError) as error:
            raise ValueError(f"snapshot {number} in {self.folder} is damaged: {error}") from error
        for later in [n for n in self._files if n > number]:
            self._remove(f"{later}.json")
            del self._files[later]
        return state, tree["told"]

    def clear(self) -> None:
        """Remove all snapshots."""
        shutil.rmtree(self.folder, ignore_errors=True)
        self._files.clear()
        self._written.clear()

    def _path(self, name: str) -> str:
        # Every clip brings new names, and `pathlib` interns them. Python 3.12 never frees those; in
        # 3.11, their table doubled after 52 minutes of a camera.
        return os.path.join(self.folder, name)

    def _remove(self, name: str) -> None:
        with suppress(FileNotFoundError):
            os.unlink(self._path(name))

    def _plain(self, value: Any, files: set[str], held: Written) -> Any:
        if value is None or isinstance(value, bool | int | float | str):
            return value
        if isinstance(value, np.generic):
            return value.item()
        if isinstance(value, np.ndarray):
            if value.dtype.hasobject:
                raise TypeError("a snapshot holds no arrays of objects")
            if value.nbytes < (INLINE_BYTES if value.flags.writeable else INLINE_READ_ONLY_BYTES):
                raw = base64.b64encode(np.ascontiguousarray(value).tobytes()).decode()
                return {MARK: [value.dtype.str, list(value.shape), raw]}
            known = held.get(id(value)) or self._written.get(id(value))
            name = known[1] if known and known[0]() is value else self._write(value)
            held[id(value)] = (weakref.ref(value), name)
            files.add(name)
            return {MARK: name}
        if isinstance(value, list | tuple):
            return [self._plain(item, files, held) for item in value]
        if isinstance(value, dict):
            if not all(isinstance(key, str) and key != MARK for key in value):
                raise TypeError("a snapshot's dicts have str keys")
            return {key: self._plain(item, files, held) for key, item in value.items()}
        raise TypeError(f"a snapshot is plain data, got {type(value).__name__}")

    def _write(self, array: Array) -> str:
        name = f"a{self._serial}.npy"
        self._serial += 1
        with open(self._path(name), "wb") as file:
            # Given a real file, NumPy writes in C and reports a full disk without an errno.
            writer: Any = SimpleNamespace(write=file.write)
            np.save(writer, array, allow_pickle=False)
        return name

    def _revived(self, value: Any) -> Any:
        if isinstance(value, list):
            return [self._revived(item) for item in value]
        if not isinstance(value, dict):
            return value
        if MARK not in value:
            return {key: self._revived(item) for key, item in value.items()}
        stored = value[MARK]
        if isinstance(stored, str):
            if not re.fullmatch(r"a\d+\.npy", stored):
                raise ValueError(f"'{stored}' is not the name of an array")
            array = np.load(self.folder / stored, allow_pickle=False)
            self._written[id(array)] = (weakref.ref(array), stored)
        else:
            dtype, shape, raw = stored
            flat = np.frombuffer(base64.b64decode(raw), np.dtype(dtype))
            array = flat.reshape(shape).copy()
        array.flags.writeable = False
        return array

    def _tidy(self) -> None:
        """Map files to snapshots, and remove files left unfinished by a crash."""
        for path in self.folder.glob("*.json"):
            if not path.stem.isdigit():
                continue
            try:
                text = path.read_text(encoding="utf-8")
            except OSError:
                continue
            self._files[int(path.stem)] = set(re.findall(r'"(a\d+\.npy)"', text))
        used = set[str]().union(*self._files.values())
        for entry in os.scandir(self.folder):
            if entry.name not in used and not entry.name.endswith(".json"):
                os.unlink(entry.path)
        serials = [int(name[1:-4]) for name in used]
        self._serial = max(serials, default=-1) + 1
