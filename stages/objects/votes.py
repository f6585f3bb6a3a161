"""Transfers pixel labels to the point cloud: each view that sees a point votes for its label.

As in SemanticFusion (McCormac et al., ICRA 2017), with a vote for each view instead of a
distribution. Points with equal labels that touch each other are one object.
"""

from __future__ import annotations

from collections import defaultdict

import numpy as np
from pydantic import Field

from pipeline.contract import Array, DepthMaps, Objects, Options, Points, Stage, Views
from stages.objects._boxes import box_around, connected
from stages.objects._visibility import visible

__all__ = ["Config", "Model"]

TOUCHING = 3.0
"""Distance, in voxels, up to which points of one object are neighbors."""
MIN_POINTS, GROWING_MIN_POINTS = 100, 25
"""The same area: the voxels of a growing place are twice as large."""
FRAGMENT = 0.05
"""Least number of points of an object, as a share of the largest one with the same label. Smaller
ones are mostly fragments of objects that are partly hidden."""
SHOWN = 0.1
"""Least share of the points of an object that a view must show to count as a sighting."""


class Config(Options):
    """Options of `objects/votes`."""

    agreement: float = Field(
        0.5, gt=0, le=1, description="share of the views of a point that must agree on its label"
    )
    min_points: int | None = Field(
        None,
        ge=1,
        le=1_000_000,
        description=f"objects with fewer points are left out; unset: {MIN_POINTS}, and "
        f"{GROWING_MIN_POINTS} in the coarser cloud of a growing place",
    )
    min_views: int = Field(
        3, ge=1, le=1000, description="points that are labeled in fewer views stay unlabeled"
    )


class Model(Stage[Config]):
    """Majority votes over all views."""

    version = 2

    def process(self, points: Points, views: Views, depth: DepthMaps) -> Objects | None:
        """Return the objects of a place; None if nothing static is labeled in the stream."""
        if (views.classes is None and not views.class_names) or not len(points.xyz):
            return None
        # An empty result replaces the objects of keyframes that were dropped since.
        classes = (
            np.zeros(views.images.shape[:3], np.uint8) if views.classes is None else views.classes
        )
        label, share, named = self._labels(points, views, classes, depth)
        groups: list[Array] = []
        fewest = self.config.min_points or (GROWING_MIN_POINTS if views.incremental else MIN_POINTS)
        for number in np.unique(label[label > 0]).tolist():
            rows = np.flatnonzero(label == number)
            parts = connected(points.xyz[rows], TOUCHING * points.voxel_size)
            least = max(fewest, FRAGMENT * max(map(len, parts)))
            groups += [rows[part] for part in parts if len(part) >= least]
        groups.sort(key=lambda rows: (-len(rows), rows[0]))
        point_object = np.full(len(points.xyz), -1, np.int32)
        for number, rows in enumerate(groups):
            point_object[rows] = number
        boxes = [box_around(points.xyz[rows], views.T_world_camera) for rows in groups]
        seen = _sightings(named, label, point_object, len(groups))
        self.measure("objects_count", len(groups))
        return Objects(
            label=tuple(views.class_names[label[rows[0]] - 1] for rows in groups),
            score=np.array([share[rows].mean() for rows in groups], np.float32),
            T_world_box=np.array([T for T, _ in boxes], np.float64).reshape(-1, 4, 4),
            size=np.array([size for _, size in boxes], np.float32).reshape(-1, 3),
            point_object=point_object,
            point_score=np.where(point_object >= 0, share, 0).astype(np.float32),
            vertex_object=_of_vertices(points, point_object),
            seen_object=seen[:, 0].astype(np.int32),
            seen_index=views.index[seen[:, 1]],
            seen_ns=views.pts_ns[seen[:, 1]],
        )

    def _labels(
        self, points: Points, views: Views, classes: Array, depth: DepthMaps
    ) -> tuple[Array, Array, list[tuple[Array, Array]]]:
        """Return the class of each point, 0 for none, and the share of its views that agree.

        Also returns the points that each view has named, as rows, with their classes there.
        """
        seen, named = np.zeros(len(points.xyz), np.int32), []
        # Only the classes that occur: a table of all would take a lot of memory.
        votes = defaultdict[int, Array](lambda: np.zeros(len(seen), np.uint16))
        for view, (rows, pixels) in enumerate(visible(points, views, depth)):
            seen[rows] += 1
            found = classes[view].take(pixels)
            rows, found = rows[found > 0], found[found > 0]
            for number in np.flatnonzero(np.bincount(found)).tolist():
                votes[number][rows[found == number]] += 1
            named.append((rows.astype(np.int32), found))
            self.progress(view + 1, len(classes))
        best, most = np.zeros(len(seen), np.uint8), np.zeros(len(seen), np.uint16)
        for number in sorted(votes):
            best[votes[number] > most] = number
            np.maximum(most, votes[number], out=most)
        share = most / np.maximum(seen, 1)
        agreed = (share >= self.config.agreement) & (most >= self.config.min_views)
        return np.where(agreed, best, 0), share, named


def _sightings(
    named: list[tuple[Array, Array]], label: Array, point_object: Array, count: int
) -> Array:
    """Return object and view of each sighting, int64 [M, 2], sorted."""
    size = np.bincount(point_object[point_object >= 0], minlength=count)
    shown = np.zeros((count, len(named)), np.bool_)
    for view, (rows, classes) in enumerate(named):
        mine = point_object[rows]
        right = mine[(mine >= 0) & (classes == label[rows])]
        shown[:, view] = np.bincount(right, minlength=count) >= SHOWN * size
    return np.argwhere(shown)


def _of_vertices(points: Points, point_object: Array) -> Array:
    """Return the object of each vertex of the mesh: that of the nearest point."""
    # Imported here, since describing the stage does not need it.
    from scipy.spatial import cKDTree

    if points.vertices is None:
        return np.zeros(0, np.int32)
    if np.array_equal(points.vertices, points.xyz):
        return point_object
    _, nearest = cKDTree(points.xyz).query(
        points.vertices, distance_upper_bound=2 * points.voxel_size
    )
    # A vertex without a point nearby has the number of points, which is the last entry.
    return np.append(point_object, np.int32(-1))[nearest]
