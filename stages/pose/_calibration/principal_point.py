"""Estimates the principal point of a growing place, once the camera has turned.

That of a real camera is some pixels off the center of its images. While the camera moves straight,
this can neither be measured nor does it matter; in a turn, it looks like a translation.
"""

from __future__ import annotations

from copy import copy
from functools import partial

import numpy as np

from pipeline.errors import later
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.model_arrays import poses_of
from stages.pose._mapping.window import FITS, LocalWindow, nearest_images

pycolmap = later("pycolmap")

__all__ = ["better_camera", "has_turned"]

TURN, LEAST_IMAGES = 0.27, 9
"""Rotation that determines the principal point, as a share of the longer side of the images by
which it moves them, and the number of images. Measured with 6: 1.6 px off."""
STEPS, CONVERGED = 20, 1e-3
"""Maximum number of iterations, and the relative decrease of the loss at which they end."""
SHIFT = (5e-4, 0.05)
"""Range of the corrections that are made, as a share of the longer side."""
BETTER = 1.02
"""Factor by which a correction must lower the loss."""


def has_turned(model: pycolmap.Reconstruction, image_id: int) -> bool:
    """Return whether the images around one can determine the principal point."""
    axes = poses_of(map(model.image, nearest_images(model, image_id)))[:, 2, :3]
    camera = model.image(image_id).camera
    angle = np.arctan(TURN * max(camera.width, camera.height) / camera.mean_focal_length())
    return len(axes) >= LEAST_IMAGES and bool((axes @ axes[0]).min() < np.cos(angle))


def better_camera(
    model: pycolmap.Reconstruction, image_id: int, loss_scale_px: float
) -> tuple[pycolmap.Camera | None, float]:
    """Estimate the principal point from the images around one.

    The estimate is only accepted if the camera model then explains the images. Otherwise it absorbs
    what the model lacks: with a rolling shutter of 20 ms, it moved by 20 px, and the errors of the
    poses tripled.

    Returns:
        The corrected camera, None if there is none; and how far the estimate moved either way, px.
    """
    around = copy(model)
    for other in set(model.reg_image_ids()).difference(nearest_images(model, image_id)):
        around.deregister_frame(other)
    adjust = partial(solve, scale_px=loss_scale_px, steps=STEPS, converged=CONVERGED)
    free = copy(around)
    loss = adjust(free, refine_intrinsics=True, refine_principal_point=True)
    old, new = model.image(image_id).camera, free.image(image_id).camera
    shift_px = float(np.linalg.norm((new.params - old.params)[old.principal_point_idxs()]))
    if not SHIFT[0] < shift_px / max(old.width, old.height) < SHIFT[1]:
        return None, shift_px
    error_px, misfit_px = LocalWindow.of(free, image_id).residuals_px()
    if misfit_px > FITS * error_px or adjust(around, refine_intrinsics=True) < BETTER * loss:
        return None, shift_px
    return copy(new), shift_px
