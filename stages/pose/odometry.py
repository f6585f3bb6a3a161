"""Poses while the video runs: each new keyframe is added to the reconstruction of the earlier ones.

The place grows while the camera moves, and the time per keyframe does not grow with the length of
the video: for cameras, and for videos that are too long for `pose/colmap`. With `refine`, all poses
are refined together at the end of the stream, as by `pose/colmap`.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from typing import Any, ClassVar

import numpy as np
from pydantic import Field

from pipeline.contract import Context, Keyframes, Views
from pipeline.errors import later
from stages.pose import colmap
from stages.pose._adjustment import focal_deviation
from stages.pose._agreement import agreement, posed_features
from stages.pose._cameras import with_usable_intrinsics
from stages.pose._growing_models import GrowingModels
from stages.pose._structure import GOOD_SHARE, Attempt, MatchedKeyframes
from stages.pose._undistortion import UndistortedKeyframes
from stages.pose._views import views_from

pycolmap = later("pycolmap")

__all__ = ["Config", "Model"]

EXACT = 1.5
"""Growth below which each state of the place is to be looked at, and so exact."""
FEATURES, MORE_FEATURES = 600, 800
"""Number of features per keyframe in that case, and otherwise. Measured on six rendered films,
KITTI and red kitchen: the same errors as with 1,500, in 25 to 40 % and 15 % less time. With 600,
the final cloud of two films has an F-score that is .01 lower; with 450, four rooms are off by
0.15 % of the path instead of 0.01."""
EARLIEST = 12
"""Number of keyframes from which a place that is to double is passed on. Before, its poses still
change a lot."""


MOST_DEVIATION = 2e-3
"""Standard deviation of the focal length, as a share of it, up to which it counts as determined.
Measured on six rendered films: at least 2.5e-3 on straight ways, and at most 5e-4 elsewhere; on
real footage of places, 1.5e-3 to 1.7e-3."""


class Config(colmap.Config):
    """SIFT and mapping options."""

    growth: float = Field(
        2.0,
        ge=1,
        le=100,
        description="pass the place on each time that its number of keyframes has grown by this "
        f"factor; 1: with every new keyframe. Unset `features` are {FEATURES} then, and else "
        f"{MORE_FEATURES}",
    )
    refine: bool = Field(
        False,
        description="refine the finished place as a whole, and make depth and surface again from "
        "the refined poses: more exact, and slower",
    )


class Model(colmap.Model):
    """Incremental structure from motion on growing keyframes."""

    version = 6
    grows: ClassVar[bool] = True

    def open(self, context: Context) -> None:
        """Start without a place."""
        super().open(context)
        self._passed_on = 0, -1
        """Number of keyframes of the place that was passed on last, and its first image."""
        self._undistorted = UndistortedKeyframes()
        exact = self.config.growth < EXACT
        self._models = GrowingModels(
            features=self.config.features or (FEATURES if exact else MORE_FEATURES),
            overlap=self.config.overlap,
            angle_deg=self.config.init_angle_deg,
            refine_intrinsics=self.config.refine_intrinsics,
            exact=exact,
            seed=context.seed,
        )

    def process(self, keyframes: Keyframes) -> Views | tuple[Views, ...] | None:
        """Add the keyframes that are new.

        Returns:
            While the stream goes on, the place where the camera is, None if there is none yet; at
            its end, all places.

        Raises:
            PartNotMade: The stream has ended and there is no place.
        """
        keyframes = with_usable_intrinsics(keyframes)
        told = self._models.twins is not None
        self._models.add(keyframes)
        if self._models.twins and not told:
            first_s, second_s = (pts_ns / 1e9 for pts_ns in self._models.twins)
            self.warn(
                f"the views at {first_s:.1f} s and {second_s:.1f} s look the same, but the camera "
                "was tracked too far away to have returned; if they are one place, it appears twice"
            )
        self.measure("lost_keyframes_count", self._models.lost)
        if keyframes.growing:
            return self._views_so_far(keyframes)
        views = None if self.config.refine else self._finished(keyframes)
        return super().process(keyframes) if views is None else views

    def _grown(self, model: pycolmap.Reconstruction) -> bool:
        """Return whether a place has grown enough to pass it on."""
        count, first = model.num_reg_images(), min(model.reg_image_ids())
        last, last_first = self._passed_on
        if first != last_first:
            last = EARLIEST // 2 if self.config.growth >= EXACT else 0
        grown = (count, first) != self._passed_on and count >= self.config.growth * last
        if grown:
            self._passed_on = count, first
        return grown

    def snapshot(self) -> dict[str, Any]:
        """Return features, matches and models."""
        return self._models.snapshot()

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self._models.restore(state)

    def strategies(self, keyframes: Keyframes, *, masked: bool) -> Iterator[Attempt]:
        """Continue the models so far; if they leave out too much, map as `pose/colmap`.

        They were made from few features, extracted at half the size. Where these hardly determine
        the focal length, more of them do: measured on a sideways walk, 1 % instead of 3 % off.
        """
        self._models.add(keyframes)
        known = keyframes.intrinsics is not None
        if self._models.all and (known or focal_deviation(self._models.all[0]) < MOST_DEVIATION):
            yield Attempt(matched=self._matched(keyframes), models=self._models.all, masked=masked)
        yield from super().strategies(keyframes, masked=masked)

    def _matched(self, keyframes: Keyframes) -> MatchedKeyframes:
        models = self._models
        return MatchedKeyframes(
            features=models.features, pairs=models.pairs, evidence=models.evidence(keyframes)
        )

    def _views_so_far(self, keyframes: Keyframes) -> Views | None:
        """Return the place where the camera is."""
        model = self._models.here
        if model is None or not self._grown(model):
            return None
        if self.config.growth >= EXACT:
            self._models.refine(keyframes)
            model = self._models.here
            assert model is not None
        self.measure("registered_share", model.num_reg_images() / len(keyframes.index))
        views = views_from(
            model, keyframes, scale="arbitrary", normalize=False, undistorted=self._undistorted
        )
        return replace(views, growing=True, incremental=True)

    def _finished(self, keyframes: Keyframes) -> Views | None:
        """Return the place as it has grown; None if keyframes are missing or it is doubtful."""
        models = self._models.all
        count = len(keyframes.index)
        if not models or models[0].num_reg_images() < GOOD_SHARE * count:
            return None
        self._models.refine(keyframes)
        model = self._models.all[0]
        if agreement(posed_features(model), self._models.pairs).doubtful:
            return None
        views = views_from(model, keyframes, scale="arbitrary", normalize=False)
        self.measure("registered_share", len(views.index) / count)
        self._name_left_out(keyframes, np.isin(keyframes.index, views.index), np.zeros(count, bool))
        self._measure(model, views)
        return replace(views, incremental=True)
