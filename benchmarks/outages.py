"""The place of a camera that is lost again and again while it moves on.

    python -m benchmarks.outages [--count 100] [--kinds killed cut …] [--film arc] [-- OPTION ...]

`reel3d watch` follows a rendered film that plays to and fro, whether it is connected or not. The
kinds of faults are those of `benchmarks.disconnects`, with `--between` seconds of pictures from one
to the next. A row a kind:

- places in the end (bar: 1), and the share of all keyframes that the first one has a pose for;
- the connections that have a keyframe in it, of all: one that shows nothing new has none;
- the distance of its cameras from the true path, which shows a wrong join;
- the losses after the last change of the cloud: until then, the memory grows with the place;
- threads, file descriptors and memory of all processes, medians of the first and the last third of
  those losses; nothing if they are too few.
"""

from __future__ import annotations

import argparse
import json
import shutil
import signal
import subprocess
import time
from datetime import datetime
from pathlib import Path

import numpy as np
import psutil
import pyarrow.parquet as pq

from benchmarks.camera import began_at, watch
from benchmarks.disconnects import KINDS, misbehave
from benchmarks.live import places
from benchmarks.live_films import FOLDER, filmed, to_and_fro
from benchmarks.live_run import CLOUD, PATIENCE_S, TRAJECTORY, Processes, Watched
from pipeline.contract import Array
from tests.support.rtsp_server import Loopback
from tests.support.scenes.alignment import trajectory_error
from tests.support.scenes.live import FILMS

FORMATS = ((640, "libx264"), (960, "libx264"), (640, "libx265"), (480, "libx264"))
"""Width and encoder of each stream; all but the first are for the kind `changed`."""
FPS = 30
WARM_S = 20.0
"""Time before the first fault."""
LEAST_LOSSES = 12
"""Number of losses after the last change of the cloud from which resources are compared."""
UNCERTAIN_S = 0.15
"""Error of a frame's time within which its true pose is searched for."""


def held(command: subprocess.Popen[str], processes: Processes) -> tuple[int, int, float]:
    """Return the threads, file descriptors and memory (MB) of a command and its children."""
    main = psutil.Process(command.pid)
    threads = files = 0
    for process in [main, *main.children(recursive=True)]:
        try:
            threads, files = threads + process.num_threads(), files + process.num_fds()
        except psutil.NoSuchProcess:
            continue
    return threads, files, sum(processes.usage(0).memory_mb.values())


def compared(usage: list[tuple[int, int, float]]) -> list[str]:
    """Return the medians of the first and the last third of each resource."""
    first, _, last = (np.median(part, axis=0) for part in np.array_split(usage, 3))
    return [f"{before:.5g}, {after:.5g}" for before, after in zip(first, last, strict=True)]


def distances_m(centers: Array, film_s: Array, path: Array) -> Array:
    """Return how far cameras [N, 3] are from a repeated path [F, 3] at about their times."""
    frames = FPS * (film_s[:, None] + np.linspace(-UNCERTAIN_S, UNCERTAIN_S, 101))
    near = np.stack([np.interp(frames, range(len(path)), x, period=len(path)) for x in path.T], -1)
    true = near[:, 50]
    for _ in range(5):
        aligned = trajectory_error(centers, true).alignment(centers)
        distances = np.linalg.norm(near - aligned[:, None], axis=-1)
        true = near[np.arange(len(near)), distances.argmin(1)]
    return np.linalg.norm(trajectory_error(centers, true).alignment(centers) - true, axis=-1)


def row(kind: str, options: argparse.Namespace) -> str:
    """Lose the camera in one way, and return what became of its place."""
    formats = FORMATS if kind == "changed" else FORMATS[:1]
    films = [to_and_fro(options.film, options.folder, *one) for one in formats]
    out = options.folder / "runs" / f"outages-{kind}"
    shutil.rmtree(out, ignore_errors=True)
    connected_at, usage = list[float](), list[tuple[int, int, float]]()
    cloud, changed_ns = out / CLOUD, 0
    with Loopback(*films, loop=True, cycle=True, moves_on=True) as server:
        command = watch(server.url(), out, *options.words, stdout=subprocess.DEVNULL)
        try:
            connected_at.append(began_at(server, command))
            processes = Processes(command)
            time.sleep(WARM_S)
            for _ in range(options.count):
                misbehave(server, kind)
                connected_at.append(began_at(server, command))
                time.sleep(options.between)
                usage.append(held(command, processes))
                if not cloud.exists() or changed_ns != (changed_ns := cloud.stat().st_mtime_ns):
                    usage.clear()
            command.send_signal(signal.SIGINT)
            code = command.wait(PATIENCE_S)
        finally:
            command.kill()
    source = json.loads((out / "manifest.json").read_text(encoding="utf-8"))["source"]
    started_s = datetime.fromisoformat(source["started_at"]).timestamp()
    poses = np.loadtxt(out / TRAJECTORY, ndmin=2)
    posed_at = started_s + poses[:, 0]
    path = filmed(options.film, options.folder).T_world_camera[:, :3, 3]
    off_m = distances_m(poses[:, 1:4], posed_at - connected_at[0], np.vstack([path, path[::-1]]))
    keyframes = pq.read_table(out / "frames.parquet")["keyframe"].to_numpy().sum()
    connections = len(set(np.searchsorted(connected_at[1:], posed_at)))
    cells = [kind, f"{places(Watched(out, 0, code))}", f"{len(poses)} of {keyframes}"]
    cells += [f"{connections} of {len(connected_at)}"]
    cells += [f"{1000 * np.sqrt(np.mean(off_m**2)):.1f}, {1000 * off_m.max():.1f}"]
    cells += [f"{len(usage)}", *(compared(usage) if len(usage) >= LEAST_LOSSES else ["–"] * 3)]
    return "| " + " | ".join([*cells, f"{code}"]) + " |"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--film", choices=FILMS, default="arc")
    parser.add_argument("--between", type=float, default=2.5, metavar="S")
    parser.add_argument("--folder", type=Path, default=FOLDER)
    parser.add_argument("words", nargs="*", help="options such as splat.model=none")
    options = parser.parse_args()
    print(
        "| kind | places | keyframes with a pose | connections | off the path, mm: RMS, most "
        "| losses after the last cloud | threads | files | MB | exit code |\n" + "|---" * 10 + "|"
    )
    for kind in options.kinds:
        print(row(kind, options), flush=True)


if __name__ == "__main__":
    main()
