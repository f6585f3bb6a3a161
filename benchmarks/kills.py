"""A worker of a live camera is killed: how soon events, clouds and splats go on.

    python -m benchmarks.kills

The film of four rooms of `benchmarks.live` is served over RTSP, and each kind of worker is
killed in a run of its own while the place grows. Printed is the time until the next picture has
passed the stages of the events (`preview.jpg`; the film has few events; bar: 5 s), and until cloud
and splats are written again. The first file after the kill does not count: it may have been on its
way. The place continues if it still begins with the same keyframe, and has later ones.
"""

from __future__ import annotations

import math
import tempfile
import time
from contextlib import suppress
from pathlib import Path

import numpy as np

from benchmarks.camera import began_at, watch
from benchmarks.live_films import filmed
from benchmarks.live_run import CLOUD, LIBRARIES, LOOK_S, TRAJECTORY, Processes
from tests.support.rtsp_server import Loopback

FILES = ("preview.jpg", CLOUD, "splats.ply")
BEFORE_S, AFTER_S = 8.0, 25.0
"""Time from the first cloud to the kill, and for which the run is followed after it."""


def written_s(folder: Path) -> list[float]:
    """Return how long it takes until each of `FILES` has been written twice, s."""
    began = time.time()
    times: dict[str, set[float]] = {name: set() for name in FILES}
    while time.time() < began + AFTER_S:
        for name, seen in times.items():
            with suppress(FileNotFoundError):
                seen.add((folder / name).stat().st_mtime - began)
        time.sleep(LOOK_S)
    later = (sorted(at_s for at_s in seen if at_s > 0) for seen in times.values())
    return [at_s[1] if len(at_s) > 1 else math.inf for at_s in later]


def row(worker: str, out: Path) -> str:
    """Kill a worker a while after the first cloud; return the row of the table."""
    with Loopback(filmed("corridor").path) as server:
        command = watch(server.url(), out, "--quiet", "export.preview.every_s=0")
        try:
            began_at(server, command)
            while not (out / CLOUD).exists():
                if command.poll() is not None:
                    raise RuntimeError(f"the command ended with exit code {command.returncode}")
                time.sleep(LOOK_S)
            time.sleep(BEFORE_S)
            before = np.loadtxt(out / TRAJECTORY)[:, 0]
            Processes(command).kill(worker)
            cells = [f"{at_s:.1f}" for at_s in written_s(out)]
            after = np.loadtxt(out / TRAJECTORY)[:, 0]
        finally:
            command.kill()
            command.communicate()
    continues = after[0] == before[0] and after[-1] > before[-1] + AFTER_S / 5
    return f"| {worker} | {' | '.join(cells)} | {'yes' if continues else 'no'} |"


def main() -> None:
    print(
        "| killed | events, s | cloud, s | splats, s | the place continues |\n" + "|---" * 5 + "|"
    )
    with tempfile.TemporaryDirectory(prefix="reel3d-kills-") as folder:
        for worker in LIBRARIES.values():
            print(row(worker, Path(folder) / worker), flush=True)


if __name__ == "__main__":
    main()
