"""How a rolling shutter has moved the pixels of an image.

Its lines are exposed one after the other. If the camera turns meanwhile, each line is shifted in
proportion to its distance from the middle one, whose pose is that of the image. Lines run along the
longer side, also in a video that was turned upright.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import Self

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later

pycolmap = later("pycolmap")

__all__ = ["Readout"]

INVERSIONS = 3
"""Number of fixed-point iterations; each reduces the error to the share of the image by which the
camera turns during the readout."""


@dataclass(frozen=True, slots=True, eq=False)
class Readout:
    """The rotation of a camera from the first to the last line of an image, to first order."""

    flow: Array
    """float64 [3, 3]: K [w]x K^-1 for a rotation vector w. It acts on pixels, so that it stays
    valid when the estimate of the intrinsics K changes."""
    size: tuple[int, int]
    """Width and height of the image."""

    @classmethod
    def still(cls, camera: pycolmap.Camera) -> Self:
        """Return that of a camera that does not turn."""
        return cls(np.zeros((3, 3)), (camera.width, camera.height))

    def turned(self, rotation: Array, K: Array) -> Self:
        """Return it with a further rotation vector [3], rad, of a camera with intrinsics [3, 3]."""
        cross = np.cross(np.eye(3), rotation)
        return type(self)(self.flow + K @ cross @ np.linalg.inv(K), self.size)

    def shifts_px(self) -> Array:
        """Return how far the corners of the image are moved, float64 [4, 2]."""
        corners = np.array([[0.0, 0], [1, 0], [0, 1], [1, 1]]) * self.size
        return self.recorded(corners) - corners

    def times(self, xy: Array) -> Array:
        """Return when pixels [..., 2] are exposed, from -0.5 to 0.5, [...]."""
        axis = int(self.size[0] >= self.size[1])
        return xy[..., axis] / self.size[axis] - 0.5

    def recorded(self, xy: Array) -> Array:
        """Return where the image shows what a global shutter would at pixels [..., 2]."""
        x, y, time = xy[..., 0], xy[..., 1], self.times(xy)
        u, v, w = (a * x + b * y + c for a, b, c in self.flow.tolist())
        return np.stack([x + time * (u - x * w), y + time * (v - y * w)], axis=-1)

    def rotation(self, K: Array) -> Array:
        """Return the rotation vector [3], rad, of a camera with intrinsics [3, 3]."""
        (_, _, x), (roll, _, y), _ = np.linalg.inv(K) @ self.flow @ K
        return np.array([-y, x, roll])

    def corrected(self, xy: Array) -> Array:
        """Return the inverse of `recorded`."""
        found = xy
        for _ in range(INVERSIONS):
            found = found + (xy - self.recorded(found))
        return found
