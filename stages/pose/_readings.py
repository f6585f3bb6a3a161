"""Alternative conventions for given poses that disagree with their images.

Common mistakes in external poses: world-to-camera matrices instead of camera-to-world, OpenCV's
camera axes instead of OpenGL's or the reverse, and both. Each is tested on the verified matches,
which are independent of the poses.
"""

from __future__ import annotations

from collections.abc import Callable
from typing import Literal

import numpy as np

from pipeline.contract import Array
from stages._geometry.transforms import OPENCV_FROM_OPENGL, invert
from stages.pose._matching.epipolar import ViewMatches, deviation

__all__ = ["READINGS", "Reading", "agreeing_share", "focal_factor"]

Reading = Literal["documented", "inverse", "flipped", "inverse_flipped"]

READINGS: dict[Reading, Callable[[Array], Array]] = {
    "documented": lambda T: T,
    "inverse": invert,
    "flipped": lambda T: T @ OPENCV_FROM_OPENGL,
    "inverse_flipped": lambda T: invert(T) @ OPENCV_FROM_OPENGL,
}
"""Conversion of the poses [K, 4, 4], as the source's format defines them, for each reading."""

TOLERANCE = 0.01
"""Maximum deviation at which a match agrees with given poses, as a share of the focal length: half
a degree. Poses from phones and depth cameras have errors of that size."""
LEAST = 50
"""Minimum number of matches with parallax needed to distinguish readings."""


def agreeing_share(pairs: list[ViewMatches], T_world_camera: Array) -> float:
    """Return the share of the matches with parallax that agree with the poses [K, 4, 4].

    NaN if too few have parallax: matches without it agree with any camera positions.
    """
    off = _deviations(pairs, T_world_camera)
    return float(np.mean(off < TOLERANCE)) if len(off) >= LEAST else float("nan")


def focal_factor(pairs: list[ViewMatches], T_world_camera: Array) -> tuple[float, float]:
    """Return the factor on the focal length that fits the poses best, and the share that agrees."""
    found = []
    for factor in 2.0 ** np.linspace(-2, 2, 33):
        scaled = [ViewMatches(i=p.i, j=p.j, a=p.a / factor, b=p.b / factor) for p in pairs]
        off = _deviations(scaled, T_world_camera)
        if len(off) >= LEAST:
            mean = float(np.mean(np.minimum(off, TOLERANCE)))
            found.append((mean, float(factor), float(np.mean(off < TOLERANCE))))
    return min(found)[1:] if found else (1.0, 0.0)


def _deviations(pairs: list[ViewMatches], T_world_camera: Array) -> Array:
    """Return the deviations of the matches with parallax from the poses' geometry, [M]."""
    off, parallax = (
        np.concatenate(part)
        for part in zip(*(deviation(pair, T_world_camera) for pair in pairs), strict=True)
    )
    return off[parallax > 2 * TOLERANCE]
