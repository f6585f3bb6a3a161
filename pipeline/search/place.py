"""The cameras and the cloud of a place: what a pixel of a frame shows, and from where."""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, cached_property, partial
from typing import Any

import numpy as np
import numpy.typing as npt

from pipeline.api import CameraArrays, Run
from pipeline.contract import Objects, Points
from pipeline.contract.places import overlaps_at
from pipeline.contract.read_back import read_back
from pipeline.errors import Reel3dError
from pipeline.search.things import Sighting

__all__ = ["Place", "by_nearness", "places_of"]

AROUND = 0.008
"""Distance from the pixel up to which points count, as a share of the image's width."""
FEWEST = 3
"""Number of points that make a surface."""
BEHIND = 1.05
"""Ratio of depths from which a point belongs to something behind."""
FARTHEST_S = 0.7
"""Longest time from a frame to the nearest posed keyframe."""

Vector = npt.NDArray[np.float64]


class Place:
    """One place of a run, read when it is needed."""

    def __init__(self, run: Run, cuts_s: Callable[[], Vector]) -> None:
        """Take the place, and what returns the times between the shots of its run, ascending, s."""
        self.run = run
        self._cuts_s = cuts_s
        # The cloud as the last frame shows it: several matches of a frame follow one another.
        self._frame_s = float("nan")
        self._column, self._row, self._depth = np.zeros((3, 0), np.float32)

    @cached_property
    def cameras(self) -> CameraArrays | None:
        """The posed keyframes; None if there are none."""
        try:
            cameras = self.run.cameras
        except Reel3dError:
            return None
        return cameras if len(cameras) and cameras.pts_ns is not None else None

    @cached_property
    def times_s(self) -> Vector:
        """Times of the posed keyframes, [K] s."""
        cameras = self.cameras
        return np.zeros(0) if cameras is None or cameras.pts_ns is None else cameras.pts_ns / 1e9

    @property
    def objects(self) -> Objects | None:
        """The objects at rest; None if there are none."""
        try:
            return self.run.objects
        except Reel3dError:
            # A running camera may have returned to the place since, which removes its folder.
            if "objects" in self.run.parts:
                raise
            return None

    @cached_property
    def _xyz(self) -> npt.NDArray[np.float32]:
        try:
            return read_back("points", Points, self.run.folder).xyz
        except Reel3dError:
            return np.zeros((0, 3), np.float32)

    def nearest(self, at_s: float) -> int | None:
        """Return the row of the posed keyframe nearest to a time; None if all are too far away."""
        apart_s = self.apart_s(at_s)
        return int(np.argmin(apart_s)) if apart_s.min(initial=np.inf) <= FARTHEST_S else None

    def apart_s(self, at_s: float) -> Vector:
        """Return how far each posed keyframe is from a time, [K] s; infinite in other shots."""
        return apart_in_shot(self.times_s, at_s, self._cuts_s())

    def pose_at(self, at_s: float) -> Vector | None:
        """Return the pose [4, 4] of the camera at a time, between two keyframes.

        None where the nearest keyframes are too far away to know.
        """
        # Imported here, since reading events must not load it.
        from scipy.spatial.transform import Rotation, Slerp

        nearest, cameras = self.nearest(at_s), self.cameras
        if nearest is None or cameras is None:
            return None
        times = self.times_s
        after = int(np.searchsorted(times, at_s))
        low, high = max(after - 1, 0), min(after, len(times) - 1)
        T: Vector = cameras.T_world_camera[nearest].copy()
        if low < high and self.apart_s(at_s)[[low, high]].sum() <= 2 * FARTHEST_S:
            share = float((at_s - times[low]) / (times[high] - times[low]))
            ends = cameras.T_world_camera[[low, high]]
            turn: Any = Slerp([0.0, 1.0], Rotation.from_matrix(ends[:, :3, :3]))
            T[:3, :3] = turn(share).as_matrix()
            T[:3, 3] = (1 - share) * ends[0, :3, 3] + share * ends[1, :3, 3]
        return T

    def look(
        self, frame: int, at_s: float, point: npt.NDArray[Any], box: tuple[float, ...]
    ) -> Sighting | None:
        """Return what a position in a frame shows; None if the camera's pose is not known.

        Args:
            frame: Number of the frame.
            at_s: Its time, seconds of the source.
            point: Position as shares of the frame's size, [2].
            box: Part of the frame that belongs together: left, top, right, bottom.
        """
        T, row, cameras = self.pose_at(at_s), self.nearest(at_s), self.cameras
        if T is None or row is None or cameras is None:
            return None
        K = cameras.K[row]
        size = np.array([cameras.width, cameras.height])
        focal = K[[0, 1], [0, 1]]
        direction = np.array([*((point * size - K[:2, 2]) / focal), 1.0])
        left, top, right, bottom = box
        extent = np.array([right - left, bottom - top]) * size / focal
        surface = self._surface(at_s, T, K, point * size)
        return Sighting(
            frame=frame,
            at_s=at_s,
            origin=T[:3, 3],
            ray=T[:3, :3] @ direction / np.linalg.norm(direction),
            radius=float(extent.min()) / 2,
            surface=None if surface is None else T[:3, :3] @ (direction * surface) + T[:3, 3],
        )

    def _surface(self, at_s: float, T: Vector, K: Vector, pixel: Vector) -> float | None:
        """Return the depth at which the cloud is first met; None if it has a hole there."""
        if self._frame_s != at_s:
            R, center = T[:3, :3].astype(np.float32), T[:3, 3].astype(np.float32)
            x, y, z = R.T @ (self._xyz - center).T
            ahead = z > 1e-6
            x, y, self._depth = x[ahead], y[ahead], z[ahead]
            self._column = x / self._depth * np.float32(K[0, 0]) + np.float32(K[0, 2])
            self._row = y / self._depth * np.float32(K[1, 1]) + np.float32(K[1, 2])
            self._frame_s = at_s
        reach = AROUND * 2 * K[0, 2]
        column, row = pixel.astype(np.float32)
        near = self._depth[
            (np.abs(self._column - column) < reach) & (np.abs(self._row - row) < reach)
        ]
        if len(near) < FEWEST:
            return None
        front = np.partition(near, FEWEST - 1)[FEWEST - 1]
        return float(np.median(near[near <= BEHIND * front]))


def places_of(run: Run) -> list[Place]:
    """Return all places of a run: the finished ones, then those that a camera has left."""
    cuts_s = cache(partial(cuts_of, run))
    return [Place(place, cuts_s) for place in (*run.places, *run.earlier_places)]


def by_nearness(places: list[Place], at_s: float) -> list[Place]:
    """Sort places by how near to a time their nearest keyframe is.

    Where stretches of a way overlap, the finished one goes first, whatever its keyframes.
    """
    finished = [place.times_s for place in places if isinstance(place.run.place, int)]

    def order(place: Place) -> tuple[bool, float]:
        replaced = not isinstance(place.run.place, int) and any(
            overlaps_at(times_s, place.times_s, at_s) for times_s in finished
        )
        return replaced, place.apart_s(at_s).min(initial=np.inf)

    return sorted(places, key=order)


def apart_in_shot(times_s: Vector, at_s: float, cuts_s: Vector) -> Vector:
    """Return how far each of some times is from another one, s; infinite if a cut lies between."""
    same_shot = np.searchsorted(cuts_s, times_s) == np.searchsorted(cuts_s, at_s)
    return np.where(same_shot, np.abs(times_s - at_s), np.inf)


def cuts_of(run: Run) -> Vector:
    """Return the times halfway between the shots; none if the run has no table of its frames."""
    try:
        table: Any = run.frames
    except Reel3dError:
        return np.zeros(0)
    times, shots = (np.asarray(table[name]) for name in ("pts_s", "shot"))
    last = np.flatnonzero(np.diff(shots))
    return (times[last] + times[last + 1]) / 2


def breaks_of(run: Run, places: list[Place]) -> Vector:
    """Return when the camera may have gone elsewhere: cuts and keyframes without a pose, s."""
    try:
        table: Any = run.frames
    except Reel3dError:
        return np.zeros(0)
    posed = [place.cameras.index for place in places if place.cameras is not None]
    index, keyframe, times = (np.asarray(table[name]) for name in ("index", "keyframe", "pts_s"))
    unposed = keyframe & ~np.isin(index, np.concatenate([index[:0], *posed]))
    return np.union1d(cuts_of(run), times[unposed])
