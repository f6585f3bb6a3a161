"""Connects to a Ray cluster or starts a private one, and determines its resources."""

from __future__ import annotations

import logging
import os
import re
import secrets
import socket
from collections.abc import Collection, Generator
from contextlib import contextmanager
from typing import Any

from pipeline.cluster.auth import Token, find_token, ray_auth
from pipeline.cluster.idle_actors import IdleActorPool
from pipeline.cluster.liveness import Liveness
from pipeline.cluster.local_ray import line_of, own, own_signals
from pipeline.cluster.ray_internals import loopback, own_search_path, silent_daemons
from pipeline.errors import UsageError
from pipeline.native_threads import LIVE_SETTINGS
from pipeline.scheduling import STORE_SHARE, ResourceClaim, WorkerPool, resource_claim, share_gpus
from pipeline.worker import RunLocation

__all__ = ["Cluster", "joined"]
KNOCK_S = 10.0


class Cluster:
    """The Ray cluster that this process is connected to."""

    def __init__(self, job: str, share: float, *, own: bool, liveness: Liveness) -> None:
        """Determine the resources of the cluster.

        Args:
            job: Name of this run.
            share: Largest share of the cluster that this run may use.
            own: Whether the cluster is private to this run.
            liveness: Monitors the cluster.
        """
        import ray

        self.liveness = liveness
        self.job = job
        self.idle_actors = IdleActorPool()
        """Actors that wait for the next run of this process."""
        self._own = own
        nodes = [node for node in ray.nodes() if node["Alive"]]
        there = ray.cluster_resources()
        self.all_cores = max(1.0, there.get("CPU", 1.0))
        self.all_gpus = there.get("GPU", 0.0)
        self.nodes = len(nodes)
        self.budget_bytes = int(STORE_SHARE * share * there.get("object_store_memory", 1 << 30))
        self._here = ray.get_runtime_context().get_node_id()
        self._gpus_here: float = sum(
            node["Resources"].get("GPU", 0.0) for node in nodes if node["NodeID"] == self._here
        )
        self._largest = max((node["Resources"].get("CPU", 0.0) for node in nodes), default=0.0)
        """CPUs of the largest machine: a worker must fit on one."""
        self._everywhere = len(nodes) <= 1
        """Whether every machine can access the sources and run folders."""

    def divided(self, fraction: float) -> tuple[float, float]:
        """Return the cores and GPUs of a fraction of the cluster."""
        return max(1.0, self.all_cores * fraction), self.all_gpus * fraction

    def look_around(self, locations: list[RunLocation]) -> None:
        """Check whether all machines can access the run folders and the sources."""
        import ray

        if self.nodes <= 1:
            return
        remote: Any = ray.remote
        look = remote(num_cpus=0)(_sees)
        pending = [
            look.options(scheduling_strategy=_on(node["NodeID"], soft=True)).remote(locations)
            for node in ray.nodes()
            if node["Alive"]
        ]
        self._everywhere = all(ray.get(pending, timeout=60))

    def share_gpus(self, pools: Collection[WorkerPool], *, streams: int, gpus: float) -> None:
        """Decide what the pools of a stream reserve; see `pipeline.scheduling.share_gpus`.

        Raises:
            UsageError: A stage needs a GPU and the run folder, and no machine has both.
        """
        if self._own and not self.all_gpus:
            # None will be added. The stage starts and reports it, as with the local runner.
            return
        pinned = [pool for pool in pools if pool.resources.gpus and self._is_pinned(pool)]
        if pinned and not self._gpus_here:
            raise UsageError(
                f"{pinned[0].name} needs a GPU and the run folder, but this machine has no GPU and "
                "not all others can access the folder and the source; put both on a shared disk, "
                "or start the run on a machine with a GPU"
            )
        share_gpus(pools, streams=streams, gpus=min(gpus, self._gpus_here) if pinned else gpus)

    def claim(self, pool: WorkerPool) -> ResourceClaim:
        """Return the resources that an actor of a pool reserves."""
        return resource_claim(
            pool,
            cluster_cpus=self.all_cores,
            largest_cpus=self._largest,
            exclusive=self._own,
        )

    def actor_options(self, pool: WorkerPool) -> dict[str, Any]:
        """Return Ray's options for an actor of a pool: its resources, and where it may run."""
        options: dict[str, Any] = {}
        claim = self.claim(pool)
        if claim.cpus:
            options["num_cpus"] = claim.cpus
        if claim.gpus:
            options["num_gpus"] = claim.gpus
        if claim.memory_bytes:
            options["memory"] = claim.memory_bytes
        if self._is_pinned(pool):
            options["scheduling_strategy"] = _on(self._here, soft=False)
        elif pool.kind == "shared" and not self._own:
            options["scheduling_strategy"] = "SPREAD" if self.nodes > 1 else "DEFAULT"
        return options

    def _is_pinned(self, pool: WorkerPool) -> bool:
        """Return whether the workers of a pool must run on this machine, near the run folder."""
        return pool.kind != "shared" and not self._everywhere


@contextmanager
def joined(
    address: str | None = None,
    *,
    share: float = 1.0,
    cores: int | None = None,
    store_bytes: int | None = None,
) -> Generator[Cluster]:
    """Connect to the cluster at `address` (`auto` finds one), or start one within the block.

    A private cluster listens on the loopback interface only, and requires a token that no other
    process knows.

    Raises:
        UsageError: There is no cluster, or it refuses the connection.
    """
    os.environ.setdefault("RAY_USAGE_STATS_ENABLED", "0")
    # For a driver started by `uv run`, Ray would otherwise upload the whole working folder.
    os.environ.setdefault("RAY_ENABLE_UV_RUN_RUNTIME_ENV", "0")
    os.environ.setdefault("RAY_ACCEL_ENV_VAR_OVERRIDE_ON_ZERO", "0")
    # A failed task has one reply and several objects; Ray would log a page for each of them.
    os.environ.setdefault("RAY_IGNORE_UNHANDLED_ERRORS", "1")
    job = os.environ.get("REEL3D_JOB") or secrets.token_hex(4)
    there = own(cores, store_bytes) if address is None else _others(address)
    with own_signals() as take_signals, Liveness(own=address is None) as liveness, there:
        take_signals()
        with liveness.watching():
            cluster = Cluster(job, share, own=address is None, liveness=liveness)
            try:
                yield cluster
            finally:
                cluster.idle_actors.trim(0)


@contextmanager
def _others(address: str) -> Generator[None]:
    """Connect to a cluster that is already running."""
    import ray

    if address == "auto":
        address = os.environ.get("RAY_ADDRESS") or _found_here()
    # Workers of a private cluster inherit these.
    live = {name: os.environ[name] for name in LIVE_SETTINGS if name in os.environ}
    with ray_auth(RAY_AUTH_MODE=_auth_mode(address)):
        try:
            try:
                with loopback(_only_on_loopback(address)), silent_daemons(), own_search_path():
                    ray.init(
                        address=address,
                        runtime_env={"env_vars": live} if live else None,
                        log_to_driver=False,
                        logging_level=logging.ERROR,
                    )
            except Exception as error:
                refused = f"the Ray cluster at {address} does not let us in"
                raise UsageError(f"{refused}: {line_of(error)}") from error
            yield
        finally:
            ray.shutdown()


def _only_on_loopback(address: str) -> bool:
    """Return whether a cluster on this machine cannot be reached from others."""
    from ray._private import services

    host, _, port = address.rpartition(":")
    if host not in ("127.0.0.1", "localhost"):
        return False
    with socket.socket() as probe:
        probe.settimeout(KNOCK_S)
        return probe.connect_ex((services.get_node_ip_address(), int(port))) != 0


def _found_here() -> str:
    from ray._private import services

    found = services.find_gcs_addresses()
    if len(found) == 1:
        return next(iter(found))
    if found:
        several = ", ".join(sorted(found))
        raise UsageError(f"several Ray clusters run here; name one with --address: {several}")
    raise UsageError(
        "there is no Ray cluster to join on this machine: start one with `ray start --head`, "
        "name one with --address HOST:6379, or leave --address out to run on this machine alone"
    )


def _auth_mode(address: str) -> str:
    """Return the `RAY_AUTH_MODE` of a cluster. One without a token refuses clients that send one.

    Raises:
        UsageError: The server does not respond, is not a Ray cluster, or the token is wrong.
    """
    if _admits(address, None):
        return "disabled"
    token = find_token()
    if token is not None and _admits(address, token):
        return "token"
    got = f"the one of {token.origin} is not its own" if token else "there is none"
    raise UsageError(
        f"the Ray cluster at {address} asks for a token, and {got}; set RAY_AUTH_TOKEN_PATH to "
        "the file that it was started with"
    )


def _admits(address: str, token: Token | None) -> bool:
    """Return whether a cluster accepts a token; Ray itself says so after a minute or not at all.

    Raises:
        UsageError: The server does not respond, or is not a Ray cluster.
    """
    if not re.fullmatch(r"[^/\s]+:\d+", address):
        raise UsageError(
            f"--address {address} is not the address of a Ray cluster: allowed are HOST:PORT (the "
            "port of `ray start --head`, 6379 by default) and auto; http://HOST:8265 is for "
            "`submit`"
        )
    import grpc
    from ray.core.generated import gcs_service_pb2, gcs_service_pb2_grpc

    api: Any = gcs_service_pb2_grpc
    messages: Any = gcs_service_pb2
    with grpc.insecure_channel(address) as channel:
        ask = api.NodeInfoGcsServiceStub(channel).GetClusterId
        says = [("authorization", f"Bearer {token.secret}")] if token else []
        try:
            ask(messages.GetClusterIdRequest(), timeout=KNOCK_S, metadata=says)
        except grpc.RpcError as error:
            code: Any = getattr(error, "code", lambda: None)()
            if code == grpc.StatusCode.UNAUTHENTICATED:
                return False
            if code in (grpc.StatusCode.UNAVAILABLE, grpc.StatusCode.DEADLINE_EXCEEDED):
                raise UsageError(
                    f"no Ray cluster answers at {address}; is it running there (`ray status`), and "
                    "does nothing between block the port?"
                ) from None
            raise UsageError(f"the server at {address} is not a Ray cluster ({code})") from None
    return True


def _on(node: str, *, soft: bool) -> Any:
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    return NodeAffinitySchedulingStrategy(node, soft=soft)


def _sees(locations: list[RunLocation]) -> bool:
    """Return whether this machine can access all run folders and sources."""
    return all(
        location.run_folder() is not None
        and ("://" in location.source.uri or os.path.lexists(location.source.uri))
        for location in locations
    )
