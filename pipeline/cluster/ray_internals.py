"""All patches of private APIs of Ray, in one place.

Ray 2.61 has no public alternative to these. If another version lacks a name, the patch has no
effect and a warning says what is lost; the run continues.
"""

from __future__ import annotations

import importlib
import logging
import os
import subprocess
import sys
import time
from collections.abc import Generator
from contextlib import ExitStack, contextmanager
from functools import partial
from typing import Any

__all__ = [
    "confine_replica",
    "loopback",
    "only_what_is_needed",
    "own_process_groups",
    "own_search_path",
    "patient_start",
    "read_token",
    "silent_daemons",
]

START_S = 180.0
"""Startup timeout of Ray's daemons; Ray's own is 30 s, which a busy machine exceeds."""
AGENT_WITHOUT_MODULES = (
    "import runpy, sys, ray.dashboard.utils as utils; utils.get_all_modules = lambda _: []; "
    "del sys.argv[0]; runpy.run_path(sys.argv[0], run_name='__main__')"
)
"""Program that runs the script of Ray's dashboard agent, which a raylet cannot do without. Its
modules would poll all processes, and log a traceback every second for lack of a dashboard."""

log = logging.getLogger(__name__)


@contextmanager
def replaced(where: str, value: Any, effect: str) -> Generator[bool]:
    """Replace an attribute of one of Ray's private modules within the block.

    Args:
        where: Module, a colon, and the path of the attribute in it.
        value: The new value.
        effect: What is lost if there is no such attribute, for the warning.

    Yields:
        Whether it was replaced.
    """
    found = _find(where)
    if found is None:
        log.warning("this version of Ray has no %s: %s", where.replace(":", "."), effect)
        yield False
        return
    owner, name, before = found
    setattr(owner, name, value)
    try:
        yield True
    finally:
        setattr(owner, name, before)


@contextmanager
def own_search_path() -> Generator[None]:
    """Within the block, `ray.init` gives workers only folders that this process imports from.

    It would put the current folder first, so that any `pipeline.py` there would be executed.
    """
    where = "ray.job_config:JobConfig._serialize"
    serialize: Any = (_find(where) or [None])[-1]

    def filtered(config: Any) -> Any:
        own = set(map(os.path.realpath, sys.path))
        folders = getattr(config, "_py_driver_sys_path", [])
        folders[:] = [folder for folder in folders if os.path.realpath(folder) in own]
        return serialize(config)

    with replaced(where, filtered, "workers import Python files of the current folder"):
        yield


def _find(where: str) -> tuple[Any, str, Any] | None:
    """Return the owner of an attribute, the attribute's name and its value; None if missing."""
    module, _, path = where.partition(":")
    *parents, name = path.split(".")
    try:
        owner: Any = importlib.import_module(module)
        for parent in parents:
            owner = getattr(owner, parent)
        return owner, name, getattr(owner, name)
    except (ImportError, AttributeError):
        return None


@contextmanager
def only_what_is_needed() -> Generator[None]:
    """Start Ray without the services that the run does not use: autoscaler, log reader, web server.

    Each is a Python process; together they took half of the startup time on two cores.
    """
    params = _find("ray._private.parameter:RayParams")

    def fewer(*arguments: Any, **named: Any) -> Any:
        assert params is not None
        wanted = {**named, "no_monitor": True, "include_log_monitor": False}
        return params[2](*arguments, **wanted)

    where = "ray._private.services:_build_python_executable_command_memory_profileable"
    python = _find(where)

    def command(component: str, *arguments: Any, **named: Any) -> list[str]:
        assert python is not None
        words = python[2](component, *arguments, **named)
        if component != "dashboard_agent" or "memray" in words:
            # Ray's memory profiler takes other arguments than Python.
            return words
        # -P keeps the working directory out of the module search path.
        return [*words, "-P", "-c", AGENT_WITHOUT_MODULES]

    slower = "Ray starts more slowly"
    with ExitStack() as stack:
        stack.enter_context(replaced("ray._private.parameter:RayParams", fewer, slower))
        stack.enter_context(
            replaced("ray._private.node:Node.start_api_server", _start_nothing, slower)
        )
        # Ray's agent then opens no ports.
        stack.enter_context(
            replaced("ray._private.utils:get_dashboard_dependency_error", _not_wanted, slower)
        )
        stack.enter_context(replaced(where, command, "its agent writes 34 MB of logs a day"))
        yield


def _start_nothing(node: Any, **named: Any) -> None:
    del node, named


def _not_wanted() -> ImportError:
    return ImportError("not wanted here")


@contextmanager
def own_process_groups() -> Generator[None]:
    """Keep Ray's daemons from the signals to the whole command, after which a camera is finished.

    They cannot block SIGTERM, since Ray stops them with it. Linux ends them with their parent;
    elsewhere, Ray needs them in its process group for that.
    """
    start = partial(subprocess.Popen, process_group=0 if sys.platform == "linux" else None)
    with replaced("ray._private.services:ConsolePopen", start, "a closed terminal ends it at once"):
        yield


def read_token() -> bool:
    """Make Ray read the token settings from the environment again; return whether it did.

    Ray reads them only once, on import.
    """
    try:
        from ray import _raylet

        internals: Any = _raylet
        internals.Config.initialize("")
        internals.AuthenticationTokenLoader.instance().reset_cache()
    except (ImportError, AttributeError) as error:
        log.warning("this version of Ray does not read its token again: %s", error)
        return False
    return True


@contextmanager
def patient_start() -> Generator[None]:
    """Wait longer than Ray's default for the first response of its daemons."""
    where = "ray._private.services:get_node"
    found = _find(where)

    def asked(*arguments: Any) -> Any:
        assert found is not None
        until = time.monotonic() + START_S
        while True:
            try:
                return found[2](*arguments)
            except RuntimeError:
                if time.monotonic() > until:
                    raise
                time.sleep(0.1)

    with replaced(where, asked, "on a busy machine Ray may give up its start after 30 s"):
        yield


@contextmanager
def loopback(only: bool) -> Generator[None]:
    """Make Ray use the loopback interface, as it does on macOS and Windows.

    On Linux it binds to all interfaces, and replaces a given loopback address.
    """
    if not only:
        yield
        return
    where = "ray._private.ray_constants:ENABLE_RAY_CLUSTER"
    with replaced(where, False, "Ray listens on all interfaces, guarded by its token alone"):
        yield


def confine_replica() -> None:
    """Make this process, a replica of Ray Serve, open its port on the loopback interface alone.

    It accepts pickled requests of other replicas on all interfaces without a token, so that any
    machine that reaches it could run code here. Ray Serve uses the port only if
    `RAY_SERVE_USE_GRPC_BY_DEFAULT` is set; requests arrive as calls of the actor.
    """
    where = "ray.serve._private.replica:add_port_to_grpc_server"
    found = _find(where)
    if found is None:
        log.warning("this version of Ray has no %s: replicas listen on all interfaces", where)
        return
    owner, name, add_port = found
    setattr(owner, name, lambda server, _: add_port(server, "127.0.0.1:0"))


@contextmanager
def silent_daemons() -> Generator[None]:
    """Keep Ray from printing a page for every dead worker to the standard output of the command.

    The scheduler logs one line instead. Ray's `log_to_driver` does not cover this.
    """
    where = "ray._private.worker:listen_error_messages"
    with replaced(where, _listen_to_nothing, "Ray prints a page for every worker that dies"):
        yield


def _listen_to_nothing(worker: Any, threads_stopped: Any) -> None:
    del worker, threads_stopped
