"""Deaths of workers: which task is to blame, what runs again, and where stateful stages continue.

- If a worker dies, all tasks it held become suspects. Each runs again alone on a worker. Only a
  death while alone counts against a task, and after `attempts` of these the clip is given up: no
  other clip is affected, and the reason is recorded in the run's errors.
- If a task exceeds its deadline, its worker is killed; the rest is as above.
- The worker of a stateful stage is replaced by one that continues from the last snapshot, or from
  the beginning of the stream, whose clips are then decoded again.
"""

from __future__ import annotations

import logging
from dataclasses import replace

from pipeline.config import SPLAT_PATIENCE_S
from pipeline.contract import Splats
from pipeline.scheduling.admission import Admission
from pipeline.scheduling.backend import WorkerLost
from pipeline.scheduling.pools import SLOW_START_S, Worker, WorkerPool
from pipeline.scheduling.stage_failures import StageFailures, withdraw
from pipeline.scheduling.streams import Stream
from pipeline.scheduling.tasks import StageState, Task
from pipeline.scheduling.worker_manager import WorkerManager
from pipeline.worker import Failure, Opened

__all__ = ["WorkerFailures"]

MOST_FAILED_STARTS = 5
"""Largest number of consecutive workers of a pool that may fail to start."""
STARTING_S = 300.0
"""Startup timeout of a worker, long enough to load weights."""
BACKOFF_S = 2.0
"""Time for which a pool starts no worker after running out of memory."""
GROWING_PAUSE_S = 30.0
"""The same for the growing place of a camera, after one of its states has ended too many."""
BESIDE = ("persist", "load", "report", "grow")
"""Tasks of a stream's own workers that do not belong to its row of work items."""
MEMORY_ATTEMPTS = 3
"""Number of extra attempts after running out of memory, which may not be the fault of the clip."""

log = logging.getLogger(__name__)


class WorkerFailures:
    """Recovers from the deaths of workers."""

    def __init__(
        self, workers: WorkerManager, admission: Admission, stage_failures: StageFailures
    ) -> None:
        self.count = 0
        """Number of workers that have died."""
        self._workers = workers
        self._admission = admission
        self._stage_failures = stage_failures
        self._reported_slow_start = False

    def died(self, event: WorkerLost) -> None:
        """Recover from the death of a worker."""
        worker, why = event.worker, event.reason
        pool, tasks = worker.pool, list(worker.tasks)
        began = worker.state == "ready"
        alone = worker.exclusive and not event.never_started
        self._workers.detach(worker)
        self._workers.touch_all(pool)
        self._workers.wake(pool)
        self.count += 1
        pool.failures += 1
        log.warning("a worker of %s died and is replaced: %s", pool.name, why)
        if event.out_of_memory:
            pool.backoff_until = self._workers.backend.now() + BACKOFF_S
            pool.memory_bound = max(1, len(pool.workers))
        if not began:
            pool.starts_failed += 1
            if pool.starts_failed >= MOST_FAILED_STARTS:
                self._cannot_start(pool, why)
            return
        if pool.stream is not None and pool.kind in ("stateful", "sink"):
            stream = self._workers.stream_of(pool.stream)
            self._stateful_died(stream, pool, tasks, event, alone=alone)
            return
        for place, task in enumerate(tasks):
            stream = self._workers.stream_of(task.stream)
            if stream.ended:
                continue
            if task.kind == "next_clip":
                stream.requested -= 1
                if place == 0 and not event.never_started:
                    self._decoder_died(stream, event)
                continue
            self._suspect(stream, pool, task, event, alone=alone)

    def _suspect(
        self, stream: Stream, pool: WorkerPool, task: Task, event: WorkerLost, *, alone: bool
    ) -> None:
        """Run a task of a lost worker again, alone, or give it up."""
        if self._is_poison(task, event, alone=alone):
            if task.kind == "grow" and task.stream.live:
                pool.backoff_until = self._workers.backend.now() + GROWING_PAUSE_S
            self._stage_failures.give_up_task(stream, task, _blame(task, event.reason))
        elif task.stage.stopped and task.kind == "process":
            stream.dataflow.completed(task, {})
        else:
            pool.suspects.append(task)

    def _is_poison(self, task: Task, event: WorkerLost, *, alone: bool) -> bool:
        """Count a death against a task; return whether these are too many."""
        task.out_of_memory += event.out_of_memory
        task.kills += alone and not event.out_of_memory
        deaths = max(task.kills, task.out_of_memory - MEMORY_ATTEMPTS)
        return deaths >= self._workers.limits.attempts

    def _decoder_died(self, stream: Stream, event: WorkerLost) -> None:
        """Handle a decoder that died while decoding the next clip."""
        source, place = stream.dataflow.source_stage, stream.dataflow.produced
        if source.stuck_at is None or source.stuck_at.place != place:
            source.stuck_at = Task(stream.dataflow.info, source, "next_clip", place=place)
        if self._is_poison(source.stuck_at, event, alone=True):
            failure = Failure(kind="WorkerDied", text=event.reason)
            self._stage_failures.source_failed(stream, failure)

    def _stateful_died(
        self,
        stream: Stream,
        pool: WorkerPool,
        tasks: list[Task],
        event: WorkerLost,
        *,
        alone: bool,
    ) -> None:
        """Rewind the stages of a lost worker to their snapshots."""
        if stream.ended:
            return
        places = [task.place for task in tasks if task.kind not in BESIDE]
        pool.exclusive_until = max([pool.exclusive_until, *places])
        ran = tasks[0] if tasks else None
        stages = self._send_back(stream, pool, tasks[1:])
        if ran is not None and ran.kind in BESIDE:
            self._suspect(stream, pool, ran, event, alone=alone)
        elif ran is not None:
            stage = ran.stage
            if stage.stuck_at is None or stage.stuck_at.place != ran.place:
                # Without its arguments, which would otherwise stay in the object store.
                stage.stuck_at = replace(ran, arguments={})
            if self._is_poison(stage.stuck_at, event, alone=alone):
                why = _blame(stage.stuck_at, event.reason)
                self._stage_failures.give_up_task(stream, ran, why)
        for stage in stages:
            stream.dataflow.advance(stage)

    def _send_back(
        self, stream: Stream, pool: WorkerPool, tasks: list[Task], also: StageState | None = None
    ) -> list[StageState]:
        """Rewind the stages of a stream's pool; other tasks of its worker are queued again."""
        dataflow = stream.dataflow
        mine = [s for s in dataflow.stages if stream.pools[s.index] is pool and s.runs]
        stages = [stage for stage in mine if not stage.finalized or stage is also]
        withdraw(self._admission, pool, stages)
        for task in tasks:
            if task.kind in BESIDE:
                self._workers.submit(stream, task)
        for stage in stages:
            dataflow.rewind(stage, stage.restart_place)
        return stages

    def restart(self, stream: Stream, stage: StageState) -> None:
        """Replace the worker of a stage with one that continues from the last snapshot."""
        pool = stream.pools[stage.index]
        if stage.finalized:
            # Its snapshots were removed when it ended.
            stage.restart_place = stage.snapshot = 0
        tasks: list[Task] = []
        for worker in list(pool.workers):
            tasks += worker.tasks
            self._workers.kill(worker)
        if pool.kind == "place":
            for task in tasks:
                self._workers.submit(stream, task)
            return
        for sent_back in self._send_back(stream, pool, tasks, also=stage):
            stream.dataflow.advance(sent_back)

    def opened(self, stream: Stream, pool: WorkerPool, opened: Opened) -> None:
        """Compare the snapshots that a stream's new worker restored with the requested ones."""
        for stage in stream.dataflow.stages:
            if stream.pools.get(stage.index) is not pool or stage.name not in opened.snapshots:
                continue
            restored = opened.snapshots[stage.name]
            if pool.kind == "place" and stage.snapshot and not restored:
                why = "its snapshot cannot be used, so it starts again from the current keyframes"
                log.warning("%s: %s", stage.name, why)
            if stage.kind == "stateful" and restored != stage.snapshot and not stage.finalized:
                # The snapshot was damaged or missing: the stage starts over.
                withdraw(self._admission, pool, [stage])
                stage.snapshot = restored
                stream.dataflow.rewind(stage, restored)
                stream.dataflow.advance(stage)

    def _cannot_start(self, pool: WorkerPool, why: str) -> None:
        failure = Failure(kind="WorkerDied", text=f"no worker of it comes up: {why}")
        for stream in self._workers.streams:
            for stage in stream.dataflow.stages:
                if not stream.ended and stream.pools.get(stage.index) is pool and stage.runs:
                    self._stage_failures.failed(stream, stage, None, failure)
        pool.starts_failed = 0
        for task in pool.withdraw(lambda task: task.kind != "next_clip"):
            stream = self._workers.stream_of(task.stream)
            if not stream.ended:
                self._stage_failures.give_up_task(stream, task, failure.text)

    def watch_deadlines(self) -> None:
        """Kill workers whose current task has exceeded its deadline, or is no longer needed."""
        now = self._workers.backend.now()
        for pool in list(self._workers.pools):
            for worker in list(pool.workers):
                if worker.state == "starting":
                    self._watch_start(worker, now - worker.started)
                    continue
                limit = pool.deadline_of(worker.tasks[0]) if worker.tasks else None
                if limit is not None and now - worker.since > limit:
                    self._workers.backend.kill(worker)
                    reason = f"{pool.name} gave no sign of life for {limit:g} s and was ended"
                    self.died(WorkerLost(worker=worker, reason=reason))
                elif _holds_up(worker):
                    worker.holds_up_since = min(worker.holds_up_since, now)
                    if now - worker.holds_up_since > SPLAT_PATIENCE_S:
                        self._abandon_state(worker)

    def _watch_start(self, worker: Worker, waited_s: float) -> None:
        """Report a worker that takes long to start, and end one that takes too long."""
        pool = worker.pool
        limit_s = STARTING_S + pool.waits_s
        if waited_s > limit_s and pool.ready:
            # The cluster has no room for an additional worker; the stage itself works.
            self._workers.kill(worker)
        elif waited_s > limit_s:
            self._workers.backend.kill(worker)
            self.died(WorkerLost(worker=worker, reason=f"it was not up after {limit_s:g} s"))
        elif waited_s > SLOW_START_S and pool.gpu_claim and not (pool.ready or pool.waits_for_gpu):
            pool.waits_for_gpu = True
            log.warning(
                "%s has not started after %g s: it waits for %g GPUs, or loads its weights; if "
                "`ray status` shows no free GPU, add one, or lower STEP.gpus in the other runs",
                pool.name,
                SLOW_START_S,
                pool.gpu_claim,
            )
        elif waited_s > SLOW_START_S and pool.kind == "place" and not pool.gpu_claim:
            self._report_slow_start(pool)

    def _report_slow_start(self, pool: WorkerPool) -> None:
        """Explain a slow start once: what the worker itself logs does not reach this process."""
        if not (pool.ready or self._reported_slow_start):
            self._reported_slow_start = True
            log.warning(
                "%s has not started after %g s: it compiles kernels, which `python -m "
                "stages._kernels` does ahead, or the cluster is busy or full; see `ray status`",
                pool.name,
                SLOW_START_S,
            )

    def _abandon_state(self, worker: Worker) -> None:
        """Replace a worker in the middle of a state of a growing place, without repeating it."""
        state, *later = worker.tasks
        stream = self._workers.stream_of(state.stream)
        self._workers.kill(worker)
        for task in later:
            self._workers.submit(stream, task)
        stream.dataflow.grown(state, {})
        self._workers.wake(worker.pool)


def _holds_up(worker: Worker) -> bool:
    """Return whether a worker trains the splats of a growing place while the finished one waits."""
    if not worker.tasks or worker.tasks[0].kind != "grow":
        return False
    stage = worker.tasks[0].stage
    tasks = [*worker.tasks, *(task for _, _, task in worker.pool.waiting)]
    finished = any(task.stage is stage and task.kind != "grow" for task in tasks)
    return finished and Splats in stage.planned.link.ports.makes


def _blame(task: Task, why: str) -> str:
    times = max(task.kills, task.out_of_memory)
    return f"it ended its worker {times} times, the last time so: {why}"
