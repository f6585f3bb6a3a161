"""How good a live run was, by the states of its files and what is true about the film."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq
from scipy.spatial import cKDTree
from scipy.spatial.transform import Rotation

from benchmarks.live_films import CELL_M, Filmed
from benchmarks.live_run import CLOUD, TRAJECTORY, State, Watched
from pipeline.contract import Array
from stages._formats.ply_reader import read_ply
from stages._geometry.transforms import align_cameras
from tests.support.scenes import Similarity, cloud_score, trajectory_error
from tests.support.scenes.geometry import Solids

__all__ = [
    "GRACE_S",
    "Trajectory",
    "clouds",
    "delays",
    "f_score",
    "found_again_s",
    "growing",
    "keyframe_delays",
    "metrics",
    "present",
    "surface_delays",
    "tracked",
]

WITHIN_M = 0.05
GRACE_S = 3.0
"""What is seen is to be in the files so long after: states up to then belong to the live run."""
FEWEST = 5
"""Poses from which a trajectory has an error."""
MOST_POINTS = 20_000
TILE_M, LEAST_M2 = 1.0, 0.04
"""Longest side of a surface, and its smallest visible area."""


class Trajectory:
    """A state of `trajectory.tum`, with the true poses of the same moments."""

    def __init__(self, path: Path, film: Filmed) -> None:
        rows = np.loadtxt(path, ndmin=2).reshape(-1, 8)
        self.pts_s: Array = rows[:, 0]
        self.T: Array = np.tile(np.eye(4), (len(rows), 1, 1))
        self.T[:, :3, 3] = rows[:, 1:4]
        self.T[:, :3, :3] = Rotation.from_quat(rows[:, 4:]).as_matrix().reshape(-1, 3, 3)
        nearest = np.abs(film.pts_s[None] - self.pts_s[:, None])
        if len(rows) and nearest.min(1).max() > 0.005:
            raise ValueError(f"{path} has times at which {film.name} has no frame")
        self.true: Array = film.T_world_camera[nearest.argmin(1)]

    def __len__(self) -> int:
        return len(self.T)

    @property
    def error_percent(self) -> float:
        """Trajectory error as a percentage of the path; NaN for too few poses."""
        return trajectory_error(self.T, self.true).percent if len(self) >= FEWEST else np.nan

    @property
    def alignment(self) -> Similarity:
        """What takes the world of the run to the true one."""
        scale, R, t = align_cameras(self.T, self.true)
        return Similarity(scale=scale, R=R, t=t)


def growing(states: list[State], run: Watched) -> list[State]:
    """Return the states that appeared while the camera ran, or shortly after."""
    return [state for state in states if state.at_s <= run.seconds + GRACE_S]


def metrics(run: Watched, step: str) -> dict[str, Any]:
    """Return what a step measured."""
    manifest = json.loads((run.folder / "manifest.json").read_text(encoding="utf-8"))
    found = [stage["metrics"] for stage in manifest["stages"] if stage["step"] == step]
    return found[0] if found else {}


def tracked(run: Watched, film: Filmed) -> float:
    """Return the share of the keyframes that had a pose while the camera ran.

    Left out are the last seconds, which may still be on their way, and what shows nothing.
    """
    table = pq.read_table(run.folder / "frames.parquet").to_pydict()
    pts_s = np.array(table["pts_s"])[np.array(table["keyframe"], np.bool_)]
    pts_s = pts_s[pts_s < run.seconds - GRACE_S]
    if film.lost_s:
        pts_s = pts_s[(pts_s < film.lost_s[0]) | (pts_s >= film.lost_s[1])]
    states = growing(run.states[TRAJECTORY], run)
    posed = np.concatenate([[np.inf], *(Trajectory(state.path, film).pts_s for state in states)])
    return float(np.mean([np.abs(posed - at_s).min() < 0.005 for at_s in pts_s]))


def found_again_s(run: Watched, film: Filmed) -> float:
    """Return how long after the place is seen again a pose in the same world is in the files."""
    if film.lost_s is None:
        return np.nan
    for state in run.states[TRAJECTORY]:
        pts_s = Trajectory(state.path, film).pts_s
        if pts_s.min() < film.lost_s[0] and pts_s.max() >= film.lost_s[1]:
            return state.at_s - film.lost_s[1]
    return np.inf


def clouds(run: Watched, film: Filmed, states: list[State]) -> list[tuple[float, Array]]:
    """Return states of the cloud in the true world, with the time at which each appeared."""
    made = []
    for state in states:
        # A state of the place is written in this order.
        before = [other for other in run.states[TRAJECTORY] if other.at_s <= state.at_s]
        align = Trajectory(before[-1].path, film).alignment
        made.append((state.at_s, align(read_ply(state.path).xyz.astype(np.float64))))
    return made


def delays(film: Filmed, clouds: list[tuple[float, Array]], seconds: float) -> Array:
    """Return how long after it was seen twice each point of the surface was in the cloud, s.

    Only points that are in the last cloud count; what is missing there lowers its F-score.
    """
    rows, _ = _sampled(film, seconds, MOST_POINTS)
    there_s, last = _first_present(film.surface[rows], clouds)
    return np.maximum(there_s - film.twice_s[rows], 0)[last]


def surface_delays(
    film: Filmed,
    solids: Solids,
    clouds: list[tuple[float, Array]],
    seconds: float,
) -> Array:
    """Return how long after half of it was seen twice half of each surface was in the cloud, s.

    A surface is a face of a thing, or a tile of a large one. Infinite for those that never were.
    """
    rows, every = _sampled(film, seconds, 4 * MOST_POINTS)
    tile = solids.tiles(film.surface[rows], TILE_M)
    there_s, _ = _first_present(film.surface[rows], clouds)
    late_s = []
    for number in np.flatnonzero(np.bincount(tile) * every * CELL_M**2 >= LEAST_M2):
        there, twice = (np.sort(at_s[tile == number]) for at_s in (there_s, film.twice_s[rows]))
        late_s.append(max(there[len(there) // 2] - twice[len(twice) // 2], 0))
    return np.array(late_s)


def _sampled(film: Filmed, seconds: float, most: int) -> tuple[Array, int]:
    """Return about `most` rows of the points that were seen twice, and their stride."""
    rows = np.flatnonzero(film.twice_s <= seconds)
    every = max(1, len(rows) // most)
    return rows[::every], every


def _first_present(surface: Array, clouds: list[tuple[float, Array]]) -> tuple[Array, Array]:
    """Return when points [N, 3] were first in a cloud, s, and which are in the last one."""
    there_s = np.full(len(surface), np.inf)
    last = np.zeros(len(surface), np.bool_)
    for at_s, xyz in clouds:
        last = present(surface, xyz)
        there_s[last] = np.minimum(there_s[last], at_s)
    return there_s, last


def keyframe_delays(run: Watched, film: Filmed) -> Array:
    """Return how long after its frame each keyframe had been added to the cloud, s.

    Those before the camera moves count from then.
    """
    there_s: dict[float, float] = {}
    for state in growing(run.states[CLOUD], run):
        before = [other for other in run.states[TRAJECTORY] if other.at_s <= state.at_s]
        for pts_s in Trajectory(before[-1].path, film).pts_s.tolist():
            there_s.setdefault(pts_s, state.at_s)
    return np.array([at_s - max(pts_s, film.still_s) for pts_s, at_s in there_s.items()])


def present(surface: Array, xyz: Array) -> Array:
    """Return which points of the surface [N, 3] are in a cloud in the true world, bool [N]."""
    tree = cKDTree(xyz, balanced_tree=False, compact_nodes=False)
    return np.isfinite(tree.query(surface, distance_upper_bound=WITHIN_M)[0])


def f_score(film: Filmed, xyz: Array, seconds: float) -> float:
    """Return the F-score at 5 cm of a cloud in the true world."""
    return cloud_score(xyz, film.surface[film.first_s <= seconds], WITHIN_M).f
