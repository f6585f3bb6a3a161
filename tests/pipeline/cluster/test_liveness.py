"""The raylet of the driver dies or freezes: one line, exit code 4, and nothing left behind."""

import contextlib
import signal
import subprocess
import sys

import psutil
import pytest

from tests.support.ray_head import environment_without_ray, ray_head

pytestmark = pytest.mark.slow

IMPATIENT = {
    "RAY_health_check_initial_delay_ms": "0",
    "RAY_health_check_period_ms": "500",
    "RAY_health_check_timeout_ms": "3000",
    "RAY_health_check_failure_threshold": "3",
}
"""With these, Ray's head gives a raylet 10 s, not a minute."""
DRIVER = """
import select, sys
from pipeline.cluster import liveness
from pipeline.cluster.connection import joined
from pipeline.errors import WorkerDied

liveness.GRACE_S = liveness.SHUTDOWN_S = 8
try:
    with joined(sys.argv[1] or None, cores=1, store_bytes=80_000_000) as cluster:
        print("joined", flush=True)
        while not select.select([sys.stdin], [], [], 0.1)[0]:
            cluster.liveness.check()
except WorkerDied as error:
    print(f"reel3d: {error}", file=sys.stderr)
    sys.exit(error.exit_code)
"""


@pytest.mark.parametrize(
    ("own", "fault", "leaves", "says"),
    [
        (True, signal.SIGSTOP, False, "its raylet on this machine has stopped answering"),
        (True, signal.SIGSTOP, True, ""),
        (False, signal.SIGSTOP, False, "its raylet on this machine has stopped answering"),
        (False, signal.SIGKILL, False, "its raylet died"),
    ],
    ids=["own-frozen", "own-frozen-at-the-end", "joined-frozen", "joined-killed"],
)
def test_the_raylet_fails(own: bool, fault: int, leaves: bool, says: str) -> None:
    with contextlib.ExitStack() as stack:
        head = None if own else stack.enter_context(ray_head("", **IMPATIENT))
        driver = subprocess.Popen(
            [sys.executable, "-c", DRIVER, head.gcs if head else ""],
            env=environment_without_ray() | IMPATIENT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        stack.enter_context(driver)
        stack.callback(driver.kill)
        assert driver.stdin is not None
        assert driver.stdout is not None
        assert driver.stdout.readline() == "joined\n"
        if head:
            # As without `--block`: nothing stops the other daemons.
            head.process.suspend()
            stack.callback(head.process.resume)
        family = (head.process if head else psutil.Process(driver.pid)).children(recursive=True)
        (raylet,) = (process for process in family if process.name() == "raylet")
        stack.callback(lambda: raylet.is_running() and raylet.kill())
        raylet.send_signal(fault)
        if leaves:
            print(file=driver.stdin, flush=True)
        code = driver.wait(90)
        said = driver.communicate()[1]
        assert code == (0 if leaves else 4), said
        assert leaves or f"reel3d: Ray has ended under this run ({says})" in said.splitlines()[-1]
        if own:
            left = psutil.wait_procs(family, 10)[1]
            assert [one.name() for one in left if one.status() != psutil.STATUS_ZOMBIE] == []
        elif fault == signal.SIGSTOP:
            assert raylet.status() == psutil.STATUS_STOPPED, "it is not ours to kill"
