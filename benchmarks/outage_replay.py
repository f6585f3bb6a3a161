"""The poses of a camera that moves on during outages, on a machine that always keeps up.

    python -m benchmarks.outage_replay [--film corridor] [--gap 2.5] [SEED ...]

A seed chooses when the camera is connected: for 3 to 6 s, and then not for half to all of `--gap`.
A row gives the last state of each place while the camera moves and once it rests, the largest error
of any state, and what the warnings name.
"""

from __future__ import annotations

import argparse
import os
from collections.abc import Iterator
from dataclasses import replace
from itertools import takewhile
from typing import Any

from pipeline.native_threads import SETTINGS

# As in the command, before the libraries load.
os.environ |= {**SETTINGS, **os.environ}

import numpy as np

from benchmarks.live_films import Filmed, filmed
from pipeline.contract import DecodedFrame, Event, Keyframes, Reader, Views, Warn
from tests.support.replay import growing_keyframes, live_stages
from tests.support.scenes import trajectory_error
from tests.support.scenes.live import FILMS

WARNINGS = {"not reliable": "unreliable", "share only": "weak join", "on the spot": "turn"}
"""Words of the warnings about poses and lengths, and their names in the table."""


class Interrupted:
    """The reader of a file as that of a camera: each `scan` is one connection."""

    def __init__(self, reader: Reader, seed: int, gap_s: float) -> None:
        self._reader, self._frames = reader, iter(reader.scan())
        self._random, self._gap_s, self._start_s = np.random.default_rng(seed), gap_s, 0.0
        self.probe = replace(reader.probe, kind="camera")

    def __getattr__(self, name: str) -> Any:
        return getattr(self._reader, name)

    def scan(self) -> Iterator[DecodedFrame]:
        """Yield the frames until the next outage."""
        start_s, end_s = self._start_s, self._start_s + self._random.uniform(3, 6)
        self._start_s = end_s + self._random.uniform(0.5, 1) * self._gap_s
        until = takewhile(lambda frame: frame.pts_ns / 1e9 < end_s, self._frames)
        return (frame for frame in until if frame.pts_ns / 1e9 >= start_s)


def largest_error_mm(views: Views, film: Filmed) -> float:
    """Return the largest distance of a camera from its true position."""
    true = film.T_world_camera[views.index]
    return 1000 * trajectory_error(views.T_world_camera, true).largest_m


def row(film: Filmed, seed: int, gap_s: float) -> str:
    """Replay one pattern of outages."""
    events, places, most_mm = list[Event](), dict[int, str](), 0.0
    stages = live_stages(film.path, film.words, events.append)
    decode = stages["decode"].process
    stages["decode"].process = lambda source: Interrupted(decode(source), seed, gap_s)

    def state(keyframes: Keyframes) -> str:
        nonlocal places, most_mm
        if (views := stages["pose"].process(keyframes)) is not None:
            places = {first: text for first, text in places.items() if first not in views.index}
            error_mm = largest_error_mm(views, film)
            places[int(views.index[0])] = f"{len(views.index)}: {error_mm:.0f}"
            most_mm = max(most_mm, error_mm)
        return ", ".join(places.values())

    moving = resting = ""
    last = None
    for _, last in growing_keyframes(film.path, stages):
        moving = state(last)
    if last is not None:
        resting = state(replace(last, resting=True))
    text = " ".join(one.text for one in events if isinstance(one, Warn))
    warned = ", ".join(name for words, name in WARNINGS.items() if words in text)
    return f"| {seed} | {moving} | {resting} | {most_mm:.0f} | {warned} |"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("seeds", nargs="*", type=int, default=range(8, 14), metavar="SEED")
    parser.add_argument("--film", choices=FILMS, default="corridor")
    parser.add_argument("--gap", type=float, default=2.5, metavar="S")
    options = parser.parse_args()
    print("| seed | keyframes of each place: largest error, mm | at rest | any state | warnings |")
    print("|---" * 5 + "|")
    for seed in options.seeds:
        print(row(filmed(options.film), seed, options.gap), flush=True)


if __name__ == "__main__":
    main()
