"""Failures of tasks: exceptions, lost objects, and clips or stages that are given up.

Exceptions have the same consequences as in the local runner (`pipeline.worker.failure_policy`): if
a clip cannot be processed, only that clip is lost; if a stage fails as a whole, its stream loses
all results of the stage.
"""

from __future__ import annotations

import logging
from collections.abc import Callable

from pipeline.contract import Loss
from pipeline.contract.places import CUT_SHORT
from pipeline.errors import NAMED, OutputError, PartNotMade, Reel3dError
from pipeline.scheduling.admission import Admission
from pipeline.scheduling.backend import TaskResult
from pipeline.scheduling.pools import WorkerPool
from pipeline.scheduling.streams import Stream
from pipeline.scheduling.tasks import FINISH, StageState, Task
from pipeline.scheduling.worker_manager import WorkerManager
from pipeline.storage.plan import taint_archives
from pipeline.telemetry.meter import add_loss
from pipeline.worker import Failed, Failure, Verdict, judge_source, judge_stage

__all__ = ["StageFailures", "withdraw"]

MOST_LOSSES = 8
"""Number of times in a row that a task's arguments may be lost before the run stops trying."""
LOST = "a state of the place was lost in the object store"

log = logging.getLogger(__name__)


class StageFailures:
    """Decides the consequences of an exception, a lost object or a task that keeps failing."""

    def __init__(
        self,
        workers: WorkerManager,
        admission: Admission,
        end_stream: Callable[[Stream, Reel3dError], None],
    ) -> None:
        """Create the handler; `end_stream` stops a stream that cannot continue."""
        self._workers = workers
        self._admission = admission
        self._end_stream = end_stream

    def objects_lost(self, stream: Stream, task: Task) -> None:
        """Handle arguments that are no longer in the object store."""
        if task.kind == "grow":
            self._state_lost(stream, task)
            return
        item = task.item
        assert item is not None
        key = task.stage.index, task.kind
        item.losses[key] = item.losses.get(key, 0) + 1
        if item.losses[key] >= MOST_LOSSES:
            why = f"what it needs of {task.where} was lost {MOST_LOSSES} times"
            self.give_up_task(stream, task, why)
        elif task.kind == "persist":
            task.stage.persisting -= 1
            stream.dataflow.lost_before_persisted(task)
        else:
            stream.dataflow.lost(task)

    def _state_lost(self, stream: Stream, task: Task) -> None:
        """Skip a state of a growing place; it cannot be computed again."""
        log.warning("%s: %s; %s continues with the next one", task.where, LOST, task.stage.name)
        stream.dataflow.grown(task, None)

    def place_cut_short(self, stream: Stream, stage: StageState, failure: Loss | None) -> None:
        """Report that such a state, or one on which a stage failed, was the last of its place."""
        stage.planned.tainted = True
        if not stream.dataflow.info.live:
            taint_archives(one.planned for one in stream.dataflow.stages)
        why, detail = (LOST, "") if failure is None else (failure.why, failure.detail)
        stage.lost.append(Loss(what=CUT_SHORT, why=why, detail=detail))
        stream.hooks.on_reported(stage.name, stage.lost[-1])

    def failed(
        self, stream: Stream, stage: StageState, task: Task | None, failure: Failure
    ) -> None:
        """Handle an exception of a stage, raised on opening (`task` is None) or during a task."""
        if task is not None and task.kind == "grow" and failure.kind == PartNotMade.__name__:
            loss = Loss(what=stage.planned.makes_shown, why=failure.text)
            stream.hooks.on_not_yet(stage.name, loss)
            stream.dataflow.growing.not_made(task, loss)
            stream.dataflow.grown(task, {})
            return
        one_clip = task is not None and stage.kind == "clip" and task.kind == "process"
        verdict = judge_stage(failure, stage.name, one_clip=one_clip)
        if verdict.costs == "run":
            self._end_stream(stream, NAMED[failure.kind](verdict.why))
            return
        if task is not None and task.kind in ("redecode", "load", "persist", "report"):
            self._failed_beside(stream, task, failure)
            return
        stream.pools[stage.index].failures += 1
        if task is not None and task.kind == "grow":
            self._give_up_state(stream, task, verdict)
        elif task is not None and task.item is not None and task.item.recompute & stage.bit:
            why = f"it could not be made again: {failure.text}"
            self._give_up_clip(stream, task, why, failure.detail)
        elif stage.kind == "source":
            self.source_failed(stream, failure)
        elif task is not None and verdict.costs == "clip":
            self._give_up_clip(stream, task, verdict.why, verdict.detail)
        else:
            self._give_up_stage(stream, stage, verdict.state, verdict.why, verdict.detail)

    def _give_up_state(self, stream: Stream, task: Task, verdict: Verdict) -> None:
        """Start a stage again with a later state of the growing place, which holds this one."""
        planned, pool = task.stage.planned, stream.pools[task.stage.index]
        log.warning("%s: %s; it is tried again", planned.name, verdict.why)
        # What is reported about the later state replaces it.
        loss = Loss(what=planned.makes_shown, why=verdict.why, detail=verdict.detail)
        add_loss(planned.meter.losses, loss)
        for worker in list(pool.workers):
            if pool.kind == "place" and worker.state == "ready" and not worker.tasks:
                self._workers.stop(worker)
        stream.dataflow.growing.missed(task, loss)
        stream.dataflow.grown(task, {})

    def _failed_beside(self, stream: Stream, task: Task, failure: Failure) -> None:
        """Handle an exception of a task that is not a stage's own work."""
        stage, dataflow = task.stage, stream.dataflow
        if task.kind == "report":
            stream.hooks.on_report(TaskResult(outcome=Failed(failure=failure)))
        elif task.kind == "redecode":
            dataflow.decode.tainted = True
            self._give_up_clip(stream, task, f"it could not be decoded again: {failure.text}")
        elif task.kind == "load":
            self._end_stream(
                stream,
                OutputError(
                    f"what {stage.name} kept of {dataflow.source.shown} in an earlier run cannot "
                    f"be read ({failure.text}): remove .reel3d in the output folder and run again"
                ),
            )
        else:
            # This run still has the message, but a resumed run would have to compute it again.
            stage.persisting -= 1
            stage.planned.tainted = True
            log.warning("%s: not kept for --resume: %s", stage.name, failure.text)
            if task.item is not None:
                dataflow.persisted(task.item)

    def give_up_task(self, stream: Stream, task: Task, why: str) -> None:
        """Give up a task: either its clip is lost, or the stage ends for the stream."""
        again = task.item is not None and bool(task.item.recompute & task.stage.bit)
        whole = task.stage.kind == "whole_stream" and not again
        counts = task.stage.kind in ("clip", "whole_stream") and task.kind == "process"
        if counts and not again:
            task.stage.planned.meter.items += not task.stage.stopped
        if task.kind == "process" and not whole:
            self._give_up_clip(stream, task, why)
        else:
            self.failed(stream, task.stage, task, Failure(kind="WorkerDied", text=why))

    def _give_up_clip(self, stream: Stream, task: Task, why: str, detail: str = "") -> None:
        """Give up one clip of one stage."""
        stage, item = task.stage, task.item
        assert item is not None
        loss = Loss(what=f"clip {item.name}", why=why, detail=detail)
        again = bool(item.recompute & stage.bit)
        if not stage.stopped:
            stage.planned.tainted = True
            add_loss(stage.planned.meter.losses if stage.finalized else stage.lost, loss)
            stream.hooks.on_reported(stage.name, loss)
        if stage.kind == "stateful":
            stage.poison.add(task.place)
        if stage.kind in ("clip", "stateful") and item.number < FINISH and not again:
            stream.hooks.on_processed(stage, item, 0.0, loss)
        stream.dataflow.completed(task, {})

    def _give_up_stage(
        self, stream: Stream, stage: StageState, state: str, why: str, detail: str = ""
    ) -> None:
        if stage.stopped or stage.finalized:
            return
        planned = stage.planned
        planned.state = state
        planned.tainted = planned.tainted or state == "failed"
        stage.lost.append(Loss(what=planned.makes_shown, why=why, detail=detail))
        stream.hooks.on_reported(stage.name, stage.lost[-1])
        pool = stream.pools[stage.index]
        withdraw(self._admission, pool, [stage])
        pool.withdraw(lambda task: task.stage is stage and task.kind == "grow")
        stream.dataflow.give_up(stage)

    def source_failed(self, stream: Stream, failure: Failure) -> None:
        """Handle a decoder that cannot continue: the clips decoded so far are kept."""
        dataflow = stream.dataflow
        verdict = judge_source(failure, dataflow.source.shown, dataflow.produced)
        if isinstance(verdict, Reel3dError):
            self._end_stream(stream, verdict)
            return
        if dataflow.total is not None:
            return
        dataflow.source_stage.lost.append(verdict)
        dataflow.source_stage.planned.tainted = dataflow.decode.tainted = True
        # The number of clips is not recorded: a resumed run tries the decoder again.
        dataflow.end()


def withdraw(admission: Admission, pool: WorkerPool, stages: list[StageState]) -> None:
    """Withdraw the tasks of stages that wait for a worker, or for room."""

    def theirs(task: Task) -> bool:
        return task.stage in stages and task.kind in ("process", "finish")

    pool.withdraw(theirs)
    admission.withdraw(theirs)
