"""Messages between the driver and its workers, as plain data.

A driver sends one of seven kinds of `Request`; a worker answers with a `Reply`, whose `outcome`
determines its kind. Large arrays are sent separately (`pipeline.worker.serialization`).

    request          what it asks for                         outcome
    ---------------  ---------------------------------------  ------------------------------
    (open)           build the stages                         Opened | OpenFailed
    NextClip         decode and sample the next clip          ClipDecoded | EndOfStream
        RedecodeClip     decode an earlier clip again             Processed
    ProcessItem      one call of a stage's `process`          Processed
    FinishStream     a stage's `finish`                       Finished
        LoadMessages     messages that an earlier run saved       Processed
        PersistMessages  save messages for `--resume`             Persisted
    MakeReport       the report, from the manifest            Processed
    (any)            the stage raised an exception            Failed
"""

from __future__ import annotations

import os
import traceback
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pipeline.atomic import write_text
from pipeline.contract import Event, Probe, Source
from pipeline.machine import exhausted
from pipeline.storage import RunFolder
from pipeline.telemetry import Meter
from pipeline.worker.clip_metadata import ClipMetadata
from pipeline.worker.serialization import ForwardedArray, MessageHeader

__all__ = [
    "ClipDecoded",
    "EndOfStream",
    "Failed",
    "Failure",
    "FinishStream",
    "Finished",
    "LoadMessages",
    "MakeReport",
    "NextClip",
    "OpenFailed",
    "Opened",
    "Outcome",
    "PersistMessages",
    "Persisted",
    "ProcessItem",
    "Processed",
    "ProducedMessage",
    "RedecodeClip",
    "Reply",
    "Request",
    "RunLocation",
    "StageSpec",
    "mark_location",
]

LOCATION_FILE = "home"
"""File in a run's state folder that identifies the folder, in case another has the same path."""


@dataclass(frozen=True)
class StageSpec:
    """Everything a worker needs to build a stage."""

    step: str
    model: str
    options: dict[str, Any]
    name: str
    """Step and model, such as `depth/multiview`; also names the stage's ledger entry, snapshots and
    scratch folder."""
    key: str
    slots: int
    """Largest number of large arrays that one call may return."""
    grows: bool = False
    """See `Context.grows`."""
    preload: bool = False
    """Whether its kernels are loaded when it opens, instead of in its first call."""
    meter: Meter | None = None
    """What earlier workers have reported about a growing place."""


@dataclass(frozen=True, kw_only=True)
class RunLocation:
    """The run folder of a stream, and the source of the stream."""

    folder: str
    mark: str
    """Random text stored in the folder's `home` file."""
    source: Source = field(repr=False)

    def run_folder(self) -> RunFolder | None:
        """Return the run folder, or None if this machine cannot access it."""
        folder = RunFolder(Path(self.folder))
        try:
            seen = (folder.scratch("").parent / LOCATION_FILE).read_text(encoding="utf-8")
        except OSError:
            return None
        return folder if seen == self.mark else None


def mark_location(folder: RunFolder, source: Source) -> RunLocation:
    """Write a mark into a run folder, by which workers recognize it."""
    mark = os.urandom(16).hex()
    path = folder.scratch("").parent / LOCATION_FILE
    write_text(path, mark)
    return RunLocation(folder=str(folder.path.resolve()), mark=mark, source=source)


@dataclass(frozen=True, kw_only=True)
class Failure:
    """An exception that a stage raised."""

    kind: str
    """Class name of the exception."""
    text: str
    detail: str = ""
    """Traceback."""
    limit: str = ""
    """Limit of the machine that caused it, with advice; empty if none did."""

    @classmethod
    def of(cls, error: BaseException) -> Failure:
        """Describe an exception that is being handled."""
        text = str(error) or "no reason given"
        detail = traceback.format_exc()
        return cls(kind=type(error).__name__, text=text, detail=detail, limit=exhausted(error))


# Requests -----------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True)
class _Addressed:
    stage: str
    """Name of the stage that is called, such as `flow/dis`."""
    location: RunLocation
    where: str = ""
    """Clip or part of the stream that the request concerns, for logs."""


@dataclass(frozen=True, kw_only=True)
class NextClip(_Addressed):
    """Decode and sample the next clip."""

    safe: int = 0
    """Number of the first clip whose snapshots are still needed."""


@dataclass(frozen=True, kw_only=True)
class RedecodeClip(_Addressed):
    """Decode the frames of an earlier clip again."""

    clip: ClipMetadata


@dataclass(frozen=True, kw_only=True)
class ProcessItem(_Addressed):
    """Call `process` with messages."""

    messages: tuple[tuple[str, MessageHeader], ...]
    """Parameter name and message; the large arrays are sent separately, in this order."""
    place: int = 0
    """Position of the work item in its stream."""
    sequence: int | None = None
    """Stateful stages: number of earlier requests to this worker; None: not checked."""
    safe: int = 0
    """Position of the first item whose snapshots are still needed."""
    growing: bool = False
    """Whether the messages are a state of a growing place, which a later one replaces; `place` is
    then its number."""
    delay_s: float = 0.0
    """See `Context.delay_s`."""
    live: bool = False
    """Whether the stream is that of a camera."""


@dataclass(frozen=True, kw_only=True)
class FinishStream(_Addressed):
    """Call `finish`."""

    sequence: int | None = None
    """As in `ProcessItem`."""


@dataclass(frozen=True, kw_only=True)
class LoadMessages(_Addressed):
    """Read messages that an earlier run saved."""

    files: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class PersistMessages(_Addressed):
    """Save messages for `--resume`."""

    key: str
    """Fingerprint of the stage's work."""
    messages: tuple[tuple[str, MessageHeader], ...]


@dataclass(frozen=True, kw_only=True)
class MakeReport(_Addressed):
    """Write the report of a run."""

    manifest: dict[str, Any]


Request = (
    NextClip
    | RedecodeClip
    | ProcessItem
    | FinishStream
    | LoadMessages
    | PersistMessages
    | MakeReport
)


# Replies ------------------------------------------------------------------------------------------


@dataclass(frozen=True, kw_only=True)
class Opened:
    """The stages are open."""

    snapshots: dict[str, int] = field(default_factory=dict[str, int])
    """Stateful stages: number of the restored snapshot, 0 for the initial state."""
    probe: Probe | None = None
    """Properties of the source, as reported by the decoder."""
    machine: str = ""
    """Identifier of the machine that the worker runs on."""
    pid: int = 0
    niceness: int = 0
    """Niceness with which the process of the worker was started."""


@dataclass(frozen=True, kw_only=True)
class OpenFailed:
    """A stage could not be opened."""

    stage: str | None
    """Name of that stage; None if the source could not be opened."""
    failure: Failure


@dataclass(frozen=True, kw_only=True)
class ClipDecoded:
    """The next clip; its frames are among the messages."""

    clip: ClipMetadata


@dataclass(frozen=True, kw_only=True)
class EndOfStream:
    """There is no next clip."""


@dataclass(frozen=True, kw_only=True)
class Processed:
    """A call returned; its results are among the messages."""

    snapshot_saved: bool = False
    """Whether a snapshot of the stage's state after this call is on disk."""
    growing: bool = False
    """Whether the results are a state of a growing place."""
    archived: bool = False
    """Whether later states may lack its views, see `Views.archived`."""
    index: tuple[int, ...] = ()
    """Source indices of the keyframes or views of that state; empty if the results hold none."""
    dropped_before: int = 0
    """See `Views.dropped_before`; 0 without views."""
    improving: bool = False
    """Whether the same state would give better results next time, see `Splats.improving`."""


@dataclass(frozen=True, kw_only=True)
class Finished:
    """`finish` returned."""

    files: tuple[str, ...] = ()
    """Names of the files with the stage's saved messages for `--resume`."""


@dataclass(frozen=True, kw_only=True)
class Persisted:
    """Messages were written."""

    files: tuple[str, ...]


@dataclass(frozen=True, kw_only=True)
class Failed:
    """The call raised an exception."""

    failure: Failure


Outcome = (
    Opened | OpenFailed | ClipDecoded | EndOfStream | Processed | Finished | Persisted | Failed
)


@dataclass(frozen=True, kw_only=True)
class ProducedMessage:
    """A message that a call returned, without its large arrays."""

    header: MessageHeader
    arrays: tuple[ForwardedArray | int, ...]
    """For each large array: its index among the new arrays, or the input array that it equals."""
    sizes: tuple[int, ...]
    """Size of each large array in bytes."""


@dataclass(frozen=True, kw_only=True)
class Reply:
    """The answer to a request; new arrays are sent separately."""

    outcome: Outcome
    messages: tuple[ProducedMessage, ...] = ()
    events: tuple[tuple[str, Event], ...] = ()
    """Stage name and event."""
    seconds: float = 0.0
    meters: dict[str, Meter] | None = None
    """Stage name to its complete meter, for stages of one stream; shared pools send None."""
    peak_memory_bytes: int = 0
