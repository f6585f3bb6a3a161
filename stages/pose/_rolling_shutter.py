"""Finds and corrects a rolling shutter, which nearly all phones, webcams and drones have.

COLMAP's cameras have a global shutter. So a model holds keypoints as that would have recorded them.
The velocity of each is measured in the video, which leaves one unknown for the camera: the duration
of its `Readout`. That is estimated by steps of Gauss-Newton, between adjustments by COLMAP.
"""

from __future__ import annotations

from bisect import bisect
from collections.abc import Mapping
from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._features import Features
from stages.pose._mapping import GROWN
from stages.pose._model_arrays import ModelArrays, poses_of
from stages.pose._readout import Readout
from stages.pose._undistortion import RESAMPLED, Resampling

pycolmap, sparse = later("pycolmap"), later("scipy.sparse")

__all__ = ["ReadoutStep", "RollingShutter", "move_keypoints", "readout_step", "rectified"]

FEWEST, MOST = 4, 24
"""Numbers of images from which the duration is estimated, and of the newest ones that are used."""
FOUND, IMPROVED = 0.03, 0.003
"""Shares of the squared residuals that a first duration must explain, and a later one. Measured
with a rolling shutter: 0.2 to 0.9 on rendered films, 0.06 and 0.12 on real clips. Without one:
0.003, and up to 0.026 with a slow zoom, something large that moves, or digital stabilization."""
SETTLED = 0.015
"""Relative change of the duration below which it stays."""
SHORTEST_S, LONGEST_S = 0.003, 0.08
"""Range of its magnitude. Squeezed pixels and a wrong principal point gave up to 2.6 ms. A camera
needs no longer than from one frame to the next."""
OWN, SHARED = 6, 3
"""Numbers of the unknowns of an image, and of those of all: focal length, distortion, duration."""


@dataclass(frozen=True, slots=True)
class ReadoutStep:
    """A change of the duration of the readout."""

    seconds: float
    explained: float
    """Share of the squared residuals that it removes, beyond what an adjustment would."""


class RollingShutter:
    """The durations of the readouts of a stream; a shot begins with that of the one before."""

    def __init__(self) -> None:
        """Start with a global shutter."""
        self._seconds: list[tuple[int, float]] = []
        """Each shot in which the duration was changed, ascending, and the new one."""
        self._examined = (-1, 0)
        """Shot and number of images of the last estimate."""
        self._corrected: dict[int, tuple[float, Array]] = {}
        """Duration and corrected keypoints by source index."""

    def seconds(self, shot: int) -> float:
        """Return the duration in a shot; 0 for a global shutter."""
        count = bisect(self._seconds, (shot, np.inf))
        return self._seconds[count - 1][1] if count else 0.0

    def readouts(self, keyframes: Keyframes) -> dict[int, Readout]:
        """Return those of the keyframes that need a correction, by image id."""
        if keyframes.velocity is None or not self._seconds:
            return {}
        seconds = enumerate(map(self.seconds, keyframes.shot.tolist()))
        return {row + 1: Readout.of(keyframes, row, one) for row, one in seconds if one}

    def corrected(
        self, features: list[Features], keyframes: Keyframes, readouts: Mapping[int, Readout]
    ) -> list[Features]:
        """Return the features of all keyframes as a global shutter would have recorded them."""
        before, self._corrected = self._corrected, {}
        features = list(features) if readouts else features
        for image_id, readout in readouts.items():
            some, index = features[image_id - 1], int(keyframes.index[image_id - 1])
            seconds, xy = before.get(index, (0.0, some.xy))
            if seconds != readout.seconds or len(xy) != len(some.xy):
                xy = readout.corrected(some.xy)
            features[image_id - 1] = replace(some, xy=xy)
            self._corrected[index] = readout.seconds, xy
        return features

    def due(self, shot: int, count: int, *, again: bool) -> bool:
        """Return whether to examine a model with so many images of a shot; `again`: at any size."""
        last, examined = self._examined
        due = count >= FEWEST and (again or shot != last or count >= GROWN * examined)
        if due:
            self._examined = shot, count
        return due

    def take(self, shot: int, step: ReadoutStep) -> bool:
        """Change the duration in a shot, if the step is significant; return whether it is."""
        old = self.seconds(shot)
        new = old + step.seconds if abs(old + step.seconds) >= SHORTEST_S else 0.0
        significant = step.explained >= (IMPROVED if old else FOUND)
        if not (significant and abs(new - old) > SETTLED * abs(old) and abs(new) <= LONGEST_S):
            return False
        self._seconds = sorted((dict(self._seconds) | {shot: new}).items())
        return True

    def forget(self, keyframes: Keyframes) -> None:
        """Drop what only concerns shots and images that are no longer among the keyframes."""
        del self._seconds[: max(bisect(self._seconds, (keyframes.shot[0], np.inf)) - 1, 0)]
        shot, examined = self._examined
        self._examined = shot, min(examined, int(np.sum(keyframes.shot == shot)))

    def snapshot(self) -> list[Any]:
        """Return the state as plain data."""
        return [list(one) for one in (self._examined, *self._seconds)]

    def restore(self, state: list[Any]) -> None:
        """Continue from a snapshot."""
        self._examined, *self._seconds = map(tuple, state)


def readout_step(
    model: pycolmap.Reconstruction, readouts: Mapping[int, Readout], scale_px: float
) -> ReadoutStep:
    """Return the step of Gauss-Newton for the duration, with poses, points and lens left free.

    Args:
        model: Its keypoints are corrected by the readouts.
        readouts: Those of some of its images, by image id. The newest are used.
        scale_px: Scale of the Cauchy loss.
    """
    arrays = ModelArrays.of(model).of_images(np.sort(list(readouts))[-MOST:])
    images = [model.image(image_id) for image_id in arrays.image_id.tolist()]
    point, view, _, xy = arrays.observations()
    if not len(point):
        return ReadoutStep(0.0, 0.0)
    T, starts = poses_of(images)[view], np.searchsorted(view, np.arange(1, len(images)))
    xyz = np.einsum("nij,nj->ni", T[:, :3, :3], arrays.points[point]) + T[:, :3, 3]
    projected, speed = [], []
    for image, there, seen in zip(images, np.split(xyz, starts), np.split(xy, starts), strict=True):
        readout = readouts[image.image_id]
        projected.append(np.reshape(image.camera.img_from_cam(there), (-1, 2)))
        speed.append(replace(readout, seconds=1.0).shift(readout.recorded(seen)))
    residual = xy - np.concatenate(projected)
    weight = np.nan_to_num((np.sum(residual**2, axis=1) + scale_px**2) ** -0.5)
    target = (np.nan_to_num(residual) * weight[:, None]).ravel()

    values = np.dstack([_derivatives(xyz), np.concatenate(speed)]) * weight[:, None, None]
    own = OWN * view[:, None] + np.arange(OWN)
    shared = np.broadcast_to(OWN * len(images) + np.arange(SHARED), (len(view), SHARED))
    cameras = _jacobian(values, np.hstack([own, shared]))
    point = np.unique(point, return_inverse=True)[1]
    points = _jacobian(values[..., 3:OWN] @ T[:, :3, :3], 3 * point[:, None] + np.arange(3))
    inverse, mixed = (points.T @ points).tobsr((3, 3)), (cameras.T @ points).toarray()
    inverse.data = np.linalg.inv(inverse.data + 1e-6 * np.eye(3))
    # The Schur complement of the points. The small diagonal fixes the gauge.
    reduced = (inverse @ mixed.T).T
    hessian = (cameras.T @ cameras).toarray() - reduced @ mixed.T
    gradient = cameras.T @ target - reduced @ (points.T @ target)
    covariance = np.linalg.inv(hessian + 1e-6 * np.eye(len(hessian)))[-1]
    seconds = float(covariance @ gradient)
    return ReadoutStep(seconds, float(seconds**2 / covariance[-1] / max(target @ target, 1e-12)))


def move_keypoints(
    model: pycolmap.Reconstruction, old: Mapping[int, Readout], new: Mapping[int, Readout]
) -> None:
    """Correct the keypoints of a model by new readouts instead of the old ones, by image id."""
    for image in model.images.values():
        before, after = old.get(image.image_id), new.get(image.image_id)
        if (before and before.seconds) == (after and after.seconds):
            continue
        xy = np.array([keypoint.xy for keypoint in image.points2D]).reshape(-1, 2)
        xy = before.recorded(xy) if before else xy
        xy = after.corrected(xy) if after else xy
        for keypoint, moved in zip(image.points2D, xy, strict=True):
            keypoint.xy = moved


def rectified(keyframes: Keyframes, readouts: Mapping[int, Readout]) -> Keyframes:
    """Return keyframes as a global shutter would have recorded them; their lens stays."""
    if not readouts:
        return keyframes
    resampled = RESAMPLED | {"invalid": Resampling.mask}
    fields = {name: getattr(keyframes, name) for name in resampled}
    fields = {name: values.copy() for name, values in fields.items() if values is not None}
    for image_id, readout in readouts.items():
        resampling = Resampling(None).through(readout)
        for name, values in fields.items():
            values[image_id - 1] = resampled[name](resampling, values[image_id - 1])
    return replace(keyframes, **fields, velocity=None)


def _derivatives(xyz: Array) -> Array:
    """Return how the images of points [N, 3] in the frame of a pinhole camera move, [N, 2, 8].

    The unknowns are rotation, translation, focal length and distortion, all scaled to pixels.
    """
    x, y = (xyz[:, :2] / xyz[:, 2:]).T
    near, zero = np.median(xyz[:, 2]) / xyz[:, 2], np.zeros_like(x)
    turn = np.array([[-x * y, 1 + x * x, -y], [-1 - y * y, x * y, x]])
    shift = np.array([[near, zero, -x * near], [zero, near, -y * near]])
    radial = np.array([[x], [y]])
    blocks = [turn, shift, radial, (x * x + y * y) * radial]
    return np.concatenate(blocks, axis=1).transpose(2, 0, 1)


def _jacobian(values: Array, columns: Array) -> sparse.csr_array:
    """Return a Jacobian of 2 N rows from its values [N, 2, C] and their columns [N, C]."""
    starts = np.arange(0, values.size + 1, columns.shape[1])
    return sparse.csr_array((values.ravel(), np.repeat(columns, 2, axis=0).ravel(), starts))
