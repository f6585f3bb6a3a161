"""A Ray cluster as its users start it, with `ray start --head`."""

import contextlib
import os
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Generator
from dataclasses import dataclass
from pathlib import Path

import psutil


@dataclass(frozen=True)
class Head:
    """A running head."""

    address: str
    """URL of its dashboard."""
    gcs: str
    """HOST:PORT for drivers."""
    token: str
    process: psutil.Process


def environment_without_ray() -> dict[str, str]:
    return {name: value for name, value in os.environ.items() if not name.startswith("RAY_")}


def free_port() -> int:
    with socket.socket() as free:
        free.bind(("127.0.0.1", 0))
        return free.getsockname()[1]


@contextlib.contextmanager
def ray_head(token: str, **variables: str) -> Generator[Head]:
    """Start a head of two cores with its dashboard; without authentication if `token` is empty."""
    port, dashboard = free_port(), free_port()
    temporary = Path(tempfile.mkdtemp(prefix="rj", dir="/tmp"))
    program = Path(sys.executable).parent
    command = f"{program}/ray start --head --block --disable-usage-stats --num-cpus 2"
    command += f" --node-ip-address 127.0.0.1 --port {port} --ray-client-server-port {free_port()}"
    command += f" --dashboard-host 127.0.0.1 --dashboard-port {dashboard}"
    # Jobs go through the agent, whose port is a fixed one: another Ray on this machine has it.
    command += f" --dashboard-agent-listen-port {free_port()}"
    command += f" --object-store-memory 80000000 --temp-dir {temporary}"
    environment = {
        **environment_without_ray(),
        "PATH": f"{program}:{os.environ['PATH']}",
        "PYTHONUNBUFFERED": "1",
        **variables,
        "RAY_AUTH_MODE": "token" if token else "disabled",
        "RAY_AUTH_TOKEN": token,
        # Ray ends itself if its agent does not register in time, 30 s by default.
        "RAY_agent_register_timeout_ms": "300000",
        # Jobs must find what they bring along, not the folder that Ray was started from.
        "REEL3D_CACHE": str(temporary / "cache"),
    }
    with (temporary / "log").open("w") as log:
        ray = subprocess.Popen(
            command.split(),
            env=environment,
            cwd=temporary,
            stdout=log,
            stderr=log,
            start_new_session=True,
            # As a script that starts Ray in the background does; a job must end in order even so.
            preexec_fn=lambda: signal.signal(signal.SIGINT, signal.SIG_IGN),
        )
    started = psutil.Process(ray.pid)
    try:
        until = time.monotonic() + 180
        # The dashboard listens before the node has joined.
        while not (_listens(dashboard) and "runtime started" in (temporary / "log").read_text()):
            assert time.monotonic() < until, (temporary / "log").read_text()
            time.sleep(0.1)
        yield Head(f"http://127.0.0.1:{dashboard}", f"127.0.0.1:{port}", token, started)
    finally:
        family = [started, *started.children(recursive=True)]
        ray.terminate()
        with contextlib.suppress(subprocess.TimeoutExpired):
            ray.wait(10)
        for process in family:
            with contextlib.suppress(psutil.NoSuchProcess):
                process.kill()
        ray.wait()
        # Who still writes would make the folder again while it is removed.
        psutil.wait_procs(family, 20)
        shutil.rmtree(temporary, ignore_errors=True)


def _listens(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


JOIN = """
import sys
from pipeline.cluster.connection import joined
from pipeline.errors import UsageError

try:
    with joined(sys.argv[1]) as cluster:
        print(cluster.all_cores, "cores")
except UsageError as error:
    print(error)
"""


def joining(head: Head, home: Path, **variables: str) -> str:
    """Join a head from a new process with only these variables of Ray; return what it prints."""
    ended = subprocess.run(
        [sys.executable, "-c", JOIN, head.gcs],
        env={**environment_without_ray(), "HOME": str(home), **variables},
        capture_output=True,
        text=True,
        check=False,
        timeout=180,
    )
    assert ended.returncode == 0, ended.stderr
    return ended.stdout.strip()
