"""Decisions of a stream's dataflow, which the scheduler executes in order."""

from __future__ import annotations

from dataclasses import dataclass

from pipeline.contract import Loss
from pipeline.scheduling.tasks import StageState, StreamInfo, Task, WorkItem
from pipeline.worker import MessageRef

__all__ = ["Decision", "PlaceCutShort", "Ready", "Release", "Restart", "Skipped"]


@dataclass(frozen=True)
class Ready:
    """A task may be sent."""

    task: Task


@dataclass(frozen=True)
class Release:
    """No stage of the stream needs a message any more."""

    message: MessageRef


@dataclass(frozen=True)
class Restart:
    """A stage with a state needs a new worker, which continues from its last snapshot."""

    stream: StreamInfo
    stage: StageState


@dataclass(frozen=True)
class Skipped:
    """A stage skips a clip."""

    stream: StreamInfo
    stage: StageState
    item: WorkItem


@dataclass(frozen=True)
class PlaceCutShort:
    """A stage has missed a state of a growing place that no later one continues."""

    stream: StreamInfo
    stage: StageState
    failure: Loss | None = None
    """How the stage failed on it; None if it was lost."""


Decision = Ready | Release | Restart | Skipped | PlaceCutShort
