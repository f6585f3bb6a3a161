"""Evaluates a workload on given machines: one simulated run, in its steady state."""

from __future__ import annotations

import math
from dataclasses import dataclass, field, replace

from pipeline.capacity.cost_model import Costs
from pipeline.capacity.simulator import Simulation
from pipeline.capacity.workload import ClusterSpec, Counters, Workload
from pipeline.chain import Chain
from pipeline.config import RunOptions

__all__ = ["Evaluation", "Row", "follow", "lead"]

SETTLE_S = 10.0
MOST_STARTING_S = 120.0
WINDOW_S, WINDOW_CLIPS = 15.0, 10
WINDOWS = 5
MOST_DROPPED = 0.002
"""Largest share of frames that cameras may drop while still counting as kept up with."""
HOPELESS = 0.1
"""Share of dropped frames above which the simulation stops early."""
LEAST_CLIPS = 12
"""Fewest clips simulated for a shortened file."""
ENOUGH_CLIPS = 3000
"""Total number of clips simulated for many or long files; the result is extrapolated."""
ROUNDS = 3
"""Number of simulated files, as a multiple of those that run concurrently."""


@dataclass(frozen=True, kw_only=True)
class Row:
    """One stage."""

    name: str
    pool: bool
    """Whether all streams share its workers; otherwise each stream has one."""
    workers: float
    busy: float
    """Share of the time in which a worker runs a call."""
    cores: float
    """Mean number of busy cores."""
    gpus: float
    calls_s: float


@dataclass(frozen=True, kw_only=True)
class Evaluation:
    """Result of a simulated workload."""

    keeps_up: bool
    behind: float
    """Speedup needed to keep up; 1 if it keeps up."""
    clips_s: float
    """Clips processed by all stages, per second."""
    video_s: float
    """Seconds of video processed, per second."""
    seconds: float | None
    """Files: time until all are processed, s."""
    latency_s: tuple[float, float] | None
    """Cameras: median and 95 % delay from a clip's last frame until its results are written, s."""
    dropped: float
    """Share of frames that cameras drop."""
    cpu: float
    """Busy share of the cores."""
    gpu: float
    driver: float
    """Busy share of the driver's time."""
    network: float
    """Used share of the bandwidth of the busiest network card."""
    network_bytes_s: float
    """Bytes a second received by each machine, on average."""
    store_bytes: float
    """Peak size of the clips in flight, over all machines, in bytes."""
    budget_bytes: float
    """Limit of the runner for clips in flight, in bytes."""
    rows: tuple[Row, ...] = field(repr=False)
    cores_a_stream: float
    """Cores needed to process a stream in real time."""
    gpus_a_stream: float
    driver_a_stream: float

    def times(self, jobs: int, parts: float) -> Evaluation:
        """Return the result for several equal runs side by side.

        Args:
            jobs: Number of runs.
            parts: Number of machines of one run per real machine.
        """
        if jobs == 1:
            return self
        rows = tuple(
            replace(
                row,
                workers=row.workers * jobs,
                cores=row.cores * jobs,
                gpus=row.gpus * jobs,
                calls_s=row.calls_s * jobs,
            )
            for row in self.rows
        )
        return replace(
            self,
            rows=rows,
            clips_s=self.clips_s * jobs,
            video_s=self.video_s * jobs,
            store_bytes=self.store_bytes * jobs,
            network_bytes_s=self.network_bytes_s * parts,
            budget_bytes=self.budget_bytes * jobs,
        )

    def slower_than(self, other: Evaluation) -> bool:
        """Return whether it is significantly slower."""
        if self.seconds is not None and other.seconds is not None:
            return self.seconds > 1.05 * other.seconds
        mine, others = self.latency_s, other.latency_s
        return mine is not None and others is not None and mine[1] > 1.2 * others[1] + 0.1

    @property
    def bottleneck(self) -> tuple[str, float]:
        """The resource closest to its limit, and the used share of that limit."""
        used = {
            "the CPUs": self.cpu,
            "the GPUs": self.gpu,
            "the driver": self.driver,
            "the network": self.network,
        }
        if self.store_bytes >= 0.97 * self.budget_bytes:
            used["the object store"] = 0.0 if self.keeps_up else 1.0
        # A pool has as many workers as its work needs; other stages have one a stream.
        for row in self.rows:
            if not row.pool:
                used[row.name] = row.busy
        name = max(used, key=lambda name: used[name])
        return name, used[name]


def follow(
    chain: Chain, options: RunOptions, load: Workload, site: ClusterSpec, costs: Costs
) -> Evaluation:
    """Simulate cameras until it is clear whether the machines keep up with them."""
    simulation = Simulation(chain, options, load, site, costs)
    while len(simulation.seen) < load.streams and simulation.now() < MOST_STARTING_S:
        simulation.run(simulation.now() + 1.0)
    simulation.run(simulation.now() + SETTLE_S)
    length = max(WINDOW_S, WINDOW_CLIPS * costs.film.clip_s)
    outcome = None
    for window in range(WINDOWS):
        before, waiting = simulation.look(), simulation.under_way
        simulation.run(before.at_s + length)
        skipped = simulation.look().since(before)
        late = [at for at in simulation.through if at[0] > before.at_s]
        first, second = _halves(late, before.at_s + skipped.at_s / 2)
        made = skipped.filmed_s / costs.film.clip_s
        grown = simulation.under_way - waiting
        grows = grown > 2 + 0.03 * made or second > 1.25 * first + 0.2 * costs.film.clip_s
        dropped = skipped.dropped_s / max(skipped.filmed_s, 1e-9)
        keeps_up = bool(late) and not grows and dropped <= MOST_DROPPED
        through_s = len(late) / skipped.at_s * costs.film.clip_s
        behind = 1.0 if keeps_up else max(1.02, load.streams / max(through_s, 1e-3))
        latency = sorted(latency_s for _, latency_s in late)
        outcome = _outcome(
            simulation,
            skipped,
            keeps_up=keeps_up,
            behind=behind,
            clips=len(late),
            seconds=None,
            latency_s=(_at(latency, 0.5), _at(latency, 0.95)) if latency else None,
            dropped=dropped,
        )
        # Clips that were late at the start may still be in flight: check the next window.
        if (keeps_up and second > 0.8 * first) or (dropped > HOPELESS and window):
            break
    assert outcome is not None
    return outcome


def lead(
    chain: Chain,
    options: RunOptions,
    load: Workload,
    site: ClusterSpec,
    costs: Costs,
    within_s: float | None,
) -> Evaluation:
    """Simulate files; for many or long ones, simulate a part and extrapolate."""
    assert load.seconds is not None
    clips = math.ceil(load.seconds / costs.film.clip_s)
    files = min(load.streams, ROUNDS * max(2, round(site.cpus)))
    shown = min(clips, max(LEAST_CLIPS, ENOUGH_CLIPS // files))
    share = shown / clips
    short = replace(load, streams=files, seconds=load.seconds * share)
    simulation = Simulation(
        chain, options, short, site, costs.shortened(share), alone=load.streams == 1
    )
    simulation.run()
    made = sorted(simulation.made_at)
    low, high = len(made) // 5, len(made) - 1 - len(made) // 5
    rate = (high - low) / max(made[high] - made[low], 1e-9) if high > low else math.inf
    rest_s = (load.streams - files) * shown / rate if load.streams > files else 0.0
    seconds = (simulation.now() + rest_s) / share
    keeps_up = within_s is None or seconds <= within_s
    return _outcome(
        simulation,
        simulation.look(),
        keeps_up=keeps_up,
        behind=1.0 if keeps_up else seconds / (within_s or seconds),
        clips=len(simulation.through),
        seconds=seconds,
        latency_s=None,
        dropped=0.0,
    )


def _outcome(
    simulation: Simulation,
    skipped: Counters,
    *,
    keeps_up: bool,
    behind: float,
    clips: int,
    seconds: float | None,
    latency_s: tuple[float, float] | None,
    dropped: float,
) -> Evaluation:
    site, took_s = simulation.site, max(skipped.at_s, 1e-9)
    clip_s = simulation.costs.film.clip_s
    video_s = max(clips * clip_s, 1e-9)
    cores_s, gpus_s = skipped.cores_s, sum(skipped.gpu_s.values())
    into = sum(skipped.into_bytes) / took_s / site.shape.count
    most = max(*skipped.into_bytes, *skipped.out_bytes) / took_s
    return Evaluation(
        keeps_up=keeps_up,
        behind=behind,
        clips_s=clips / took_s,
        video_s=video_s / took_s,
        seconds=seconds,
        latency_s=latency_s,
        dropped=dropped,
        cpu=cores_s / took_s / (site.cpus * site.free),
        gpu=gpus_s / took_s / site.gpus if site.gpus else 0.0,
        driver=skipped.driver_s / took_s,
        network=most / site.network_bytes_s,
        network_bytes_s=into,
        store_bytes=simulation.scheduler.budget.peak_bytes,
        budget_bytes=simulation.limits.budget_bytes,
        rows=_rows(skipped, took_s, simulation),
        cores_a_stream=cores_s / video_s,
        gpus_a_stream=gpus_s / video_s,
        driver_a_stream=skipped.driver_s / video_s,
    )


def _rows(skipped: Counters, took_s: float, simulation: Simulation) -> tuple[Row, ...]:
    pools = simulation.pool_stages
    return tuple(
        Row(
            name=name,
            pool=name in simulation.shared_pools,
            workers=skipped.worker_s[name] / took_s,
            busy=skipped.busy_s[name] / max(skipped.worker_s[name], 1e-9),
            cores=sum(skipped.cpu_s[stage] for stage in stages) / took_s,
            gpus=sum(skipped.gpu_s[stage] for stage in stages) / took_s,
            calls_s=skipped.tasks[name] / took_s,
        )
        for name, stages in pools.items()
        if skipped.worker_s[name]
    )


def _halves(late: list[tuple[float, float]], middle: float) -> tuple[float, float]:
    """Return the median latency before and after the middle of a window."""
    first = sorted(latency_s for at, latency_s in late if at <= middle)
    second = sorted(latency_s for at, latency_s in late if at > middle)
    return _at(first, 0.5), _at(second, 0.5)


def _at(ordered: list[float], share: float) -> float:
    return ordered[min(len(ordered) - 1, int(share * len(ordered)))] if ordered else 0.0
