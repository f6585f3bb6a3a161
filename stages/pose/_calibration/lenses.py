"""Cameras of a stream that goes on: their ids never change, and estimates are kept."""

from __future__ import annotations

from bisect import bisect
from collections import Counter
from collections.abc import Iterator
from copy import copy
from dataclasses import replace
from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._calibration.zoom import camera_after, is_zooming
from stages.pose._mapping.agreement import agreement, posed_features
from stages.pose._mapping.cameras import (
    ANY_LENS,
    FOCAL_GUESS,
    FOCAL_GUESSES,
    LensPrior,
    given_camera,
    unknown_camera,
)
from stages.pose._mapping.fisheye import is_fisheye
from stages.pose._mapping.focal_length import (
    determines_focal_length,
    is_far_too_long,
    turns_farther,
)
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair

pycolmap = later("pycolmap")

__all__ = ["ZOOMED", "Lenses", "has_zoomed", "zoom_warning"]

ZOOMED = 1 << 24
"""Id of the first camera that a zoom leads to. Those of shots are given out when keyframes arrive,
and no id may depend on how many arrive together."""
VARIES = 0.05
"""Range of the logarithm of the focal lengths of a shot that counts as a zoom."""
SAME_FOCAL, SAME_DISTORTION = 0.025, 0.02
"""Differences of the logarithm of the focal length, and of the distortion, up to which two shots of
one place have the same lens. Measured on five keyframes: estimates up to 0.02 off."""
EXAMINED = 16
"""Number of newest images that must agree with a model for a zoom to begin."""


def has_zoomed(model: pycolmap.Reconstruction) -> bool:
    """Return whether the images of a model were taken before and after a zoom."""
    numbers = _camera_ids(model)
    return len(numbers) > 1 and max(numbers) >= ZOOMED


def zoom_warning(model: pycolmap.Reconstruction, shot: Array) -> str:
    """Return the warning about a zoom within a `shot` [K] of the keyframes; else nothing."""
    ids = np.array(model.reg_image_ids())
    focal = np.log([model.image(one).camera.mean_focal_length() for one in ids.tolist()])
    varies = any(np.ptp(focal[shot[ids - 1] == one]) > VARIES for one in np.unique(shot[ids - 1]))
    if not (varies or has_zoomed(model)):
        return ""
    return (
        "the camera zooms; its focal length is followed, but where it zooms slowly while it "
        "moves, lengths can be some percent off"
    )


class Lenses:
    """One camera for each shot and each step of a zoom, or for each matrix that the source gives.

    A shot begins with the estimate of the one before: after a lost connection it is the same lens.
    Within a shot, a focal length that one model has determined is the prior of later ones.
    """

    def __init__(self, lens: LensPrior = ANY_LENS) -> None:
        """Start without cameras."""
        self.given = self.lens = lens
        """What was given, and that with what was found since."""
        self._determined: set[int] = set()
        self._ids: dict[str, int] = {}
        self._estimates: dict[int, Array] = {}
        self._changes: list[tuple[int, int, int]] = []
        """Shot, source index, and the id of the camera from there on; ascending."""

    def of(
        self, keyframes: Keyframes, guess: float = FOCAL_GUESS, *, estimated: bool = True
    ) -> list[pycolmap.Camera]:
        """Return the camera of each keyframe, with its latest estimate.

        An unknown one has a focal length of `guess`, as a share of the longer side. Without
        `estimated`, all estimates are ignored.
        """
        height, width = keyframes.images.shape[1:3]
        cameras: dict[int, pycolmap.Camera] = {}
        numbers: list[int] = []
        for row in range(len(keyframes.index)):
            numbers.append(number := self._id(keyframes, row))
            if number in cameras:
                continue
            if keyframes.intrinsics is None:
                cameras[number] = unknown_camera(number, (width, height), guess, self.lens)
                cameras[number].has_prior_focal_length |= estimated and number in self._determined
                before = [one for one in numbers if one in self._estimates]
                known = before or sorted(one for one in self._estimates if one < number)
            else:
                K = keyframes.intrinsics[row].ravel()
                cameras[number] = given_camera(number, K, (width, height))
                known = [number] if number in self._estimates else []
            if known and estimated:
                cameras[number].params = self._estimates[known[-1]]
        return [cameras[number] for number in numbers]

    def as_fisheyes(self, keyframes: Keyframes) -> list[pycolmap.Camera]:
        """Return new cameras without a zoom that are fisheyes; none if the kind is known."""
        if self.lens.fisheye is not None or keyframes.intrinsics is not None:
            return []
        other = copy(self)
        other.lens, other._changes = replace(self.lens, fisheye=True), []
        return other.of(keyframes, estimated=False)

    def alternatives(self, keyframes: Keyframes) -> Iterator[list[pycolmap.Camera]]:
        """Yield the cameras to map keyframes again with: as estimated, then as at first."""
        yield self.of(keyframes)
        given = keyframes.intrinsics is not None or self.lens.fov_deg is not None
        for guess in FOCAL_GUESSES[: 1 if given else None]:
            yield self.of(keyframes, guess, estimated=False)

    def follow_zoom(
        self,
        keyframes: Keyframes,
        features: list[Features],
        pairs: list[Pair],
        row: int,
        model: pycolmap.Reconstruction,
        *,
        newest: bool = False,
        likely: bool = False,
        stabilized: bool = False,
    ) -> bool:
        """Give a keyframe the camera of its nearest match in a model, or a new one after a zoom.

        Args:
            keyframes: All keyframes.
            features: Their features.
            pairs: Verified matches.
            row: The keyframe.
            model: Model without it.
            newest: Whether the later keyframes of its shot get the same camera.
            likely: Whether it is just before a zoom that was found.
            stabilized: Whether its camera has a stabilizer.

        Returns:
            Whether a zoom begins with it.
        """
        posed = {image_id - 1 for image_id in model.reg_image_ids()}
        own = [pair for pair in pairs if row in (pair.i, pair.j) and posed & {pair.i, pair.j}]
        if keyframes.intrinsics is not None or not own:
            return False
        pair = min(own, key=lambda pair: pair.j - pair.i)
        beside = pair.i + pair.j - row
        number = self._id(keyframes, beside)
        same_shot = keyframes.shot[beside] == keyframes.shot[row]
        before = beside + int(np.sign(beside - row))
        likely |= has_zoomed(model) and is_zooming(model, beside + 1, before + 1)
        camera = camera_after(model, features, pair, row, likely=likely, stabilized=stabilized)
        if camera and not (likely or _is_sound(model, pairs)):
            camera = None
        if camera:
            new = max([ZOOMED - 1, *self._estimates]) + 1
            self._determined |= {new} if number in self._determined else set()
            number, self._estimates[new] = new, np.array(camera.params)
        if (camera or same_shot) and number != self._id(keyframes, row):
            if not newest and row + 1 < len(keyframes.index):
                self._change(keyframes, row + 1, self._id(keyframes, row + 1))
            self._change(keyframes, row, number)
        return bool(camera and same_shot and not likely)

    def _id(self, keyframes: Keyframes, row: int) -> int:
        """Return the id of the camera of a keyframe."""
        shot = int(keyframes.shot[row])
        if keyframes.intrinsics is not None:
            key = " ".join(map(repr, keyframes.intrinsics[row].ravel().tolist()))
            return self._ids.setdefault(key, len(self._ids) + 1)
        number = self._ids.setdefault(f"shot {shot}", len(self._ids) + 1)
        count = bisect(self._changes, (shot, int(keyframes.index[row]) + 1))
        changed = count and self._changes[count - 1][0] == shot
        return self._changes[count - 1][2] if changed else number

    def _change(self, keyframes: Keyframes, row: int, number: int) -> None:
        at = int(keyframes.shot[row]), int(keyframes.index[row])
        self._changes = sorted([*(one for one in self._changes if one[:2] != at), (*at, number)])

    def update(self, model: pycolmap.Reconstruction) -> None:
        """Take over the estimates of a model."""
        numbers = set(_camera_ids(model))
        if not self.lens.fisheye and any(is_fisheye(model.cameras[one]) for one in numbers):
            self.lens = replace(self.lens, fisheye=True)
            self._estimates, self._determined, self._changes = {}, set(), []
        for number in numbers:
            self._estimates[number] = np.array(model.cameras[number].params)
        if numbers - self._determined and determines_focal_length(model):
            self._determined |= numbers

    def share(
        self,
        larger: pycolmap.Reconstruction,
        smaller: pycolmap.Reconstruction,
        others: list[pycolmap.Reconstruction],
    ) -> None:
        """Give the shots of two models one camera, as far as their estimates agree.

        The cameras of `others` stay, and so do those that were given or belong to a zoom.
        """
        main = larger.cameras[_camera_ids(larger).most_common(1)[0][0]]
        cameras = {n: model.cameras[n] for model in (smaller, larger) for n in _camera_ids(model)}
        fixed = {image.camera_id for model in others for image in model.images.values()}
        fixed |= {self._ids.get(f"shot {shot}") for shot, _, _ in self._changes}
        for key, number in self._ids.items():
            if key.startswith("shot") and number in cameras and number not in fixed:
                self._ids[key] = main.camera_id if _is_same(cameras[number], main) else number

    def is_unknown(self, model: pycolmap.Reconstruction, row: int, assumed: int) -> bool:
        """Return whether the focal length of a keyframe was neither given nor determined so far.

        That of the camera with the id `assumed` counts as unknown.
        """
        camera = model.image(row + 1).camera
        given = camera.has_prior_focal_length and camera.camera_id != assumed
        return not (given or camera.camera_id in self._determined)

    def is_outdated(self, model: pycolmap.Reconstruction, row: int, assumed: int) -> bool:
        """Return whether a new keyframe says more than all before about an unknown focal length."""
        unknown = self.is_unknown(model, row, assumed)
        return unknown and (determines_focal_length(model) or turns_farther(model, row + 1))

    def snapshot(self) -> dict[str, Any]:
        """Return the cameras as plain data."""
        estimates = {str(number): params for number, params in self._estimates.items()}
        return {
            "fisheye": self.lens.fisheye,
            "ids": dict(self._ids),
            "estimates": estimates,
            "known": sorted(self._determined),
            "changes": [list(change) for change in self._changes],
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self.lens = replace(self.lens, fisheye=state["fisheye"])
        self._ids, self._determined = dict(state["ids"]), set(state["known"])
        self._estimates = {int(number): params for number, params in state["estimates"].items()}
        self._changes = [tuple(change) for change in state["changes"]]


def _camera_ids(model: pycolmap.Reconstruction) -> Counter[int]:
    """Return the number of posed images of each camera."""
    return Counter(model.image(i).camera_id for i in sorted(model.reg_image_ids()))


def _is_same(one: pycolmap.Camera, other: pycolmap.Camera) -> bool:
    """Return whether two estimated cameras may be one."""
    zoom = abs(np.log(one.focal_length / other.focal_length))
    bend = abs(one.params[3] - other.params[3])
    return bool(one.model == other.model and zoom < SAME_FOCAL and bend < SAME_DISTORTION)


def _is_sound(model: pycolmap.Reconstruction, pairs: list[Pair]) -> bool:
    """Return whether a zoom may begin in a model; it would hide the errors of a wrong one."""
    if is_far_too_long(model):
        return False
    newest = ModelArrays.of(model).newest(EXAMINED)
    return not agreement(posed_features(model, newest), pairs).doubtful
