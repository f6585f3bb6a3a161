"""Data types of the scheduler: streams, work items, the state of a stage of a stream, and tasks.

A `WorkItem` is a clip, or the result of a stateful stage at the end of the stream, together with
all messages computed from it. A `Task` is one request to a worker. `StageState` is one stage of one
stream, and passes through these states:

    state       holds while                                         what may happen next
    ----------  --------------------------------------------------  -------------------------------
    standing    `not runs`: the plan took it from an earlier run    finalized at the beginning
    waiting     `runs` and not `opened`: no task yet                working; stopped; finished
    working     `opened`: tasks for work items are queued or run    finishing; stopped; restarted
                                                                    from a snapshot after a death
    finishing   `finishing`: its `finish` is queued or runs         finished; restarted
    stopped     `stopped`: failed or not made, takes no more items  finished
    finished    `finished`, or every item processed (clip stages)   finalized; restarted where its
                                                                    messages were lost
    finalized   `finalized`: its end is recorded in the ledger      processing again, for messages
                                                                    that were lost since
"""

from __future__ import annotations

from dataclasses import dataclass, field
from typing import Any, Literal

from pipeline.contract import Loss
from pipeline.storage import PlannedStage
from pipeline.worker import ClipMetadata, MessageRef

__all__ = [
    "FINISH",
    "Outputs",
    "StageKind",
    "StageState",
    "StreamInfo",
    "Task",
    "TaskKind",
    "WorkItem",
]

FINISH = 1 << 40
"""Work items made by `finish` are numbered from here, by the index of their stage in the chain."""

StageKind = Literal["source", "clip", "stateful", "whole_stream"]
"""`source`: decoder and sampler together. `clip`: any worker takes any clip. `stateful`: one worker
takes all items of a stream in order. `whole_stream`: stateless, but reads messages that are only
available at the end of a stream."""

TaskKind = Literal[
    "next_clip", "redecode", "process", "grow", "finish", "persist", "load", "report"
]
"""`grow`: process a state of a growing place, as `GrowingPlace` describes."""

Outputs = dict[type, MessageRef | None]
"""Results of a stage for a work item, by type; None for a message that was released or lost."""


@dataclass(frozen=True)
class StreamInfo:
    """Identity of a stream."""

    number: int
    """Unique within a scheduler."""
    name: str
    priority: int = 0
    """Priority; tasks of streams with a higher one go first."""
    live: bool = False
    """Whether the source is a camera: its clips cannot be decoded again."""


@dataclass(eq=False)
class WorkItem:
    """A clip or the end of a stream, with all messages computed from it."""

    number: int
    name: str
    done: int = 0
    """Bit mask of the stages that have processed or skipped it."""
    queued: int = 0
    """Bit mask of the stages with a task for it that is queued or runs."""
    recompute: int = 0
    """Bit mask of the stages that have processed it and must make their output again."""
    outputs: dict[int, Outputs] = field(default_factory=dict[int, Outputs])
    """Stage index to the stage's results."""
    metadata: ClipMetadata | None = None
    """Clips: metadata from which the frames can be decoded again."""
    losses: dict[tuple[int, TaskKind], int] = field(default_factory=dict[tuple[int, TaskKind], int])
    """Stage index and kind of task to how many times in a row its arguments were lost."""


@dataclass(eq=False)
class StageState:
    """One stage of one stream; fields marked [stateful] concern stages with memory only."""

    index: int
    planned: PlannedStage
    kind: StageKind
    feeders: int = 0
    """Bit mask of the stages whose outputs it reads."""
    consumers: list[StageState] = field(default_factory=list["StageState"])
    """Stages that read its outputs."""
    ancestors: int = 0
    """Bit mask of the feeders and their feeders."""
    stopped: bool = False
    """Whether it failed or was not made: it takes no more items."""
    opened: bool = False
    """Whether it has received a task."""
    processed: int = 0
    """Number of items that it has processed or skipped."""
    sent: int = 0
    """[stateful] Place of the next item to take."""
    restart_place: int = 0
    """[stateful] Place from which a new worker can continue."""
    snapshot: int = 0
    """Number of the snapshot from which a new worker continues; 0 for the initial state. [stateful]
    That of the state at `restart_place`, and smaller where it skipped the items between."""
    skipped: set[int] = field(default_factory=set[int])
    """[stateful] Places from `restart_place` on that it skipped."""
    poison: set[int] = field(default_factory=set[int])
    """[stateful] Places that are given up because they crash its worker."""
    forgetful: bool = False
    """[stateful] Whether it does not support snapshots."""
    measured: bool = False
    """[whole_stream] Whether its meter is final. A worker that is started later to make a lost
    message again has that of its snapshot."""
    out: int = 0
    """[stateful] Number of tasks that are queued or run."""
    next_sequence: int = 0
    """[stateful] Sequence number of the next task for its worker."""
    finishing: bool = False
    """[stateful] Whether a `finish` task is queued or runs."""
    finished: bool = False
    """[stateful] Whether `finish` returned, or is not needed."""
    persisting: int = 0
    """Number of messages that are being written for `--resume`."""
    finalized: bool = False
    """Whether its end is recorded in the ledger."""
    persisted: list[str] = field(default_factory=list[str])
    """Files of the messages that were written for `--resume`."""
    lost: list[Loss] = field(default_factory=list[Loss])
    """Parts of its work that the runner gave up."""
    stuck_at: Task | None = None
    """Task at which its worker died last, with the number of deaths."""

    @property
    def bit(self) -> int:
        """Bit of this stage in the masks of a work item."""
        return 1 << self.index

    @property
    def runs(self) -> bool:
        """Whether it works in this run; else its results are those of an earlier one."""
        return self.planned.action == "run"

    @property
    def waits_for_clips(self) -> bool:
        """Whether it will take clips as they come."""
        takes = self.kind in ("clip", "stateful") and self.runs and not self.stopped
        return takes and not self.planned.link.part

    @property
    def name(self) -> str:
        """Step and model, such as `flow/dis`."""
        return self.planned.name


@dataclass(eq=False)
class Task:
    """One request to a worker."""

    stream: StreamInfo
    stage: StageState
    kind: TaskKind
    item: WorkItem | None = None
    arguments: dict[str, MessageRef] = field(default_factory=dict[str, MessageRef])
    """Parameter name to message."""
    place: int = 0
    """Position of the item in the stream's row of items."""
    sequence: int = 0
    """Stateful stages: number of earlier tasks of its worker; a gap reveals a lost task."""
    kills: int = 0
    """Number of workers that died of it while it ran alone."""
    out_of_memory: int = 0
    """Number of workers that ran out of memory with it."""
    manifest: dict[str, Any] = field(default_factory=dict[str, Any], repr=False)
    """Tasks of kind `report`: content of the manifest."""
    safe: int = 0
    """Clip up to which all work is on disk, when the task was sent."""
    delay_s: float = 0.0
    """Delay of the stream's growing place when the task was sent."""
    serial: int = 0
    """Position in the order of submission."""

    @property
    def batchable(self) -> bool:
        """Whether it may be sent with other tasks, with which it fails if an object is lost.

        After such a failure it is sent alone, so that only its own losses count against it.
        """
        if self.item is None:
            return self.kind == "next_clip"
        return (self.stage.index, self.kind) not in self.item.losses

    @property
    def where(self) -> str:
        """Name of the clip or part of the stream, for messages."""
        return self.item.name if self.item is not None else self.stream.name
