"""Cameras of a stream that goes on: their ids never change, and estimates are kept."""

from __future__ import annotations

from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._cameras import FOCAL_GUESS, given_camera, unknown_camera
from stages.pose._focal_length import determines_focal_length

pycolmap = later("pycolmap")

__all__ = ["Lenses"]


class Lenses:
    """One camera for each shot, or for each camera matrix that the source gives.

    A shot begins with the estimate of the one before: after a lost connection it is the same lens.
    Within a shot, a focal length that one model has determined is the prior of later ones.
    """

    def __init__(self, fov_deg: float | None = None) -> None:
        """Start without cameras; for `fov_deg` see `unknown_camera`."""
        self.fov_deg = fov_deg
        self._determined: set[int] = set()
        self._ids: dict[str, int] = {}
        self._estimates: dict[int, Array] = {}

    def of(self, keyframes: Keyframes, guess: float = FOCAL_GUESS) -> list[pycolmap.Camera]:
        """Return the camera of each keyframe, with its latest estimate.

        An unknown one has a focal length of `guess`, as a share of the longer side.
        """
        height, width = keyframes.images.shape[1:3]
        cameras: dict[int, pycolmap.Camera] = {}
        numbers = []
        for row, shot in enumerate(keyframes.shot.tolist()):
            K = None if keyframes.intrinsics is None else keyframes.intrinsics[row].ravel()
            key = f"shot {shot}" if K is None else " ".join(map(repr, K.tolist()))
            number = self._ids.setdefault(key, len(self._ids) + 1)
            numbers.append(number)
            if number in cameras:
                continue
            if K is None:
                cameras[number] = unknown_camera(number, (width, height), guess, self.fov_deg)
                cameras[number].has_prior_focal_length |= number in self._determined
                known = [earlier for earlier in self._estimates if earlier <= number]
            else:
                cameras[number] = given_camera(number, K, (width, height))
                known = [number] if number in self._estimates else []
            if known:
                cameras[number].params = self._estimates[max(known)]
        return [cameras[number] for number in numbers]

    def update(self, model: pycolmap.Reconstruction) -> None:
        """Take over the estimates of a model."""
        numbers = {model.image(i).camera_id for i in model.reg_image_ids()}
        for number in numbers:
            self._estimates[number] = np.array(model.cameras[number].params)
        if numbers - self._determined and determines_focal_length(model):
            self._determined |= numbers

    def snapshot(self) -> dict[str, Any]:
        """Return the cameras as plain data."""
        estimates = {str(number): params for number, params in self._estimates.items()}
        return {"ids": dict(self._ids), "estimates": estimates, "known": sorted(self._determined)}

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self._ids, self._determined = dict(state["ids"]), set(state["known"])
        self._estimates = {int(number): params for number, params in state["estimates"].items()}
