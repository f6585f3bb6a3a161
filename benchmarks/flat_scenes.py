"""Poses from views of a single plane, which allow two reconstructions.

    python -m benchmarks.flat_scenes [--rooms 20] [--odometry] [--flights] [--nadir]
                                     [--results FILE]

Each seed gives a wall that is filmed by hand, or with `--flights` a flight over level ground, on
which `--nadir` looks straight down. The focal length is unknown. Results are appended to FILE;
cases that it holds are not repeated.
"""

from __future__ import annotations

import os
from collections.abc import Iterator
from dataclasses import dataclass

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load.
os.environ |= {**SETTINGS, **os.environ}

import numpy as np

from benchmarks.continued import measured, options
from pipeline.contract import Context, Event, Keyframes, Loss, Warn
from pipeline.errors import PartNotMade
from stages.pose import colmap, odometry
from tests.support.scenes import trajectory_error
from tests.support.scenes.flat import flight, nadir_flight, wall

SCENES = {"wall": wall, "flight": flight, "nadir flight": nadir_flight}
RIGHT_PERCENT, RIGHT_FOCAL = 0.15, 0.05
"""Errors up to which the path, in percent of its length, and the focal length count as right."""


@dataclass(frozen=True, kw_only=True)
class Case:
    """A scene and the model that poses it."""

    seed: int
    scene: str
    """A key of `SCENES`."""
    in_order: bool

    @property
    def kind(self) -> str:
        """Scene and model."""
        return f"{self.scene}, {'odometry' if self.in_order else 'colmap'}"

    @property
    def name(self) -> str:
        """The seed."""
        return str(self.seed)


@dataclass(frozen=True, kw_only=True)
class Result:
    """The largest place of a case."""

    name: str
    kind: str
    posed_share: float = 0.0
    error_percent: float = 0.0
    focal_ratio: float = 1.0
    """Median focal length divided by the true one."""
    messages: list[str]

    @property
    def right(self) -> bool:
        """Whether all keyframes have the right pose and focal length."""
        exact = self.error_percent <= RIGHT_PERCENT and abs(self.focal_ratio - 1) <= RIGHT_FOCAL
        return exact and self.posed_share == 1


def result_of(case: Case) -> Result:
    """Render a case and pose it as a file."""
    true, model = SCENES[case.scene](case.seed), odometry if case.in_order else colmap
    index, events = np.arange(len(true.images)), list[Event]()
    keyframes = Keyframes(
        images=true.images,
        pts_ns=index * 300_000_000,
        index=index,
        sharpness=np.ones(len(index), np.float32),
        shot=np.zeros(len(index), np.int32),
    )
    stage = model.Model(model.Config())
    stage.open(Context(threads=1, report=events.append))
    try:
        places = stage.process(keyframes)
    except PartNotMade as error:
        return Result(name=case.name, kind=case.kind, messages=[str(error)])
    assert places is not None
    views = places[0] if isinstance(places, tuple) else places
    error = trajectory_error(views.T_world_camera, true.T_world_camera[views.index])
    said = (one for one in events if isinstance(one, Warn | Loss))
    return Result(
        name=case.name,
        kind=case.kind,
        posed_share=len(views.index) / len(index),
        error_percent=error.percent,
        focal_ratio=float(np.median(views.intrinsics[:, 0, 0]) / true.K[0, 0]),
        messages=[one.text if isinstance(one, Warn) else one.why for one in said],
    )


def table(results: list[Result]) -> Iterator[str]:
    """Yield the rows of the table."""
    yield "| scene, model | cases | right | with a message | not right, with one | without |"
    yield "|---|---|---|---|---|---|"
    for kind in sorted({one.kind for one in results}):
        some = [one for one in results if one.kind == kind]
        said = [bool(one.messages) for one in some if not one.right]
        right = [bool(one.messages) for one in some if one.right]
        counts = len(some), len(right), sum(right), sum(said), said.count(False)
        yield f"| {kind} | {' | '.join(map(str, counts))} |"


def main() -> None:
    flags = "--odometry", "--flights", "--nadir"
    given = options(__doc__ or "", rooms=20, results="flat_scenes.jsonl", flags=flags)
    scene = "nadir flight" if given.nadir else "flight" if given.flights else "wall"
    cases = (Case(seed=n, scene=scene, in_order=given.odometry) for n in range(given.rooms))
    print(*table(measured(given.results, Result, cases, result_of)), sep="\n")


if __name__ == "__main__":
    main()
