"""The surfaces of a growing place on a machine that always keeps up.

    python -m benchmarks.live_replay [--only NAME ...] [--depth estimated|shared|true] [OPTION ...]
    python -m benchmarks.live_replay --creeping SEED ...

`benchmarks.live` measures delays, which mostly show the speed of the machine. Here the stages of
preset live get the same films clip by clip, and each cloud counts as written `DELAY_S` after the
last frame of its clip. What is then late or missing is so for lack of depth, not of time.

With `--depth true`, the keyframes get their rendered depth; with `shared`, only at points that
a keyframe nearby shows too. The second is what perfect matching of these keyframes would give.

With `--creeping`, the films are those of a slow camera, on four ways in the room of each seed.

The last three columns are of the cloud that replaces these when the camera stops, here with the
poses as they are.
"""

from __future__ import annotations

import argparse
import os
import time
from dataclasses import replace
from functools import cache

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load.
os.environ |= {**SETTINGS, **os.environ}

import numpy as np

from benchmarks.live import LAST_S
from benchmarks.live_films import VARIED, filmed, scene_of
from benchmarks.live_score import GRACE_S, surface_delays
from pipeline.contract import Array, DepthMaps, Views
from pipeline.worker.allocator import keep_freed
from stages._geometry.transforms import align_cameras
from stages.depth._growing.growing_depth import BESIDE
from stages.depth._matching.consistency import count_agreement
from stages.depth._matching.rig import Rig
from tests.support.replay import growing_keyframes, live_stages
from tests.support.scenes import Similarity, cloud_score
from tests.support.scenes.live import CREEPING, FILMS

DELAY_S = 1.0
SAME = 0.03
"""Relative difference of depth up to which two keyframes show the same point."""


def shared(views: Views, depth: Array) -> Array:
    """Return true depth [K, H, W] with NaN at the points that no view nearby shows."""
    rig, near = Rig.of(views), np.nan_to_num(1 / depth)
    votes, seen = np.empty(depth.shape[1:], np.int16), np.zeros(depth.shape, np.bool_)
    for i in range(len(depth)):
        for j in {*range(max(i - BESIDE, 0), min(i + BESIDE + 1, len(depth)))} - {i}:
            count_agreement(near[i], near[j : j + 1], *rig.relatives(i, [j]), SAME, votes)
            seen[i] |= votes > 0
    return np.where(seen, depth, np.float32(np.nan))


def measure(name: str, kind: str, words: list[str]) -> list[float]:
    """Return the cells of a film's row."""
    film, scene = filmed(name), scene_of(name)
    stages = live_stages(film.path, [*film.words, *words])
    true = cache(lambda frame: scene.depth(frame))
    spent_s = list[float]()

    def cloud_of(views: Views) -> Array:
        scale, R, t = align_cameras(views.T_world_camera, film.T_world_camera[views.index])
        if kind == "estimated":
            start_s = time.process_time()
            depth = stages["depth"].process(views)
            spent_s.append(time.process_time() - start_s)
        else:
            maps = (np.stack([true(i) for i in views.index.tolist()]) / scale).astype(np.float32)
            depth = DepthMaps(depth=maps if kind == "true" else shared(views, maps))
        xyz = stages["fuse"].process(views, depth).xyz.astype(np.float64)
        return Similarity(scale=scale, R=R, t=t)(xyz)

    clouds, last = list[tuple[float, Array]](), None
    for at_s, keyframes in growing_keyframes(film.path, stages):
        if (views := stages["pose"].process(keyframes)) is not None:
            clouds.append((at_s + DELAY_S, cloud_of(last := views)))
    assert last is not None
    cpu_ms = 1000 * sum(spent_s) / len(last.index)
    finished = cloud_of(replace(last, growing=False, incremental=False))
    seconds = float(film.pts_s[-1]) - LAST_S
    late_s, at_end_s = (
        surface_delays(film, scene.scene.solids, some, seconds)
        for some in (clouds, [(0.0, finished)])
    )
    in_time, never = np.sum(late_s <= GRACE_S), np.isinf(late_s).sum()
    seen = film.surface[film.first_s <= seconds]
    live, end = (cloud_score(xyz, seen, 0.05) for xyz in (clouds[-1][1], finished))
    growing = [in_time, len(late_s) - in_time - never, never, live.precision, live.f, cpu_ms]
    return [*growing, np.isinf(at_end_s).sum(), end.precision, end.f]


def main() -> None:
    keep_freed()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("words", nargs="*", metavar="OPTION", help="such as depth.neighbors=4")
    films = parser.add_mutually_exclusive_group()
    films.add_argument("--only", nargs="+", choices=[*FILMS, *VARIED], default=list(FILMS))
    films.add_argument("--creeping", nargs="+", type=int, default=[], metavar="SEED")
    parser.add_argument("--depth", choices=("estimated", "shared", "true"), default="estimated")
    options = parser.parse_args()
    growing = "in time | late | never | precision | F | CPU ms of depth a keyframe"
    print(f"| film | {growing} | finished: missing | precision | F |")
    print("|---" * 10 + "|")
    row = "| {} | {:.0f} | {:.0f} | {:.0f} | {:.3f} | {:.3f} | {:.0f} | {:.0f} | {:.3f} | {:.3f} |"
    results = []
    for name in [f"{way}.{seed}" for way in CREEPING for seed in options.creeping] or options.only:
        results.append(measure(name, options.depth, options.words))
        print(row.format(name, *results[-1]), flush=True)
    is_count = np.isin(np.arange(9), (0, 1, 2, 6))
    print(row.format("all", *np.where(is_count, np.sum(results, 0), np.mean(results, 0))))


if __name__ == "__main__":
    main()
