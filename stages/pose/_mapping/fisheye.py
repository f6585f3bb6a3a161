"""Wide lenses of action, dashboard and surveillance cameras.

In their images, the distance from the center grows with the angle to the axis, not with its
tangent. One radial coefficient cannot bend a pinhole camera that far: measured on rendered films of
90 and 105 degrees, depth is 10 to 55 % off. COLMAP's `SIMPLE_RADIAL_FISHEYE` has the same four
parameters, and is tried where the images contradict an ordinary lens.
"""

from __future__ import annotations

from pipeline.errors import later

pycolmap = later("pycolmap")

__all__ = ["FISHEYE", "has_barrel_distortion", "is_fisheye", "replaces_ordinary"]

FISHEYE = "SIMPLE_RADIAL_FISHEYE"
BARREL = -0.02
"""Relative shift of the corners of an image below which a lens may be a fisheye."""
AS_MANY = 0.9
"""Share of the observations that a fisheye must keep: fewer are easier to fit."""
LIKE_PINHOLE = 0.2
"""Coefficient of a fisheye from which an ordinary lens fits as well; a pinhole has about 1/3."""


def is_fisheye(camera: pycolmap.Camera) -> bool:
    """Return whether a camera has the model of a fisheye."""
    return camera.model.name == FISHEYE


def has_barrel_distortion(model: pycolmap.Reconstruction) -> bool:
    """Return whether an estimated ordinary lens of a model pulls the corners clearly inwards."""
    return any(
        one.params[3] * (one.width**2 + one.height**2) / (2 * one.focal_length) ** 2 < BARREL
        for one in _cameras(model)
        if one.model.name == "SIMPLE_RADIAL"
    )


def replaces_ordinary(fisheye: pycolmap.Reconstruction, ordinary: pycolmap.Reconstruction) -> bool:
    """Return whether a fisheye explains as many features as an ordinary lens, and is not one."""
    explained = fisheye.compute_num_observations() / max(ordinary.compute_num_observations(), 1)
    return explained >= AS_MANY and all(one.params[3] < LIKE_PINHOLE for one in _cameras(fisheye))


def _cameras(model: pycolmap.Reconstruction) -> list[pycolmap.Camera]:
    return [model.image(image_id).camera for image_id in model.reg_image_ids()]
