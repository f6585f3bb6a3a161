"""Shared by the models whose place grows: when a state is passed on, and how the stream ends."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from copy import copy
from dataclasses import replace
from functools import partial
from importlib import import_module
from itertools import islice
from typing import Any, ClassVar, TypeVar

import numpy as np
from pydantic import Field

from pipeline.contract import Array, Context, Keyframes, Views
from pipeline.errors import PartNotMade, later
from stages.pose._attempts import GOOD_SHARE, Attempt, MatchedKeyframes, Reconstruction
from stages.pose._calibration.lenses import has_zoomed
from stages.pose._calibration.slow_zoom import zooms_slowly
from stages.pose._calibration.zoom import may_zoom
from stages.pose._growing.coverage import Coverage
from stages.pose._growing.doubts import Doubts, LensDoubts, stretch_warning
from stages.pose._growing.place_mapper import SMALL
from stages.pose._growing.readouts import rectified
from stages.pose._mapping.adjustment import with_better_intrinsics
from stages.pose._mapping.agreement import agreement, posed_features
from stages.pose._mapping.baselines import pairs_with_baseline, rows_with_baseline
from stages.pose._mapping.cameras import with_usable_intrinsics
from stages.pose._mapping.focal_length import (
    focal_deviation,
    keeps_focal_length,
)
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._mapping.options import MappingOptions
from stages.pose._mapping.robust_loss import loss_scale_px
from stages.pose._mapping.undistortion import UndistortedKeyframes
from stages.pose._mapping.views import views_from
from stages.pose._matching.failure_reasons import enough_views, why_no_motion
from stages.pose._matching.front_end import FrontEnd
from stages.pose._matching.selection import select
from stages.pose._places.loops import twins_warning
from stages.pose._places.splitting import with_largest
from stages.pose._structure import StructureFromMotion

pycolmap = later("pycolmap")

__all__ = ["EXACT", "Odometry", "OdometryOptions"]

EXACT = 1.5
"""Growth below which each state of the place is to be looked at, and so exact."""
EARLIEST = 12
"""Number of keyframes from which a place that is to double is passed on. Before, its poses still
change a lot."""
EXAMINED = 17
"""Number of images from which the shape of the pixels is examined, again whenever it has doubled.
Earlier keyframes take the most time already."""
PATIENCE_S, ENOUGH_KEYFRAMES = 15.0, 20
"""Time and number of keyframes after which the lack of a place is reported. A look around before
a walk takes 16."""
SPREAD = 8
"""Number of keyframes, at least, that show whether the camera stands still."""
MOST_MAPPED = 160
"""Number of keyframes up to which `refine` maps them again if needed; more take many minutes."""
MOST_DEVIATION = 0.01
"""`focal_deviation` up to which a place need not be mapped again. Measured on rendered walks
sideways: at most 1 % off below it; on two real films of places, it is 0.003 and 0.008."""


class OdometryOptions(MappingOptions):
    """Options of a place that grows."""

    growth: float = Field(
        2.0,
        ge=1,
        le=100,
        description="pass the place on each time that its number of keyframes has grown by this "
        "factor; 1: with every new keyframe",
    )
    refine: bool = Field(
        False,
        description="refine the finished place as a whole, and make depth and surface again from "
        "the refined poses: more exact, and slower",
    )


C = TypeVar("C", bound=OdometryOptions)


class Odometry(StructureFromMotion[C]):
    """Incremental structure from motion on growing keyframes."""

    version = 51
    grows: ClassVar[bool] = True

    def tracking(self) -> tuple[FrontEnd | None, int, bool]:
        """Return `front_end`, `features` and `adaptive` of the `GrowingModels`."""
        raise NotImplementedError

    def open(self, context: Context) -> None:
        """Start without a place."""
        super().open(context)
        self._passed_on: Array = np.zeros(0, np.int64)
        """Source indices of the keyframes of the place that was passed on last."""
        self._grown_places: list[Array] = []
        """Source indices of the keyframes of each place when the stream ended."""
        self._coverage = Coverage()
        self._doubts, self._lens_doubts = Doubts(), LensDoubts()
        self._warned_of: set[str] = set()
        self._examined = 0
        """Number of images of the place when the shape of its pixels was last examined."""
        self._undistorted = UndistortedKeyframes()
        if self.config.growth < EXACT:
            # It takes 0.4 s, which would delay the first loop.
            import_module("gtsam.gtsam")
        front_end, features, adaptive = self.tracking()
        exact, readouts = self.config.growth < EXACT, self._new_readouts()
        self._models = self._growing_models(
            front_end, features, adaptive=adaptive, exact=exact, readouts=readouts
        )

    def process(self, keyframes: Keyframes) -> Views | tuple[Views, ...] | None:
        """Add the keyframes that are new.

        Returns:
            While the stream goes on, the place where the camera is, None if there is none yet; at
            its end, all places.

        Raises:
            PartNotMade: The stream has ended and there is no place.
        """
        made = self._places(with_usable_intrinsics(keyframes))
        marked = partial(replace, dropped_before=int(keyframes.index[0]))
        return tuple(map(marked, made)) if isinstance(made, tuple) else made and marked(made)

    def _places(self, keyframes: Keyframes) -> Views | tuple[Views, ...] | None:
        twins = self._models.twins
        self._coverage.update(keyframes)
        self._models.add(keyframes)
        if self._models.twins and not twins:
            self.warn(twins_warning(self._models.twins), lasting=True)
        self.measure("lost_keyframes_count", self._models.lost)
        self._measure_readouts(self._models)
        if keyframes.growing:
            self._warn_without_place(keyframes)
            return self._views_so_far(keyframes)
        self._undistorted = UndistortedKeyframes()
        if gaps := self._coverage.gaps:
            self.lost(f"the place at {gaps}", "its keyframes were dropped before it was made")
        self._report_unposed(self._coverage.left_out)
        self._grown_places = [
            keyframes.index[np.array(model.reg_image_ids()) - 1] for model in self._models.all
        ]
        views = None if self.config.refine else self._finished(keyframes)
        if views is not None:
            return views
        try:
            return super().process(rectified(keyframes, self._models.readouts))
        except PartNotMade as error:
            if not self._coverage.has_dropped:
                raise
            start_s, end_s = keyframes.pts_ns[[0, -1]] / 1e9
            raise PartNotMade(
                f"in the last stretch, {start_s:.1f}-{end_s:.1f} s: {error}"
            ) from error

    def _name_left_out(self, keyframes: Keyframes, posed: Array, named: Array) -> None:
        """Do not report the end of an earlier stretch, with which the last one begins."""
        if self._coverage.has_dropped:
            first = np.cumsum(posed) == 0
            posed = posed | (first & self._coverage.covered(keyframes.pts_ns))
        super()._name_left_out(keyframes, posed, named)

    def _warn_without_place(self, keyframes: Keyframes) -> None:
        """Warn while there are many keyframes and no place, as of a camera that pans on a mount."""
        seen_s = float(keyframes.pts_ns[-1] - keyframes.pts_ns[0]) / 1e9
        count = len(keyframes.index)
        if self._models.all or count < ENOUGH_KEYFRAMES or seen_s < PATIENCE_S:
            return
        # The keyframe stage reports a camera that stands still.
        some = select(keyframes, np.arange(count) % (count // SPREAD) == 0)
        if not why_no_motion(some):
            self.warn(
                "no place yet: the camera only turns or zooms, or sees too little that rests; the "
                "place begins to grow when it moves sideways past things at different distances"
            )

    def _grown(self, model: pycolmap.Reconstruction) -> bool:
        """Return whether a place has grown enough to pass it on."""
        index, before = self._models.index[np.sort(model.reg_image_ids()) - 1], self._passed_on
        # Keyframes that were thinned out since do not count.
        last = np.isin(before, index).sum()
        if index[0] not in before[:1]:
            last = max(last, EARLIEST // 2) if self.config.growth >= EXACT else 0
        return not np.array_equal(index, before) and bool(len(index) >= self.config.growth * last)

    def _shortened(self) -> pycolmap.Reconstruction | None:
        """Return the place that was passed on last, if its newest keyframes have been taken out.

        Later stages must learn of that before they get these as another place.
        """
        for model in self._models.all:
            index, before = self._models.index[np.sort(model.reg_image_ids()) - 1], self._passed_on
            ends_earlier = np.isin(index, before).any() and index[-1] < before[-1]
            if ends_earlier and before[-1] in self._models.index:
                return model
        return None

    def _to_archive(self, keyframes: Keyframes) -> pycolmap.Reconstruction | None:
        """Return a model that must be passed on now, since its keyframes may be dropped."""
        if keyframes.full:
            due = self._models.all
        else:
            due = [model for model in self._models.all if model is not self._models.here]
        for model in sorted(due, key=lambda model: min(model.reg_image_ids())):
            pts_ns = keyframes.pts_ns[np.array(model.reg_image_ids()) - 1]
            if not self._coverage.covered(pts_ns).all():
                return model
        return None

    def snapshot(self) -> dict[str, Any]:
        """Return features, matches and models."""
        return self._models.snapshot() | {
            "coverage": self._coverage.snapshot(),
            "doubts": self._doubts.snapshot(),
            "lens_doubts": self._lens_doubts.snapshot(),
            "passed_on": self._passed_on,
            "warned_of": sorted(self._warned_of),
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot."""
        self._models.restore(state)
        self._coverage.restore(state["coverage"])
        self._doubts.restore(state["doubts"])
        self._lens_doubts.restore(state["lens_doubts"])
        self._passed_on, self._warned_of = state["passed_on"], set(state["warned_of"])

    def _reconstruct(self, keyframes: Keyframes) -> Reconstruction:
        """Finish the largest place that has grown among some keyframes, without the others."""
        places = [np.isin(keyframes.index, index) for index in self._grown_places]
        some = select(keyframes, with_largest(places, len(keyframes.index)))
        return replace(super()._reconstruct(some), grown=self._models)

    def strategies(self, keyframes: Keyframes, *, masked: bool) -> Iterator[Attempt]:
        """Continue the model so far; with `refine`, map once more if it leaves out too much.

        SIFT's was made from few features, without the finest octave. Where these hardly determine
        the focal length, more of them do: measured on a sideways walk, 1 % instead of 3 % off.
        Further strategies are for keyframes of which no place has grown: on three films in which
        the track was lost, they took 46 to 240 s for at most one more keyframe.
        """
        count, models = len(keyframes.index), self._models.of(keyframes)
        mappings = super().strategies(keyframes, masked=masked)
        if not models.all:
            yield from islice(mappings, 1 if count > MOST_MAPPED else None)
            return
        evidence = models.evidence(keyframes, pairs_with_baseline(models.all[0], models.pairs))
        matched = MatchedKeyframes.of(models, keyframes, evidence)
        grown = Attempt(matched=matched, models=models.all, masked=masked, turned=models.turned)
        enough = enough_views(grown.views, count)
        # Other strategies would take a zoom for a step ahead.
        stays = enough and (has_zoomed(models.all[0]) or not self._maps_again(count))
        known = stays or keyframes.intrinsics is not None or keeps_focal_length(models.all[0])
        if known or focal_deviation(models.all[0]) < MOST_DEVIATION:
            yield grown
        if not stays:
            for attempt in islice(mappings, 1 if enough or count > MOST_MAPPED else None):
                yield grown if enough and attempt.views < GOOD_SHARE * grown.views else attempt

    def _why_no_motion(self, keyframes: Keyframes) -> str:
        """Leave out where the camera rested; people who pass it then may cause most keyframes."""
        for model in self._models.all:
            moved = np.isin(keyframes.index, self._models.index[rows_with_baseline(model)])
            if moved.any() and not why_no_motion(select(keyframes, moved)):
                return ""
        return why_no_motion(keyframes)

    def _check(self, topic: str, warning: Callable[[], str]) -> bool:
        """Warn once, and not with each state of the place."""
        if topic not in self._warned_of and super()._check(topic, warning):
            self._warned_of.add(topic)
        return topic in self._warned_of

    def _maps_again(self, count: int) -> bool:
        """Return whether so many keyframes of grown places may be matched and mapped again."""
        return self.config.refine and count <= MOST_MAPPED

    def _links(self, keyframes: Keyframes, places: list[Reconstruction]) -> Array:
        """Add the matches between places that could not be joined while they grew."""
        pairs = self._models.pairs if self._maps_again(len(keyframes.index)) else []
        ends = np.array([(pair.i, pair.j) for pair in pairs], np.int64).reshape(-1, 2)
        return np.concatenate([super()._links(keyframes, places), keyframes.index[ends]])

    def _views_so_far(self, keyframes: Keyframes) -> Views | None:
        """Return the place where the camera is, or for the last time one that it has left."""
        exact = self.config.growth < EXACT
        model = None if exact else self._to_archive(keyframes)
        archived = model is not None
        shortened = None if archived else self._shortened()
        if model is None and (model := shortened) is None:
            model = self._models.here
            if model is None or not (keyframes.resting or self._grown(model)):
                return None
        if not exact:
            model = self._models.refined(model, keyframes)
        arrays = ModelArrays.of(model)
        if archived and keyframes.full:
            if text := stretch_warning(model, arrays, self._models.pairs, keyframes):
                self.warn(text, lasting=True)
        else:
            self._warn_of_doubts(model, arrays, keyframes)
        self.measure("registered_share", model.num_reg_images() / len(keyframes.index))
        # Rare states are not worth a copy of all images in between.
        undistorted = self._undistorted if exact else None
        views = views_from(
            model,
            keyframes,
            scale="arbitrary",
            normalize=False,
            undistorted=undistorted,
            arrays=arrays,
            readouts=self._models.readouts,
        )
        self._passed_on, count = views.index, len(views.index)
        if exact or archived:
            self._coverage.cover(views.pts_ns)
        due = count >= max(EXAMINED, 2 * self._examined)
        self._examined = count if due else min(count, self._examined)
        self._warn_of_camera(model, views, keyframes, self._models, pixels=due)
        # No later state may replace one that takes views back.
        archived |= shortened is not None
        return replace(views, growing=True, incremental=True, archived=archived)

    def _warn_of_doubts(
        self, model: pycolmap.Reconstruction, arrays: ModelArrays, keyframes: Keyframes
    ) -> None:
        text = self._doubts.warning(model, arrays, self._models.pairs, keyframes)
        if not text and self.config.growth < EXACT:
            # A right angle is tested whenever a small model converges.
            tested = self._models.assumes_focal_length(model) and len(arrays.image_id) <= SMALL
            text = self._lens_doubts.warning(model, arrays, keyframes, tested=tested)
        if text:
            # The oldest keyframes are dropped next, and their place stays as it is.
            self.warn(text, lasting=keyframes.full)

    def _finished(self, keyframes: Keyframes) -> Views | None:
        """Return the place as it has grown; None unless it is the only one, whole and reliable."""
        places, count = self._grown_places, len(keyframes.index)
        if len(places) != 1 or len(places[0]) < GOOD_SHARE * count:
            return None
        model = self._models.refined(self._models.all[0], keyframes)
        if agreement(posed_features(model), self._models.pairs).doubtful:
            return None
        if may_zoom(keyframes) and zooms_slowly(model):
            return None
        kept = keeps_focal_length(model) or not self.config.refine_intrinsics
        unchecked = keyframes.intrinsics is not None and kept
        if unchecked and with_better_intrinsics(copy(model), loss_scale_px(model)) is not None:
            return None
        readouts = self._models.readouts
        views = views_from(model, keyframes, scale="arbitrary", normalize=False, readouts=readouts)
        self.measure("registered_share", len(views.index) / count)
        self._name_left_out(keyframes, np.isin(keyframes.index, views.index), np.zeros(count, bool))
        self._measure(model, views)
        self._warn_of_camera(model, views, keyframes, self._models)
        self._warn_of_prior(model, keyframes)
        return replace(views, incremental=True)
