"""Tests a focal length that is kept, since it was given or assumed and the camera has not turned.

The tremor of a hand is too little to replace it, but enough to show that it is far off, such as a
diagonal field of view from a data sheet. Depth is then off by up to as much as the focal length.
"""

from __future__ import annotations

from functools import partial

import numpy as np

from pipeline.errors import later
from stages.pose._calibration.submodels import sample_points, submodel
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.focal_length import (
    field_of_view_deg,
    focal_share,
    has_evidence,
    keeps_focal_length,
)
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._mapping.robust_loss import loss_scale_px

pycolmap = later("pycolmap")

__all__ = ["prior_warning"]

OBSERVATIONS, PER_IMAGE = 5000, 80
"""Number of observations that are examined; in large models, so many for each image."""
LEAST_OBSERVATIONS = 1000
"""Number below which the loss says too little."""
STEPS = 30
"""Maximum number of iterations."""
LEAST_CHANGE = 0.05
"""Change of the logarithm of the focal length that is worth a warning."""
LEAST_EVIDENCE = 4e-4
"""That change, times the share by which the loss is higher without it, from which it is believed.
Measured with true focal lengths: at most 1e-4 on KITTI and red kitchen; of six rendered films with
a rolling shutter, one exceeds it."""


def prior_warning(model: pycolmap.Reconstruction, arrays: ModelArrays | None = None) -> str:
    """Return the warning about a kept focal length that the images contradict; else nothing.

    `arrays` hold the images of the model that are examined; None: all.
    """
    if not keeps_focal_length(model) or not model.num_points3D():
        return ""
    arrays = arrays or ModelArrays.of(model)
    wanted = max(OBSERVATIONS, PER_IMAGE * len(arrays.image_id))
    points = sample_points(arrays, wanted, LEAST_OBSERVATIONS)
    if points is None:
        return ""
    other = submodel(model, arrays, points)
    kept, kept_deg = focal_share(other), field_of_view_deg(other)
    adjust = partial(
        solve, other, loss_scale_px(other), STEPS, refine_intrinsics=True, damped=False
    )
    gain = adjust() / adjust(keep_prior=False) - 1
    free = focal_share(other)
    change = abs(np.log(free / kept))
    if change < LEAST_CHANGE or gain * change < LEAST_EVIDENCE or not has_evidence(other):
        return ""
    free_deg = field_of_view_deg(other)
    return (
        f"the field of view of {kept_deg:.0f} degrees across the longer side does not fit the "
        f"images, {free_deg:.0f} fits better already, so the place is too "
        f"{'deep' if kept > free else 'shallow'}: give the right pose.fov_deg or intrinsics, "
        "leave out wrong ones, or turn the camera while it moves"
    )
