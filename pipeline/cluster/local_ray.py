"""A private Ray cluster for one run, with only the services that it needs."""

from __future__ import annotations

import logging
import os
import secrets
import shutil
import signal
import tempfile
import threading
from collections.abc import Callable, Generator
from contextlib import contextmanager
from pathlib import Path
from types import FrameType
from typing import Any

from pipeline.cluster.auth import ray_auth
from pipeline.cluster.ray_internals import (
    loopback,
    only_what_is_needed,
    own_process_groups,
    own_search_path,
    patient_start,
    silent_daemons,
)
from pipeline.errors import UsageError
from pipeline.machine import cpu_count, memory

__all__ = ["line_of", "own", "own_signals", "start_ray"]

OWN_STORE_SHARE = 0.3
"""Share of the free memory for the object store of a private cluster; Ray's own default."""
MOST_STORE_BYTES = 8 << 30
STARTS = 2
"""Number of attempts to start a private cluster."""
SETTINGS = {
    # Free released objects immediately.
    "free_objects_batch_size": 1,
    # With Ray's 15, other programs starve the run, and a growing place cannot precede its splats.
    "worker_niceness": 0,
    # Nothing reads these here.
    "task_events_report_interval_ms": 0,
    "enable_metrics_collection": False,
    "event_stats": False,
}
"""Environment variables of Ray's daemons and workers."""
PREFIX = "reel3d-ray-"
"""Prefix of the folder of a private cluster; the process ID follows."""


@contextmanager
def own(cores: int | None, store_bytes: int | None) -> Generator[None]:
    """Start a private cluster; on exit, stop it and remove its files."""
    _sweep()
    folder = Path(tempfile.mkdtemp(prefix=f"{PREFIX}{os.getpid()}-"))
    with ray_auth(RAY_AUTH_MODE="token", RAY_AUTH_TOKEN=secrets.token_hex(16)):
        import ray

        try:
            try:
                with loopback(True), silent_daemons(), only_what_is_needed():
                    start_ray(
                        num_cpus=cores or cpu_count(),
                        object_store_memory=store_bytes or _store_bytes(),
                        _temp_dir=str(folder),
                        _system_config=SETTINGS,
                    )
            except Exception as error:
                raise UsageError(f"Ray does not start on this machine: {line_of(error)}") from error
            yield
        finally:
            ray.shutdown()
            shutil.rmtree(folder, ignore_errors=True)


def start_ray(**options: Any) -> None:
    """Start Ray on this machine, as `ray.init` does, but reliably on a busy machine too."""
    import ray

    for left in reversed(range(STARTS)):
        try:
            with patient_start(), own_process_groups(), own_search_path():
                ray.init(
                    address="local",
                    include_dashboard=False,
                    log_to_driver=False,
                    logging_level=logging.ERROR,
                    **options,
                )
            return
        except Exception:
            # A daemon may miss the startup timeout of Ray.
            ray.shutdown()
            if not left:
                raise


def _sweep() -> None:
    """Remove the files of clusters whose process was killed."""
    for left in Path(tempfile.gettempdir()).glob(f"{PREFIX}*-*"):
        pid = left.name.removeprefix(PREFIX).partition("-")[0]
        if pid.isdigit() and not Path(f"/proc/{pid}").exists():
            shutil.rmtree(left, ignore_errors=True)


@contextmanager
def own_signals() -> Generator[Callable[[], None]]:
    """Keep the handlers of Ctrl-C and SIGTERM: those that Ray installs would exit at once.

    Yields a function that restores them. An existing SIGTERM handler is kept; otherwise SIGTERM
    counts as an interrupt, so that all child processes are stopped.
    """
    before: dict[int, Any] = {}
    if threading.current_thread() is threading.main_thread():
        both = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
        # None: the handler was not set from Python.
        before = {number: handler for number, handler in both.items() if handler is not None}

    def take_back() -> None:
        for number, handler in before.items():
            signal.signal(number, _interrupt if handler == signal.SIG_DFL else handler)

    try:
        yield take_back
    finally:
        for number, handler in before.items():
            signal.signal(number, handler)


def _interrupt(number: int, frame: FrameType | None) -> None:
    del number, frame
    raise KeyboardInterrupt


def line_of(error: Exception) -> str:
    """Return the message of an error as one line."""
    return " ".join(str(error).split())[:300] or type(error).__name__


def _store_bytes() -> int:
    free = memory().available_bytes
    shared = shutil.disk_usage("/dev/shm").free if Path("/dev/shm").is_dir() else free
    return int(min(OWN_STORE_SHARE * free, 0.9 * shared, MOST_STORE_BYTES))
