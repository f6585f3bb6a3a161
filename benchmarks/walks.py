"""Poses of a live camera in many rooms: how often a place is late, split or wrong.

    python -m benchmarks.walks [--rooms 12] [--results FILE] [--only KIND ...] [--readout-ms 25]

The other benchmarks of growing places have one room for each kind of motion, and their options were
chosen on those. Here each kind is filmed in other rooms. Every tenth frame of 30 a second is a
keyframe, compressed as JPEG, and they arrive one by one with the options of preset live. With
`--readout-ms`, the camera has a rolling shutter; with `--stabilized`, four times the tremor and an
optical stabilizer. `--uncorrected` leaves these as they are. With `--file`, the options are those
of `reel3d run pose.model=odometry`, and the finished places count; with `--colmap`, all keyframes
go to the default `pose/colmap` at once.

A place is wrong if, in its last state, its focal length is off by more than 5 % or its trajectory
by more than 1 % of its path. Rendering takes 0.15 CPU s a keyframe, once; with a shutter, 0.5.
"""

from __future__ import annotations

import argparse
import os
import time
from collections.abc import Callable
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load.
os.environ |= {**SETTINGS, **os.environ}

import cv2
import numpy as np

from benchmarks.continued import measured
from pipeline.contract import Array, Context, Keyframes, Views
from pipeline.worker.allocator import keep_freed
from stages.pose import colmap, odometry
from stages.pose._matching.selection import select
from tests.support.scenes import trajectory_error
from tests.support.scenes.films import around, film
from tests.support.scenes.paths import Segment, with_turn_radius
from tests.support.scenes.rolling import recorded, some_frames, unsteady
from tests.support.scenes.rooms_in_a_row import AGAIN, BACK, THERE, rooms_in_a_row, walk
from tests.support.scenes.staged import Staged, staged

FIRST_SEED = 20
EVERY = 10
JPEG_QUALITY = 80
STABILIZED_TREMOR = 4.0
WRONG_FOCAL, WRONG_PERCENT = 0.05, 1.0

LOOK_AROUND = Segment("pan-left", 4.5, 2.2)
"""136 degrees, twice the field of view."""
SIDEWAYS = Segment("truck-right", 3.5, 0.7)
TURN, ZOOM = Segment("pan-left", 1.5), Segment("zoom-in", 1.25)


def _moves(*segments: Segment, jitter: float = 1.0) -> Callable[[int], Staged]:
    return lambda seed: staged(film(segments, seed, jitter=jitter))


def _by_hand(seed: int) -> Staged:
    shot = KINDS["walk, look around, walk"](seed)
    return replace(shot, path=with_turn_radius(shot.path, 0.1))


def _zooming(seed: int) -> Staged:
    """Return a walk and a turn, then another walk during which the camera zooms in by 27 %."""
    shot = _moves(Segment("truck-left", 2.5, 0.7), TURN, SIDEWAYS)(seed)
    zoom = np.exp(0.12 * np.clip(shot.pts_ns / 1e9 - 4.5, 0, 2))
    return replace(shot, path=replace(shot.path, focal_px=zoom * shot.path.focal_px))


def _four_rooms(seed: int) -> Staged:
    rooms = rooms_in_a_row(range(4 * seed, 4 * seed + 4))
    return Staged(path=walk((*THERE, *BACK, *AGAIN), seed), scene=rooms)


KINDS: dict[str, Callable[[int], Staged]] = {
    "sideways": _moves(Segment("truck-left", 3.0)),
    "shaken": _moves(Segment("truck-left", 3.0), jitter=12.0),
    "slider": _moves(Segment("truck-right", 5.0, 0.6), jitter=0.02),
    "ahead": _moves(Segment("dolly-in", 3.0, 0.7)),
    "turn, walk": _moves(TURN, SIDEWAYS),
    "look around, walk": _moves(LOOK_AROUND, SIDEWAYS),
    "walk, look around, walk": _moves(Segment("truck-left", 2.5, 0.7), LOOK_AROUND, SIDEWAYS),
    "turn of 10 cm radius": _by_hand,
    "zoom, walk, turn": _moves(ZOOM, SIDEWAYS, TURN),
    "walk, turn, zoom, walk": _moves(Segment("truck-left", 2.5, 0.7), TURN, ZOOM, SIDEWAYS),
    "zoom while walking": _zooming,
    "loop": lambda seed: staged(around(seed, seconds=15, length_m=13.5)),
    "shaken loop": lambda seed: unsteady(KINDS["loop"](seed), 8.0, seed),
    "four rooms": _four_rooms,
}


@dataclass(frozen=True, kw_only=True)
class Case:
    """A kind of motion, and the seed of its rooms."""

    kind: str
    name: str


@dataclass(frozen=True, kw_only=True)
class Result:
    """What was passed on while the camera ran."""

    kind: str
    name: str
    keyframes: int
    first: int
    """Number of keyframes when the first place was passed on; 0 if none was."""
    places: list[tuple[int, float, float]]
    """Last state of each: keyframes, relative error of the focal length, trajectory error in %."""
    cpu_s: float

    @property
    def wrong(self) -> bool:
        """Whether any place is wrong."""
        return any(focal > WRONG_FOCAL or off > WRONG_PERCENT for _, focal, off in self.places)


def _compressed(image: Array) -> Array:
    coded = cv2.imencode(".jpg", image, [cv2.IMWRITE_JPEG_QUALITY, JPEG_QUALITY])[1]
    return np.asarray(cv2.imdecode(coded, cv2.IMREAD_COLOR))


def keyframes_of(
    whole: Staged, readout_s: float = 0.0, *, stabilized: bool = False
) -> tuple[Keyframes, Staged]:
    """Return the keyframes of a film, and the film of only these."""
    some = some_frames(whole, slice(None, None, EVERY))
    if readout_s or stabilized:
        images, velocity = recorded(whole, EVERY, readout_s, _compressed, stabilized=stabilized)
    else:
        images, velocity = np.stack([*map(_compressed, some.images)]), None
    keyframes = Keyframes(
        images=images,
        velocity=velocity,
        pts_ns=some.pts_ns,
        index=np.arange(len(some)),
        sharpness=np.ones(len(some), np.float32),
        shot=np.zeros(len(some), np.int32),
        growing=True,
    )
    return keyframes, some


def measure(
    case: Case, readout_s: float, *, stabilized: bool, corrected: bool, file: bool, grows: bool
) -> Result:
    """Follow a film."""
    whole = KINDS[case.kind](seed := int(case.name))
    if stabilized:
        whole = unsteady(whole, STABILIZED_TREMOR, seed + 5)
    keyframes, truth = keyframes_of(whole, readout_s, stabilized=stabilized)
    model, growth = (odometry, {"growth": 2 if file else 1}) if grows else (colmap, {})
    stage = model.Model(model.Config(rolling_shutter=corrected, stabilizer=corrected, **growth))
    stage.open(Context(threads=1))
    first, places, cpu_s = 0, list[Views](), 0.0
    for count in range(2 if grows else len(truth), len(truth) + 1):
        some = select(keyframes, keyframes.index < count)
        some = replace(some, growing=not (file and count == len(truth)))
        start_s = time.process_time()
        made = stage.process(some)
        cpu_s += time.process_time() - start_s
        for views in [made] if isinstance(made, Views) else made or ():
            first = first or count
            places = [one for one in places if not np.isin(one.index, views.index).any()] + [views]
    scores = [
        (
            len(views.index),
            float(np.abs(views.intrinsics[:, 0, 0] / truth.K[views.index, 0, 0] - 1).max()),
            trajectory_error(views.T_world_camera, truth.T_world_camera[views.index]).percent,
        )
        for views in places
    ]
    return Result(
        kind=case.kind,
        name=case.name,
        keyframes=len(truth),
        first=first,
        places=scores,
        cpu_s=cpu_s,
    )


def row(kind: str, results: list[Result]) -> str:
    """Return the row of a kind of motion."""
    placed = [one for one in results if one.places]
    first = [one.first for one in placed] or [np.nan]
    errors = [max(off for _, _, off in one.places) for one in placed] or [np.nan]
    focal = [100 * max(off for _, off, _ in one.places) for one in placed] or [np.nan]
    posed = sum(size for one in placed for size, _, _ in one.places)
    keyframes = sum(one.keyframes for one in results)
    cells = [kind, len(results), len(results) - len(placed)]
    cells += [sum(len(one.places) > 1 for one in placed), sum(one.wrong for one in placed)]
    cells += [f"{np.median(first):.0f}, {max(first)}", f"{100 * posed / keyframes:.0f} %"]
    cells += [f"{np.median(errors):.3f}, {max(errors):.3f}"]
    cells += [f"{np.median(focal):.1f}, {max(focal):.1f}"]
    cells += [f"{sum(one.cpu_s for one in results) / keyframes:.2f}"]
    return f"| {' | '.join(map(str, cells))} |"


def main() -> None:
    keep_freed()
    parser = argparse.ArgumentParser(description=__doc__.splitlines()[0])
    parser.add_argument("--rooms", type=int, default=12)
    parser.add_argument("--results", type=Path, default=Path("walks.jsonl"))
    parser.add_argument("--only", nargs="*", choices=list(KINDS), default=list(KINDS))
    parser.add_argument("--readout-ms", type=float, default=0)
    parser.add_argument("--stabilized", action="store_true")
    parser.add_argument("--uncorrected", action="store_true")
    parser.add_argument("--file", action="store_true")
    parser.add_argument("--colmap", action="store_true")
    arguments = parser.parse_args()
    seeds = range(FIRST_SEED, FIRST_SEED + arguments.rooms)
    cases = [Case(kind=kind, name=str(seed)) for kind in arguments.only for seed in seeds]
    run = partial(
        measure,
        readout_s=arguments.readout_ms / 1000,
        stabilized=arguments.stabilized,
        corrected=not arguments.uncorrected,
        file=arguments.file or arguments.colmap,
        grows=not arguments.colmap,
    )
    results = measured(arguments.results, Result, cases, run)
    print(
        "| motion | films | no place | several places | wrong | keyframes until a place: median, "
        "most | posed | error %: median, most | focal length off, % | CPU s a keyframe |"
    )
    print("|---" * 10 + "|")
    for kind in arguments.only:
        print(row(kind, [one for one in results if one.kind == kind]))


if __name__ == "__main__":
    main()
