"""Finds a zoom whose steps are too small to be seen from one keyframe to the next.

A model with one focal length takes it for a motion ahead, and still fits the images to a fraction
of a pixel. Measured on rendered films that zoom by 7 to 30 % in 18 keyframes: trajectories 1 to 9 %
off. A focal length for each image then fits much better.
"""

from __future__ import annotations

from copy import copy
from dataclasses import replace
from functools import partial

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._adjustment import loss_scale_px, solve
from stages.pose._features import Features
from stages.pose._lenses import ZOOMED
from stages.pose._mapping import fill_cache
from stages.pose._model_arrays import ModelArrays

pycolmap = later("pycolmap")

__all__ = ["with_own_focal_lengths", "zooms_slowly"]

LEAST_IMAGES = 10
"""Number of images from which a model is examined."""
OBSERVATIONS, LEAST_TRACK = 80, 3
"""Number of observations per image that are examined, and that each of their points needs."""
STEPS, CONVERGED = 15, 1e-3
"""Maximum number of iterations, and the relative decrease of the loss at which they end."""
SMOOTHED = 5
"""Number of images over which the median of their own focal lengths is taken."""
LEAST_EVIDENCE = 2e-3
"""Range of the logarithm of these medians, times the share by which the loss is higher without
them, from which a camera zooms. Measured on eleven real clips without a zoom: at most 7e-4."""


def zooms_slowly(model: pycolmap.Reconstruction) -> bool:
    """Return whether the images of an adjusted model contradict its focal lengths, in a trend."""
    count = model.num_reg_images()
    if count < LEAST_IMAGES or not model.num_points3D():
        return False
    arrays = ModelArrays.of(model)
    lengths = np.bincount(arrays.observations()[0])
    points = np.flatnonzero(lengths >= LEAST_TRACK)
    if lengths[points].sum() < OBSERVATIONS * count:
        return False
    points = points[:: lengths[points].sum() // (OBSERVATIONS * count)]
    shared, own = (_rebuilt(model, arrays, points, own=own) for own in (False, True))
    adjust = partial(
        solve,
        scale_px=loss_scale_px(shared),
        steps=STEPS,
        refine_intrinsics=True,
        refine_distortion=False,
        keep_prior=False,
        converged=CONVERGED,
    )
    gain = adjust(shared) / adjust(own) - 1
    change = sliding_window_view(np.log(_focal_px(own) / _focal_px(shared)), SMOOTHED)
    return bool(gain * np.ptp(np.median(change, axis=1)) > LEAST_EVIDENCE)


def with_own_focal_lengths(model: pycolmap.Reconstruction) -> pycolmap.Reconstruction:
    """Return a copy of a model in which each image has a camera of its own."""
    arrays = ModelArrays.of(model)
    return _rebuilt(model, arrays, np.arange(len(arrays.points)), own=True)


def _rebuilt(
    model: pycolmap.Reconstruction, arrays: ModelArrays, points: Array, *, own: bool
) -> pycolmap.Reconstruction:
    """Return a copy of a model with some of its points; COLMAP cannot change an image's camera."""
    ids = arrays.image_id.tolist()
    features, cameras = [Features.none()] * ids[-1], [model.image(ids[0]).camera] * ids[-1]
    for image_id, xy in zip(ids, arrays.xy, strict=True):
        features[image_id - 1] = replace(features[image_id - 1], xy=xy)
        cameras[image_id - 1] = camera = copy(model.image(image_id).camera)
        if own:
            camera.camera_id, camera.has_prior_focal_length = ZOOMED + image_id, False
    other = pycolmap.Reconstruction()
    other.load(fill_cache(features, cameras, []))
    for image_id in ids:
        other.frame(image_id).rig_from_world = model.image(image_id).cam_from_world()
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


def _focal_px(model: pycolmap.Reconstruction) -> Array:
    return np.array([model.image(i).camera.focal_length for i in sorted(model.reg_image_ids())])
