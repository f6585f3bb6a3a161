"""Finds a zoom whose steps are too small to be seen from one keyframe to the next.

A model with one focal length takes it for a motion ahead, and still fits the images to a fraction
of a pixel. Measured on rendered films that zoom by 7 to 30 % in 18 keyframes: trajectories 1 to 9 %
off. A focal length for each image then fits much better.
"""

from __future__ import annotations

from functools import partial

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._calibration.submodels import sample_points, submodel
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.focal_length import faces_flat_scene
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._mapping.robust_loss import loss_scale_px

pycolmap = later("pycolmap")

__all__ = ["with_own_focal_lengths", "zooms_slowly"]

LEAST_IMAGES = 10
"""Number of images from which a model is examined."""
OBSERVATIONS = 80
"""Number of observations per image that are examined."""
STEPS, CONVERGED = 15, 1e-3
"""Maximum number of iterations, and the relative decrease of the loss at which they end."""
SMOOTHED = 5
"""Number of images over which the median of their own focal lengths is taken."""
LEAST_EVIDENCE = 2e-3
"""Range of the logarithm of these medians, times the share by which the loss is higher without
them, from which a camera zooms. Measured on eleven real clips without a zoom: at most 7e-4."""


def zooms_slowly(model: pycolmap.Reconstruction, arrays: ModelArrays | None = None) -> bool:
    """Return whether the images of an adjusted model contradict its focal lengths, in a trend.

    `arrays` hold the images that are examined; None: all.
    """
    if model.num_reg_images() < LEAST_IMAGES or not model.num_points3D():
        return False
    if faces_flat_scene(model):
        # A zoom then looks like a step ahead. Measured: own focal lengths vary by a third.
        return False
    arrays = arrays or ModelArrays.of(model)
    wanted = OBSERVATIONS * len(arrays.image_id)
    points = sample_points(arrays, wanted, least=wanted)
    if points is None:
        return False
    shared, own = (submodel(model, arrays, points, own=own) for own in (False, True))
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
    return submodel(model, arrays, np.arange(len(arrays.points)), own=True)


def _focal_px(model: pycolmap.Reconstruction) -> Array:
    return np.array([model.image(i).camera.focal_length for i in sorted(model.reg_image_ids())])
