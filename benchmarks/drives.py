"""A growing place from a camera on a vehicle: rendered streets, and KITTI.

    python -m benchmarks.drives [--streets 3] [--first-seed 20] [--straight] [--only NAME ...]

The films are videos of 10 frames a second that pass all stages of preset live, without a clock and
without given intrinsics. Figures are those of the last state before the end of the stream. With
`--straight`, the rendered films end before the bend. A star marks a focal length with a warning.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Iterable, Iterator
from pathlib import Path

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load.
os.environ |= {**SETTINGS, **os.environ}

import cv2
import numpy as np

from benchmarks.live_films import FOLDER
from pipeline.contract import Array, Event, Warn
from pipeline.worker.allocator import keep_freed
from stages._geometry.transforms import align_cameras
from tests.support.paths import DATA
from tests.support.replay import growing_keyframes, live_stages
from tests.support.scenes import encode, trajectory_error
from tests.support.scenes.staged import Staged
from tests.support.scenes.street import drive

FPS, CRF = 10, 20
WHOLE_S, STRAIGHT_S, STRAIGHT_M = 10.0, 5.0, 50.0
"""Duration of a film, and the longest duration and way of a straight one."""
VEHICLES = {"bicycle": (5, 1.5), "car": (12, 1.5), "fast-car": (22, 1.5), "drone": (10, 12)}
"""Speed in m/s, and height in meters."""
KITTI, KITTI_FOCAL = DATA / "kitti-seq1", 707.09 / 1226
"""Its folder, and its focal length in widths."""
NEAR_M, RIGHT, WRONG = 40.0, 0.05, 0.1
"""Depth up to which pixels count, and the relative errors of a right and of a wrong one."""


def video(name: str, images: Iterable[Array]) -> Path:
    """Return the file of a film, after writing it if it is not there."""
    path, unfinished = FOLDER / f"{name}.mp4", FOLDER / f"unfinished-{name}.mp4"
    if not path.exists():
        FOLDER.mkdir(exist_ok=True)
        encode(unfinished, images, fps=FPS, crf=CRF, bframes=0)
        unfinished.replace(path)
    return path


def measure(path: Path, T_world_camera: Array, focal: float, film: Staged | None = None) -> str:
    """Return the row of a video, given its poses and its focal length in widths."""
    events, warned = list[Event](), False
    stages, views, depth, count, cpu_s = live_stages(path, report=events.append), None, None, 0, 0.0
    for _, keyframes in growing_keyframes(path, stages):
        events.clear()
        count, start_s = len(keyframes.index), time.process_time()
        state = stages["pose"].process(keyframes)
        cpu_s += time.process_time() - start_s
        if state is not None:
            views, depth = state, stages["depth"].process(state).depth
            warned = any(isinstance(one, Warn) and "pose.fov_deg" in one.text for one in events)
    if views is None or depth is None:
        return f"| {path.stem} | 0 of {count} | | | {cpu_s / count:.2f} | |"
    true, shares = T_world_camera[views.index], ""
    if film is not None:
        true_m = np.stack([film.depth(i) for i in views.index])
        scale = align_cameras(views.T_world_camera, true)[0]
        off = np.abs(scale * depth / true_m - 1)[true_m < NEAR_M]
        shares = f"{100 * np.mean(off < RIGHT):.0f}, {100 * np.mean(off > WRONG):.1f}"
    error = trajectory_error(views.T_world_camera, true).percent
    longer = views.intrinsics[-1, 0, 0] / views.images.shape[2] / focal - 1
    return (
        f"| {path.stem} | {len(true)} of {count} | {error:.3f} | {100 * longer:.1f}"
        f"{'*' * warned} | {cpu_s / count:.2f} | {shares} |"
    )


def rows(name: str, seeds: range, *, straight: bool) -> Iterator[str]:
    """Yield those of a vehicle, or of KITTI if it is there."""
    if name in VEHICLES:
        speed_m_s, height_m = VEHICLES[name]
        seconds = min(STRAIGHT_S, STRAIGHT_M / speed_m_s) if straight else WHOLE_S
        for seed in seeds:
            film = drive(seed, seconds=seconds, speed_m_s=speed_m_s, height_m=height_m, fps=FPS)
            path = video(f"{'straight-' * straight}{name}-{seed}", film.images)
            yield measure(path, film.T_world_camera, film.path.focal_px[0] / film.width, film)
    elif KITTI.exists():
        images = [np.asarray(cv2.imread(str(one))) for one in sorted(KITTI.glob("image_l/*"))]
        T = np.tile(np.eye(4), (len(images), 1, 1))
        T[:, :3] = np.loadtxt(KITTI / "poses.txt")[: len(T)].reshape(-1, 3, 4)
        yield measure(video("kitti", images), T, KITTI_FOCAL)
        yield measure(video("kitti-backwards", images[::-1]), T[::-1], KITTI_FOCAL)


def main() -> None:
    keep_freed()
    names = [*VEHICLES, "kitti"]
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--streets", type=int, default=3)
    parser.add_argument("--first-seed", type=int, default=20)
    parser.add_argument("--straight", action="store_true")
    parser.add_argument("--only", nargs="+", choices=names, default=names)
    options = parser.parse_args()
    seeds = range(options.first_seed, options.first_seed + options.streets)
    print("| film | posed | error % | focal off % | CPU s a keyframe | depth right, wrong % |")
    print("|---" * 6 + "|")
    for name in options.only:
        for row in rows(name, seeds, straight=options.straight):
            print(row, flush=True)


if __name__ == "__main__":
    main()
