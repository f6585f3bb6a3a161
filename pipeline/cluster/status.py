"""Converts the scheduler's pools and streams to a `RunStatus`."""

from __future__ import annotations

from pipeline.cluster.connection import Cluster
from pipeline.running_time import running_s
from pipeline.scheduling import Dataflow, Scheduler, WorkerPool
from pipeline.telemetry import RunStatus, StageStatus, StreamStatus

__all__ = ["StatusReporter"]


class StatusReporter:
    """Computes rates and shares since the previous snapshot from the scheduler's state."""

    def __init__(self, scheduler: Scheduler, cluster: Cluster) -> None:
        """Report on this scheduler's pools and streams."""
        self._scheduler = scheduler
        self._cluster = cluster
        self._looked = running_s()
        self._before: dict[str, tuple[int, float]] = {}
        """Stage to its tasks and busy seconds at the last snapshot."""
        self._units: dict[str, str] = {}
        self._known: dict[WorkerPool, tuple[int, int]] = {}
        """Pool to its tasks and failures at the last snapshot."""
        self._ended: dict[str, tuple[int, int]] = {}
        """Stage, in the chain's order, to the tasks and failures in pools of streams that ended."""
        self.positions: dict[str, tuple[float, float | None]] = {}
        """Stream to the position in its source that clips have reached, and its duration, s."""

    def snapshot(self) -> RunStatus:
        """Return the status of the run."""
        now = running_s()
        interval_s = max(now - self._looked, 1e-3)
        self._looked = now
        scheduler = self._scheduler
        by_name = self._by_name(scheduler.pools)
        stages = tuple(self._stage(name, pools, now, interval_s) for name, pools in by_name.items())
        streams = tuple(self._stream(dataflow, state) for dataflow, state in scheduler.states())
        return RunStatus(
            stages=stages,
            streams=streams,
            bytes_used=scheduler.budget.used_bytes,
            bytes_budget=scheduler.limits.budget_bytes,
            nodes=self._cluster.nodes,
            cpus=self._cluster.all_cores,
            gpus=self._cluster.all_gpus,
        )

    def _by_name(self, pools: list[WorkerPool]) -> dict[str, list[WorkerPool]]:
        """Group the pools by stage; those of streams that have ended still count."""
        for pool in self._known.keys() - set(pools):
            tasks, failures = self._known.pop(pool)
            before = self._ended[pool.name]
            self._ended[pool.name] = before[0] + tasks, before[1] + failures
        for pool in pools:
            self._known[pool] = pool.tasks_done, pool.failures
            self._units[pool.name] = (
                "streams" if pool.whole else "updates" if pool.kind == "place" else "clips"
            )
            self._ended.setdefault(pool.name, (0, 0))
        return {name: [pool for pool in pools if pool.name == name] for name in self._ended}

    def _stage(
        self, name: str, pools: list[WorkerPool], now: float, interval_s: float
    ) -> StageStatus:
        workers = [worker for pool in pools for worker in pool.workers]
        running = sum(now - worker.since for worker in workers if worker.tasks)
        busy_s = running + sum(pool.busy_s for pool in pools) + sum(w.busy_s for w in workers)
        ended = self._ended[name]
        tasks = ended[0] + sum(pool.tasks_done for pool in pools)
        calls_before, busy_before = self._before.get(name, (0, 0.0))
        self._before[name] = (tasks, busy_s)
        busy = (busy_s - busy_before) / (interval_s * max(len(workers), 1))
        held = sum(
            packed.nbytes
            for worker in workers
            for task in worker.tasks
            for packed in task.arguments.values()
        )
        seconds = tuple(second for pool in pools for second in pool.recent)
        for pool in pools:
            pool.recent.clear()
        return StageStatus(
            name=name,
            workers=len(workers),
            busy=min(max(busy, 0.0), 1.0),
            done=tasks,
            backlog=sum(pool.backlog for pool in pools),
            rate_per_s=max(tasks - calls_before, 0) / interval_s,
            bytes_in_flight=held,
            failures=ended[1] + sum(pool.failures for pool in pools),
            seconds=seconds,
            unit=self._units[name],
        )

    def _stream(self, dataflow: Dataflow, state: str) -> StreamStatus:
        reached_s, total_s = self.positions.get(dataflow.source.name, (0.0, None))
        figures = dataflow.decode.meter.metrics
        return StreamStatus(
            name=dataflow.source.name,
            reached_s=reached_s,
            total_s=total_s,
            state=state,
            live=dataflow.info.live,
            reading=dataflow.total is None,
            dropped=figures.get("dropped_share", 0.0),
            dropped_frames=int(figures.get("dropped_frames", 0)),
            clips={
                node.name: node.processed
                for node in dataflow.stages
                if node.kind in ("source", "clip")
            },
        )
