"""Copies of a model with some of its points, on which other cameras can be tried quickly."""

from __future__ import annotations

from copy import copy
from dataclasses import replace

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._calibration.lenses import ZOOMED
from stages.pose._mapping.mapper import fill_cache
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._matching.features import Features

pycolmap = later("pycolmap")

__all__ = ["sample_points", "submodel", "tracked_points"]

LEAST_TRACK = 3
"""Number of observations that a point needs to say anything about the cameras."""


def tracked_points(arrays: ModelArrays) -> Array:
    """Return the rows of the points that have `LEAST_TRACK` observations."""
    return np.flatnonzero(np.bincount(arrays.observations()[0]) >= LEAST_TRACK)


def sample_points(arrays: ModelArrays, wanted: int, least: int) -> Array | None:
    """Return rows of points with about `wanted` observations; None if all have below `least`."""
    points = tracked_points(arrays)
    count = np.isin(np.concatenate(arrays.point), points).sum()
    return points[:: max(count // wanted, 1)] if count >= least else None


def submodel(
    model: pycolmap.Reconstruction,
    arrays: ModelArrays,
    points: Array,
    *,
    own: bool = False,
    new_ids: Array | None = None,
) -> pycolmap.Reconstruction:
    """Return a copy of a model with the images of `arrays`, and these rows of their points.

    With `own`, each image has a camera of its own; COLMAP cannot change that of an image.
    `new_ids`, ascending, int64 [V], replace the ids of the images.
    """
    images = [model.image(image_id) for image_id in arrays.image_id.tolist()]
    ids = (arrays.image_id if new_ids is None else new_ids).tolist()
    features, cameras = [Features.none()] * ids[-1], [images[0].camera] * ids[-1]
    for image_id, image, xy in zip(ids, images, arrays.xy, strict=True):
        features[image_id - 1] = replace(features[image_id - 1], xy=xy)
        cameras[image_id - 1] = camera = copy(image.camera)
        if own:
            camera.camera_id, camera.has_prior_focal_length = ZOOMED + image_id, False
    other = pycolmap.Reconstruction()
    other.load(fill_cache(features, cameras, []))
    for image_id, image in zip(ids, images, strict=True):
        other.frame(image_id).rig_from_world = image.cam_from_world()
        other.register_frame(image_id)
    tracks = {point: pycolmap.Track() for point in points.tolist()}
    observed = np.column_stack(arrays.observations()[:3])
    for point, view, keypoint in observed[np.isin(observed[:, 0], points)].tolist():
        tracks[point].add_element(ids[view], keypoint)
    for point, track in tracks.items():
        other.add_point3D(arrays.points[point], track)
    other.tear_down()
    other.update_point_3d_errors()
    return other
