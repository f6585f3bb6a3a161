"""Depth maps of a place that grows: each view is estimated once, as long as its pose holds."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace
from typing import Protocol

import numpy as np
import numpy.typing as npt

from pipeline.contract import Views
from pipeline.errors import PartNotMade
from pipeline.shared_memory import LEAP, GrowingStack
from stages._geometry.transforms import invert
from stages.depth._alignment.align import anchors_of
from stages.depth._growing.kept_views import LeftPlaces
from stages.depth._growing.realignment import realigned
from stages.depth._matching.photometric_depth import Effort, Estimates

__all__ = ["AGAIN", "QUICK", "QUICK_NEIGHBORS", "GrowingDepth", "select_views"]

QUICK = Effort(
    sweep_px=320,
    sweep_step_px=2.3,
    sweep_reach=0.7,
    probe=True,
    adjacent=True,
    unseen_cost=70,
    rounds=((4,), (2,)),
    by_images=True,
    plane_points=3000,
    confirmed=1,
    tolerance=1.5,
    rim_px=1,
    ground=True,
)
"""Measured on six films at 640x360: larger images with fewer planes give F-scores of the cloud at
5 cm that are .006 higher than 240 px with steps of 1.4 px, in a tenth more time. With this
tolerance and rim, 76 of 878 surfaces are late or missing instead of 105, at a precision of .90
instead of .91.
With `by_images` and these rounds, 57 instead of 68 of 1020 surfaces are late or missing in
`benchmarks.live_replay`, at a precision of .93 instead of .91.
With few neighbors, one that agrees is enough: means over all states of .79, .76 and .71 instead of
.76, .75 and .71. With an `unseen_cost` of 45 to 80, F-scores of six films are .001 to .007
higher. The adjacent views in the sweep give the F-scores of the best four within .006, in a fifth
less time; on six real clips, they leave up to 2 % more of the pixels unknown."""
QUICK_NEIGHBORS = 6
"""Maximum number of views to compare each view with while the place grows. Measured on three films:
1 to 2 % more of the pixels are known than with 4."""
BESIDE = 4
"""Number of views on each side that it is compared with."""
AGAIN = 2
"""Number of older views that are estimated with each state of a growing place because they moved or
were left out: what is new must not wait for them. Measured on an arc whose first focal length is
2 % off: an F-score of .86 when the film ends, with 1 .84."""
MANY = 3
"""Number of new views from which only every other one is estimated at once, as when a place begins.
These show nearly all that the others do, which follow with later states."""
KEPT = 3 * BESIDE
"""Number of newest views whose estimates are kept."""
BATCH = 64
"""Largest number of maps that are estimated together: each takes several times its size meanwhile,
and the planes of a scene are those of one room."""
MOVED, TURNED, ZOOMED = 0.02, 0.001, 0.005
"""Changes of a view relative to the one before it from which its depth is estimated again:
translation as a share of their distance, rotation in rad, and focal length as a share."""
SLIGHTLY = 0.2
"""Share of these changes from which a map is realigned."""


Camera = tuple[npt.NDArray[np.float64], float]
"""Pose relative to the view before, and focal length."""
UNKNOWN: Camera = np.full((4, 4), np.nan), np.nan
"""Unlike any other."""


class Estimator(Protocol):
    """A method that estimates the depth of views with the help of those beside them."""

    def depth_of(
        self, views: Views, rows: Sequence[int], known: dict[int, Estimates]
    ) -> npt.NDArray[np.float32]:
        """See `PhotometricDepth.depth_of`."""
        ...


class GrowingDepth:
    """The depth maps of all views so far, by the number of their frame."""

    def __init__(self, estimator: Estimator) -> None:
        """Start without maps."""
        self._estimator = estimator
        self._maps: dict[int, npt.NDArray[np.float32]] = {}
        self._cameras: dict[int, Camera] = {}
        """With which each map was made."""
        self._aligned: dict[int, Camera] = {}
        """With which each was last fitted to the sparse points."""
        self._estimates: dict[int, tuple[Estimates, Camera]] = {}
        """What the newest maps were made from, and with which cameras."""
        self._left = LeftPlaces[tuple[npt.NDArray[np.float32], Camera]](lambda one: one[0].nbytes)
        self._stack = GrowingStack()

    def update(self, views: Views, *, late: bool = False) -> npt.NDArray[np.float32]:
        """Return the depth of each view, float32 [K, H, W], NaN where unknown.

        Only maps of new views, and of those that moved, are estimated. While the place grows, the
        newest view has none: what it has in common with the view before is in the map of that one,
        and what comes into the picture was seen by no other.

        Args:
            views: All views so far.
            late: Whether the next ones wait already. Only every other new view is then estimated,
                and moved ones are realigned. Measured on six films that are always late: a fifth
                less time, and F-scores at most .014 lower.

        Raises:
            PartNotMade: No view has depth; see `PhotometricDepth.depth`.
        """
        index = views.index.tolist()
        self._change_place(views)
        before = np.roll(views.T_world_camera, 1, axis=0)
        steps = invert(before) @ views.T_world_camera
        # The first view has the last one before it, which is another one every time.
        steps[0] = invert(steps[1])
        cameras = dict(zip(index, zip(steps, views.intrinsics[:, 0, 0], strict=True), strict=True))
        holds = _same([cameras[i] for i in index], [self._cameras.get(i, UNKNOWN) for i in index])
        # Only the newest are compared with views to come.
        newest = [i for i in index[-KEPT:] if i in self._estimates]
        same = _same([cameras[i] for i in newest], [self._estimates[i][1] for i in newest])
        self._estimates = {
            i: self._estimates[i] for i, kept in zip(newest, same, strict=True) if kept
        }
        has_map = np.isin(index, list(self._maps))
        due = _urgent(~holds, has_map, late=late) if views.provisional else ~holds
        stack = self._stack
        if due.sum() >= LEAP:
            # Such states are rare. A stack would hold a copy of each map until the next one.
            stack, self._stack = GrowingStack(), GrowingStack()
        self._realign(views, has_map & ~due, cameras)
        if due.any():
            self._estimate_in_batches(views, due, cameras)
            self._cameras |= {index[row]: cameras[index[row]] for row in np.flatnonzero(due)}
            self._realign(views, due, cameras)
        self._aligned = {i: self._aligned[i] for i in self._maps}
        unknown = np.full(views.images.shape[1:3], np.nan, np.float32)
        return stack.of([self._maps.get(i, unknown) for i in index], lambda depth: depth)

    def _change_place(self, views: Views) -> None:
        """Put aside the maps of a place that was left, and take up those of one that is back."""
        made = {i: (depth, self._cameras[i]) for i, depth in self._maps.items()}
        made = self._left.exchange(made, views)
        self._maps = {i: depth for i, (depth, _) in made.items()}
        self._cameras = {i: camera for i, (_, camera) in made.items()}

    def _realign(
        self, views: Views, some: npt.NDArray[np.bool_], cameras: dict[int, Camera]
    ) -> None:
        """Fit the maps of some views to the sparse points, if they are new or their views moved.

        A new map has a part of the error of the older ones that it was compared with.
        """
        index = views.index.tolist()
        before = [self._aligned.get(i, UNKNOWN) for i in index]
        rows = np.flatnonzero(some & ~_same([cameras[i] for i in index], before, SLIGHTLY)).tolist()
        for row, anchors in zip(rows, anchors_of(views, rows), strict=True):
            i = index[row]
            self._maps[i], self._aligned[i] = realigned(self._maps[i], anchors), cameras[i]

    def _estimate_in_batches(
        self, views: Views, due: npt.NDArray[np.bool_], cameras: dict[int, Camera]
    ) -> None:
        """Estimate the depth of some views; it is unknown where the camera turns on the spot."""
        rows, errors = np.flatnonzero(due), list[PartNotMade]()
        without: list[int] = []
        for batch in np.array_split(rows, -(-len(rows) // BATCH)):
            first = views.index[max(batch[0] - KEPT, 0)]
            self._estimates = {i: made for i, made in self._estimates.items() if i >= first}
            try:
                self._estimate(views, np.isin(np.arange(len(due)), batch), cameras)
            except PartNotMade as error:
                errors.append(error.with_traceback(None))
                without += views.index[batch].tolist()
        if not self._maps:
            raise errors[0]
        for i in without:
            self._maps[i] = np.full(views.images.shape[1:3], np.nan, np.float32)
            self._aligned[i] = UNKNOWN

    def _estimate(
        self, views: Views, due: npt.NDArray[np.bool_], cameras: dict[int, Camera]
    ) -> None:
        """Estimate the depth of some views with the help of those beside them."""
        rows = np.flatnonzero(_near(due))
        wanted = np.flatnonzero(due[rows]).tolist()
        index = views.index[rows].tolist()
        known = {n: self._estimates[i][0] for n, i in enumerate(index) if i in self._estimates}
        # Otherwise all the views beside an old one would be matched again.
        for n, i in enumerate(index):
            if n not in known and n not in wanted and i in self._maps:
                known[n] = Estimates.from_depth(self._maps[i])
        maps = self._estimator.depth_of(select_views(views, rows), wanted, known)
        for n, depth in zip(wanted, maps, strict=True):
            self._maps[index[n]], self._aligned[index[n]] = depth, UNKNOWN
        self._estimates |= {index[n]: (made, cameras[index[n]]) for n, made in known.items()}


def _near(some: npt.NDArray[np.bool_]) -> npt.NDArray[np.bool_]:
    """Return which views are at most `BESIDE` away from one of some; bool [K]."""
    return np.convolve(some, np.ones(2 * BESIDE + 1))[BESIDE:-BESIDE] > 0


def _urgent(
    outdated: npt.NDArray[np.bool_], has_map: npt.NDArray[np.bool_], *, late: bool
) -> npt.NDArray[np.bool_]:
    """Return which views of a growing place get a map now, of those that need one; bool [K]."""
    rows = np.flatnonzero(outdated[:-1])[::-1]
    is_new = rows > np.flatnonzero(has_map).max(initial=-1)
    new, older = rows[is_new], rows[~is_new]
    urgent = np.zeros_like(outdated)
    # As after a join with a place whose maps were not kept: no other map shows what they see.
    urgent[older[~_near(has_map)[older]][::2]] = True
    if late or len(new) >= MANY:
        urgent[new[::2]] = True
    else:
        urgent[new] = True
        urgent[older[np.argsort(has_map[older], kind="stable")][:AGAIN]] = True
    return urgent


def _same(cameras: list[Camera], others: list[Camera], share: float = 1) -> npt.NDArray[np.bool_]:
    """Return whether depth that was estimated with the other camera holds, for each of some.

    A place that moves as a whole changes no depth. `share` is a factor on the tolerances.
    """
    step, known = (np.array([T for T, _ in some]).reshape(-1, 4, 4) for some in (cameras, others))
    focal, known_focal = (np.array([focal for _, focal in some]) for some in (cameras, others))
    far = np.linalg.norm(known[:, :3, 3], axis=1)
    moved = np.linalg.norm(step[:, :3, 3] - known[:, :3, 3], axis=1)
    turned = np.linalg.norm(step[:, :3, :3] - known[:, :3, :3], axis=(1, 2)) / np.sqrt(2)
    zoomed = np.abs(focal / known_focal - 1)
    # NaN compares as False.
    return (moved <= share * MOVED * far) & (turned < share * TURNED) & (zoomed < share * ZOOMED)


def select_views(views: Views, rows: npt.ArrayLike) -> Views:
    """Return some of the views, and their observations."""
    values = views.of_images(rows)
    number = np.full(len(views.index), -1, np.int32)
    number[rows] = np.arange(len(rows))
    seen = number[views.observed_view] >= 0
    values["observed_view"] = number[views.observed_view[seen]]
    values["observed_point"] = views.observed_point[seen]
    values["observed_xy"] = views.observed_xy[seen]
    return replace(views, **values)
