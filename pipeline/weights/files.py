"""Weights files: what a stage needs, where it is stored on this machine, and how it is read.

Downloaded weights are stored in torch's cache (`TORCH_HOME`, by default ~/.cache/torch), so that
downloads of other programs are reused. A file of the user's own can be given by its path instead.
Only tensors are ever read: safetensors, or torch's own format without code (`weights_only`); any
other pickle is rejected. For complete checkpoints from a hub, see `pipeline.weights.hub`.
"""

from __future__ import annotations

import functools
import hashlib
import os
import pickle
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pipeline.errors import UsageError

__all__ = [
    "UNKNOWN",
    "Weights",
    "bring",
    "fault_of",
    "fit",
    "identity_of",
    "list_faults",
    "one_line",
    "own_file",
    "read_tensors",
    "sha256_of",
    "torch_cache",
]

OFFLINE = ("HF_HUB_OFFLINE", "TRANSFORMERS_OFFLINE")
YES = ("1", "on", "yes", "true")
SUFFIXES = (".safetensors", ".pth", ".pt")
UNKNOWN = "unknown"
"""License of weights that do not state one."""
LEGACY_START = pickle.dumps(0x1950A86A20F9469CFC6C, protocol=2)
"""Magic number at the start of the files of PyTorch before 1.6."""
MOST_NAMED = 3
"""Largest number of tensors listed in an error."""


@dataclass(frozen=True, kw_only=True)
class Weights:
    """A file of weights."""

    id: str
    """Published name, such as `raft_large-C_T_SKHT_V2`; for the user's own file, its path."""
    task: str
    """Task of the model, such as `optical flow`."""
    license: str
    """License identifier, such as `MIT`; `unknown` if none is stated, and empty while it has not
    been determined."""
    nbytes: int = 0
    """Approximate size in bytes; 0 if unknown."""
    url: str = ""
    """Download URL; empty for the user's own file."""
    sha256: str = ""
    """Published hash, or its first digits."""
    path: Path
    """Path of the file on this machine, even if not yet downloaded."""
    instead: str = field(default="", compare=False)
    """Alternative that needs no weights, such as `flow.model=dis`."""

    @property
    def is_here(self) -> bool:
        """Whether it exists on this machine."""
        return self.path.is_file()

    @property
    def is_own(self) -> bool:
        """Whether it is the user's own file, which is never downloaded."""
        return not self.url

    @property
    def files(self) -> tuple[Path, ...]:
        """The files with its tensors, once downloaded."""
        return (self.path,)

    @property
    def settings(self) -> tuple[Path, ...]:
        """Additional files that define how the weights are used."""
        return ()

    def published(self, file: Path) -> str:
        """Return the published hash or its first digits for one of `files`; empty if unknown."""
        del file
        return self.sha256

    @property
    def home(self) -> Path:
        """The download folder."""
        return self.path.parent

    def download(self) -> Weights:
        """Download it to this machine; return it with its local path.

        Raises:
            OSError: A network or disk error occurred.
            RuntimeError: The file does not match the published hash.
            ValueError: It has no URL.
        """
        import torch.hub

        self.path.parent.mkdir(parents=True, exist_ok=True)
        torch.hub.download_url_to_file(
            self.url, str(self.path), hash_prefix=self.sha256 or None, progress=False
        )
        return self


def own_file(path: str, *, task: str) -> Weights:
    """Return the weights in the user's own file.

    Raises:
        UsageError: The file does not exist or is of another kind.
    """
    file = Path(path).expanduser()
    if file.suffix not in SUFFIXES:
        raise UsageError(
            f"{path} is not a file of weights: allowed are {', '.join(SUFFIXES)}; save others with "
            "safetensors.torch.save_file"
        )
    if not file.is_file():
        raise UsageError(f"there is no file of weights at {path}; give its path, or leave it out")
    return Weights(id=str(file), task=task, license=UNKNOWN, nbytes=file.stat().st_size, path=file)


def torch_cache() -> Path:
    """Return torch's download folder, without importing torch."""
    cache = os.environ.get("XDG_CACHE_HOME") or "~/.cache"
    home = os.environ.get("TORCH_HOME") or os.path.join(cache, "torch")
    return Path(home).expanduser() / "hub" / "checkpoints"


def bring(weights: Weights, stage: str) -> Weights:
    """Download weights if needed, and verify them; return them with their local path.

    Args:
        weights: The file.
        stage: Stage that needs it, for the error message.

    Raises:
        UsageError: It is missing and cannot be downloaded, or it is damaged.
    """
    if weights.is_here:
        _check(weights, stage)
        return weights
    forbids = next((name for name in OFFLINE if os.environ.get(name, "").lower() in YES), None)
    if forbids is not None:
        raise _missing(weights, stage, f"{forbids} says that nothing is to be fetched")
    try:
        weights = weights.download()
    except (OSError, RuntimeError, ValueError) as error:
        # URLError is an OSError; a hash mismatch is a RuntimeError.
        raise _missing(weights, stage, f"cannot be fetched: {one_line(error)}") from None
    _check(weights, stage)
    return weights


@functools.lru_cache(maxsize=64)
def _hash(path: str, size: int, changed_ns: int) -> str:
    del size, changed_ns
    with open(path, "rb") as file:
        return hashlib.file_digest(file, "sha256").hexdigest()


def sha256_of(weights: Weights) -> str:
    """Return the hash of the local tensor files; for several files, the hash of their hashes.

    Raises:
        OSError: They cannot be read.
    """
    hashes = [_hash_of(file) for file in weights.files]
    return hashes[0] if len(hashes) == 1 else hashlib.sha256("\n".join(hashes).encode()).hexdigest()


def identity_of(weights: Weights) -> list[str]:
    """Return values that change whenever any relevant property of the weights changes."""
    return [sha256_of(weights), *(f"{f.name} {_hash_of(f)}" for f in weights.settings)]


def fault_of(weights: Weights) -> str | None:
    """Return what is wrong with the local files, in words; None if they are valid.

    Raises:
        UsageError: A file cannot be read.
    """
    for file in weights.files:
        wanted = weights.published(file)
        try:
            found = _hash_of(file)
        except OSError as error:
            raise UsageError(f"{file} cannot be read: {error.strerror}") from None
        if not found.startswith(wanted):
            return f"at {file} are damaged (sha256 {found[:8]}…, it should be {wanted[:8]}…)"
    return None


def _hash_of(file: Path) -> str:
    known = file.stat()
    return _hash(str(file), known.st_size, known.st_mtime_ns)


def read_tensors(path: Path, *, within: str = "") -> dict[str, Any]:
    """Read a weights file: names to tensors on the CPU.

    Args:
        path: The file.
        within: Name of the network to read, for files that contain the state_dicts of several;
            ignored if the file has no entry of that name.

    Raises:
        UsageError: It is truncated, contains anything but tensors, or does not exist.
    """
    import torch

    read: Any
    try:
        if path.suffix == ".safetensors":
            from safetensors.torch import load_file

            read = load_file(str(path))
        else:
            read = torch.load(path, map_location="cpu", weights_only=True)
    except Exception as error:
        raise UsageError(f"{path} {_why_unread(path, error)}") from None
    if within and isinstance(read, Mapping) and isinstance(read.get(within), Mapping):
        read = read[within]
    if not isinstance(read, Mapping) or not all(
        isinstance(name, str) and isinstance(tensor, torch.Tensor) for name, tensor in read.items()
    ):
        raise UsageError(f"{path} holds no state_dict (names and tensors); save that of the model")
    return {str(name): tensor for name, tensor in read.items()}


def _why_unread(path: Path, error: Exception) -> str:
    """Return why a file was not read, and what to do. PyTorch blames pickles for any content."""
    if "weights_only" in str(error):
        with path.open("rb") as file:
            start = file.read(len(LEGACY_START))
        advice = "save its state_dict with safetensors.torch.save_file"
        if start == LEGACY_START and "zipfile" in str(error):
            return (
                "has the format of PyTorch before 1.6, which this PyTorch cannot read safely; if "
                f"you trust the file, load it and {advice}"
            )
        if start.startswith((pickle.PROTO, b"PK")):
            return (
                "is a pickle that holds more than tensors and could run code, so it is not read; "
                + advice
            )
        return "cannot be read as weights: it is not a PyTorch file; fetch or save it again"
    why = one_line(error)
    return f"cannot be read as weights ({why}); it may be truncated: fetch or save it again"


def fit(module: Any, tensors: Mapping[str, Any], weights: Weights, what: str) -> None:
    """Load tensors into a network.

    Args:
        module: A `torch.nn.Module`.
        tensors: Its parameters and buffers by name.
        weights: Origin of the tensors, for the error message.
        what: Name of the network, such as `raft_large`.

    Raises:
        UsageError: Tensors are missing, have another shape, or belong to another network.
    """
    wanted: dict[str, Any] = module.state_dict()
    wrong = [n for n, t in wanted.items() if n in tensors and tensors[n].shape != t.shape]
    faults = {
        "missing": [name for name in wanted if name not in tensors],
        "of another shape": wrong,
        "not part of it": [name for name in tensors if name not in wanted],
    }
    found = list_faults(faults)
    if found:
        raise UsageError(
            f"{weights.path} holds no weights of {what}: {found}; give the file that "
            f"belongs to {what}"
        )
    module.load_state_dict(tensors)


def list_faults(faults: Mapping[str, Sequence[str]]) -> str:
    """Return one line that lists the tensors with each fault; empty if there are none.

    Args:
        faults: Kind of fault, such as `missing`, to the names of the tensors.
    """
    parts: list[str] = []
    for fault, names in faults.items():
        if names:
            more = f" and {len(names) - MOST_NAMED} more" if len(names) > MOST_NAMED else ""
            verb = "are" if len(names) > 1 else "is"
            parts.append(f"{', '.join(names[:MOST_NAMED])}{more} {verb} {fault}")
    return "; ".join(parts)


def _check(weights: Weights, stage: str) -> None:
    fault = fault_of(weights)
    if fault is not None:
        raise UsageError(
            f"the weights {weights.id} of {stage} {fault}; remove the file, then: "
            f"reel3d models fetch {weights.id}"
        )


def _missing(weights: Weights, stage: str, why: str) -> UsageError:
    size = f"{weights.nbytes / 1e6:.0f} MB" if weights.nbytes else ""
    facts = ", ".join(fact for fact in (size, weights.license) if fact)
    instead = f", or take {weights.instead}, which needs none" if weights.instead else ""
    return UsageError(
        f"{stage} needs the weights {weights.id}{f' ({facts})' if facts else ''}: they are not on "
        f"this machine, and {why}; where there is a network: reel3d models fetch {weights.id} "
        f"(they go to {weights.home}){instead}"
    )


def one_line(error: Exception) -> str:
    """Return the message of an error, on one line."""
    return " ".join(str(error).split())[:200] or type(error).__name__
