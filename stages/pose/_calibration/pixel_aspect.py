"""Detects pixels that are not square, in a video that does not say so.

Network cameras squeeze a picture of 16:9 into sub-streams such as 704x576 or 640x480, often without
a sample aspect ratio. Poses still fit such images to a fraction of a pixel, but the scene is
stretched. A rotation of the camera reveals it: two focal lengths then fit much better than one.
A camera that only moves straight reveals nothing.
"""

from __future__ import annotations

from copy import copy
from functools import partial

import numpy as np

from pipeline.errors import later
from stages.pose._calibration.submodels import submodel, tracked_points
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.fisheye import is_fisheye
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._mapping.robust_loss import loss_scale_px
from stages.pose._mapping.window import LocalWindow

pycolmap = later("pycolmap")

__all__ = ["aspect_warning", "with_two_focal_lengths"]

LEAST_IMAGES, MOST_IMAGES = 10, 24
"""Range of the number of images that are examined."""
POINTS = 200
"""Number of points that are examined."""
STEPS, ROUGH_STEPS, ROUGH = 80, 15, 1e-3
"""Maximum number of iterations; and that of a first comparison, with its convergence limit."""
SQUARE = 1.1
"""Ratio of the focal lengths up to which pixels count as square. Measured on nine real clips: at
most 1.06."""
BETTER = 1.05
"""Factor by which two focal lengths must lower the loss."""
LEFT = 0.55
"""Share of the systematic residuals that they may leave. Measured on squeezed films: at most 0.5;
with a rolling shutter or digital stabilization, which also change the ratio, at least 0.6."""
SHAPES = (16, 9), (4, 3), (3, 4), (9, 16)
"""Usual shapes of a picture."""


def aspect_warning(model: pycolmap.Reconstruction) -> str:
    """Return the warning about a video whose pixels are not square; empty if they may be.

    The cameras of the model must be those of `unknown_camera`. It is not modified.
    """
    pixel = _pixel_aspect(model)
    if pixel is None:
        return ""
    camera = next(iter(model.cameras.values()))
    shape = pixel * camera.width / camera.height
    usual = [f"{w}/{h}" for w, h in SHAPES if _is_square(shape * h / w)]
    return (
        f"the place is probably stretched: the pictures fit best if their pixels are {pixel:.1f} "
        "times as wide as high; if they look squeezed, give their true shape, such as "
        f"decode.aspect={usual[0] if usual else f'{shape:.1f}'}"
    )


def with_two_focal_lengths(model: pycolmap.Reconstruction) -> pycolmap.Reconstruction:
    """Return a copy of a model whose estimated cameras may have pixels that are not square."""
    free, kinds = copy(model), pycolmap.CameraModelId
    for camera in free.cameras.values():
        if camera.extra_params_idxs():
            focal, cx, cy, k = camera.params
            camera.model = kinds.OPENCV_FISHEYE if is_fisheye(camera) else kinds.OPENCV
            camera.params = [focal, focal, cx, cy, k, 0, 0, 0]
    return free


def _pixel_aspect(model: pycolmap.Reconstruction) -> float | None:
    """Return width / height of a pixel; None unless the images contradict square ones."""
    square = _sample(model)
    if square is None:
        return None
    adjust = partial(solve, scale_px=loss_scale_px(square), refine_intrinsics=True)
    loss = adjust(square, steps=ROUGH_STEPS, converged=ROUGH)
    free = with_two_focal_lengths(square)
    camera = free.cameras[free.image(min(free.reg_image_ids())).camera_id]
    if loss <= BETTER * adjust(free, steps=ROUGH_STEPS, converged=ROUGH):
        return None
    least = adjust(free, steps=STEPS)
    pixel = camera.focal_length_y / camera.focal_length_x
    if _is_square(pixel) or _misfit_px(free) >= LEFT * _misfit_px(square):
        return None
    # A principal point far from the center, as in a cropped picture, has much the same effect.
    return pixel if least < adjust(square, steps=STEPS, refine_principal_point=True) else None


def _misfit_px(sample: pycolmap.Reconstruction) -> float:
    return LocalWindow.of(sample, min(sample.reg_image_ids()), MOST_IMAGES).residuals_px()[1]


def _is_square(ratio: float) -> bool:
    return 1 / SQUARE < ratio < SQUARE


def _sample(model: pycolmap.Reconstruction) -> pycolmap.Reconstruction | None:
    """Return a small model of the images in which one camera turns most; None if too few."""
    ids = np.sort(model.reg_image_ids())
    cameras = np.array([model.image(one).camera_id for one in ids])
    numbers, counts = np.unique(cameras, return_counts=True)
    ids = ids[cameras == numbers[counts.argmax()]]
    if len(ids) < LEAST_IMAGES:
        return None
    steps = np.diff(poses_of(map(model.image, ids))[:, :3, :3], axis=0)
    turned = np.convolve(
        np.linalg.norm(steps, axis=(1, 2)), np.ones(min(len(ids), MOST_IMAGES) - 1), "valid"
    )
    arrays = ModelArrays.of(model).of_images(ids[turned.argmax() :][:MOST_IMAGES])
    tracked = tracked_points(arrays)
    if len(tracked) < POINTS:
        return None
    return submodel(model, arrays, tracked[:: len(tracked) // POINTS])
