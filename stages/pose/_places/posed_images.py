"""Looks for the surface that some views of a model observe in the images of others.

Independent of features and their matches: a patch around each point is warped to where the model
predicts it in another image, and compared there.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass
from typing import Self

import cv2
import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._matching.masking import at_rest
from stages.pose._matching.patch_alignment import smoothed

pycolmap = later("pycolmap")
sparse = later("scipy.sparse")
spatial = later("scipy.spatial")

__all__ = ["PosedImages", "Surroundings"]

CELL = 0.15
"""Size of a cell of the surface as a share of its median depth: a detailed thing counts by its
size, not by its number of points."""
POINTS_PER_CELL = 2
NEAREST_COSINE = np.cos(np.radians(35))
"""Cosine of the largest angle between two views of a point at which its patches are compared."""
LARGEST_ZOOM = 2.0
"""Largest ratio of the sizes of a patch in both images."""
RADIUS_PX = 5
SEARCH_PX = 4
"""Distance from the prediction up to which a patch is looked for."""
ALIKE = 0.8
"""Normalized cross-correlation from which a patch counts as found."""
LEAST_DEVIATION = 1.0
"""Smallest standard deviation of the gray values of a patch that can be compared."""
NEIGHBORS, IN_FRONT = 5, 0.9
"""A point is occluded in a view if the median depth of so many observations nearest to its pixel is
below this share of its own."""
PLANE_POINTS, LEAST_COSINE = 16, 0.25
"""Number of points that give the normal of a surface, and smallest cosine that it is assumed to
have with a ray. Patches on a floor are otherwise not found from a step farther away."""
MOST_OCCLUDED = 0.5
"""Share of the surroundings that occlusion can excuse. A wrong model may put nearly all of them
behind a wall, and the few that are left say little."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Surroundings:
    """Numbers of cells of a surface that were looked for in other images."""

    predicted: int = 0
    """Cells in the field of view of those images."""
    visible: int = 0
    """Those that are not occluded."""
    found: int = 0
    """Those of the visible ones that the images show."""

    def __add__(self, other: Surroundings) -> Surroundings:
        """Return the sums of the numbers."""
        return Surroundings(
            predicted=self.predicted + other.predicted,
            visible=self.visible + other.visible,
            found=self.found + other.found,
        )

    @property
    def share(self) -> float:
        """Share of the visible cells that were found."""
        return self.found / max(self.visible, (1 - MOST_OCCLUDED) * self.predicted, 1)


def _square(radius: int) -> Array:
    """Return the pixels of a patch relative to its center, row by row, float32 [P, 2]."""
    side = np.arange(-radius, radius + 1, dtype=np.float32)
    return np.stack(np.meshgrid(side, side), axis=-1).reshape(-1, 2)


@dataclass(frozen=True, kw_only=True, slots=True)
class PosedImages:
    """A reconstruction as plain data, with its images; V views, P points, O observations."""

    keyframe: Array
    """int64 [V]: keyframe of each view, ascending."""
    images: list[Array]
    """Smoothed gray image of each view, float32 [H, W]."""
    masks: Array | None
    """bool [V, H, W]: pixels that do not show the scene at rest; None for none."""
    cameras: list[pycolmap.Camera]
    """Camera of each view."""
    focal_px: Array
    """float64 [V]."""
    T_camera_world: Array
    """float64 [V, 3, 4]."""
    points: Array
    """float64 [P, 3]: sparse points, world coordinates."""
    point: Array
    """int64 [O]: row of `points` that each observation belongs to."""
    view: Array
    """int64 [O]: view that each observation was made in."""
    xy: Array
    """float64 [O, 2]: position of each observation, px."""

    @classmethod
    def of(cls, model: pycolmap.Reconstruction, keyframes: Keyframes) -> Self:
        """Read a model whose image id i + 1 is keyframe i."""
        views = [model.image(i) for i in sorted(model.reg_image_ids())]
        arrays = ModelArrays.of(model)
        point, view, _, xy = arrays.observations()
        rows = arrays.image_id - 1
        return cls(
            keyframe=rows,
            images=[smoothed(keyframes.images[row]) for row in rows],
            masks=None if keyframes.masks is None else keyframes.masks[rows],
            cameras=[image.camera for image in views],
            focal_px=np.array([image.camera.mean_focal_length() for image in views]),
            T_camera_world=np.stack([image.cam_from_world().matrix() for image in views]),
            points=arrays.points,
            point=point,
            view=view,
            xy=xy,
        )

    def common_points(self) -> Array:
        """Return the number of points that each pair of views observes, int64 [V, V]."""
        size = len(self.images), len(self.points)
        ones = np.ones(len(self.view), np.int64)
        seen = sparse.coo_array((ones, (self.view, self.point)), size).tocsr()
        return (seen @ seen.T).toarray()

    def found_around(
        self, known_from: Array, looked_for_in: Array, *, occlusion: bool
    ) -> Surroundings:
        """Look for the surface that some views observe in the images of others.

        The half of it that is closest to the center of what is found does not count: it may be a
        single thing that both places hold, as large as it may appear.

        Args:
            known_from: Views that observe the surface, bool [V].
            looked_for_in: Views in whose images it is looked for, bool [V].
            occlusion: Whether to leave out what lies behind the points that those views observe.
        """
        seen = np.flatnonzero(known_from[self.view])
        if not len(seen):
            return Surroundings()
        depth = self._in_cameras(self.view[seen], self.points[self.point[seen]])[:, 2]
        seen, cell = self._thinned(seen, CELL * float(np.median(depth)))
        others = np.flatnonzero(looked_for_in)
        cosine = np.stack([self._cosine(view, seen) for view in others])
        predicted = _outer_half(len(np.unique(cell[cosine.max(axis=0) > NEAREST_COSINE])))
        if occlusion:
            for view, row in zip(others, cosine, strict=True):
                near = np.flatnonzero(row > NEAREST_COSINE)
                row[near[self._occluded(view, self.points[self.point[seen[near]]])]] = -1
        best = cosine.max(axis=0)
        # Each point is compared once: the observation and the other view that are most alike.
        order = np.argsort(-best, kind="stable")
        _, first = np.unique(self.point[seen[order]], return_index=True)
        rows = order[first]
        rows = rows[best[rows] > NEAREST_COSINE]
        if not len(rows):
            return Surroundings(predicted=predicted)
        cells, cell = np.unique(cell[rows], return_inverse=True)
        found = np.zeros(len(cells), np.bool_)
        found[cell[self._alike(seen[rows], others[cosine[:, rows].argmax(axis=0)])]] = True
        center = np.empty((len(cells), 3))
        center[cell] = self.points[self.point[seen[rows]]]
        middle = np.median(center[found] if found.any() else center, axis=0)
        outward = np.argsort(np.linalg.norm(center - middle, axis=1), kind="stable")
        visible = _outer_half(len(cells))
        count = int(found[outward[-visible:]].sum())
        return Surroundings(predicted=predicted, visible=visible, found=count)

    def _occluded(self, view: int, points: Array) -> Array:
        """Return whether points [N, 3] lie behind the surface that a view observes, bool [N]."""
        own = np.flatnonzero(self.view == view)
        if len(own) < NEIGHBORS or not len(points):
            return np.zeros(len(points), np.bool_)
        surface = self._in_cameras(self.view[own], self.points[self.point[own]])[:, 2]
        xy, depth = self._projected(view, points)
        nearest = spatial.cKDTree(self.xy[own]).query(xy, NEIGHBORS)[1]
        return np.median(surface[nearest], axis=1) < IN_FRONT * depth

    def _thinned(self, seen: Array, size: float) -> tuple[Array, Array]:
        """Return the observations of a few points in each cubic cell, and their cells."""
        points, row, length = np.unique(self.point[seen], return_inverse=True, return_counts=True)
        corner = np.floor(self.points[points] / size).astype(np.int64)
        cell = np.unique(corner, axis=0, return_inverse=True)[1].ravel()
        # The points with the most observations are the most reliable.
        order = np.lexsort((-length, cell))
        rank = np.arange(len(order)) - np.searchsorted(cell[order], cell[order])
        kept = np.zeros(len(points), np.bool_)
        kept[order[rank < POINTS_PER_CELL]] = True
        return seen[kept[row]], cell[row[kept[row]]]

    def _in_cameras(self, view: Array, points: Array) -> Array:
        """Return points [N, 3] in the coordinates of the cameras of a view each."""
        T = self.T_camera_world[view]
        return np.einsum("nij,nj->ni", T[:, :, :3], points) + T[:, :, 3]

    def _cosine(self, view: int, seen: Array) -> Array:
        """Return the cosine of the angle between observations and another view of their points.

        It is -1 where that view does not show the point, or at quite another size.
        """
        points, by = self.points[self.point[seen]], self.view[seen]
        there = np.full(len(seen), view)
        xy, depth = self._projected(view, points)
        height, width = self.images[view].shape
        margin = RADIUS_PX + SEARCH_PX
        inside = ((xy > margin) & (xy < (width - margin, height - margin))).all(axis=1)
        if self.masks is not None:
            inside &= at_rest(xy, self.masks[view])
        size = self.focal_px[view] / np.where(inside, depth, 1)
        zoom = size * self._in_cameras(by, points)[:, 2] / self.focal_px[by]
        fits = inside & (zoom < LARGEST_ZOOM) & (zoom > 1 / LARGEST_ZOOM)
        rays = [points - self._centers(views) for views in (by, there)]
        cosine = np.sum(rays[0] * rays[1], axis=1) / np.prod(np.linalg.norm(rays, axis=2), axis=0)
        return np.where(fits, cosine, -1)

    def _centers(self, view: Array) -> Array:
        """Return the centers of the cameras of views, [N, 3]."""
        T = self.T_camera_world[view]
        return -np.einsum("nji,nj->ni", T[:, :, :3], T[:, :, 3])

    def _projected(self, view: int, points: Array) -> tuple[Array, Array]:
        """Return the pixels of points in one image, -1 behind the camera, and their depths."""
        camera = self._in_cameras(np.full(len(points), view), points)
        front = camera[:, 2] > 0
        xy = np.full((len(points), 2), -1.0)
        xy[front] = np.asarray(self.cameras[view].img_from_cam(camera[front])).reshape(-1, 2)
        return np.nan_to_num(xy, nan=-1), camera[:, 2]

    def _alike(self, seen: Array, view: Array) -> Array:
        """Return whether the patch of each observation is found in another view, bool [N]."""
        by, points = self.view[seen], self.points[self.point[seen]]
        xy = np.empty((len(seen), 2))
        for v in np.unique(view):
            xy[view == v] = self._projected(v, points[view == v])[0]
        still = np.broadcast_to(np.eye(2), (len(seen), 2, 2))
        patch = _sampled(self.images, by, self.xy[seen], still, _square(RADIUS_PX))
        side = 2 * (RADIUS_PX + SEARCH_PX) + 1
        area = _sampled(self.images, view, xy, self._warps(by, view, points), _square(side // 2))
        window = (2 * RADIUS_PX + 1,) * 2
        places = sliding_window_view(area.reshape(-1, side, side), window, axis=(1, 2))
        places = places.reshape(len(seen), -1, patch.shape[1])
        patch = patch - patch.mean(axis=1, keepdims=True)
        deviation = np.maximum(places.std(axis=2), LEAST_DEVIATION)
        deviation *= np.maximum(patch.std(axis=1), LEAST_DEVIATION)[:, None]
        correlation = np.einsum("nwp,np->nw", places, patch) / patch.shape[1] / deviation
        return correlation.max(axis=1) > ALIKE

    def _warps(self, by: Array, view: Array, points: Array) -> Array:
        """Return maps [N, 2, 2] from pixels in one view to another, of the surface at points."""
        pixel = (self._in_cameras(by, points)[:, 2] / self.focal_px[by])[:, None]
        rays, normals = points - self._centers(by), self._normals(points)
        rays /= np.linalg.norm(rays, axis=1, keepdims=True)
        cosine = np.sum(rays * normals, axis=1, keepdims=True)
        slope = normals / np.copysign(np.maximum(np.abs(cosine), LEAST_COSINE), cosine)

        def seen(offset: Array | float) -> Array:
            x = self._in_cameras(view, points + offset)
            return self.focal_px[view, None] * x[:, :2] / x[:, 2:]

        def on_surface(offset: Array) -> Array:
            return offset - rays * np.sum(offset * slope, axis=1, keepdims=True)

        steps = [on_surface(pixel * self.T_camera_world[by, axis, :3]) for axis in (0, 1)]
        return np.stack([seen(step) - seen(0.0) for step in steps], axis=2)

    def _normals(self, points: Array) -> Array:
        """Return the normals [N, 3] of planes through the sparse points around some [N, 3]."""
        ranks = np.arange(min(PLANE_POINTS, len(self.points))) + 1
        around = self.points[spatial.cKDTree(self.points).query(points, ranks)[1]]
        around -= around.mean(axis=1, keepdims=True)
        return np.linalg.eigh(around.transpose(0, 2, 1) @ around)[1][:, :, 0]


def _outer_half(cells: int) -> int:
    """Return how many of these cells count."""
    return cells - cells // 2


def _sampled(images: Sequence[Array], view: Array, xy: Array, warp: Array, offsets: Array) -> Array:
    """Return the warped patches about points [N, 2] px, float32 [N, P]; `offsets` is [P, 2]."""
    center, A = (xy - 0.5).astype(np.float32), warp.astype(np.float32)
    across, down = offsets.T
    # Pixel centers are at 0.5, OpenCV's at 0.
    x, y = (center[:, i, None] + A[:, i, :1] * across + A[:, i, 1:] * down for i in (0, 1))
    patches = np.empty_like(x)
    for v in np.unique(view):
        mine = np.flatnonzero(view == v)
        patches[mine] = cv2.remap(
            images[v], x[mine], y[mine], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE
        )
    return patches
