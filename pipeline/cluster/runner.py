"""The cluster runner: runs the chain as Ray actors, on this machine or on several.

Stateless stages are pools shared by all streams; the decoder, stateful stages and exporters have
one worker per stream. This process only passes references and never reads pixels. Stages that need
the run folder (stateful stages, exporters) run where that folder is.
"""

from __future__ import annotations

import threading
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING

from pipeline.cluster.connection import Cluster, joined
from pipeline.cluster.deferred_signals import DeferredSignals
from pipeline.cluster.fair_share import FairShare
from pipeline.cluster.prometheus import Metrics
from pipeline.cluster.status import StatusReporter
from pipeline.cluster.stream_run import Outcome, StreamRun
from pipeline.config import RunConfig
from pipeline.contract import Event, Source
from pipeline.errors import SourceError, UsageError
from pipeline.lifecycle import PreparedRun, check_devices, prepare
from pipeline.running_time import running_s
from pipeline.scheduling import Limits, Scheduler, Worker, WorkerPool
from pipeline.telemetry import ProgressListener, RunListener, bind
from pipeline.worker_process import end_unused

if TYPE_CHECKING:
    from pipeline.telemetry import RunStatus

__all__ = ["ClusterRunner", "run_all"]

STEP_S = 0.25
STATUS_EVERY_S = 0.5
IDLE_ACTORS_A_CORE = 2
"""Actors per core that are kept for the next run in the same cluster; decoders and exporters do not
use a full core."""


class ClusterRunner:
    """Runs several sources that share the same workers."""

    def __init__(
        self, *, address: str | None, share: float = 1.0, priority: int = 0, resume: bool = False
    ) -> None:
        """See `cluster.connection.joined` and `pipeline.lifecycle.prepare` for the arguments."""
        self.end_cameras = threading.Event()
        """Set this event to end cameras and start their reconstruction."""
        self._address = address
        self._share = share
        self._priority = priority
        self._resume = resume

    def run(
        self, wanted: list[tuple[Source, RunConfig, Path]], listener: RunListener
    ) -> list[Outcome]:
        """Run every source into its folder; return the outcome of each, in the same order.

        Raises:
            UsageError: An output folder cannot be used, or there is no cluster.
        """
        if self._address is None:
            for _, config, _ in wanted:
                check_devices(config)
        # The decoders are actors here.
        end_unused()
        outcomes: list[Outcome | None] = [None] * len(wanted)
        prepared: dict[int, PreparedRun] = {}
        try:
            for place, (source, config, out) in enumerate(wanted):
                try:
                    run = prepare(source, config, out, resume=self._resume)
                except SourceError as error:
                    outcomes[place] = error
                    continue
                prepared[place] = run
                outcomes[place] = run.done
            todo = [place for place, run in prepared.items() if run.done is None]
            if todo:
                runs = [prepared[place] for place in todo]
                listeners = [listener.for_stream(run.source.name) for run in runs]
                cores = runs[0].config.run.threads
                with self._joined(runs, cores) as cluster:
                    ends = run_all(
                        runs,
                        listeners,
                        cluster,
                        priority=self._priority,
                        share=self._share,
                        on_status=listener.update,
                        end_cameras=self.end_cameras,
                    )
                outcomes = [*outcomes]
                for place, end in zip(todo, ends, strict=True):
                    outcomes[place] = end
        finally:
            for run in prepared.values():
                run.folder.close()
        return [outcome for outcome in outcomes if outcome is not None]

    @contextmanager
    def _joined(self, runs: list[PreparedRun], cores: int | None) -> Generator[Cluster]:
        """Connect to the cluster; without one, leave no folder in the way of the next attempt."""
        with ExitStack() as stack:
            try:
                cluster = stack.enter_context(joined(self._address, share=self._share, cores=cores))
            except UsageError:
                for run in runs:
                    run.folder.remove_if_fresh()
                raise
            yield cluster


def run_all(
    runs: list[PreparedRun],
    listeners: Sequence[ProgressListener],
    cluster: Cluster,
    *,
    priority: int = 0,
    share: float = 1.0,
    on_status: Callable[[RunStatus], None] | None = None,
    end_cameras: threading.Event | None = None,
) -> list[Outcome]:
    """Run several sources over shared pools; return the outcome of each.

    Args:
        runs: Prepared runs with work to do; they are released on return.
        listeners: Listener of each run.
        cluster: The Ray cluster that this process is connected to.
        priority: Priority of these sources among all on the cluster.
        share: Largest share of the cluster that they may use.
        on_status: Called about twice a second.
        end_cameras: Set this event to end cameras and start their reconstruction.

    Raises:
        UsageError: A stage can run on none of the machines.
        WorkerDied: Ray itself has failed.
    """
    from pipeline.cluster.ray_backend import RayBackend

    options = runs[0].config.run
    backend = RayBackend(seed=options.seed, cluster=cluster)
    bind(job=cluster.job)
    quota = FairShare(cluster.job, priority=priority, share=share)
    cores, gpus = cluster.divided(quota.renew())
    limits = Limits(
        cores=cores,
        gpus=gpus,
        budget_bytes=options.budget_mb * 10**6 if options.budget_mb else cluster.budget_bytes,
        attempts=options.attempts,
        backlog=options.prefetch,
    )
    scheduler = Scheduler(backend, limits)
    shared: dict[str, WorkerPool] = {}
    reporter, metrics = StatusReporter(scheduler, cluster), Metrics()
    streams = [
        StreamRun(run, listener, scheduler, priority, reporter)
        for run, listener in zip(runs, listeners, strict=True)
    ]
    cameras = sum(run.config.live for run in runs)
    concurrent = cameras + min(len(runs) - cameras, limits.files)
    share_gpus = partial(cluster.share_gpus, streams=concurrent, gpus=gpus)
    try:
        cluster.look_around([stream.location for stream in streams])
        for stream in streams:
            backend.set_location(stream.dataflow.info, stream.location)
            stream.begin(shared, share_gpus, alone=len(runs) == 1)
        spoke = 0.0
        with DeferredSignals() as signals:
            while scheduler.busy:
                signals.deliver()
                cluster.liveness.check()
                scheduler.step(STEP_S)
                now = running_s()
                if now - spoke >= STATUS_EVERY_S:
                    spoke = now
                    scheduler.divide(*cluster.divided(quota.renew()))
                    _forward_progress(backend.progress(_long(scheduler, now)), streams)
                    status = reporter.snapshot()
                    metrics.publish(status)
                    if on_status is not None:
                        on_status(status)
                if end_cameras is not None and end_cameras.is_set():
                    for stream in streams:
                        stream.end_camera()
        return [stream.outcome for stream in streams]
    except BaseException:
        # The saved state of the stages is kept for `--resume`.
        scheduler.close(at_once=True)
        raise
    finally:
        scheduler.close()
        backend.close(IDLE_ACTORS_A_CORE * round(cluster.all_cores))
        quota.leave()
        for stream in streams:
            stream.leave()


def _long(scheduler: Scheduler, now: float) -> list[Worker]:
    return [
        worker
        for pool in scheduler.pools
        for worker in pool.workers
        if (worker.tasks and now - worker.since > 1.0)
        or (pool.is_camera and worker.state == "starting")
    ]


def _forward_progress(reports: list[tuple[Worker, str, Event]], streams: list[StreamRun]) -> None:
    by_number = {stream.dataflow.info.number: stream for stream in streams}
    for worker, stage, event in reports:
        if stream := worker.tasks[0].stream if worker.tasks else worker.pool.stream:
            by_number[stream.number].on_reported(stage, event)
