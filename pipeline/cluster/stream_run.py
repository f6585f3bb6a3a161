"""The run of one stream on the cluster: scheduler hooks, journal and completion."""

from __future__ import annotations

import logging
import shutil
from collections.abc import Callable, Collection
from contextlib import ExitStack
from functools import wraps
from typing import Any, Concatenate, ParamSpec

from pipeline.atomic import disk_errors
from pipeline.cluster.status import StatusReporter
from pipeline.contract import Event, Loss, Probe, Progress
from pipeline.errors import OutputError, Reel3dError
from pipeline.lifecycle import (
    PreparedRun,
    RunResult,
    build_manifest,
    finalize,
    live_tables,
    release,
)
from pipeline.scheduling import (
    Scheduler,
    StageState,
    StreamHooks,
    TaskResult,
    WorkerPool,
    WorkItem,
    assign_pools,
    fast_forward,
    report_task,
)
from pipeline.storage import ClipRecord, Journal, PlannedStage, Snapshots
from pipeline.telemetry import (
    LiveWarnings,
    Meter,
    ProgressListener,
    meter_from_dict,
    peak_memory_bytes,
)
from pipeline.worker import Opened, mark_location

__all__ = ["Outcome", "StreamRun"]

log = logging.getLogger(__name__)

Outcome = RunResult | Reel3dError

RAY_NICENESS = 15
"""Default of Ray's `worker_niceness`."""

P = ParamSpec("P")


def _writes(
    hook: Callable[Concatenate[StreamRun, P], None],
) -> Callable[Concatenate[StreamRun, P], None]:
    """Mark a hook that writes to the run folder: if it cannot, only its own stream ends."""

    @wraps(hook)
    def guarded(run: StreamRun, /, *args: P.args, **kwargs: P.kwargs) -> None:
        if run.unwritable:
            return
        try:
            with disk_errors(run.prepared.folder.path):
                try:
                    hook(run, *args, **kwargs)
                except OSError:
                    run.prepared.folder.check_in_place()
                    raise
        except OutputError as error:
            run.give_up(error)

    return guarded


class StreamRun(StreamHooks):
    """One source's run."""

    def __init__(
        self,
        prepared: PreparedRun,
        listener: ProgressListener,
        scheduler: Scheduler,
        priority: int,
        reporter: StatusReporter,
    ) -> None:
        self.prepared = prepared
        self.listener = listener
        self._warnings = LiveWarnings(listener, live=prepared.config.live)
        self.location = mark_location(prepared.folder, prepared.source)
        self._scheduler = scheduler
        self._reporter = reporter
        self._probe: Probe | None = None
        self._peak_bytes = 0
        self._warned_of_niceness = False
        self._ended: Outcome | None = None
        self.unwritable = False
        """Whether writing to the run folder has failed; nothing is recorded after that."""
        self._began: set[str] = set()
        self._manifest: dict[str, Any] = {}
        self._tables = ExitStack()
        """Renews the tables of a camera's run."""
        self.dataflow = scheduler.new_dataflow(
            prepared.planned_stages,
            prepared.source,
            live=prepared.config.live,
            priority=priority,
        )
        state = prepared.folder.scratch("").parent
        self._snapshots = state / "snapshots"
        self._journal = Journal(state / "journal.jsonl", prepared.planned_stages[1].key)

    @property
    def outcome(self) -> Outcome:
        """Outcome of the run."""
        assert self._ended is not None
        return self._ended

    @property
    def _live(self) -> bool:
        """Whether the source is a camera; it keeps no journal, since it cannot be decoded again."""
        return self.dataflow.info.live

    def begin(
        self,
        shared: dict[str, WorkerPool],
        share_gpus: Callable[[Collection[WorkerPool]], None],
        *,
        alone: bool,
    ) -> None:
        """Assign pools, fast-forward to the last state of an interrupted run, and start the stream.

        Args:
            shared: Pools of earlier streams; missing ones are added.
            share_gpus: Called with the pools before any of their workers starts.
            alone: Whether this is the only stream of the run.
        """
        self._fast_forward()
        prepared = self.prepared
        if self._live:
            self._tables.enter_context(live_tables(prepared, self._pending_losses))
        pools, sink_pool = assign_pools(
            self.dataflow,
            prepared.planned_stages,
            prepared.chain.report,
            prepared.config.run,
            shared,
            alone=alone,
        )
        share_gpus(pools.values())
        self._scheduler.add(self.dataflow, self, pools, sink_pool)

    def end_camera(self) -> None:
        """End a camera; the reconstruction follows."""
        if self._live:
            self._scheduler.end_source(self.dataflow)

    def give_up(self, error: OutputError) -> None:
        """End the stream, since its run folder cannot be written."""
        self.unwritable = True
        self._scheduler.fail_stream(self.dataflow, error)

    def leave(self) -> None:
        """Release the run folder."""
        self._tables.close()
        self._journal.close()
        release(self.prepared, self._ended if isinstance(self._ended, Reel3dError) else None)

    # Hooks ------------------------------------------------------------------------------------

    @_writes
    def on_opened(self, opened: Opened) -> None:
        """Record the probe, and warn of workers whose priority is too low for a camera."""
        if self._live and opened.niceness >= RAY_NICENESS and not self._warned_of_niceness:
            self._warned_of_niceness = True
            log.warning(
                "%s: its workers have a niceness of %d, so events and the place may lag; set "
                "RAY_worker_niceness=0 before `ray start` on each machine",
                self.prepared.source.name,
                opened.niceness,
            )
        if opened.probe is None:
            return
        if self._probe is None:
            # A run resumed after its last clip does not open the source again.
            folder = self.prepared.folder
            folder.write_facts({**folder.facts(), "probe": opened.probe.as_dict()})
            self._probe = opened.probe
        self._begin_stage(self.prepared.planned_stages[0])

    @_writes
    def on_clip(self, item: WorkItem, result: TaskResult) -> None:
        """Record a new clip."""
        assert item.metadata is not None
        self.prepared.folder.check_in_place()
        if not self._live:
            self._journal.clip(item.number, item.metadata.values)
        total_s = self._probe.duration_s if self._probe else None
        position_s = item.metadata.end_s
        self._reporter.positions[self.dataflow.source.name] = (position_s, total_s)
        self.listener.on_position(position_s, total_s)
        self._peak_bytes = max(self._peak_bytes, result.peak_memory_bytes)

    @_writes
    def on_processed(
        self, stage: StageState, item: WorkItem, seconds: float, loss: Loss | None
    ) -> None:
        """Record that a stateless stage has processed a clip."""
        if not self._live:
            record = ClipRecord(stage.name, stage.planned.key, item.number, seconds, loss)
            self._journal.processed(record)

    def on_timed(self, stage: StageState, item: WorkItem, took_s: float) -> None:
        """Name a stage that is slower than the camera."""
        if item.metadata is not None:
            self._warnings.timed(stage.name, took_s, item.metadata.duration_s)

    @_writes
    def on_skipped(self, stage: StageState, item: WorkItem) -> None:
        """Record that a stage skips a clip."""
        if not self._live:
            self._journal.skipped(stage.planned.key, item.number)

    @_writes
    def on_total(self, count: int) -> None:
        """Record the number of clips."""
        self._warnings.end()
        if not self._live:
            self._journal.total(count)

    def on_sent(self, stage: StageState) -> None:
        """Report the start of a stage."""
        self._begin_stage(stage.planned)

    def on_task_done(self, result: TaskResult) -> None:
        """Record the memory use of a task."""
        self._peak_bytes = max(self._peak_bytes, result.peak_memory_bytes)

    def on_event(self, stage: str, event: Event) -> None:
        """Count an event of a shared stage; stages of a single stream send complete meters."""
        for state in self.dataflow.stages:
            if state.name == stage and state.kind in ("clip", "whole_stream"):
                state.planned.meter.take(event)

    def on_reported(self, stage: str, event: Event) -> None:
        """Show progress, and what goes wrong with a camera."""
        if isinstance(event, Progress):
            self.listener.on_progress(stage, event.done, event.total, event.note)
        self._warnings.take(stage, event)

    def on_not_yet(self, stage: str, loss: Loss) -> None:
        """Show why the place of a camera lacks something."""
        self._warnings.not_yet(stage, loss)

    def _pending_losses(self) -> list[tuple[str, Loss]]:
        running = (stage for stage in self.dataflow.stages if not stage.finalized)
        return [(stage.name, loss) for stage in running for loss in list(stage.lost)]

    @_writes
    def on_finalized(self, stage: StageState) -> None:
        """Record the end of a stage."""
        source = stage.kind == "source"
        ended = [self.dataflow.decode, stage.planned] if source else [stage.planned]
        for planned in ended:
            if stage.opened and not stage.stopped:
                planned.state = "made"
            planned.meter.losses += stage.lost if planned is ended[0] else []
            planned.finalize(self.prepared.folder, stage.persisted)
            self.listener.on_stage_end(planned.name, planned.state, planned.meter)
        if not source:
            # A run that is resumed after decoding needs the meters of decoder and sampler.
            self._store(stage).clear()

    def on_end(self, error: Reel3dError | None) -> None:
        """Start the report, or record why the run cannot be completed."""
        self._tables.close()
        if error is None:
            self._begin_report()
            return
        self._ended = error
        if self._live and self._scheduler.busy:
            # The outcomes are returned when the other cameras end, which may take days.
            log.error("%s has stopped; the others continue: %s", self.prepared.source.name, error)

    @_writes
    def _begin_report(self) -> None:
        peak = peak_memory_bytes() + self._peak_bytes
        self._manifest = build_manifest(self.prepared, self._probe, peak)
        link = self.prepared.chain.report
        if link is None:
            self._finish(None)
            return
        task = report_task(self.dataflow.info, PlannedStage(link, ""), self._manifest)
        self._scheduler.submit(task)

    @_writes
    def on_report(self, result: TaskResult) -> None:
        """Complete the run."""
        assert self.prepared.chain.report is not None
        meter = (result.meters or {}).get(self.prepared.chain.report.name, Meter())
        if result.failure is not None:
            meter.losses.append(Loss(what="report", why=result.failure.text))
        self._finish(meter)

    def _finish(self, report: Meter | None) -> None:
        self._ended = finalize(self.prepared, self._manifest, report, self.listener)
        self._journal.remove()
        shutil.rmtree(self._snapshots, ignore_errors=True)
        self._scheduler.finish_stream(self.dataflow)

    # ------------------------------------------------------------------------------------------

    def _begin_stage(self, planned: PlannedStage) -> None:
        if planned.name not in self._began:
            self._began.add(planned.name)
            self.listener.on_stage_start(planned.name)

    def _store(self, stage: StageState) -> Snapshots:
        return Snapshots(self._snapshots / stage.name.replace("/", ".") / stage.planned.key[:16])

    def _fast_forward(self) -> None:
        """Find the last clip that every stage has processed, and continue after it."""
        dataflow = self.dataflow
        state = self._journal.read()
        clips = fast_forward(dataflow, state, lambda stage: self._store(stage).numbers)
        self._journal.begin(state, clips)
        if clips and state.total == clips and self._restore_source(clips):
            dataflow.total = clips
        if clips:
            log.info("%s: continues after %d clips", dataflow.source.name, clips)

    def _restore_source(self, clips: int) -> bool:
        """Restore the meters of decoder and sampler; without them both run again."""
        source = self.prepared.planned_stages[:2]
        try:
            _, saved = self._store(self.dataflow.source_stage).load(clips)
            meters = [meter_from_dict(saved[planned.name]) for planned in source]
        except (ValueError, KeyError, TypeError):
            return False
        for planned, meter in zip(source, meters, strict=True):
            planned.meter = meter
        return True
