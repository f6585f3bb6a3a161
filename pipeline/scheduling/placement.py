"""Which pool serves which stage: pools of one stream, and pools that all streams share.

Stateless stages are shared; the decoder with its sampler, each stream-scoped stage, and all
exporters together have one worker per stream. So have the sections that reconstruct a growing
place, since they keep what they computed for it. Used by the Ray runner and the simulator.
"""

from __future__ import annotations

import json
from dataclasses import replace

from pipeline.chain import EXPORT, Link, sections
from pipeline.config import HEAD_DEADLINE_S, RunOptions
from pipeline.contract import Resources
from pipeline.scheduling.dataflow import Dataflow, StageState
from pipeline.scheduling.growing_place import grows
from pipeline.scheduling.pools import WorkerPool
from pipeline.storage import PlannedStage
from pipeline.worker import StageSpec, slots

__all__ = ["WHOLE_CPUS", "assign_pools"]

WHOLE_CPUS = 4
"""Largest number of CPUs counted for a whole-stream stage; more threads gain little."""


def assign_pools(
    dataflow: Dataflow,
    planned_stages: list[PlannedStage],
    report: Link | None,
    options: RunOptions,
    shared: dict[str, WorkerPool],
    *,
    alone: bool,
) -> tuple[dict[int, WorkerPool], WorkerPool]:
    """Return the pool of each stage of a stream (by stage index), and the pool of its sinks.

    Args:
        dataflow: The stream.
        planned_stages: Its stages, decode and sample first.
        report: The stage of the report, if any; it shares a pool with the exporters.
        options: Threads and deadlines of the run.
        shared: Pools of earlier streams; missing ones are added.
        alone: Whether it is the run's only stream, so that its decoder may use all threads.
    """
    small = Resources(cpus=0.0)
    growing = grows(dataflow.stages)
    head = WorkerPool(
        name=planned_stages[1].name,
        kind="source",
        specs=(_spec(planned_stages[0]), _spec(planned_stages[1])),
        resources=small,
        threads=options.threads if alone else 1,
        stream=dataflow.info,
        deadline_s=None if dataflow.info.live else HEAD_DEADLINE_S,
    )
    exports = [
        n.planned for n in dataflow.stages if n.kind == "stateful" and n.planned.link.step == EXPORT
    ]
    last = [PlannedStage(report, "", grows=planned_stages[0].grows)] if report else []

    def sink(some: list[PlannedStage]) -> WorkerPool:
        return WorkerPool(
            name="export",
            kind="sink",
            specs=tuple(_spec(planned) for planned in some if planned.action == "run"),
            resources=small,
            threads=options.threads,
            stream=dataflow.info,
            deadline_s=options.deadline_s,
        )

    # Events must not wait until the files of a growing place have been replaced.
    of_place = [planned for planned in exports if growing and planned.link.part]
    sink_pool = sink([*(planned for planned in exports if planned not in of_place), *last])
    place_sink = sink(of_place) if of_place else sink_pool
    pools: dict[int, WorkerPool] = {0: head}
    place: WorkerPool | None = None
    firsts = {first for first, *_ in sections([n.planned.link for n in dataflow.stages])}
    for stage in dataflow.stages[1:]:
        link = stage.planned.link
        if stage.kind == "stateful" and link.step == EXPORT:
            pools[stage.index] = place_sink if link.part else sink_pool
        elif stage.kind == "stateful":
            pools[stage.index] = WorkerPool(
                name=stage.name,
                kind="stateful",
                specs=(_spec(stage.planned),),
                resources=small,
                threads=1,
                stream=dataflow.info,
                deadline_s=options.deadline_s,
            )
        elif growing and stage.kind == "whole_stream":
            # A state passes through the stages of a section one after the other, so they can share
            # a process, except for those whose libraries need their own.
            if place is None or stage.index in firsts or link.stage.isolated:
                place = WorkerPool(
                    name=stage.name,
                    kind="place",
                    specs=(),
                    resources=small,
                    threads=options.threads,
                    stream=dataflow.info,
                    deadline_s=options.deadline_s,
                    whole_deadline_s=link.stage.deadline_s,
                )
            else:
                place.name += f", {stage.name}"
            preload = dataflow.info.live and not link.stage.isolated
            place.specs += (_spec(stage.planned, preload=preload),) if stage.runs else ()
            pools[stage.index] = place
        else:
            pools[stage.index] = _pool(shared, stage, options)
    for stage in dataflow.stages[1:]:
        pool, link = pools[stage.index], stage.planned.link
        if pool.kind != "shared" and stage.runs:
            # The stages of one worker take turns.
            gpus = max(pool.resources.gpus, link.stage(link.choice.options).resources.gpus)
            pool.resources = replace(small, gpus=gpus)
    return pools, sink_pool


def _pool(shared: dict[str, WorkerPool], stage: StageState, options: RunOptions) -> WorkerPool:
    link = stage.planned.link
    spec = _spec(stage.planned)
    key = json.dumps([link.name, spec.options, spec.grows], sort_keys=True)
    if key not in shared:
        built = link.stage(link.choice.options)
        resources, threads = built.resources, max(1, round(built.resources.cpus))
        whole = stage.kind == "whole_stream"
        if whole:
            # Whole-stream stages use all threads that the user allows.
            threads = options.threads
            cpus = max(resources.cpus, min(threads, WHOLE_CPUS))
            resources = replace(resources, cpus=cpus)
        shared[key] = WorkerPool(
            name=stage.name,
            kind="shared",
            whole=whole,
            specs=(spec,),
            resources=resources,
            threads=threads,
            deadline_s=built.deadline_s or options.deadline_s,
            whole_deadline_s=built.deadline_s,
        )
    return shared[key]


def _spec(planned: PlannedStage, *, preload: bool = False) -> StageSpec:
    link = planned.link
    options = link.choice.options.model_dump(mode="json")
    makes = slots(link.ports.makes)
    return StageSpec(
        link.step, link.choice.model, options, link.name, planned.key, makes, planned.grows, preload
    )
