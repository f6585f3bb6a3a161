"""Corrects a stream for a rolling shutter and a stabilizer, which COLMAP's cameras do not have.

A model holds keypoints as a camera without these would have recorded them, and the images that are
passed on are resampled to match.

An optical stabilizer shifts the lens or the sensor against the tremor of a hand, and a simple
digital one shifts a crop. Either moves the principal point from image to image. Uncorrected, 3 px
of that leave the focal length of a straight walk 20 to 40 % too short.
"""

from __future__ import annotations

from collections.abc import Mapping
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._calibration.readout_fit import ReadoutFit, ReadoutStep
from stages.pose._calibration.right_angles import contradicts_wide_lens
from stages.pose._calibration.rolling_shutter import RollingShutter
from stages.pose._growing.place_model import PlaceModel
from stages.pose._mapping.focal_length import determines_focal_length
from stages.pose._mapping.mapper import GROWN
from stages.pose._mapping.readout import NO_OFFSET, Readout
from stages.pose._mapping.robust_loss import loss_scale_px
from stages.pose._mapping.undistortion import RESAMPLED, Resampling
from stages.pose._mapping.window import nearest_images
from stages.pose._matching.features import Features

pycolmap = later("pycolmap")

__all__ = ["Readouts", "move_keypoints", "rectified", "with_pixels_of"]

FEWEST, MOST = 4, 24
"""Numbers of images from which the readouts are examined, and of the newest ones that are used."""
SHIFTED, AROUND = 6, 10
"""Number of images whose offsets are estimated with a new one, and of those that are used."""
STABILIZED, IMPROVED = 0.06, 0.008
"""Shares of the squared residuals that first offsets must explain, and a change of them. Measured
with a stabilizer: 0.12 to 0.76 on rendered films. Without one: up to 0.03 with a rolling shutter,
and 0.04 on red kitchen."""
DEFORMED = 0.08
"""Most that a deformation of each image may explain after the offsets, relative to them. Offsets
explain a part of any fault. Measured on young models: about 0.03 with a stabilizer; 0.12 to 3 with
a slow zoom, something large that moves, a mirror, or a shutter that is not corrected."""
CLEARLY = 0.25
"""The first share while the duration of the readout still changes."""
SETTLED_PX = 0.1
"""Change of an offset below which it stays: its image would be resampled again."""
RECTIFIED = RESAMPLED | {"invalid": Resampling.mask}
"""Fields of keyframes that a readout changes, and how."""


class Readouts:
    """What is known about the readouts of a stream."""

    def __init__(self, *, rolling_shutter: bool = False, stabilizer: bool = False) -> None:
        """Start without a correction; the arguments say what is looked for."""
        self._may_roll, self._may_shift = rolling_shutter, stabilizer
        self.clear()

    def clear(self) -> None:
        """Forget all estimates."""
        self._shutter = RollingShutter()
        self._offsets: dict[int, tuple[float, float]] = {}
        """By source index; only those of shots with a stabilizer."""
        self._examined = (-1, 0)
        """Shot and number of images of the last examination."""
        self._corrected: dict[int, tuple[object, Array]] = {}
        """`Readout.key` and corrected keypoints by source index."""

    @property
    def has_offsets(self) -> bool:
        """Whether a stabilizer was found in any shot."""
        return bool(self._offsets)

    def of(self, keyframes: Keyframes) -> dict[int, Readout]:
        """Return those of the keyframes that need a correction, by image id."""
        if not (self._shutter.changes or self.has_offsets):
            return {}
        found = self._of_images(keyframes, list(range(1, len(keyframes.index) + 1)))
        return {image_id: one for image_id, one in found.items() if one.moves_pixels}

    def corrected(
        self, features: list[Features], keyframes: Keyframes, readouts: Mapping[int, Readout]
    ) -> list[Features]:
        """Return the features of all keyframes, corrected by their readouts."""
        before, self._corrected = self._corrected, {}
        features = list(features) if readouts else features
        for image_id, readout in readouts.items():
            some, index = features[image_id - 1], int(keyframes.index[image_id - 1])
            key, xy = before.get(index, (None, some.xy))
            if key != readout.key or len(xy) != len(some.xy):
                xy = readout.corrected(some.xy)
            features[image_id - 1] = replace(some, xy=xy)
            self._corrected[index] = readout.key, xy
        return features

    def is_stabilized(self, keyframes: Keyframes, row: int) -> bool:
        """Return whether a stabilizer was found in the shot of a keyframe."""
        own = keyframes.index[keyframes.shot == keyframes.shot[row]]
        return self.has_offsets and not self._offsets.keys().isdisjoint(own.tolist())

    def due(self, place: PlaceModel, keyframes: Keyframes, *, again: bool) -> bool:
        """Return whether to examine the last shot of a place; `again`: at any size."""
        if not (self._may_shift or self._rolls(keyframes)):
            return False
        shot, ids = _last_shot(place, keyframes)
        last, examined = self._examined
        # Offsets depend on the focal length, which may have changed.
        converged = len(ids) != examined and len(place.rows) == place.converged_at
        again |= converged and self.is_stabilized(keyframes, ids[-1] - 1)
        due = len(ids) >= FEWEST and (again or shot != last or len(ids) >= GROWN * examined)
        if due:
            self._examined = shot, len(ids)
        return due

    def improve(self, place: PlaceModel, keyframes: Keyframes, *, focal: bool) -> bool:
        """Take a step for the last shot of a place; return whether it must be adjusted again.

        `focal` is whether an adjustment may change the focal length.
        """
        shot, ids = _last_shot(place, keyframes)
        fit = ReadoutFit(place.model, self._of_images(keyframes, ids[-MOST:]), place.loss_scale_px)
        # The others tie these to the rest of the model.
        shifted = ids if len(ids) <= MOST else ids[FEWEST - MOST :]
        rolls = self._rolls(keyframes)
        if self.is_stabilized(keyframes, ids[-1] - 1):
            step_of = partial(fit.step, focal=focal and determines_focal_length(place.model))
            rolls = rolls and self._shutter.improve(shot, partial(step_of, shifted=shifted))
            step = step_of(duration=rolls, shifted=shifted)
            significant = step_of(duration=False).remaining - step.remaining >= IMPROVED
            return (significant and self._shift(keyframes, step)) or rolls
        explained = _explained_by_offsets(fit, shifted, rolls=rolls) if self._may_shift else 0.0
        rolls = rolls and self._shutter.improve(shot, fit.step)
        found = explained >= (CLEARLY if rolls else STABILIZED)
        may_hide = self._may_shift and focal and not rolls
        if not (found or (may_hide and contradicts_wide_lens(place.model))):
            return rolls
        # The next step finds them, from a model whose focal length no longer hides them.
        self._offsets[int(keyframes.index[ids[-1] - 1])] = NO_OFFSET
        return True

    def show_in(self, model: pycolmap.Reconstruction, keyframes: Keyframes, *, focal: bool) -> bool:
        """Return whether `improve` finds any in an adjusted model that was made without them."""
        if not model.num_points3D():
            return False
        place = PlaceModel(model, 0, loss_scale_px=loss_scale_px(model))
        due = self.due(place, keyframes, again=True)
        return due and self.improve(place, keyframes, focal=focal)

    def follow(self, place: PlaceModel, keyframes: Keyframes, row: int) -> bool:
        """Estimate the offsets around a new keyframe; return whether any has changed."""
        if not self.is_stabilized(keyframes, row):
            return False
        ids = nearest_images(place.model, row + 1, AROUND)
        fit = ReadoutFit(place.model, self._of_images(keyframes, ids), place.loss_scale_px)
        shifted = [one for one in ids[:SHIFTED] if keyframes.shot[one - 1] == keyframes.shot[row]]
        return self._shift(keyframes, fit.step(duration=False, shifted=shifted, focal=False))

    def forget(self, keyframes: Keyframes) -> None:
        """Drop what only concerns shots and images that are no longer among the keyframes."""
        self._shutter.forget(int(keyframes.shot[0]))
        left = set(keyframes.index.tolist())
        self._offsets = {index: one for index, one in self._offsets.items() if index in left}
        shot, examined = self._examined
        self._examined = shot, min(examined, int(np.sum(keyframes.shot == shot)))

    def snapshot(self) -> dict[str, Any]:
        """Return the state as plain data."""
        return {
            "examined": list(self._examined),
            "seconds": [list(one) for one in self._shutter.changes],
            "offsets": [[index, *offset] for index, offset in self._offsets.items()],
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self._examined = tuple(state["examined"])
        self._shutter.changes = [tuple(one) for one in state["seconds"]]
        self._offsets = {index: (x, y) for index, x, y in state["offsets"]}

    def _rolls(self, keyframes: Keyframes) -> bool:
        return self._may_roll and keyframes.velocity is not None

    def _of_images(self, keyframes: Keyframes, ids: list[int]) -> dict[int, Readout]:
        return {
            image_id: Readout.of(
                keyframes,
                image_id - 1,
                self._shutter.seconds(int(keyframes.shot[image_id - 1])),
                self._offsets.get(int(keyframes.index[image_id - 1]), NO_OFFSET),
            )
            for image_id in ids
        }

    def _shift(self, keyframes: Keyframes, step: ReadoutStep) -> bool:
        """Change the offsets by a step; return whether any has changed."""
        changes = {i: one for i, one in step.offsets_px.items() if np.hypot(*one) >= SETTLED_PX}
        for image_id, change in changes.items():
            index = int(keyframes.index[image_id - 1])
            self._offsets[index] = tuple((change + self._offsets.get(index, NO_OFFSET)).tolist())
        return bool(changes)


def move_keypoints(
    model: pycolmap.Reconstruction, old: Mapping[int, Readout], new: Mapping[int, Readout]
) -> None:
    """Correct the keypoints of a model by new readouts instead of the old ones, by image id."""
    for image in model.images.values():
        before, after = old.get(image.image_id), new.get(image.image_id)
        if (before and before.key) == (after and after.key):
            continue
        xy = np.array([keypoint.xy for keypoint in image.points2D]).reshape(-1, 2)
        xy = before.recorded(xy) if before else xy
        xy = after.corrected(xy) if after else xy
        for keypoint, moved in zip(image.points2D, xy, strict=True):
            keypoint.xy = moved


def rectified(keyframes: Keyframes, readouts: Mapping[int, Readout]) -> Keyframes:
    """Return keyframes that are corrected by their readouts; their lens stays."""
    if not readouts:
        return keyframes
    fields = _pixels(keyframes)
    for image_id, readout in readouts.items():
        resampling = Resampling(None).through(readout)
        for name, values in fields.items():
            values[image_id - 1] = RECTIFIED[name](resampling, values[image_id - 1])
    return replace(keyframes, **fields, velocity=None)


def with_pixels_of(keyframes: Keyframes, corrected: Keyframes) -> Keyframes:
    """Return keyframes in which those that were `rectified` elsewhere have these pixels."""
    _, rows, theirs = np.intersect1d(keyframes.index, corrected.index, return_indices=True)
    fields = _pixels(keyframes)
    for name, values in fields.items():
        values[rows] = getattr(corrected, name)[theirs]
    return replace(keyframes, **fields, velocity=None)


def _pixels(keyframes: Keyframes) -> dict[str, Any]:
    """Return copies of the `RECTIFIED` fields that keyframes have."""
    fields = {name: getattr(keyframes, name) for name in RECTIFIED}
    return {name: values.copy() for name, values in fields.items() if values is not None}


def _explained_by_offsets(fit: ReadoutFit, shifted: list[int], *, rolls: bool) -> float:
    """Return their share of the squared residuals; 0 if these have another cause."""
    step_of = partial(fit.step, duration=rolls, center=True)
    fixed, free = step_of().remaining, step_of(shifted=shifted).remaining
    deformed = step_of(shifted=shifted, deformed=True).remaining
    return 1 - free / fixed if free - deformed <= DEFORMED * (fixed - free) else 0.0


def _last_shot(place: PlaceModel, keyframes: Keyframes) -> tuple[int, list[int]]:
    """Return the last shot of a place, and the ids of its images, ascending."""
    rows = place.rows
    shot = int(keyframes.shot[rows[-1]])
    return shot, (rows[keyframes.shot[rows] == shot] + 1).tolist()
