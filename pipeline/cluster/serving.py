"""Replicas of an ASGI application on the cluster, through Ray Serve.

The application must provide `app.state.check()`, which raises an error if the replica has to be
replaced.
"""

from __future__ import annotations

import logging
import socket
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any

from pipeline.cluster.local_ray import line_of
from pipeline.cluster.ray_internals import confine_replica
from pipeline.errors import UsageError, require

__all__ = ["replicated", "served"]

NAME = "reel3d"
"""Name of the application in Ray Serve."""
MOST_REQUESTS = 1000
"""Requests that a replica handles at once; each client that follows a job holds one."""
CHECK_EVERY_S, CHECK_WITHIN_S = 5.0, 30.0
LOGS = {"log_level": "WARNING", "enable_access_log": False}
END_S = 30.0
"""Time for a replica to finish its requests and interrupt its runs."""


class _Replica:
    """One copy of the application, in a process of its own."""

    app: Any
    """The application; Ray Serve sets it."""

    def __init__(self) -> None:
        confine_replica()

    def check_health(self) -> None:
        """Called by Ray Serve, which replaces the replica if this raises."""
        self.app.state.check()


def replicated(build: Callable[[str], Any], *, replicas: int = 1) -> Any:
    """Return a Ray Serve application.

    Args:
        build: Returns the ASGI application; each replica calls it with the address of the cluster.
        replicas: Number of replicas.
    """
    serve = _ray_serve()

    def built() -> Any:
        import ray

        return build(ray.get_runtime_context().gcs_address)

    return (
        serve.deployment(serve.ingress(built)(_Replica))
        .options(
            name=NAME,
            num_replicas=replicas,
            max_ongoing_requests=MOST_REQUESTS,
            health_check_period_s=CHECK_EVERY_S,
            health_check_timeout_s=CHECK_WITHIN_S,
            graceful_shutdown_timeout_s=END_S,
            # The cores are for the runs.
            ray_actor_options={"num_cpus": 0},
        )
        .bind()
    )


@contextmanager
def served(application: Any, host: str, port: int) -> Generator[None]:
    """Serve an application within the block, on the Ray cluster that this process has joined.

    Args:
        application: From `replicated`.
        host: Address to listen on.
        port: Port to listen on.

    Raises:
        UsageError: Ray Serve already runs on the cluster, does not start, or is not reachable here.
    """
    import ray

    serve = _ray_serve()
    try:
        ray.get_actor("SERVE_CONTROLLER_ACTOR", namespace="serve")
    except ValueError:
        pass
    else:
        raise UsageError(
            "Ray Serve already runs on this cluster, and has one port for all its applications; "
            "stop it with `serve shutdown`, or add reel3d to it as docker/rayservice.yaml does"
        )
    try:
        try:
            logging.getLogger("ray.serve").setLevel(logging.ERROR)
            serve.start(http_options={"host": host, "port": port}, logging_config=LOGS)
            serve.run(application, name=NAME, route_prefix="/", logging_config=LOGS)
        except Exception as error:
            # The text of an error of a remote call begins with its traceback.
            why = line_of(getattr(error, "cause", None) or error)
            raise UsageError(f"Ray Serve does not start: {why}") from error
        _reach(host, port)
        yield
    finally:
        serve.shutdown()


def _ray_serve() -> Any:
    return require("ray.serve", extra="serve")


def _reach(host: str, port: int) -> None:
    own = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(host, host)
    try:
        socket.create_connection((own, port), timeout=10).close()
    except OSError:
        raise UsageError(
            f"{host} port {port} answers on the head of the cluster, not on this machine; enter "
            "the command there"
        ) from None
