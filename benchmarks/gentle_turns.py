"""The focal length of a growing place whose camera turns slowly and steadily, state by state.

    python -m benchmarks.gentle_turns [--streets 6] [--first-seed 10] [--given FACTOR]

The films are videos that pass the stages of preset live up to the poses, without a clock. With
`--given`, `pose.fov_deg` is that of the true focal length times the factor. A state is wrong if its
focal length is more than 5 % off, and right below 2 %.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterator

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load.
os.environ |= {**SETTINGS, **os.environ}

import numpy as np

from benchmarks.drives import video
from pipeline.contract import Event, Warn
from pipeline.worker.allocator import keep_freed
from tests.support.replay import growing_keyframes, live_stages
from tests.support.scenes.street import GENTLE_TURNS, gentle_turn

WRONG, RIGHT = 0.05, 0.02


def states(kind: str, seed: int, given: float | None) -> Iterator[tuple[float, bool]]:
    """Yield the relative error of the focal length of each state, and whether it has a warning."""
    film, events = gentle_turn(kind, seed), list[Event]()
    path, focal = video(f"gentle-{kind}-{seed}", film.images), film.path.focal_px[0] / film.width
    words = [f"pose.fov_deg={np.degrees(2 * np.arctan(0.5 / focal / given))}"] if given else []
    stages = live_stages(path, words, events.append)
    for _, keyframes in growing_keyframes(path, stages):
        events.clear()
        if (views := stages["pose"].process(keyframes)) is not None:
            warned = any(isinstance(one, Warn) and "pose.fov_deg" in one.text for one in events)
            yield abs(views.intrinsics[-1, 0, 0] / views.images.shape[2] / focal - 1), warned


def row(kind: str, seeds: range, given: float | None) -> str:
    """Return the row of a kind of film."""
    found = [one for seed in seeds for one in states(kind, seed, given)]
    off, warned = np.array([one for one, _ in found]), np.array([one for _, one in found], bool)
    return (
        f"| {kind} | {len(off)} | {np.sum(off > WRONG)} | {np.sum(off[~warned] > WRONG)} "
        f"| {100 * off[~warned].max(initial=0):.1f} | {np.sum(off[warned] < RIGHT)} |"
    )


def main() -> None:
    keep_freed()
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--streets", type=int, default=6)
    parser.add_argument("--first-seed", type=int, default=10)
    parser.add_argument("--given", type=float)
    options = parser.parse_args()
    seeds = range(options.first_seed, options.first_seed + options.streets)
    print("| film | states | wrong | without a warning | most without one, % | right with one |")
    print("|---" * 6 + "|")
    for kind in GENTLE_TURNS:
        print(row(kind, seeds, options.given), flush=True)


if __name__ == "__main__":
    main()
