"""How often the check of reconstructions against their images is wrong: false alarms and misses.

    python -m benchmarks.agreement [--rooms 8] [--results FILE] [--live]

Small rendered films of 13 or 14 views at 320x180: right ones, and ones with a fault that is known
to mislead structure from motion. `pose/colmap` reconstructs each (400 features, else defaults). A
result is wrong if its trajectory is off by more than 1 % of the path, or the depth of its points by
more than 5 % in the median. Wrong ones must be called doubtful or be refused; the others must not.
Where something moves, a model of that thing is as right as one of the room. Results are appended to
FILE; cases that it holds are not repeated.

With `--live`, the views reach `pose/odometry` one by one, and what counts is its last state before
the stream ends.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, ClassVar

import numpy as np

from benchmarks.continued import measured, options
from pipeline.contract import Array, Context, Event, Keyframes, Loss, Metric, Views, Warn
from pipeline.errors import PartNotMade
from stages.pose import colmap, odometry
from stages.pose._matching import parallax
from stages.pose._matching.selection import select
from tests.support.scenes import Segment, Truth, compose, film, trajectory_error
from tests.support.scenes.geometry import rigid, turn
from tests.support.scenes.misleading import (
    BANDS,
    Scene,
    cameras_of,
    film_of,
    furniture,
    hall,
    mirrored,
    mirrored_film,
    rolled,
    texel_m,
)
from tests.support.scenes.painted import painted
from tests.support.scenes.raycast import Camera, trace

WRONG_PERCENT = 1.0
WRONG_DEPTH_PERCENT = 5.0
WIDTH, HEIGHT = 320, 180
FPS = 4.0
FINE = 48
"""Moments per frame at which a rolling shutter samples the path."""
DOUBTS = "not reliable", "does not fit the images"
"""Words of the warnings about poses, and about a given focal length."""

S = Segment
PATHS = {
    "truck": [S("truck-right", 3.5, 0.9)],
    "back": [S("truck-left", 2.0), S("dolly-out", 1.5)],
    "turn": [S("truck-left", 1.5), S("pan-right", 0.7), S("dolly-in", 1.3)],
    "hand": [S("truck-right", 1.5), S("handheld", 0.5, 2.0), S("truck-left", 1.5)],
    "in": [S("dolly-in", 2.2), S("truck-right", 1.3)],
}


@dataclass(frozen=True, kw_only=True)
class Case:
    """One small film, its true cameras, and the intrinsics that the source claims."""

    name: str
    kind: str
    images: Callable[[], Array]
    depth: Callable[[int], Array]
    """True z-depth [H, W] of a view."""
    T_world_camera: Array
    K: Array
    """True intrinsics [3, 3]."""
    T_thing_camera: Array | None = None
    """Poses relative to the thing that moves, if there is one."""
    given: Array | None = None
    """Intrinsics that come with the source; None: unknown."""
    options: dict[str, Any] = field(default_factory=dict)

    @property
    def held(self) -> Case:
        """The same with the given intrinsics held fixed."""
        kind, options = f"{self.kind}, held", {"refine_intrinsics": False}
        return replace(self, kind=kind, options=options)


def scaled(K: Array, focal: float = 1.0, center: tuple[float, float] = (0, 0)) -> Array:
    """Return intrinsics with another focal length and principal point (shares of the width)."""
    wrong = K.copy()
    wrong[[0, 1], [0, 1]] *= focal
    wrong[:2, 2] += np.multiply(center, WIDTH)
    return wrong


def rooms(seed: int) -> Iterator[tuple[str, Truth]]:
    """Yield the films of a still room."""
    for name, path in PATHS.items():
        # Some rooms have no place for some paths.
        with suppress(RuntimeError):
            yield f"{name}-{seed}", film(path, seed, width=WIDTH, height=HEIGHT, fps=FPS)


def still(seed: int) -> Iterator[Case]:
    """Yield right films, and the same with falsified intrinsics."""
    focals = (0.8, 0.9, 0.95, 0.98, 1.02, 1.05, 1.1, 1.25)
    centers = ((0.05, 0.0), (0.0, 0.05), (0.1, 0.05), (-0.05, 0.05))
    for n, (name, truth) in enumerate(rooms(seed), start=3 * seed):
        K = truth.K[0]
        case = partial(
            Case,
            images=lambda truth=truth: truth.images,
            depth=truth.depth,
            T_world_camera=truth.T_world_camera,
            K=K,
        )
        yield case(name=name, kind="right")
        yield case(name=f"{name}-K", kind="right, intrinsics given", given=K)
        focal = focals[n % len(focals)]
        wrong = case(name=f"{name}-f{focal}", kind="focal length", given=scaled(K, focal))
        yield from (wrong, wrong.held)
        center = centers[n % len(centers)]
        moved = scaled(K, center=center)
        yield case(name=f"{name}-c{center}", kind="principal point", given=moved).held


def halls(seed: int) -> Iterator[Case]:
    """Yield walks along halls whose furniture repeats or not, and drives through them."""
    rng = np.random.default_rng([seed, 11])
    order = [int(w) for w in rng.permutation(4)]
    for kind, walls in (
        ("right", [*order, order[0]]),
        ("repeated structure", [order[0]] * 5),
        ("repeated structure", [order[0], order[1]] * 3),
    ):
        scene = hall(seed, walls, WIDTH)
        drive = [S("dolly-in", 3.25, 1.8 + 0.2 * (seed % 3))]
        walk = [S("truck-right", 3.25, 2.4 + 0.4 * (seed % 3))]
        for label, path, yaw, z in (("drive", drive, np.pi / 2, 0.0), ("walk", walk, 0, -0.4)):
            way = compose(
                path, start_m=(2.0, -1.4, z), yaw_rad=yaw, focal_px=230.0, fps=FPS, seed=seed
            )
            cameras = cameras_of(way, WIDTH, HEIGHT)
            case = partial(
                Case,
                images=partial(film_of, [scene] * len(cameras), cameras),
                depth=partial(depth_of, [scene] * len(cameras), cameras),
                T_world_camera=way.T_world_camera,
                K=cameras[0].K,
            )
            name = f"{label}-{''.join(map(str, walls))}-{seed}"
            yield case(name=name, kind=kind)
            if kind == "right" and label == "drive":
                focal = (0.9, 0.95, 1.05, 1.1)[seed % 4]
                K = scaled(cameras[0].K, focal)
                wrong = case(name=f"{name}-f{focal}", kind="drive, focal length", given=K)
                yield from (wrong, wrong.held)


def mirrors(seed: int) -> Iterator[Case]:
    """Yield halls with a mirror at their end, and walks and drives through symmetric buildings."""
    rng = np.random.default_rng([seed, 13])
    walls = [int(wall) for wall in rng.permutation(4)[:3]]
    whole = mirrored(seed, walls, WIDTH)
    hung = replace(whole, half_m=(rng.uniform(0.6, 1.6), rng.uniform(0.5, 1.1)))
    speed = 1.0 + 0.2 * (seed % 3)
    ahead, along = [S("dolly-in", 3.25, speed)], [S("truck-left", 3.25, 1.6 * speed)]
    aside = [S("truck-left", 1.75, 0.8 * speed), S("dolly-in", 1.5, speed)]
    for kind, name, place, path, start_m, yaw in (
        ("mirror", "ahead", hung, ahead, (5.0, -1.4, 0.3), -np.pi / 2),
        ("mirror", "aside", whole, aside, (4.5, -1.4, -0.6), -np.pi / 2),
        ("symmetric building", "drive", whole, ahead, (1.0, -1.4, 0.3), -np.pi / 2),
        ("symmetric building", "walk", whole, along, (1.6, -1.4, -0.4), 0.0),
    ):
        way = compose(path, start_m=start_m, yaw_rad=yaw, focal_px=230.0, fps=FPS, seed=seed)
        cameras = cameras_of(way, WIDTH, HEIGHT)
        yield Case(
            name=f"{name}-{seed}",
            kind=kind,
            images=partial(mirrored_film, place, cameras),
            depth=lambda i, place=place, cameras=cameras: place.look(cameras[i])[1],
            T_world_camera=way.T_world_camera,
            K=cameras[0].K,
        )


def depth_of(scenes: list[Scene], cameras: list[Camera], i: int) -> Array:
    """Return the true z-depth [H, W] of camera i in scene i."""
    return trace(scenes[i].solids, cameras[i])[1]


def passing(seed: int) -> Iterator[Case]:
    """Yield rooms through which something large moves, from 10 to 90 % of the image."""
    atlas = painted(seed, texel_m(WIDTH))
    for n, (name, path) in enumerate(PATHS.items()):
        if name == "hand":
            continue
        try:
            truth = film(path, seed, width=WIDTH, height=HEIGHT, fps=FPS)
        except RuntimeError:
            continue
        rng = np.random.default_rng([seed, n, 12])
        body = furniture(seed, int(rng.integers(4)), WIDTH)
        middle = truth.T_world_camera[len(truth) // 2]
        ahead = np.arctan2(middle[0, 2], middle[2, 2])
        away = rng.uniform(1.6, 2.8)
        speed = rng.uniform(0.15, 0.6) * rng.choice([-1, 1])
        spin = rng.uniform(-0.3, 0.3)
        scenes, relative = [], []
        for i in range(len(truth)):
            t = (i - len(truth) / 2) / FPS
            across = turn(yaw=ahead) @ np.array([speed * t, 0.0, away])
            place = middle[:3, 3] * [1, 0, 1] + across
            still = Scene(solids=truth.solids(i), atlas=atlas)
            pose = rigid(turn(yaw=ahead + spin * t), place)
            scenes.append(still.with_body(body, pose))
            relative.append(np.linalg.inv(pose) @ truth.T_world_camera[i])
        cameras = [truth.camera(i) for i in range(len(truth))]
        yield Case(
            name=f"{name}-{seed}",
            kind="moving foreground",
            images=partial(film_of, scenes, cameras),
            depth=partial(depth_of, scenes, cameras),
            T_world_camera=truth.T_world_camera,
            T_thing_camera=np.stack(relative),
            K=truth.K[0],
        )


def shutters(seed: int) -> Iterator[Case]:
    """Yield rooms filmed by a rolling shutter of 31 or 62 ms."""
    for n, (name, path) in enumerate(PATHS.items()):
        if (n + seed) % 2:
            continue
        try:
            truth = film(
                path, seed, width=WIDTH, height=HEIGHT, fps=FPS * FINE, jitter=1.0 + 2 * (n % 2)
            )
        except RuntimeError:
            continue
        step = 1 + (seed // 2) % 2
        middle = [i + BANDS * step // 2 for i in range(0, len(truth) - BANDS * step, FINE)]
        yield Case(
            name=f"{name}-{seed}-x{step}",
            kind="rolling shutter",
            images=partial(rolled, truth, FINE, step),
            depth=lambda i, truth=truth, middle=middle: truth.depth(middle[i]),
            T_world_camera=truth.T_world_camera[middle],
            K=truth.K[0],
        )


def zooms(seed: int) -> Iterator[Case]:
    """Yield rooms filmed with a zoom of 0.5 to 1.5 % from one view to the next."""
    rates = (0.005, -0.01, 0.015, -0.005, 0.01, -0.015)
    for n, (name, truth) in enumerate(rooms(seed), start=seed):
        rate = rates[n % len(rates)]
        focal_px = truth.path.focal_px * np.exp(rate * np.arange(len(truth)))
        truth = replace(truth, path=replace(truth.path, focal_px=focal_px))
        yield Case(
            name=f"{name}-z{rate}",
            kind="slow zoom",
            images=lambda truth=truth: truth.images,
            depth=truth.depth,
            T_world_camera=truth.T_world_camera,
            K=truth.K[0],
        )


def cases(rooms: int) -> Iterator[Case]:
    """Yield all cases, room by room."""
    for seed in range(rooms):
        for films in (passing, halls, mirrors, shutters, zooms, still):
            yield from films(seed)


@dataclass(frozen=True, kw_only=True)
class Result:
    """What became of a case."""

    name: str
    kind: str
    posed: int = 0
    error_percent: float = float("nan")
    """Of the trajectory, relative to its length."""
    depth_percent: float = float("nan")
    """Median error of the depth of the points."""
    doubt: str = ""
    refused: str = ""
    cpu_s: float = 0.0
    metrics: dict[str, float] = field(default_factory=dict[str, float])

    @property
    def wrong(self) -> bool:
        """Whether the reconstruction is wrong."""
        return self.error_percent > WRONG_PERCENT or self.depth_percent > WRONG_DEPTH_PERCENT


class _SharedMatches(colmap.Model):
    """Matches the keyframes of a film once for all intrinsics that are tried with it."""

    _matched: ClassVar[dict[Any, Any]] = {}

    def _match_keyframes(self, keyframes: Keyframes, most: int, *, exhaustive: bool) -> Any:
        key = (keyframes.images[:, ::9, ::9].tobytes(), most, exhaustive)
        if key not in self._matched:
            self._matched.clear()
            self._matched[key] = super()._match_keyframes(keyframes, most, exhaustive=exhaustive)
        return self._matched[key]


def errors(views: Views, case: Case, true: Array) -> tuple[float, float]:
    """Return the error of the trajectory and that of the points' depth, both in percent."""
    trajectory = trajectory_error(views.T_world_camera, true[views.index])
    pose = views.T_world_camera[views.observed_view]
    ray = views.points[views.observed_point] - pose[:, :3, 3]
    z = trajectory.alignment.scale * np.einsum("nj,nj->n", pose[:, :3, 2], ray)
    column, row = np.clip(views.observed_xy, 0, (WIDTH - 1, HEIGHT - 1)).astype(int).T
    depth = np.stack([case.depth(int(i)) for i in views.index])[views.observed_view, row, column]
    return trajectory.percent, 100 * float(np.median(np.abs(z / depth - 1)))


def as_a_file(case: Case, keyframes: Keyframes, events: list[Event]) -> Views:
    """Return the largest place of all keyframes."""
    stage = _SharedMatches(colmap.Config(features=400, **case.options))
    stage.open(Context(report=events.append))
    views = stage.process(keyframes)
    return views if isinstance(views, Views) else views[0]


def as_live(case: Case, keyframes: Keyframes, events: list[Event]) -> Views:
    """Return the last state of a growing place; `events` are those that came with it."""
    new: list[Event] = []
    stage, last = odometry.Model(odometry.Config(growth=1, **case.options)), None
    stage.open(Context(report=new.append, threads=1))
    for end in keyframes.index[1:]:
        new.clear()
        views = stage.process(replace(select(keyframes, keyframes.index <= end), growing=True))
        if isinstance(views, Views):
            last, events[:] = views, new
    if last is None:
        raise PartNotMade("no place")
    return last


def doubts(events: list[Event]) -> Iterator[str]:
    """Yield the reports of poses that are not reliable."""
    for event in events:
        if isinstance(event, Loss):
            yield event.why
        elif isinstance(event, Warn) and any(words in event.text for words in DOUBTS):
            yield event.text


def result_of(case: Case, *, live: bool) -> Result:
    """Reconstruct a case."""
    images = np.array(case.images())
    count = len(images)
    keyframes = Keyframes(
        images=images,
        pts_ns=(np.arange(count) * 1e9 / FPS).astype(np.int64),
        index=np.arange(count),
        sharpness=np.ones(count, np.float32),
        shot=np.zeros(count, np.int32),
        intrinsics=None if case.given is None else np.repeat(case.given[None], count, axis=0),
    )
    events: list[Event] = []
    start = time.process_time()
    done = partial(Result, name=case.name, kind=case.kind)
    try:
        views = (as_live if live else as_a_file)(case, keyframes, events)
    except PartNotMade as failure:
        return done(refused=str(failure), cpu_s=time.process_time() - start)
    references = [case.T_world_camera, case.T_thing_camera]
    error_percent, depth_percent = min(errors(views, case, T) for T in references if T is not None)
    return done(
        posed=len(views.index),
        error_percent=error_percent,
        depth_percent=depth_percent,
        doubt="; ".join(doubts(events)),
        cpu_s=time.process_time() - start,
        metrics={event.name: event.value for event in events if isinstance(event, Metric)},
    )


def table(results: list[Result]) -> Iterator[str]:
    """Yield the rows of the table, one a kind."""
    yield "| kind | cases | refused | right | of these doubted | wrong | of these not doubted |"
    yield "|---|---|---|---|---|---|---|"
    kinds = sorted({result.kind for result in results})
    for kind in [*kinds, "all"]:
        some = [result for result in results if kind in (result.kind, "all")]
        made = [result for result in some if not result.refused]
        right = [result for result in made if not result.wrong]
        wrong = [result for result in made if result.wrong]
        alarms, misses = sum(bool(r.doubt) for r in right), sum(not r.doubt for r in wrong)
        yield (
            f"| {kind} | {len(some)} | {len(some) - len(made)} | {len(right)} | {alarms} "
            f"| {len(wrong)} | {misses} |"
        )


def main() -> None:
    arguments = options(__doc__ or "", rooms=8, results="agreement.jsonl", flags=["--live"])
    # Its test for parallax takes a third of the time; here it need only tell that there is some.
    parallax.PAIRS = 12
    measure = partial(result_of, live=arguments.live)
    results = measured(arguments.results, Result, cases(arguments.rooms), measure)
    print("\n".join(table(results)))


if __name__ == "__main__":
    main()
