"""The observations of the images around one keyframe, as arrays."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._mapping.model_arrays import ModelArrays, poses_of

pycolmap = later("pycolmap")

__all__ = ["FITS", "LocalWindow", "nearest_images", "world_rays"]

IMAGES = 16
"""Number of images of a window."""
CELLS = 4
"""Columns and rows into which an image is divided to find systematic residuals."""
FITS = 0.3
"""Systematic part of the residuals, relative to their median, up to which the camera model fits.
Measured in rendered turns: 0.1 to 0.25; with a rolling shutter of 5 ms 0.55 to 0.9."""
OUTLIER = 4.0
"""Residual from which an observation does not count for them, in medians of its image."""


def nearest_images(model: pycolmap.Reconstruction, image_id: int, count: int = IMAGES) -> list[int]:
    """Return the id of an image, followed by those of the posed ones nearest to it in time."""
    return sorted(model.reg_image_ids(), key=lambda other: (abs(other - image_id), other))[:count]


def world_rays(image: pycolmap.Image, xy: Array) -> Array:
    """Return the unit directions [N, 3] in the world of some pixels [N, 2] of an image."""
    rays = np.column_stack([image.camera.cam_from_img(xy), np.ones(len(xy))])
    rays = rays @ image.cam_from_world().rotation.matrix()
    return rays / np.linalg.norm(rays, axis=1, keepdims=True)


@dataclass(frozen=True, kw_only=True, slots=True)
class LocalWindow:
    """The `nearest_images` of a model, in that order; it is outdated once the model changes."""

    images: list[pycolmap.Image]
    xy: list[Array]
    """float64 [N, 2] px for each image: all its keypoints."""
    point: list[Array]
    """int64 [N] for each image: row of `points` that each keypoint observes, or -1."""
    point_id: Array
    """int64 [P]."""
    points: Array
    """float64 [P, 3]: all points of the model, world coordinates."""
    baseline: Array
    """float64 [P]: see `ModelArrays.baselines`."""

    @classmethod
    def of(cls, model: pycolmap.Reconstruction, image_id: int, count: int = IMAGES) -> Self:
        """Read the window around an image."""
        arrays, ids = ModelArrays.of(model), nearest_images(model, image_id, count)
        centers = invert(poses_of(map(model.image, arrays.image_id.tolist())))[:, :3, 3]
        views = np.searchsorted(arrays.image_id, ids).tolist()
        return cls(
            images=[model.image(one) for one in ids],
            xy=[arrays.xy[view] for view in views],
            point=[arrays.point[view] for view in views],
            point_id=arrays.point_id,
            points=arrays.points,
            baseline=arrays.baselines(centers),
        )

    def seen(self, view: int) -> Array:
        """Return the rows of the points that an image observes, int64 [O]."""
        return self.point[view][self.point[view] >= 0]

    def distances(self, view: int) -> Array:
        """Return the distances of these points from its camera, float64 [O]."""
        center = self.images[view].projection_center()
        return np.linalg.norm(self.points[self.seen(view)] - center, axis=1)

    def typical_depth(self) -> float:
        """Return the median of the `distances` of all images."""
        return float(np.median(np.concatenate([*map(self.distances, range(len(self.images)))])))

    def residuals_px(self) -> tuple[float, float]:
        """Return the median residual, and the RMS of the part that neighboring keypoints share.

        The second is what the camera model does not explain, such as a rolling shutter.
        """
        medians, shared, weight = [], 0.0, 0.0
        for view, image in enumerate(self.images):
            camera, xy = image.camera, self.xy[view][self.point[view] >= 0]
            if not len(xy):
                continue
            xyz = image.cam_from_world() * self.points[self.seen(view)]
            residual = camera.img_from_cam(xyz) - xy
            length = np.nan_to_num(np.linalg.norm(residual, axis=1), nan=np.inf)
            medians.append(np.median(length))
            kept = length < OUTLIER * medians[-1]
            cell = (CELLS * xy[kept] / (camera.width, camera.height)).astype(np.int64) @ (1, CELLS)
            count = np.bincount(cell)
            # Products of two different residuals of a cell hold no noise on average.
            products = sum(np.bincount(cell, axis) ** 2 for axis in residual[kept].T)
            products = products - np.bincount(cell, length[kept] ** 2)
            shared += np.sum(products / np.maximum(count - 1, 1))
            weight += kept.sum()
        return float(np.median(medians or [np.inf])), float(max(shared, 0) / max(weight, 1)) ** 0.5
