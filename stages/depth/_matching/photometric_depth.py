"""Depth from the images of neighboring views: core of `depth/multiview`, also used by others.

Each view is first matched by itself. The results are then compared between views twice, and matched
again in between. Depth is kept where enough of the first, independent results confirm it, or where
a large plane of the scene continues and the images match on it.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass

import cv2
import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import Options, Views
from stages.depth._matching.consensus import consensus
from stages.depth._matching.contrast import gray_with_contrast
from stages.depth._matching.edges import follow_colors, near_rims
from stages.depth._matching.filter import agreement, depth_maps, neighbors_or_reason, unmasked
from stages.depth._matching.ground import ground
from stages.depth._matching.planar import smooth_planes
from stages.depth._matching.refine import SUPPORT, expected_error, refine, trust
from stages.depth._matching.rig import Rig
from stages.depth._matching.scene_planes import continued, find_planes
from stages.depth._matching.selection import best_matching, sides_of_edges
from stages.depth._matching.sweep import SURFACE_STEP, WORST, enlarge, reduced_size, shrink, sweep

__all__ = ["Effort", "Estimates", "PhotometricDepth", "PhotometricOptions"]

Map = npt.NDArray[np.float32]

WORKING_PX = 320
"""Minimum longer side in px of the compared images, unless the views are smaller."""
PLANES = 64
SWEEP_NEIGHBORS = 4
"""Number of neighbors used in the sweep, the expensive half; the refinement uses all."""
CHOICE_NEIGHBORS = 3
"""Number of neighbors that decide between maps. Measured on four films: six are no better."""
EDGE_PX = 2
"""Distance by which they may move an edge, px. With 3 or 4, flat surfaces get noisier."""
SMOOTH_PX = 4
LAST_RADIUS = 5
CERTAIN = 3
"""Minimum agreement of a pixel that large planes are fitted to."""
LEAST_SUPPORT = 1.0
"""Minimum number of neighbors, by weight, that must match a window on a continued plane."""


class PhotometricOptions(Options):
    """Options for matching views and filtering their depth."""

    neighbors: int = Field(8, ge=1, le=16, description="views to compare each view with")
    max_error: float = Field(
        0.01, gt=0, le=1, description="maximum expected error of a depth, share of it"
    )
    consistency: float = Field(
        0.008,
        gt=0,
        le=0.5,
        description="maximum difference of neighboring maps, share of depth; up to half as much "
        "again for a growing place and in high quality",
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class Effort:
    """How much work each map takes."""

    sweep_px: int = 240
    """Longer side of the images used for the plane sweep. Measured on a rendered arc, at 320, 240
    and 200 px: 178, 78 and 44 CPU ms per view; share of pixels known within 3 % after the
    refinement .725, .718, .716."""
    sweep_step_px: float = 1.0
    """Image motion from one plane of the sweep to the next."""
    sweep_reach: float = 0.0
    """Share of the way from the center of the image to its corners up to which that step holds."""
    probe: bool = False
    """Whether the sweep looks for surfaces outside the range of the sparse points."""
    adjacent: bool = False
    """Whether the sweep uses only the view before and the view after, instead of the
    `SWEEP_NEIGHBORS` best. They have the most in common with a view."""
    unseen_cost: int = WORST
    """Cost of the sweep in a neighbor that does not see a point. With a lower one, what a single
    neighbor sees gets its depth as well."""
    rounds: tuple[tuple[int, ...], tuple[int, ...]] = (5, 5), (4, 4)
    """Radii in px of the refinement's windows, each followed by smoothing: before and after the
    views are compared."""
    by_images: bool = False
    """Whether the images decide, pixel by pixel, where an edge is and where a plane of the scene
    ends. Otherwise edges only follow the colors, and a plane goes on while windows match on it."""
    plane_points: int = 15_000
    """Number of points that the planes of the scene are found with."""
    confirmed: int = 2
    """Minimum agreement of a pixel that is kept."""
    tolerance: float = 1.0
    """Factor on the option `consistency`, for maps that are compared with rough ones."""
    rim_px: int = 2
    """Width of the rim that is dropped from a surface in front of another."""
    ground: bool = False
    """Whether the ground before a camera that moves ahead gets a sweep of its own."""


@dataclass(frozen=True, slots=True)
class Estimates:
    """Inverse depths of a view at working size, [H, W]."""

    alone: Map
    """From the images alone."""
    compared: Map | None = None
    """After a comparison with its neighbors' estimates; None for a rough estimate, which only
    confirms the depth of other views."""

    @classmethod
    def from_depth(cls, depth: Map) -> Estimates:
        """Return a finished depth map [H, W], NaN where unknown, as a rough estimate."""
        size = _working_size(*depth.shape)[::-1]
        return cls(np.nan_to_num(1 / cv2.resize(depth, size, interpolation=cv2.INTER_AREA)))

    @property
    def latest(self) -> Map:
        """The better of the two."""
        return self.alone if self.compared is None else self.compared


class PhotometricDepth:
    """Estimates rough depth by plane sweep, then refines it until the views match.

    Args:
        options: Matching and filtering options.
        effort: How much work each map takes.
        threads: Number of views processed in parallel.
        progress: Called with the work done and the total work.
        measure: Called with the name and the value of each quality metric.
    """

    def __init__(
        self,
        options: PhotometricOptions,
        effort: Effort = Effort(),
        *,
        threads: int,
        progress: Callable[[float, float], None],
        measure: Callable[[str, float], None],
    ) -> None:
        self._options, self._effort = options, effort
        self._threads = threads
        self._progress = progress
        self._measure = measure

    def depth(self, views: Views) -> Map:
        """Return the depth of each view, float32 [K, H, W], NaN where unknown.

        Raises:
            PartNotMade: There are fewer than two views, they are too small, or none has parallax.
        """
        return self.depth_of(views, range(len(views.images)), {})

    def depth_of(self, views: Views, rows: Sequence[int], known: dict[int, Estimates]) -> Map:
        """Return the depth of some of the views, float32 [R, H, W], NaN where unknown.

        Args:
            views: These views and others to compare them with.
            rows: Rows of the views whose depth is wanted.
            known: Earlier estimates by row, to which new ones are added. Only rough ones of
                `rows` are made again.

        Raises:
            PartNotMade: As for `depth`.
        """
        rig = Rig.of(views)
        neighbors = neighbors_or_reason(rig, views.images, self._options.neighbors)
        matcher = _Matcher(rig, neighbors, views, self._effort)
        every = range(len(views.images))
        new = [i for i in rows if i not in known or known[i].compared is None]
        others = [i for i in every if i not in known and i not in new]
        steps = len(new) + len(others) + len(rows) + 1
        done = 0

        def each(function: Callable[[int], Map], some: Sequence[int]) -> Iterator[tuple[int, Map]]:
            nonlocal done
            for i, made in zip(some, pool.map(function, some), strict=True):
                yield i, made
                done += 1
                self._progress(done, steps)

        with ThreadPoolExecutor(self._threads) as pool:
            for i, made in each(matcher.first, new):
                known[i] = Estimates(made)
            for i, made in each(matcher.rough, others):
                known[i] = Estimates(made)
            # Moving objects must not speak for their surroundings in other views.
            first = np.stack([known[i].alone for i in every])
            witnesses = unmasked(first, views.masks)
            for i, made in each(lambda i: matcher.second(i, first[i], witnesses), rows):
                known[i] = Estimates(known[i].alone, made)
            second = np.stack([known[i].latest for i in every])
            seen = unmasked(second, views.masks)
            near = np.stack(list(pool.map(lambda i: matcher.agreed(i, second[i], seen), rows)))
            kept = np.stack(list(self._confirmed(pool, matcher, rows, near, witnesses)))
            below = list(pool.map(matcher.ground, rows, kept)) if self._effort.ground else None
        masks = None if views.masks is None else views.masks[list(rows)]
        depth = depth_maps(kept, masks, views.images.shape[1:3], below)
        self._measure("depth_known_share", np.count_nonzero(np.isfinite(depth)) / depth.size)
        self._measure(
            "depth_confirmed_share", np.count_nonzero(kept) / max(np.count_nonzero(near), 1)
        )
        self._progress(steps, steps)
        return depth

    def _confirmed(
        self,
        pool: ThreadPoolExecutor,
        matcher: _Matcher,
        rows: Sequence[int],
        near: Map,
        witnesses: Map,
    ) -> Iterator[Map]:
        """Return the inverse depths [H, W] of each of the `rows` that are kept; 0 elsewhere."""
        rig, scale, least = matcher.rig, matcher.scale, self._effort.confirmed
        tolerance = self._effort.tolerance * self._options.consistency

        def compared(i: int, near: Map) -> npt.NDArray[np.bool_]:
            agreeing = agreement(rig, i, matcher.neighbors[i], near, witnesses, tolerance, scale)
            return np.stack([agreeing >= matcher.enough(i, votes) for votes in (least, CERTAIN)])

        confirmed, sure = np.stack(list(pool.map(compared, rows, near)), axis=1)
        planes = find_planes(rig, rows, near, sure, scale, self._effort.plane_points)

        def one(i: int, near: Map, confirmed: Map, sure: Map) -> Map:
            plane = continued(rig, i, planes, near, sure, scale)
            if self._effort.by_images:
                plane[confirmed & matcher.contradicted(i, plane, near)] = 0
            evidence = matcher.evidence(i, np.where(plane > 0, plane, near))
            on_plane = (plane > 0) & (evidence[SUPPORT] >= LEAST_SUPPORT)
            good = on_plane | confirmed
            good &= expected_error(evidence) <= self._options.max_error
            found = np.where(on_plane, plane, near)
            return np.where(good & ~near_rims(found, self._effort.rim_px), found, np.float32(0))

        return pool.map(one, rows, near, confirmed, sure)


class _Matcher:
    """The views at working size, and the steps that estimate the inverse depth of one of them."""

    def __init__(self, rig: Rig, neighbors: list[list[int]], views: Views, effort: Effort) -> None:
        images, self._masks = views.images, views.masks
        self.rig, self.neighbors, self._effort = rig, neighbors, effort
        rows, columns = _working_size(*images.shape[1:3])
        self.scale = columns / images.shape[2]
        self._colors = [
            cv2.resize(im, (columns, rows), interpolation=cv2.INTER_AREA) for im in images
        ]
        self._gray = gray_with_contrast(self._colors)
        share, size = reduced_size(rows, columns, effort.sweep_px)
        self._small, self._small_scale = [shrink(im, size) for im in self._gray], share * self.scale

    def enough(self, i: int, votes: int) -> int:
        """Return `votes`, or fewer if view i has fewer neighbors."""
        return max(min(votes, len(self.neighbors[i])), 1)

    def first(self, i: int) -> Map:
        """Return the inverse depth [H, W] of view i from the images alone; 0 without neighbors."""
        return self._matched(i, self.neighbors[i])

    def rough(self, i: int) -> Map:
        """Return the same from the nearest neighbor alone, in less than half of the time."""
        return self._matched(i, _nearest(i, self.neighbors[i], 1))

    def _matched(self, i: int, neighbors: list[int]) -> Map:
        near = np.zeros_like(self._gray[i])
        effort = self._effort
        swept = sweep(
            self.rig,
            i,
            _nearest(i, neighbors, 2) if effort.adjacent else neighbors[:SWEEP_NEIGHBORS],
            self._small,
            self._small_scale,
            PLANES,
            step_px=effort.sweep_step_px,
            unseen_cost=effort.unseen_cost,
            reach=effort.sweep_reach,
            probe=effort.probe,
            mask=None if self._masks is None else self._masks[i],
        )
        if not swept.all():
            return near
        ratio = np.array([swept.shape[1] / near.shape[1], swept.shape[0] / near.shape[0]])
        enlarge(cv2.medianBlur(swept, 3), ratio, SURFACE_STEP, near)
        near = follow_colors(near, self._colors[i])
        near = smooth_planes(near, np.ones_like(near), SMOOTH_PX)
        return self._refined(i, neighbors, near, effort.rounds[0])

    def second(self, i: int, near: Map, others: Map) -> Map:
        """Return a better estimate of view i, given those of all views."""
        if not near.all():
            return near
        effort = self._effort
        near = self._refined(i, self.neighbors[i], self.agreed(i, near, others), effort.rounds[1])
        if not effort.by_images:
            return follow_colors(near, self._colors[i])
        return cv2.medianBlur(self._best(i, [near, *sides_of_edges(near, EDGE_PX)]), 3)

    def contradicted(self, i: int, plane: Map, near: Map) -> npt.NDArray[np.bool_]:
        """Return where the images match better on `near` than on a `plane`, which is 0 for none.

        Beyond a corner, windows on the plane of the wall before it still match well enough.
        """
        best = self._best(i, [np.where(plane > 0, plane, near), near])
        return cv2.medianBlur((best != plane).view(np.uint8), 5) > 0

    def _best(self, i: int, maps: list[Map]) -> Map:
        neighbors = self.neighbors[i][:CHOICE_NEIGHBORS]
        return best_matching(self.rig, i, neighbors, maps, self._gray, self._colors[i], self.scale)

    def agreed(self, i: int, near: Map, others: Map) -> Map:
        """Return the depth of view i on which most of its neighbors agree."""
        return consensus(self.rig, i, self.neighbors[i], near, others, self.scale)

    def ground(self, i: int, near: Map) -> Map:
        """Return the ground of view i if its inverse depths lack that; 0 elsewhere."""
        return ground(self.rig, i, near, self._gray, self.scale)

    def evidence(self, i: int, near: Map) -> Map:
        """Return the evidence of the images for the inverse depths of view i."""
        return refine(self.rig, i, self.neighbors[i], near, self._gray, self.scale, LAST_RADIUS)[1]

    def _refined(self, i: int, neighbors: list[int], near: Map, radii: tuple[int, ...]) -> Map:
        for radius in radii:
            near, evidence = refine(self.rig, i, neighbors, near, self._gray, self.scale, radius)
            near = smooth_planes(near, trust(evidence), SMOOTH_PX)
        return near


def _nearest(i: int, neighbors: list[int], count: int) -> list[int]:
    """Return the neighbors that are nearest to view i in order."""
    return sorted(neighbors, key=lambda j: abs(j - i))[:count]


def _working_size(rows: int, columns: int) -> tuple[int, int]:
    """Return rows and columns at which views are compared: half the image, at least 320 px long.

    Compressed video has no finer detail: refining at full size changed the error by less than 10 %.
    """
    longest = max(rows, columns)
    scale = max(longest / 2, min(longest, WORKING_PX)) / longest
    return max(round(rows * scale), 8), max(round(columns * scale), 8)
