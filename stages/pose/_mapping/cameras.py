"""COLMAP cameras for keyframes: given by the source, or to be estimated."""

from __future__ import annotations

from dataclasses import dataclass, replace

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._mapping.fisheye import FISHEYE

pycolmap = later("pycolmap")

__all__ = [
    "ANY_LENS",
    "FOCAL_GUESS",
    "FOCAL_GUESSES",
    "LensPrior",
    "cameras_for",
    "clear_distortion",
    "distortion_of",
    "given_camera",
    "unknown_camera",
    "with_usable_intrinsics",
]

FOCAL_GUESS = 0.9
"""Initial focal length as a share of the longer side. COLMAP's 1.2 suits photo collections; video
from phones and cameras has 0.7 to 1.1 (the real clips here: 0.58 to 1.12)."""
FOCAL_GUESSES = FOCAL_GUESS, 0.6, 1.5
"""Focal lengths that few images are tried with. Where the camera walks ahead and turns, a model
that begins too far off leaves most of them out."""
FISHEYE_GUESS = 0.55
"""`FOCAL_GUESS` of a fisheye: 104 degrees of view."""
SHOT_MIN_KEYFRAMES = 5
"""Below this mean number of keyframes per shot, all shots share one focal length."""


@dataclass(frozen=True, kw_only=True, slots=True)
class LensPrior:
    """What is known about a lens whose intrinsics the source does not give."""

    fov_deg: float | None = None
    """Field of view across the longer side."""
    fisheye: bool | None = None
    """Whether it is one; if that is unknown, an ordinary lens is tried first."""


ANY_LENS = LensPrior()


def cameras_for(
    keyframes: Keyframes,
    *,
    each: bool = False,
    guess: float = FOCAL_GUESS,
    lens: LensPrior = ANY_LENS,
) -> list[pycolmap.Camera]:
    """Return the camera of every keyframe; keyframes that share one share its `camera_id`.

    Given intrinsics yield pinhole cameras. Otherwise there is one camera with radial distortion
    per shot, since a cut often means another lens, and per size and orientation of photographs, or
    with `each` one per keyframe. For `guess` and `lens` see `unknown_camera`.
    """
    height, width = keyframes.images.shape[1:3]
    count = len(keyframes.index)
    if keyframes.intrinsics is not None:
        distinct, which = np.unique(
            keyframes.intrinsics.reshape(count, 9), axis=0, return_inverse=True
        )
        known = [given_camera(n + 1, K, (width, height)) for n, K in enumerate(distinct)]
        return [known[n] for n in which.ravel()]
    shots, which = np.unique(keyframes.shot, return_inverse=True)
    if each:
        which = np.arange(count)
    elif count < SHOT_MIN_KEYFRAMES * len(shots):
        which = np.zeros(count, np.int64)
    if keyframes.camera is not None:
        both = np.stack([which, keyframes.camera])
        which = np.unique(both, axis=1, return_inverse=True)[1].ravel()
    unknown = {
        n: unknown_camera(n + 1, (width, height), guess, lens) for n in np.unique(which).tolist()
    }
    return [unknown[n] for n in which.tolist()]


def with_usable_intrinsics(keyframes: Keyframes) -> Keyframes:
    """Return the keyframes without their intrinsics if some have none."""
    if keyframes.intrinsics is None or np.isfinite(keyframes.intrinsics).all():
        return keyframes
    return replace(keyframes, intrinsics=None)


def unknown_camera(
    camera_id: int, size: tuple[int, int], guess: float = FOCAL_GUESS, lens: LensPrior = ANY_LENS
) -> pycolmap.Camera:
    """Return a camera to be estimated, for images of `size` (width, height).

    Its focal length begins with `guess`, as a share of the longer side. If the field of view across
    that side is known, it gives a prior instead: see `focal_length.py`.
    """
    model, share = "SIMPLE_RADIAL", guess
    if lens.fisheye:
        model, share = FISHEYE, guess * FISHEYE_GUESS / FOCAL_GUESS
    if lens.fov_deg is not None:
        half = np.radians(lens.fov_deg) / 2
        share = 0.5 / (half if lens.fisheye else np.tan(half))
    camera = pycolmap.Camera.create_from_model_name(camera_id, model, share * max(size), *size)
    camera.has_prior_focal_length = lens.fov_deg is not None
    return camera


def given_camera(camera_id: int, K: Array, size: tuple[int, int]) -> pycolmap.Camera:
    """Return the camera of given intrinsics, the 9 values of a camera matrix."""
    fx, fy, cx, cy = K[[0, 4, 2, 5]]
    # Refined apart, two equal focal lengths drift apart where the camera only moves sideways.
    square = abs(fx - fy) <= 1e-6 * fx
    return pycolmap.Camera(
        camera_id=camera_id,
        model="SIMPLE_PINHOLE" if square else "PINHOLE",
        width=size[0],
        height=size[1],
        params=[fx, cx, cy] if square else [fx, fy, cx, cy],
        has_prior_focal_length=True,
    )


def distortion_of(model: pycolmap.Reconstruction) -> list[float]:
    """Return the distortion coefficients of all cameras of a model."""
    return [one.params[i] for one in model.cameras.values() for i in one.extra_params_idxs()]


def clear_distortion(model: pycolmap.Reconstruction) -> None:
    """Set the distortion coefficients of all cameras of a model to 0."""
    for camera in model.cameras.values():
        params = np.array(camera.params)
        params[camera.extra_params_idxs()] = 0
        camera.params = params
