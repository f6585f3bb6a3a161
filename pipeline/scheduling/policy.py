"""Scheduling constants, and the resources that a worker reserves on a machine.

Shared by the Ray runner and the simulator, so that `reel3d plan` predicts Ray's behavior.
"""

from __future__ import annotations

from collections.abc import Iterable
from dataclasses import dataclass
from math import ceil, floor

from pipeline.scheduling.pools import WorkerPool

__all__ = [
    "IDLE_ACTORS",
    "IDLE_ACTOR_S",
    "STORE_SHARE",
    "ResourceClaim",
    "claim_scale",
    "may_idle",
    "resource_claim",
    "share_gpus",
]

STORE_SHARE = 0.3
"""Share of the object store for the clips in flight: Ray needs room for transfers, other runs need
room for their clips, and nothing should ever be spilled."""
SIDE_BY_SIDE = 8
"""Number of runs that must fit on a cluster at the same time: on small machines the reservations of
workers are scaled down accordingly, and the workers share the cores in time."""
POOLS_A_RUN = 6
"""Upper bound of the shared pools of one run."""
SMALLEST_CPUS = 0.01
"""Smallest CPU claim of a worker."""
GPU_STEPS = 10_000
"""Ray counts resources in steps of 0.0001."""

IDLE_ACTORS = 8
"""Largest number of idle processes kept for other stages."""
IDLE_ACTOR_S = 30.0
"""A process that has not been reused for this long is stopped."""


@dataclass(frozen=True, kw_only=True)
class ResourceClaim:
    """Resources that a worker reserves on its machine."""

    cpus: float = 0.0
    gpus: float = 0.0
    memory_bytes: int = 0

    @property
    def empty(self) -> bool:
        """Whether it reserves nothing, so that its process may be kept for other stages."""
        return not (self.cpus or self.gpus or self.memory_bytes)


def claim_scale(cluster_cpus: float) -> float:
    """Return the factor on the CPUs that workers reserve in a cluster of this size."""
    return min(1.0, cluster_cpus / (SIDE_BY_SIDE * POOLS_A_RUN))


def share_gpus(pools: Iterable[WorkerPool], *, streams: int, gpus: float) -> None:
    """Set the `gpu_claim` of the pools of a stream, so that one worker of each always fits.

    A worker keeps its reservation while it waits for tasks, so stages that do not fit together
    would wait for each other forever. If k workers must share a GPU, none reserves more than 1/k:
    they then fit in any order.

    Args:
        pools: Pools of one stream; the other streams are assumed to have the same stages.
        streams: Number of streams that run at the same time.
        gpus: GPUs that the run may use. With 0, an autoscaler is expected to add one.
    """
    users = {pool for pool in pools if pool.resources.gpus}
    workers = sum(1 if pool.kind == "shared" else streams for pool in users)
    sharing = min(ceil(workers / (gpus or 1)), GPU_STEPS)
    for pool in users:
        pool.gpu_claim = pool.resources.gpus
        if sharing > 1 and pool.gpu_claim <= 1:
            pool.gpu_claim = min(pool.gpu_claim, floor(GPU_STEPS / sharing) / GPU_STEPS)


def resource_claim(
    pool: WorkerPool, *, cluster_cpus: float, largest_cpus: float, exclusive: bool
) -> ResourceClaim:
    """Return the resources that a worker of a pool reserves.

    Args:
        pool: Pool of the worker; workers of a single stream reserve only GPUs.
        cluster_cpus: CPUs of all machines.
        largest_cpus: CPUs of the largest machine: a worker must fit on one.
        exclusive: Whether the run has the machines to itself. The scheduler's own count of cores
            is then sufficient; other runs would not see it.
    """
    if pool.kind != "shared":
        return ResourceClaim(gpus=pool.gpu_claim)
    wanted = pool.resources
    cpus = 0.0
    if not exclusive:
        scaled = min(wanted.cpus * claim_scale(cluster_cpus), largest_cpus or 1.0)
        cpus = max(SMALLEST_CPUS, round(scaled, 2))
    return ResourceClaim(cpus=cpus, gpus=pool.gpu_claim, memory_bytes=wanted.memory_bytes)


def may_idle(pool: WorkerPool, claim: ResourceClaim) -> bool:
    """Return whether a worker's process may be kept for other stages after its own have closed.

    A camera's decoder runs in a different kind of process, which can be asked to end.
    """
    return not pool.is_camera and claim.empty
