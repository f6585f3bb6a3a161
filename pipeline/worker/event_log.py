"""Collects the events of a stream on disk until the stream ends."""

from __future__ import annotations

import json
from collections.abc import Iterator
from dataclasses import fields
from itertools import islice
from pathlib import Path

import numpy as np

from pipeline.atomic import disk_errors
from pipeline.contract import Actions, Tracks

__all__ = ["EventLog"]

GROUP = 256
"""Number of messages that are joined at once: single ones take ten times the memory."""


class EventLog:
    """The event messages of one stage, a line of JSON each; a camera sends them for days.

    Args:
        path: The file. What it holds already is replaced, unless `cut` is called first.
    """

    def __init__(self, path: Path) -> None:
        self._path = path
        self.length = 0
        """Number of messages."""

    def add(self, actions: Actions) -> None:
        """Append a message.

        Raises:
            OutputError: The disk is full or not writable.
        """
        values = {part.name: getattr(actions, part.name) for part in fields(actions)}
        row = {k: v.tolist() if isinstance(v, np.ndarray) else v for k, v in values.items()}
        with disk_errors(self._path):
            self._path.parent.mkdir(parents=True, exist_ok=True)
            with self._path.open("a" if self.length else "w", encoding="utf-8") as file:
                file.write(json.dumps(row) + "\n")
        self.length += 1

    def cut(self, length: int) -> None:
        """Continue after the first `length` messages; later ones, left by a crash, are dropped.

        Raises:
            ValueError: The file holds fewer messages, or damaged ones.
        """
        with self._path.open("r+b") as file:
            found = sum(1 for _ in map(_message, islice(file, length)))
            if found < length:
                raise ValueError(f"{self._path} holds {found} of {length} events")
            file.truncate(file.tell())
        self.length = length

    def joined(self) -> Actions | None:
        """Return all messages as one, or None if there are none."""
        groups = list(self._groups()) if self.length else []
        return type(groups[0]).concat(groups) if groups else None

    def _groups(self) -> Iterator[Actions]:
        with self._path.open("rb") as file:
            while messages := [_message(line) for line in islice(file, GROUP)]:
                yield type(messages[0]).concat(messages)


def _message(line: bytes) -> Actions:
    row = json.loads(line)
    kind = Tracks if "track" in row else Actions
    for name, (dtype, shape) in kind.SPEC.items():
        # The length of an empty array is lost in the file.
        row[name] = np.array(row[name], dtype).reshape(-1, *map(int, shape.split()[1:]))
    names = {key: tuple(row.pop(key)) for key in ("label", "kind", "model")}
    return kind(**names, **row)
