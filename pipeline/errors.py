"""Errors reported to the user, and the exit code of each.

::

    Reel3dError
    ├── UsageError     exit 2   the command, an option or a preset is wrong
    │   └── OutputError         the output folder or its disk cannot take the result
    │       ├── DiskFull        there is no space left on it
    │       └── NotResumable    it holds a camera's recording, which resuming would replace
    ├── SourceError    exit 3   the video, folder or camera cannot be used
    │   └── StoppedEarly  130   a camera was stopped before there was anything to process
        ├── PartNotMade    exit 4   one part cannot be made from this source; the rest continues
        └── WorkerDied     exit 4   a stage's process crashed or hung; its data is lost

Every message is one line that says what was given, what is allowed and what to do.
Any other exception is a bug and gives exit code 1.
"""

from __future__ import annotations

import difflib
import importlib
import importlib.util
import sys
from collections.abc import Iterable
from types import ModuleType
from typing import Any

__all__ = [
    "NAMED",
    "SYSTEM_PACKAGES",
    "DiskFull",
    "NotResumable",
    "OutputError",
    "PartNotMade",
    "Reel3dError",
    "SourceError",
    "StoppedEarly",
    "UsageError",
    "WorkerDied",
    "did_you_mean",
    "later",
    "require",
]


class Reel3dError(Exception):
    """Base class of errors that the user can understand and fix."""

    exit_code = 1


class UsageError(Reel3dError):
    """The command line, the configuration or the output folder is invalid."""

    exit_code = 2


class OutputError(UsageError):
    """The output folder already exists or is not writable, or its disk is full: the run stops."""


class DiskFull(OutputError):
    """There is no space left for the result."""

    def advising(self, advice: str) -> DiskFull:
        """Return the error with other advice than `--resume`, which cannot continue a camera."""
        return DiskFull(f"{str(self).partition('; ')[0]}; {advice}")


class NotResumable(OutputError):
    """Resuming the run of a camera would replace results that cannot be made again."""


class SourceError(Reel3dError):
    """The source is missing, damaged, too large, or contains no video."""

    exit_code = 3


class StoppedEarly(SourceError):
    """A live source was stopped before any of its frames were processed."""

    exit_code = 130


class PartNotMade(Reel3dError):
    """A stage cannot produce its result from this source; the message gives the reason.

    The runner records the failure, skips the dependent stages and continues.
    """

    exit_code = 4


class WorkerDied(Reel3dError):
    """The process of a stage crashed or exceeded its deadline."""

    exit_code = 4


NAMED: dict[str, type[Reel3dError]] = {
    error.__name__: error
    for error in (
        *(Reel3dError, UsageError, OutputError, DiskFull, NotResumable),
        *(SourceError, StoppedEarly, PartNotMade, WorkerDied),
    )
}
"""Error classes by name, for errors received from another process."""


SYSTEM_PACKAGES = {"open3d": "libusb-1.0-0 libegl1 libgl1 libx11-6 libudev1 libidn2-0"}
"""Module to the Debian packages that its wheel requires but does not include;
docker/debian-packages.txt lists the same."""


def did_you_mean(word: str, allowed: Iterable[str]) -> str:
    """Return `"; did you mean 'x'?"` for a close match, else an empty string."""
    near = difflib.get_close_matches(word, list(allowed), n=1)
    return f"; did you mean '{near[0]}'?" if near else ""


def later(module: str) -> ModuleType:
    """Return a module that is loaded on first use.

    A stage can then be found, described and configured without its libraries: the process that
    only distributes the work never loads what runs in a worker.

    Raises:
        UsageError: It is not installed.
    """
    if module in sys.modules:
        return sys.modules[module]
    if importlib.util.find_spec(module) is None:
        raise UsageError(f"{module} is not installed; pip install {module}")
    return _LazyModule(module)


class _LazyModule(ModuleType):
    """Proxy of a module, which imports it when an attribute is read.

    Unlike those of `importlib.util.LazyLoader`, it is not in `sys.modules`: importing torch reads
    attributes of all that are.
    """

    _module: ModuleType | None = None

    def __getattr__(self, name: str) -> Any:
        if self._module is None:
            self._module = _import_keeping_sigterm(self.__name__)
        return getattr(self._module, name)


def _import_keeping_sigterm(module: str) -> ModuleType:
    """Import a module; pycolmap's handler would end a camera without completing its run."""
    import ctypes
    import signal

    # Unlike `signal.signal`, this works in any thread. The struct has 152 bytes on Linux.
    sigaction, before = ctypes.CDLL(None).sigaction, ctypes.create_string_buffer(256)
    sigaction(signal.SIGTERM, None, before)
    try:
        return importlib.import_module(module)
    finally:
        sigaction(signal.SIGTERM, before, None)


def require(module: str, *, extra: str | None = None) -> ModuleType:
    """Import an optional or fragile package, or raise a one-line error on how to install it.

    Args:
        module: The module to import, such as `"open3d"`.
        extra: The extra of reel3d that installs it: `pip install 'reel3d[extra]'`.

    Raises:
        UsageError: It is not installed or fails to load.
    """
    try:
        return importlib.import_module(module)
    except ImportError as error:
        advice = []
        if extra:
            advice.append(f"pip install 'reel3d[{extra}]'")
        if module in SYSTEM_PACKAGES:
            advice.append(f"apt-get install {SYSTEM_PACKAGES[module]}")
        raise UsageError(
            f"{module} cannot be imported ({error}); install it: "
            + " and ".join(advice or [f"pip install {module}"])
        ) from error
