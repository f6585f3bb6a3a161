"""How often films of several rooms, and of one room in parts, give the right number of places.

    python -m benchmarks.places [--rooms 10] [--results FILE]

Rendered keyframes at 320x180, 11 to 14 in each of two shots. Two rooms are two places, though both
hold the same checkered cube or the same poster, filmed from nearby. Two parts of a walk around one
room are one place, with 41 degrees between them that were not filmed. Results are appended to FILE;
cases that it holds are not repeated. Each case is also given to `pose/odometry` as by a camera,
whose places are counted before the last refinement.
"""

from __future__ import annotations

import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from benchmarks.continued import measured, options
from pipeline.contract import Array, Context, Event, Keyframes, Loss, Views
from pipeline.errors import PartNotMade
from stages.pose import colmap, odometry
from stages.pose._matching.selection import select
from tests.support.scenes import arc, trajectory_error
from tests.support.scenes.shared_things import HALF_M, film_with

SIZE: dict[str, Any] = {"width": 320, "height": 180}
END, START = 11, 19
"""End of the first part of a walk of 30 views and 149 degrees, and start of the second."""


@dataclass(frozen=True, kw_only=True)
class Case:
    """Two shots, and the true poses of each room that they show."""

    name: str
    kind: str
    shots: Callable[[], list[Array]]
    rooms: list[Array]


@dataclass(frozen=True, kw_only=True)
class Result:
    """What became of a case."""

    name: str
    kind: str
    rooms: int
    places: int
    live_places: int
    """Number of places while they grow."""
    posed: float
    """Share of the keyframes."""
    error_percent: float
    """Largest trajectory error of a place, if their number is right."""
    lost: str
    cpu_s: float

    @property
    def right(self) -> bool:
        """Whether the places are the rooms."""
        return self.places == self.rooms and self.error_percent < 1


def apart(seed: int, kind: str) -> Case:
    """Return two rooms that hold the same thing."""
    films = [arc(s, views=14, sweep_rad=1.3, **SIZE) for s in (seed, seed + 1)]
    rng = np.random.default_rng([seed, 14])
    yaw, away_m = rng.uniform(-0.7, 0.7), rng.uniform(1.0, 1.5)

    def shots() -> list[Array]:
        return [film_with(film, kind, seed, away_m=away_m, yaw=yaw) for film in films]

    return Case(
        name=str(seed),
        kind=f"two rooms with the same {kind}",
        shots=shots,
        rooms=[film.T_world_camera for film in films],
    )


def interrupted(seed: int) -> Case:
    """Return two parts of a walk around one room."""
    film = arc(seed, views=30, **SIZE)
    poses = film.T_world_camera
    return Case(
        name=str(seed),
        kind="one room in two parts",
        shots=lambda: [film.images[:END], film.images[START:]],
        rooms=[np.concatenate([poses[:END], poses[START:]])],
    )


def cases(rooms: int) -> Iterator[Case]:
    """Yield all cases, room by room."""
    for seed in range(rooms):
        yield from (apart(seed, kind) for kind in HALF_M)
        yield interrupted(seed)


def result_of(case: Case) -> Result:
    """Reconstruct a case."""
    shots = case.shots()
    images = np.concatenate(shots)
    count = len(images)
    keyframes = Keyframes(
        images=images,
        pts_ns=np.arange(count) * 500_000_000,
        index=np.arange(count),
        sharpness=np.ones(count, np.float32),
        shot=np.repeat(np.arange(len(shots), dtype=np.int32), [len(shot) for shot in shots]),
    )
    events: list[Event] = []
    stage = colmap.Model(colmap.Config(features=800))
    stage.open(Context(report=events.append))
    start = time.process_time()
    try:
        made = stage.process(keyframes)
    except PartNotMade as error:
        made, events = (), [*events, Loss(what="places", why=str(error))]
    cpu_s = time.process_time() - start
    places = made if isinstance(made, tuple) else (made,)
    truth, room = (
        np.concatenate(case.rooms),
        np.repeat(np.arange(2), [len(r) for r in case.rooms] + [0] * (2 - len(case.rooms))),
    )
    errors = [
        trajectory_error(place.T_world_camera, truth[place.index]).percent
        if len(set(room[place.index].tolist())) == 1
        else float("inf")
        for place in places
    ]
    return Result(
        name=case.name,
        kind=case.kind,
        rooms=len(case.rooms),
        places=len(places),
        live_places=live_places(keyframes),
        posed=sum(len(place.index) for place in places) / count,
        error_percent=max(errors, default=float("nan")),
        lost="; ".join(f"{e.what}: {e.why}" for e in events if isinstance(e, Loss)),
        cpu_s=cpu_s,
    )


def live_places(keyframes: Keyframes) -> int:
    """Return the number of places that a camera's keyframes are in before it stops."""
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context())
    rows = np.arange(len(keyframes.index))
    places: list[set[int]] = []
    for last in rows:
        views = stage.process(replace(select(keyframes, rows <= last), growing=True))
        if isinstance(views, Views):
            posed = set(views.index.tolist())
            places = [*(place for place in places if not place & posed), posed]
    return len(places)


def table(results: list[Result]) -> Iterator[str]:
    """Yield the rows of the table, one a kind."""
    yield "| kind | films | right | too many | too few | error, % of path | CPU s | right, live |"
    yield "|---|---|---|---|---|---|---|---|"
    for kind in sorted({result.kind for result in results}):
        some = [result for result in results if result.kind == kind]
        right = [result for result in some if result.right]
        errors = [result.error_percent for result in right] or [float("nan")]
        yield (
            f"| {kind} | {len(some)} | {len(right)} "
            f"| {sum(r.places > r.rooms for r in some)} | {sum(r.places < r.rooms for r in some)} "
            f"| {np.median(errors):.3f}, at most {max(errors):.3f} "
            f"| {np.mean([r.cpu_s for r in some]):.1f} "
            f"| {sum(r.live_places == r.rooms for r in some)} |"
        )


def main() -> None:
    arguments = options(__doc__ or "", rooms=10, results="places.jsonl")
    results = measured(arguments.results, Result, cases(arguments.rooms), result_of)
    print("\n".join(table(results)))


if __name__ == "__main__":
    main()
