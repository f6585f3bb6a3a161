"""Whether two shots of a walk through rooms are joined, and joined rightly, while the camera runs.

    python -m benchmarks.joins [--rooms 20] [--results FILE]

Each seed gives four rooms in a row, in which both halves of a wall with a door look the same. Each
case is two shots of the walk through them, with 1 to 3.5 s missing in between. Results are appended
to FILE; cases that it holds are not repeated.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import pairwise

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load.
os.environ |= {**SETTINGS, **os.environ}

import cv2
import numpy as np

from benchmarks.continued import measured, options
from pipeline.contract import Array, Context, Event, Keyframes, Views, Warn
from stages.pose import odometry
from stages.pose._matching.selection import select
from tests.support.scenes import trajectory_error
from tests.support.scenes.live import corridor
from tests.support.scenes.shading import shade
from tests.support.scenes.staged import Staged

CASES = 16
"""Number of cases in the rooms of a seed."""
EVERY = 9
"""Frames between two keyframes."""
JPEG_QUALITY = 85
INEXACT_M, WRONG_M = 0.05, 0.2
"""Errors of a camera from which a place is inexact, and wrong."""


@dataclass(frozen=True, kw_only=True)
class Case:
    """Two shots."""

    seed: int
    number: int
    kind: str = "two shots"

    @property
    def name(self) -> str:
        """Seed and number."""
        return f"{self.seed}-{self.number}"


@dataclass(frozen=True, kw_only=True)
class Result:
    """The last state of a case."""

    name: str
    kind: str
    joined: bool
    error_m: float
    """Largest error of a camera in any place."""
    warned: bool
    """Whether there is a warning about the join or the poses of that place."""


@lru_cache(maxsize=1)
def film_of(seed: int) -> Staged:
    """Return the walk of `corridor` through other rooms."""
    return corridor(seed=100 + 4 * seed)


def keyframes_of(case: Case) -> Keyframes:
    """Render a case; the source index of a keyframe is its frame of the film."""
    film, random = film_of(case.seed), np.random.default_rng([case.seed, case.number])
    before, after = random.integers(8, 14, 2)
    index = EVERY * np.arange(before + after)
    index[before:] += random.integers(30, 105)
    index += random.integers(len(film) - index[-1])

    def image(frame: int) -> Array:
        rendered = shade(film.scene.solids, film.scene.atlas, film.camera(frame))
        _, data = cv2.imencode(".jpg", rendered, [cv2.IMWRITE_JPEG_QUALITY, JPEG_QUALITY])
        return np.asarray(cv2.imdecode(data, cv2.IMREAD_COLOR))

    return Keyframes(
        images=np.stack([image(frame) for frame in index.tolist()]),
        pts_ns=film.pts_ns[index],
        index=index,
        sharpness=np.ones(len(index), np.float32),
        shot=np.repeat(np.arange(2, dtype=np.int32), [before, after]),
    )


def result_of(case: Case) -> Result:
    """Give the keyframes of a case to `pose/odometry` one by one."""
    keyframes, true = keyframes_of(case), film_of(case.seed).T_world_camera
    events, places = list[Event](), list[tuple[Views, bool]]()
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(threads=1, grows=True, report=events.append))
    for last in keyframes.index:
        events.clear()
        views = stage.process(replace(select(keyframes, keyframes.index <= last), growing=True))
        if isinstance(views, Views):
            text = " ".join(event.text for event in events if isinstance(event, Warn))
            places = [one for one in places if not np.isin(one[0].index, views.index).any()]
            places.append((views, "not reliable" in text or "share only" in text))
    shots = [np.ptp(keyframes.shot[np.isin(keyframes.index, one.index)]) for one, _ in places]
    errors = [
        (trajectory_error(one.T_world_camera, true[one.index]).largest_m, warned)
        for one, warned in places
    ]
    error_m, warned = max(errors, default=(0.0, False))
    return Result(name=case.name, kind=case.kind, joined=any(shots), error_m=error_m, warned=warned)


def table(results: list[Result]) -> Iterator[str]:
    """Yield the rows of the table."""
    yield "| outcome | joined | not joined | with a warning |\n|---|---|---|---|"
    limits = pairwise([0, INEXACT_M, WRONG_M, np.inf])
    for name, (least, most) in zip(("right", "inexact", "wrong"), limits, strict=True):
        some = [one for one in results if least <= one.error_m < most]
        joined, warned = sum(one.joined for one in some), sum(one.warned for one in some)
        yield f"| {name} | {joined} | {len(some) - joined} | {warned} |"


def main() -> None:
    given = options(__doc__ or "", rooms=20, results="joins.jsonl")
    cases = (Case(seed=seed, number=n) for seed in range(given.rooms) for n in range(CASES))
    print(*table(measured(given.results, Result, cases, result_of)), sep="\n")


if __name__ == "__main__":
    main()
