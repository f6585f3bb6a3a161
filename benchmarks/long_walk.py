"""A walk through many rooms: a film too long for structure from motion.

    python -m benchmarks.long_walk [run | watch] [--back] [--seconds N] [-- OPTION ...]

Runs `reel3d run FILM pose.model=odometry`, or `reel3d watch FILM --as-live`, on a walk through 60
rendered rooms (640x360, 10 fps, 276 m in as many seconds; rendered once, in 10 to 30 min). Prints
the CPU time of each process and its peak memory in each fifth of the run. Then for each place:
which part of the film it shows, the trajectory error as a percentage of its path (bar: .15), and
the F-score at 5 cm of each of its rooms, aligned by the cameras around that room.

With `--back`, the camera turns in the 16th room, walks back and begins again (157 m in 163 s): a
loop that is longer than a stretch.
"""

from __future__ import annotations

import argparse
import shutil
import subprocess
import sys
import time
from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import numpy as np

from benchmarks.live_films import FOLDER, Filmed, surface
from benchmarks.live_run import CLOUD, TRAJECTORY, Processes, Usage
from benchmarks.live_score import FEWEST, WITHIN_M, Trajectory
from pipeline.contract import Array
from pipeline.contract.places import JOINED, earlier_places
from stages._formats.ply_reader import read_ply
from stages._geometry.transforms import align_cameras
from stages.export._stretches import Stretch, way_to, write_joined
from tests.support.paths import ROOT
from tests.support.scenes import cloud_score, encode
from tests.support.scenes.misleading import Scene
from tests.support.scenes.paths import Path as CameraPath
from tests.support.scenes.rooms_in_a_row import (
    AGAIN,
    BACK,
    LENGTH_M,
    THERE,
    rooms_in_a_row,
    stretches,
    walk,
)
from tests.support.scenes.shading import shade
from tests.support.scenes.staged import Staged

ROOMS, ROOMS_AND_BACK, FPS = 60, 16, 10
OPEN = "joined-without-loops"
RENDERED = 5
"""Rooms that exist at once: that of the camera and those ahead."""


def long_walk(folder: Path, *, back: bool = False) -> Filmed:
    """Return the film, after making it if it is not in the folder."""
    video = folder / ("long-walk-back.mp4" if back else "long-walk.mp4")
    truth = video.with_suffix(".npz")
    parts: list[tuple[Array, ...]] = []

    def images() -> Iterator[Array]:
        for room in _there_and_back() if back else _rooms():
            parts.append((room.pts_ns / 1e9, room.T_world_camera, *surface(room, columns=160)))
            for i in range(len(room)):
                yield shade(room.scene.solids, room.scene.atlas, room.camera(i))

    if not truth.exists():
        encode(video, images(), fps=FPS, bframes=0)
        np.savez(truth, *map(np.concatenate, zip(*parts, strict=True)))
    names = "pts_s", "T_world_camera", "surface", "first_s", "twice_s"
    with np.load(truth) as arrays:
        return Filmed(name=video.stem, path=video, **dict(zip(names, arrays.values(), strict=True)))


def _rooms() -> Iterator[Staged]:
    """Yield the film of each room, in which the camera looks to the left or to the right."""
    path = walk(_stations(ROOMS), 0)
    frames = np.arange(0, len(path.pts_ns), 30 // FPS)
    room = path.T_world_camera[frames, 0, 3] // LENGTH_M
    for n, scene in enumerate(stretches(range(100, 100 + ROOMS + RENDERED - 1), RENDERED)):
        yield _part(path, frames[room == n], scene)


def _there_and_back() -> Iterator[Staged]:
    """Yield the film of a walk that looks the other way on its way back."""
    there, end_m = _stations(ROOMS_AND_BACK - 1), (ROOMS_AND_BACK - 4) * LENGTH_M
    turn = [(x + end_m, z, yaw) for x, z, yaw in (*THERE[-2:], *BACK[:2])]
    back = [(x, -z, yaw + 180) for x, z, yaw in there[:1:-1]]
    again = [(x, z, yaw + 360) for x, z, yaw in there[1:7]]
    path = walk([*there, *turn, *back, *BACK[-2:], AGAIN[0], *again], 0)
    scene = rooms_in_a_row(range(200, 200 + ROOMS_AND_BACK))
    yield _part(path, np.arange(0, len(path.pts_ns), 30 // FPS), scene)


def _stations(rooms: int) -> list[tuple[float, float, float]]:
    stations = [(0.5, 0.0, 90.0)]
    for n, side in enumerate(np.random.default_rng(0).choice([-1, 1], rooms).tolist()):
        stations += [((n + 0.5) * LENGTH_M, 0.1 * side, 90 - 35 * side)]
        stations += [((n + 1) * LENGTH_M, 0.0, 90)]
    return stations


def _part(path: CameraPath, rows: Array, scene: Scene) -> Staged:
    part = replace(
        path,
        pts_ns=path.pts_ns[rows],
        T_world_camera=path.T_world_camera[rows],
        focal_px=path.focal_px[rows],
    )
    return Staged(path=part, scene=scene)


def f_scores(place: Path, film: Filmed) -> list[float]:
    """Return the F-score of each room that the camera of a place has crossed."""
    cameras, cloud = Trajectory(place / TRAJECTORY, film), read_ply(place / CLOUD).xyz
    at = cameras.true[:, 0, 3] / LENGTH_M
    scores = []
    for n in range(int(at.min()) + 1, int(at.max())):
        near = np.argsort(np.abs(at - n - 0.25))[
            : max(FEWEST, np.sum(np.abs(at - n - 0.25) < 0.75))
        ]
        scale, R, t = align_cameras(cameras.T[near], cameras.true[near])
        found, true = (
            xyz[xyz[:, 0] // LENGTH_M == n] for xyz in (scale * cloud @ R.T + t, film.surface)
        )
        scores.append(cloud_score(found, true, WITHIN_M).f if len(found) else 0.0)
    return scores


def print_places(out: Path, film: Filmed) -> None:
    """Print a row for each place of a run folder."""
    earlier = [Stretch.read(place) for place in earlier_places(out)]
    if len(way := way_to(Stretch.read(out), earlier)) > 1:
        (out / OPEN).mkdir(exist_ok=True)
        write_joined(way, out / OPEN)
    print("| place | from, to s | views | error % | F-score of a room: median, least |")
    print("|---|---|---|---|---|")
    for place in [out, out / JOINED, out / OPEN, *sorted(out.glob("places/*"))]:
        if (place / CLOUD).exists() and not (place / CLOUD).is_symlink():
            cameras, scores = (
                Trajectory(place / TRAJECTORY, film),
                f_scores(place, film) or [np.nan],
            )
            print(
                f"| {place.relative_to(out)} | {cameras.pts_s[0]:.0f}, {cameras.pts_s[-1]:.0f} | "
                f"{len(cameras)} | {cameras.error_percent:.3f} | "
                f"{np.median(scores):.2f}, {min(scores):.2f} |"
            )


def print_usage(words: list[str]) -> None:
    """Run `reel3d`, and print a row for each of its processes."""
    began = time.monotonic()
    usage: list[Usage] = []
    command = [sys.executable, "-m", "pipeline.cli", *words]
    with subprocess.Popen(command, cwd=ROOT, stdout=subprocess.DEVNULL, text=True) as running:
        processes = Processes(running)
        while running.poll() is None:
            usage.append(processes.usage(time.monotonic() - began))
            time.sleep(0.5)
    print(f"exit code {running.returncode} after {usage[-1].at_s:.0f} s")
    print("| process | CPU s | most MB in each fifth |\n|---|---|---|")
    for name, cpu_s in usage[-1].cpu_s.items():
        fifths = np.array_split([one.memory_mb.get(name, 0.0) for one in usage], 5)
        print(f"| {name} | {cpu_s:.0f} | {', '.join(f'{part.max():.0f}' for part in fifths)} |")


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("what", nargs="?", choices=("run", "watch"), default="run")
    parser.add_argument("--back", action="store_true", help="the walk that returns")
    parser.add_argument("--seconds", type=float, help="part of the film")
    parser.add_argument("--folder", type=Path, default=FOLDER)
    given = sys.argv[1:]
    end = given.index("--") if "--" in given else len(given)
    options = parser.parse_args(given[:end])
    options.folder.mkdir(parents=True, exist_ok=True)
    film = long_walk(options.folder, back=options.back)
    out = options.folder / "runs" / f"{film.name}-{options.what}"
    shutil.rmtree(out, ignore_errors=True)
    seconds = options.seconds or int(film.pts_s[-1])
    words = {
        "run": ["pose.model=odometry", f"decode.end_s={seconds:g}"],
        "watch": ["--as-live", "--for", f"{seconds:g}"],
    }[options.what]
    print_usage([options.what, str(film.path), "--out", str(out), *words, *given[end + 1 :]])
    print_places(out, film)


if __name__ == "__main__":
    main()
