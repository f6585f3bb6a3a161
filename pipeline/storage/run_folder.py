"""The run folder: layout, ledger, saved messages, manifest.

::

    runs/<name>/
                manifest.json       written last: the run is complete when it exists
                config.yaml         the resolved configuration
                metrics.jsonl       one line per stage: seconds, items, quality metrics
                errors.jsonl        one line per loss: what is missing, and why
                ...                 files written by the exporters
                .reel3d/            ledger.json and saved messages, for --resume; may be deleted

The ledger records the key under which the work of each stage is done. The key is a hash of the
source, the stage's model, version and options, and the keys of its feeders: if an option changes,
only that stage and those after it run again.
"""

from __future__ import annotations

import hashlib
import json
import logging
import os
import re
import shutil
import threading
import unicodedata
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import asdict, dataclass, field, fields
from pathlib import Path
from typing import Any

import numpy as np

from pipeline.atomic import (
    creating,
    disk_errors,
    flush_to_disk,
    remove_temporaries,
    replacing,
    write_text,
)
from pipeline.contract import Message, Places, messages
from pipeline.contract.places import DROPPED, JOINED, PLACES, run_of_place
from pipeline.contract.recording import STATE, newest_part, refuse_folder_of_runs
from pipeline.contract.wall_clock import FACTS, is_live
from pipeline.errors import OutputError, UsageError
from pipeline.storage.locks import is_gone, is_locked, lock
from pipeline.telemetry import Meter, meter_from_dict

__all__ = ["Entry", "RunFolder", "clean_name", "fingerprint", "free_folder"]

log = logging.getLogger(__name__)

"""Name of the state folder inside the run folder."""
RECORDING = "recording.json"
"""File in the state folder of a folder of parts; see `recording.py`."""
SAMPLE_BYTES = 1 << 16
SAMPLES = 64


@dataclass
class Entry:
    """Ledger entry of one stage."""

    key: str
    state: str
    """State of the stage: `made`, `not made` (see the losses) or `skipped` (a missing input)."""
    meter: Meter = field(default_factory=Meter)
    kept: list[str] = field(default_factory=list[str])
    """File names of saved messages under `.reel3d`."""
    artifacts: list[dict[str, Any]] = field(default_factory=list[dict[str, Any]])
    """Each artifact; see `RunFolder.describe`."""
    replaced: bool = False
    """Whether a saved message is not its own; see `RunFolder.keep_instead`."""


def clean_name(name: str) -> str:
    """Return a file name with only letters, digits, `.`, `_` and `-`, never hidden or empty."""
    plain = unicodedata.normalize("NFKC", name)
    cleaned = re.sub(r"[^\w.-]+", "_", plain).strip("._")[:80]
    return cleaned or "source"


def free_folder(parent: Path, name: str, taken: Collection[Path] = ()) -> Path:
    """Return `parent/name`, or `parent/name-2` and so on if that exists or is `taken`."""
    folder, number = parent / name, 2
    while os.path.lexists(folder) or folder in taken:
        folder, number = parent / f"{name}-{number}", number + 1
    return folder


def fingerprint(path: Path) -> str:
    """Return a hash that changes when the source changes, without reading long videos completely.

    For a file it covers the size and 64 evenly spaced samples of 64 KiB; for a folder the names,
    sizes and samples of its files.
    """
    digest = hashlib.sha256()
    files = [path]
    if path.is_dir():
        files = sorted(p for p in path.iterdir() if p.is_file())
    for file in files:
        size = file.stat().st_size
        digest.update(f"{file.name if path.is_dir() else ''}\0{size}\0".encode())
        with file.open("rb") as stream:
            last = max(size - SAMPLE_BYTES, 0)
            starts = sorted({last * i // (SAMPLES - 1) for i in range(SAMPLES)})
            for start in starts if len(files) == 1 else starts[:: SAMPLES - 1]:
                stream.seek(start)
                digest.update(stream.read(SAMPLE_BYTES))
    return digest.hexdigest()


class RunFolder:
    """The folder of one run; every write is atomic and every path stays inside."""

    def __init__(self, path: Path) -> None:
        self.path = path
        self._state = path / STATE
        self.entries: dict[str, Entry] = {}
        self._recording = threading.Lock()
        self.fresh = True
        """Whether this process created the folder."""
        self.has_old_names = False
        """Whether its ledger uses old names of options, steps and models."""

    @classmethod
    def create(cls, path: Path, *, resume: bool, live: bool = False) -> RunFolder:
        """Create the folder, or open that of an earlier run.

        Args:
            path: The folder.
            resume: Whether it may hold an earlier run.
            live: Whether the source is a camera, whose run cannot be resumed.

        Raises:
            OutputError: It exists and `resume` is not set, is not a run, or is not writable.
        """
        folder = cls(path)
        if os.path.lexists(path):
            folder.fresh = False
            if not path.is_dir():
                raise OutputError(f"{path} is a file; give --out a folder that does not exist yet")
            if resume and (folder._state / "ledger.json").is_file():
                folder._load()
            elif resume and any(path.iterdir()):
                raise OutputError(
                    f"{path} holds no run to resume; give --out the folder of an earlier run"
                )
            elif not resume and any(path.iterdir()):
                resumed = "" if live else "add --resume to finish or redo that run, or "
                raise OutputError(
                    f"{path} exists and is not empty; {resumed}choose another folder with --out"
                )
        with creating(path):
            folder._state.mkdir(parents=True, exist_ok=True)
            folder._lock()
            # Checking permissions is not enough: a read-only or full disk shows on writing.
            if not (folder._state / "ledger.json").is_file():
                write_text(folder._state / "ledger.json", "{}")
        return folder

    def _lock(self) -> None:
        """Lock the folder against other reel3d processes until this one ends or calls `close`."""
        if (held := lock(self._state / "lock")) is None:
            raise OutputError(
                f"another reel3d is working on {self.path}; wait for it, or choose another "
                "folder with --out"
            )
        self._held = held

    def check_in_place(self) -> None:
        """Check that the path still leads to the folder that `create` has locked.

        Raises:
            OutputError: It does not. Writing would make a new folder that lacks everything so far.
        """
        if is_gone(self._held):
            raise OutputError(
                f"{self.path} or its {STATE} was deleted or moved during the run; leave the folder "
                "of a run in place until it has ended"
            )

    def close(self) -> None:
        """Release the folder for other processes."""
        self._held.close()

    def remove_if_fresh(self) -> None:
        """Remove the folder if this process has created it."""
        if self.fresh:
            shutil.rmtree(self.path, ignore_errors=True)

    def _load(self) -> None:
        try:
            tree = json.loads((self._state / "ledger.json").read_text(encoding="utf-8"))
            for name, raw in tree.items():
                if "artefacts" in raw:
                    # Ledgers also used British spelling until option names changed.
                    self.has_old_names = True
                    raw["artifacts"] = raw.pop("artefacts")
                inside = [*raw["kept"], *(a["path"] for a in raw["artifacts"])]
                if any(Path(p).is_absolute() or ".." in Path(p).parts for p in inside):
                    raise ValueError(f"{name} names files outside the run folder")
                meter = meter_from_dict(raw.pop("meter"))
                self.entries[name] = Entry(**raw, meter=meter)
        except (OSError, ValueError, TypeError, KeyError, AttributeError):
            # If the ledger cannot be read, all work is repeated.
            self.entries.clear()
            self.has_old_names = False

    @classmethod
    def finished(cls, path: Path, *, or_running: bool = False) -> RunFolder:
        """Open the folder of a complete run for reading, without locking or changing it.

        Args:
            path: The folder.
            or_running: Whether a process may still be writing the run, or it is `interrupted`.

        Raises:
            UsageError: There is no folder, or no complete run in it.
        """
        if not path.is_dir():
            raise UsageError(f"there is no run folder {path}; `reel3d run` prints the one it made")
        folder = cls(path)
        folder.fresh = False
        if folder.manifest() is None:
            if (folder._state / RECORDING).is_file():
                example = "" if (part := newest_part(path)) == path else f", such as {part}"
                raise UsageError(
                    f"{path} holds the parts of a camera run, a run folder each; give one of them"
                    + example
                )
            run = run_of_place(path.parent if path.name == JOINED else path)
            if run != path and (run / STATE).is_dir() and not folder._state.is_dir():
                raise UsageError(f"{path} is a place of the run {run}; give that folder")
            refuse_folder_of_runs(path)
            if folder.interrupted:
                if not or_running:
                    raise UsageError(
                        f"{path} holds a camera run that was interrupted; `reel3d view`, `render`, "
                        f"`search` and `ask` read its last state{folder.advice_on_finishing()}"
                    )
            elif not folder.busy:
                # It may have been completed since.
                if folder.manifest() is None:
                    raise UsageError(
                        f"{path} holds no complete run; `reel3d run … --resume` finishes it"
                    )
            elif not or_running:
                raise UsageError(
                    f"{path} holds no complete run yet: a reel3d is working on it; wait for it"
                )
        folder._load()
        return folder

    @property
    def interrupted(self) -> bool:
        """Whether it holds the run of a camera that ended without being finished."""
        return not self.busy and not (self.path / "manifest.json").is_file() and is_live(self.path)

    @property
    def readable(self) -> bool:
        """Whether it holds a run that `finished` opens with `or_running`."""
        if (self._state / RECORDING).is_file():
            return False
        return self.busy or (self.path / "manifest.json").is_file() or is_live(self.path)

    @property
    def busy(self) -> bool:
        """Whether a process is currently using the folder."""
        return is_locked(self._state / "lock")

    @property
    def has_dropped(self) -> bool:
        """Whether the saved keyframes are only the last stretch of a long way."""
        return any(entry.meter.metrics.get(DROPPED) for entry in self.entries.values())

    @property
    def has_replaced(self) -> bool:
        """Whether a saved message is one of `keep_instead`, which its stage cannot make again."""
        return any(entry.replaced for entry in self.entries.values())

    def advice(self, option: str) -> str:
        """Return how to get a result that needs the source again, with an option that makes it."""
        if is_live(self.path):
            return f"a camera cannot be read again: give {option} to `reel3d watch`"
        return f"`reel3d run SOURCE --out {self.path} --resume {option}` makes it"

    def advice_on_finishing(self) -> str:
        """Return how to get the most from an `interrupted` run, after `; `; empty without a way."""
        if not any(self._state.glob("*.Keyframes.*.npz")):
            return self.advice_on_keyframes()
        # Its place may have been far behind these keyframes.
        options = f"--out {self.path} --resume --config {self.path / 'config.yaml'}"
        return f"; the camera had been stopped, so `reel3d run SOURCE {options}` finishes it"

    def advice_on_keyframes(self) -> str:
        """Return how to reconstruct the place without the source, after `; `; empty without one."""
        if not (self.path / "transforms.json").is_file():
            return ""
        command = f"reel3d run {self.path / 'images'} pose.model=given"
        return f"; `{command}` reconstructs its place again, in a new run"

    def record(self, name: str, entry: Entry) -> None:
        """Record that a stage has ended."""
        with self._recording:
            self.entries[name] = entry
            tree = {name: asdict(entry) for name, entry in self.entries.items()}
            write_text(self._state / "ledger.json", json.dumps(tree, indent=1))

    def done(self, name: str, key: str) -> Entry | None:
        """Return the entry of a stage if its work under this key is complete in the folder."""
        entry = self.entries.get(name)
        if entry is None or entry.key != key:
            return None
        if any(not (self._state / kept).is_file() for kept in entry.kept):
            return None
        if any(not self._is_intact(a) for a in entry.artifacts):
            return None
        return entry

    def _is_intact(self, artifact: dict[str, Any]) -> bool:
        """Return whether the files of an artifact are unchanged; a user may have added others."""
        return self._described_again(artifact)["sha256"] == artifact["sha256"]

    def _described_again(self, artifact: dict[str, Any]) -> dict[str, Any]:
        return self.describe(artifact["path"], artifact["kind"], artifact.get("files"))

    def forget(self, name: str) -> None:
        """Remove the results of a stage under another key, so that none are taken for current."""
        entry = self.entries.pop(name, None)
        if entry is None:
            return
        for kept in entry.kept:
            (self._state / kept).unlink(missing_ok=True)
        for artifact in entry.artifacts:
            remove(self.path / artifact["path"])

    def leave_out(self, name: str) -> None:
        """Remove the artifacts of a stage that this run leaves out; its saved messages are kept."""
        entry = self.entries[name]
        for artifact in entry.artifacts:
            remove(self.path / artifact["path"])
        entry.artifacts = []
        if not entry.kept:
            del self.entries[name]

    def begin(self, config_yaml: str) -> None:
        """Mark the run as incomplete, remove half-written files, and write its configuration."""
        (self.path / "manifest.json").unlink(missing_ok=True)
        remove_temporaries(self.path)
        write_text(self.path / "config.yaml", config_yaml)

    def complete(self, manifest: dict[str, Any]) -> None:
        """Write the manifest; on return, the run is complete even after a power failure."""
        self.write_json("manifest.json", manifest)
        with disk_errors(self.path):
            flush_to_disk(self.path)

    def manifest(self) -> dict[str, Any] | None:
        """Return the manifest of a complete run, or None."""
        manifest = _read_object(self.path / "manifest.json")
        if manifest is not None and "artefacts" in manifest:
            manifest["artifacts"] = manifest.pop("artefacts")
        return manifest

    def facts(self) -> dict[str, Any]:
        """Return the properties of the source found by an earlier run; empty if there are none."""
        return _read_object(self.path / FACTS) or {}

    def write_facts(self, facts: dict[str, Any]) -> None:
        """Save the properties that the source's own container states."""
        write_text(self.path / FACTS, json.dumps(facts))

    def scratch(self, name: str) -> Path:
        """Return the folder for a stage's temporary files; it may not exist yet."""
        return self._state / "scratch" / name.replace("/", ".")

    def clear_scratch(self, name: str) -> None:
        """Remove a stage's temporary files."""
        shutil.rmtree(self.scratch(name), ignore_errors=True)

    def keep(self, name: str, key: str, message: Message | Places) -> str:
        """Save a stream's message, or one per place, for `--resume`; return the file name."""
        arrays: dict[str, Any] = {}
        if isinstance(message, Places):
            # Arrays of place 0 have the same names as those of a single message.
            kind = message.kind.__name__
            plain = [
                None if one is None else _take_apart(one, arrays, f"{number}." if number else "")
                for number, one in enumerate(message.messages)
            ]
            header = json.dumps({"type": kind, "places": plain})
        else:
            kind = type(message).__name__
            header = json.dumps({"type": kind, "fields": _take_apart(message, arrays, "")})
        file = f"{name.replace('/', '.')}.{kind}.{key[:16]}.npz"
        with replacing(self._state / file) as temporary, temporary.open("wb") as stream:
            np.savez(stream, __header__=np.array(header), **arrays)
        return file

    def relist(self, written: Mapping[str, str]) -> None:
        """Add files (path to kind) to the manifest of a finished run, in place of older ones.

        Raises:
            OutputError: The manifest is gone.
        """
        manifest = self.manifest()
        if manifest is None:
            raise OutputError(f"{self.path} has lost its manifest; run the source with --resume")
        owned = {one["path"] for entry in self.entries.values() for one in entry.artifacts}
        if added := written.keys() - owned:
            facts = self.facts()
            self.write_facts(facts | {"exported": sorted({*facts.get("exported", []), *added})})
        renewed = {*written, f"{PLACES}/0"}
        manifest["artifacts"] = [
            *(one for one in manifest["artifacts"] if one["path"] not in renewed),
            *(self.describe(path, kind) for path, kind in written.items()),
        ]
        manifest["artifacts"] += self.link_first_place(manifest["artifacts"])
        self.complete(manifest)

    def link_first_place(self, artifacts: list[dict[str, Any]]) -> list[dict[str, Any]]:
        """Link the files of the largest place into `places/0`, if there are other places."""
        paths = [Path(artifact["path"]) for artifact in artifacts]
        others = {
            Path(*path.parts[2:]) for path in paths if path.parts[0] == PLACES and path.parts[2:]
        }
        first = self.path / PLACES / "0"
        _remove_links(first)
        linked = others & set(paths)
        for path in linked:
            # A copy of the run folder may hold the former target in place of a link.
            remove(first / path)
        for path in linked:
            link = first / path
            link.parent.mkdir(parents=True, exist_ok=True)
            try:
                link.symlink_to(Path(*[".."] * (len(path.parts) + 1)) / path)
            except OSError as error:
                _remove_links(first)
                log.warning(
                    "%s is left out, since no link can be made there (%s); that place is %s itself",
                    *(first, error.strerror, self.path),
                )
                return []
        return [self.describe(f"{PLACES}/0", "links to the largest place")] if others else []

    def accept_changes(self, name: str) -> None:
        """Take the files of a stage for its result as they are now, so that a resume keeps them."""
        if (entry := self.entries.get(name)) is not None:
            there = (one for one in entry.artifacts if (self.path / one["path"]).exists())
            entry.artifacts = [self._described_again(one) for one in there]
            self.record(name, entry)

    def kept(self, file: str) -> Message | Places:
        """Read a saved message."""
        with np.load(self._state / file, allow_pickle=False) as archive:
            header = json.loads(str(archive["__header__"]))
            arrays = {name: archive[name] for name in archive.files if name != "__header__"}
        kind = getattr(messages, header["type"])
        if "places" not in header:
            return _put_together(kind, header["fields"], arrays)
        of_place: list[dict[str, Any]] = [{} for _ in header["places"]]
        for name, array in arrays.items():
            number, dot, field = name.partition(".")
            of_place[int(number) if dot else 0][field if dot else name] = array
        parts = zip(header["places"], of_place, strict=True)
        return Places(
            kind, tuple(None if p is None else _put_together(kind, p, a) for p, a in parts)
        )

    def last_kept(self, kind: type) -> Message | Places | None:
        """Read the last saved message of a type; None if there is none or it was deleted."""
        files = [file for _, file in self._kept_files(kind)]
        return self.kept(files[-1]) if files else None

    def keep_instead(self, message: Message) -> None:
        """Replace the last saved message of the same type, if there is one."""
        for name, _ in self._kept_files(type(message))[-1:]:
            entry = self.entries[name]
            self.keep(name, entry.key, message)
            entry.replaced = True
            self.record(name, entry)

    def _kept_files(self, kind: type) -> list[tuple[str, str]]:
        """Return the stage and the file of each saved message of a type."""
        listed = ((name, file) for name, entry in self.entries.items() for file in entry.kept)
        typed = ((name, file) for name, file in listed if f".{kind.__name__}." in file)
        return [(name, file) for name, file in typed if (self._state / file).is_file()]

    def kept_arrays(
        self, kind: type[Message], *names: str, place: int = 0
    ) -> dict[str, Any] | None:
        """Read selected arrays of the last saved message of a type.

        Returns:
            The arrays by name, or None if no such message was saved or it was deleted.
        """
        prefix = f"{place}." if place else ""
        for _, file in self._kept_files(kind):
            with np.load(self._state / file, allow_pickle=False) as archive:
                if all(prefix + name in archive.files for name in names):
                    return {name: archive[prefix + name] for name in names}
        return None

    def describe(self, path: str, kind: str, only: Collection[str] | None = None) -> dict[str, Any]:
        """Return path, kind, bytes and sha256 of an artifact.

        For a folder, these are of its files, and `files` has their relative paths; with `only`, of
        those among them.
        """
        digest, size = hashlib.sha256(), 0
        target = self.path / path
        inside = {p.relative_to(target).as_posix(): p for p in sorted(target.rglob("*"))}
        wanted = inside.keys() if only is None else set(only)
        names = [n for n, p in inside.items() if n in wanted and (p.is_file() or p.is_symlink())]
        files = [target] if target.is_file() else [inside[n] for n in names if inside[n].is_file()]
        for file in files:
            if target.is_dir():
                digest.update(f"{file.relative_to(target)}\0".encode())
            with file.open("rb") as stream:
                while block := stream.read(1 << 20):
                    digest.update(block)
                    size += len(block)
        described = {"path": path, "kind": kind, "bytes": size, "sha256": digest.hexdigest()}
        return described | {"files": names} if target.is_dir() else described

    def write_json(self, path: str, value: Any) -> None:
        """Write one JSON document."""
        write_text(self.path / path, json.dumps(value, indent=2, ensure_ascii=False) + "\n")

    def write_jsonl(self, path: str, rows: list[dict[str, Any]]) -> None:
        """Write one JSON value per line."""
        text = "".join(json.dumps(row, ensure_ascii=False) + "\n" for row in rows)
        write_text(self.path / path, text)


def _remove_links(folder: Path) -> None:
    """Remove the links below a folder, and the folders that are then empty; the rest stays."""
    below = [] if folder.is_symlink() else sorted(folder.rglob("*"), reverse=True)
    for path in (*below, folder):
        with suppress(OSError):
            if path.is_symlink():
                path.unlink()
            else:
                path.rmdir()


def _take_apart(message: Message, arrays: dict[str, Any], prefix: str) -> dict[str, Any]:
    """Add the arrays of a message to `arrays`; return its other fields."""
    plain: dict[str, Any] = {}
    for part in fields(message):
        value = getattr(message, part.name)
        if isinstance(value, np.ndarray):
            arrays[prefix + part.name] = value
        else:
            plain[part.name] = value
    return plain


def _put_together(kind: type[Message], plain: dict[str, Any], arrays: dict[str, Any]) -> Message:
    fields = {name: tuple(v) if isinstance(v, list) else v for name, v in plain.items()}
    return kind(**fields, **arrays)


def _read_object(path: Path) -> dict[str, Any] | None:
    try:
        value = json.loads(path.read_text(encoding="utf-8"))
    except (OSError, ValueError):
        return None
    return value if isinstance(value, dict) else None


def remove(path: Path) -> None:
    """Remove a file or folder if it exists."""
    if path.is_dir() and not path.is_symlink():
        shutil.rmtree(path)
    else:
        path.unlink(missing_ok=True)
    # Remove the empty parent too, such as `sparse/` of `sparse/0`.
    if path.parent.is_dir() and not any(path.parent.iterdir()):
        path.parent.rmdir()
