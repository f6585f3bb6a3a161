"""Decides whether an exception costs the run, a stage or one clip; used by both runners."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Literal

from pipeline.contract import Loss
from pipeline.errors import (
    NAMED,
    OutputError,
    PartNotMade,
    Reel3dError,
    SourceError,
    StoppedEarly,
    WorkerDied,
)
from pipeline.storage import STATE
from pipeline.worker.protocol import Failure

__all__ = ["Verdict", "judge_source", "judge_stage", "no_frames", "one_line"]


@dataclass(frozen=True, kw_only=True)
class Verdict:
    """Consequences of a stage's exception."""

    costs: Literal["run", "stage", "clip"]
    """Extent of the failure. `run`: nothing more can be written. `stage`: the stage produces
    nothing more for this stream. `clip`: the stage produces nothing for this clip."""
    state: Literal["failed", "not made"]
    """State of the stage, as the ledger records it."""
    why: str
    """Reason for the user, one line."""
    detail: str = ""
    """Traceback, for bugs."""

    @property
    def taints(self) -> bool:
        """Whether a resumed run must try again."""
        return self.state == "failed"


def judge_stage(failure: Failure, stage: str, *, one_clip: bool) -> Verdict:
    """Return the consequences of a stage's exception.

    Args:
        failure: The exception.
        stage: Name of the stage.
        one_clip: Whether a stateless stage raised it on a single clip.
    """
    known = NAMED.get(failure.kind)
    if known is None:
        bug = f"a bug in {stage}: {one_line(failure)}; errors.jsonl holds the traceback"
        why = failure.limit or bug
        if failure.kind == "FileNotFoundError" and f"{STATE}/scratch/" in failure.text:
            why = "its working files are gone; do not delete or move a run folder that is in use"
        costs = "clip" if one_clip else "stage"
        return Verdict(costs=costs, state="failed", why=why, detail=failure.detail)
    if issubclass(known, OutputError):
        return Verdict(costs="run", state="failed", why=failure.text)
    state = "not made" if issubclass(known, PartNotMade) else "failed"
    return Verdict(costs="stage", state=state, why=failure.text)


def judge_source(failure: Failure, shown: str, clips: int) -> Reel3dError | Loss:
    """Return what an exception of decoder or sampler costs: the run, or the rest of the video.

    Args:
        failure: The exception.
        shown: Name of the source, for the user.
        clips: Number of clips decoded before.
    """
    known = NAMED.get(failure.kind)
    text = failure.text if known else failure.limit or one_line(failure)
    if known is not None and issubclass(known, OutputError):
        return known(failure.text)
    if known is not None and not clips and not issubclass(known, WorkerDied):
        return known(failure.text)
    if not clips:
        return SourceError(f"{shown} cannot be decoded: {text}")
    return Loss(what="the rest of the video", why=f"the decoder failed there: {text}")


def no_frames(shown: str, *, live: bool) -> SourceError:
    """Return the error for a source without a single clip."""
    if live:
        return StoppedEarly(f"{shown} was stopped before its first frames were processed")
    return SourceError(f"{shown} holds no frame that can be decoded")


def one_line(failure: Failure) -> str:
    """Return the type and message of an exception on one line."""
    return f"{failure.kind}: {' '.join(failure.text.split())}"
