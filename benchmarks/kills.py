"""A worker of a live camera is killed: how soon events, clouds and splats go on.

    python -m benchmarks.kills [--runner cluster] [--speed 1]

The film of four rooms of `benchmarks.live` is served over RTSP, and each kind of worker is
killed in a run of its own while the place grows. Printed is the time until the next picture has
passed the stages of the events (`preview.jpg`; the film has few events; bar: 5 s), and until cloud
and splats are written again. The first file after the kill does not count: it may have been on its
way. The place continues if it still begins with the same keyframe, and has later ones.

On a cluster, pictures reach `preview.jpg` without passing the other stages. Printed instead is the
longest time in which one of the stages of the events saved no snapshot, which they do with every
clip. Several workers are killed in a run, one after the other.

A machine that is too slow for the film writes the cloud rarely anyway: the first row is without a
kill, and `--speed 0.4` makes the camera move more slowly.
"""

from __future__ import annotations

import argparse
import math
import re
import subprocess
import tempfile
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import numpy as np
import psutil

from benchmarks.camera import began_at, watch
from benchmarks.live_films import filmed
from benchmarks.live_run import CLOUD, LIBRARIES, LOOK_S, TRAJECTORY, Processes
from pipeline.contract import Array
from tests.support.rtsp_server import Loopback

FILES = ("preview.jpg", CLOUD, "splats.ply")
BEFORE_S, AFTER_S = 8.0, 25.0
"""Time from the first cloud to the kill, and for which the run is followed after it."""
SPLATS_S = 150.0
"""Time for which it is followed if a file is still missing then. On two cores, the splats may get
no time until the film begins again, at a known place."""
EVENT_STAGES = ("action.motion", "track.overlap", "export.frames")
"""The last one shares its worker with the exporter of the events, which does not get every clip."""
KILLS_A_RUN, BETWEEN_S = 4, 9.0
NONE = "none"


def written_s(folder: Path) -> tuple[list[float], Array]:
    """Return the time until each of `FILES` is written twice, and the keyframes at `AFTER_S`, s."""
    began = time.time()
    times: dict[str, set[float]] = {name: set() for name in FILES}

    def poll() -> None:
        for name, seen in times.items():
            with suppress(FileNotFoundError):
                if (at_s := (folder / name).stat().st_mtime - began) > 0:
                    seen.add(at_s)
        time.sleep(LOOK_S)

    while time.time() < began + AFTER_S:
        poll()
    keyframes_s = np.loadtxt(folder / TRAJECTORY)[:, 0]
    while time.time() < began + SPLATS_S and min(map(len, times.values())) < 2:
        poll()
    return [sorted(seen)[1] if len(seen) > 1 else math.inf for seen in times.values()], keyframes_s


@contextmanager
def growing(out: Path, speed: float, *words: str) -> Iterator[subprocess.Popen[str]]:
    """Yield a command that follows the film and has a cloud; its log is beside the run folder."""
    if speed != 1:
        words += ("decode.clock=arrival",)
    log = out.with_suffix(".log")
    with Loopback(filmed("corridor").path, speed=speed) as server, log.open("w") as stderr:
        command = watch(server.url(), out, *words, stderr=stderr.fileno())
        try:
            began_at(server, command)
            while not (out / CLOUD).exists():
                if command.poll() is not None:
                    raise RuntimeError(f"the command failed: {log.read_text()}")
                time.sleep(LOOK_S)
            yield command
        finally:
            # They would otherwise write to the folder while it is removed.
            actors = Processes(command).actors() if command.poll() is None else []
            command.kill()
            psutil.wait_procs(actors, timeout=30)
            command.communicate()


def longest_pauses_s(paths: list[Path]) -> list[float]:
    """Return the longest time without a change of each file or folder within `BETWEEN_S`."""
    began, pauses = time.time(), np.zeros(len(paths))
    while (now := time.time()) < began + BETWEEN_S:
        pauses = np.maximum(pauses, [now - max(began, path.stat().st_mtime) for path in paths])
        time.sleep(LOOK_S)
    return pauses.tolist()


def cluster_rows(first: int, out: Path, speed: float) -> list[str]:
    """Kill no actor, then those from number `first` on; return the rows of the table."""
    rows: list[str] = []
    log = out.with_suffix(".log")
    with growing(out, speed, "--runner", "cluster") as command:
        snapshots = [next(out.glob(f".reel3d/snapshots/{name}/*/")) for name in EVENT_STAGES]
        for actor in [None, *Processes(command).actors()][first : first + KILLS_A_RUN]:
            before, logged = np.loadtxt(out / TRAJECTORY)[:, 0], len(log.read_text())
            if actor is not None:
                actor.kill()
            cloud_s, *events_s = longest_pauses_s([out / CLOUD, *snapshots])
            after = np.loadtxt(out / TRAJECTORY)[:, 0]
            name = ", ".join(re.findall("a worker of (.+) died", log.read_text()[logged:]))
            name = name or (NONE if actor is None else "not noticed")
            continues = "yes" if after[0] == before[0] and after[-1] > before[-1] else "no"
            rows.append(f"| {name} | {max(events_s):.1f} | {cloud_s:.1f} | - | {continues} |")
    return rows


def row(worker: str, out: Path, speed: float) -> str:
    """Kill a worker a while after the first cloud; return the row of the table."""
    with growing(out, speed, "export.preview.every_s=0") as command:
        time.sleep(BEFORE_S)
        before = np.loadtxt(out / TRAJECTORY)[:, 0]
        try:
            if worker != NONE:
                Processes(command).kill(worker)
        except LookupError:
            # The splats only get the time that is left, even to load their library.
            return f"| {worker} | not started yet | | | |"
        second_s, after = written_s(out)
    cells = [f"{at_s:.1f}" for at_s in second_s]
    continues = after[0] == before[0] and after[-1] > before[-1] + AFTER_S / 5
    return f"| {worker} | {' | '.join(cells)} | {'yes' if continues else 'no'} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--runner", choices=("local", "cluster"), default="local")
    parser.add_argument("--speed", type=float, default=1.0, help="of the film")
    options = parser.parse_args()
    print(
        "| killed | events, s | cloud, s | splats, s | the place continues |\n" + "|---" * 5 + "|"
    )
    with tempfile.TemporaryDirectory(prefix="reel3d-kills-") as folder:
        if options.runner == "cluster":
            done = 0
            while rows := cluster_rows(done, Path(folder) / str(done), options.speed):
                print(*rows, sep="\n", flush=True)
                done += len(rows)
            return
        for worker in (NONE, *LIBRARIES.values()):
            print(row(worker, Path(folder) / worker, options.speed), flush=True)


if __name__ == "__main__":
    main()
