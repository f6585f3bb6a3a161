"""What is done to a single place of a stream: a keyframe is added, and the model is refined."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import replace
from functools import partial
from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._calibration.lenses import Lenses
from stages.pose._growing.initialization import FIRST
from stages.pose._growing.pair_selection import pairs_around, pairs_until
from stages.pose._growing.place_model import PlaceModel
from stages.pose._growing.readouts import Readouts, move_keypoints
from stages.pose._growing.turns import follow_turn, is_supported, restore_turns
from stages.pose._mapping.adjustment import CONVERGED, ROUGH_STEPS, ROUGHLY_CONVERGED, solve
from stages.pose._mapping.agreement import NEAR
from stages.pose._mapping.baselines import turns_on_the_spot
from stages.pose._mapping.cameras import LensPrior
from stages.pose._mapping.focal_length import has_prior
from stages.pose._mapping.mapper import Mapper, fill_cache, fill_database, triangulate
from stages.pose._mapping.planar_ambiguity import better_plane
from stages.pose._mapping.readout import Readout
from stages.pose._mapping.refinement import SmoothedImages, refine_observations
from stages.pose._matching.features import Features
from stages.pose._matching.front_end import FrontEnd, is_large
from stages.pose._matching.pairs import Pair
from stages.pose._matching.patch_alignment import RADIUS_PX
from stages.pose._places.joining import LEAST_POINTS
from stages.pose._places.loops import jumps, returns_to, revisits
from stages.pose._places.pose_graph import close_loop
from stages.pose._places.second_meetings import other_place, second_meeting

pycolmap = later("pycolmap")

__all__ = ["SMALL", "PlaceMapper"]

UNNOTICED = 2
"""Number of keyframes before the first one found to zoom that get their own focal lengths too.
Measured on eight films: at most 0.06 % off; without this and `_zoom.GOING_ON`, 1.3 %."""
ROUNDS = 6
"""Maximum number of changes of the readouts at a time."""
OFFSET_ERROR_PX = 1.0
"""Error of the offsets of a stabilizer in a turn. It hides the parallax of a hand's tremor."""
SMALL = 60
"""Number of images up to which a model is refined until it converges, with refined observations:
larger ones determine focal length and depth anyway. Measured on 12 keyframes of a sideways walk:
focal length 1 % off instead of 17 %, in 0.4 s."""


class PlaceMapper:
    """Features, matches and cameras of a stream, with which its places are extended and refined.

    Which place a keyframe belongs to is left to `GrowingModels`, which describes the arguments.
    """

    def __init__(
        self,
        *,
        exact: bool,
        seed: int,
        front_end: FrontEnd | None,
        lens: LensPrior,
        readouts: Readouts,
    ) -> None:
        """Start without keyframes."""
        self._always_exact, self._front_end, self._seed = exact, front_end, seed
        self._has_turned = False
        """Whether a wide turn on the spot has made the models exact."""
        self._refines = True
        self._lenses = Lenses(lens)
        self._smooth = SmoothedImages()
        self._readouts = readouts
        self._places: list[PlaceModel] = []
        """The last one is where the camera is."""
        self._recorded: list[Features] = []
        """Features of each keyframe, as they are matched."""
        self.features: list[Features] = []
        """The same as the models have them, corrected by the `readouts`."""
        self.readouts: dict[int, Readout] = {}
        """By image id; empty for a global shutter without a stabilizer."""
        self.pairs: list[Pair] = []
        """Verified matches."""

    @property
    def _exact(self) -> bool:
        """Whether each keyframe is refined at once.

        A wide turn on the spot needs that. With a stabilizer, it is too late by then: offsets and
        focal length have drifted. Measured on eight turns by hand: five split instead of none.
        """
        return self._always_exact or self._has_turned or self._readouts.has_offsets

    def patch_radius_px(self, keyframes: Keyframes) -> int:
        """Return the radius of the patches that refine the `features`, see `LARGE_PX`."""
        return 2 * RADIUS_PX if self._front_end is None and is_large(keyframes) else RADIUS_PX

    def _with_turns(self, place: PlaceModel, keyframes: Keyframes) -> PlaceModel:
        """Return a place that was made from its poses, with the points of its turns added."""
        if place.turned:
            restore_turns(place, self.pairs, partial(self._refine_observations, place, keyframes))
        return place

    def _moved(self, keyframes: Keyframes, place: PlaceModel, now: list[int]) -> PlaceModel | None:
        """Return a place with the keyframes that are left of it; see `_of_poses`."""
        rows = np.array([now[row] for row in place.rows])
        if place.adjustment is not None:
            place.adjustment.apply(place.model)
            self._lenses.update(place.model)
        if (rows >= 0).all():
            return place.renumbered(rows)

        def with_model(model: pycolmap.Reconstruction) -> PlaceModel:
            return replace(place, model=model, refined={}, adjustment=None)

        return self._of_poses(keyframes, rows, place.T_camera_world, with_model)

    def _of_poses(
        self,
        keyframes: Keyframes,
        rows: Array,
        T_camera_world: Array,
        place_of: Callable[[pycolmap.Reconstruction], PlaceModel],
    ) -> PlaceModel | None:
        """Return a place from poses; None if too little is left to continue it.

        Args:
            keyframes: All keyframes.
            rows: Keyframe of each pose, or -1 if it is gone, int64 [V].
            T_camera_world: The poses, [V, 4, 4].
            place_of: Returns the place with a new model.
        """
        left = rows >= 0
        if left.sum() < 2:
            return None
        place = place_of(self._model(keyframes, rows[left], T_camera_world[left]))
        place.refined_at = min(place.refined_at, int(left.sum()))
        self._with_turns(place, keyframes)
        return place if place.model.num_points3D() >= LEAST_POINTS else None

    def _model(self, keyframes: Keyframes, rows: Array, T_camera_world: Array) -> Any:
        """Return the model that the matches and these poses determine."""
        database = fill_database(self.features, self._lenses.of(keyframes), self.pairs)
        return triangulate(database, T_camera_world, seed=self._seed, rows=rows)

    def _adjusted(
        self,
        keyframes: Keyframes,
        cameras: list[Any],
        loss_scale_px: float,
        rows: Array,
        T_camera_world: Array,
    ) -> Any:
        """Return an exact model of a few keyframes from rough poses; `cameras` are those of all."""
        chosen = set(rows.tolist())
        pairs = [pair for pair in self.pairs if pair.i in chosen and pair.j in chosen]
        database = fill_database(self.features, cameras, pairs)
        place = PlaceModel(triangulate(database, T_camera_world, seed=self._seed, rows=rows), 0)
        solve(place.model, steps=2 * ROUGH_STEPS, refine_intrinsics=False)
        # More matches fit now.
        cache = fill_cache(self.features, cameras, pairs)
        mapper = Mapper(place.model, cache, seed=self._seed, refine_intrinsics=False)
        mapper.complete()
        mapper.close()
        self._refine_observations(place, keyframes)
        solve(
            place.model,
            loss_scale_px,
            refine_intrinsics=False,
            converged=ROUGHLY_CONVERGED,
            damped=False,
        )
        return place.model

    def _correct_features(self, keyframes: Keyframes) -> None:
        self.readouts = self._readouts.of(keyframes)
        self.features = self._readouts.corrected(self._recorded, keyframes, self.readouts)

    def _move_keypoints(self, places: list[PlaceModel], keyframes: Keyframes) -> None:
        """Correct the features and some places by readouts that have changed."""
        old = self.readouts
        self._correct_features(keyframes)
        for place in places:
            move_keypoints(place.model, old, self.readouts)

    def _fit_readouts(
        self, place: PlaceModel, keyframes: Keyframes, *, again: bool = False
    ) -> bool:
        """Estimate the readouts if that is due; return whether they have changed.

        The keypoints of all places are then moved, and this one is adjusted.
        """
        if not self._readouts.due(place, keyframes, again=again):
            return False
        places = [place, *(one for one in self._places if one is not place)]
        for done in range(ROUNDS):
            if not self._readouts.improve(place, keyframes, focal=self._refines):
                return done > 0
            self._move_keypoints(places, keyframes)
            for one in places:
                # A pending adjustment would undo the correction.
                one.adjustment = None
            # The distortion was judged without it.
            place.judged_at = 0
            self._adjust(place, keyframes, ROUGHLY_CONVERGED)
        return True

    def _follow_readouts(self, place: PlaceModel, keyframes: Keyframes) -> None:
        """Do the same for a place that was accepted, whose lens later keyframes begin with."""
        if self._fit_readouts(place, keyframes):
            self._lenses.update(place.model)

    def _align(self, place: PlaceModel, keyframes: Keyframes, row: int | None) -> None:
        """Refine new observations, and the offsets around the keyframe that was added, if any."""
        self._refine_observations(place, keyframes)
        if row is not None and self._readouts.follow(place, keyframes, row):
            self._move_keypoints([place], keyframes)

    def _follow_zoom(
        self, place: PlaceModel, keyframes: Keyframes, pairs: list[Pair], row: int
    ) -> None:
        """Choose the camera of a new keyframe; where a zoom begins, also of those just before."""
        if self._choose_camera(place, keyframes, pairs, row, newest=True):
            again = [one for one in place.rows[FIRST:].tolist() if row - UNNOTICED <= one < row]
            place.take_out(again)
            for one in again:
                self._register_earlier(place, keyframes, one, one, zooms=True)
            self._choose_camera(place, keyframes, pairs, row, newest=True, likely=True)

    def _choose_camera(
        self, place: PlaceModel, keyframes: Keyframes, pairs: list[Pair], row: int, **options: bool
    ) -> bool:
        """Call `Lenses.follow_zoom` with some of its options."""
        options["stabilized"] = self._readouts.is_stabilized(keyframes, row)
        return self._lenses.follow_zoom(
            keyframes, self.features, pairs, row, place.model, **options
        )

    def _register_earlier(
        self,
        place: PlaceModel,
        keyframes: Keyframes,
        earlier: int,
        row: int,
        *,
        zooms: bool = False,
    ) -> bool:
        """Add a keyframe that was left out, with the matches up to `row`; return if it was."""
        pairs = pairs_around(self.pairs, earlier, row)
        self._choose_camera(place, keyframes, pairs, earlier, likely=zooms)
        mapper = self._located(place, keyframes, pairs, earlier)
        if mapper is None:
            return False
        self._extend(place, mapper, keyframes, earlier, adjust=True)
        return True

    def _extend(
        self, place: PlaceModel, mapper: Mapper, keyframes: Keyframes, row: int, *, adjust: bool
    ) -> None:
        """Add the points of a keyframe that a mapper has located, and close the mapper."""
        if (place.centered_at or place.turned) and turns_on_the_spot(place.model, row + 1):
            mapper.triangulate(row + 1)
            mapper.close()
            self._follow_turn(place, keyframes, row)
        else:
            mapper.extend(row + 1, adjust=adjust)
            mapper.close()
        if self._exact and place.center(row + 1, given=keyframes.intrinsics is not None):
            self._lenses.update(place.model)

    def _follow_turn(self, place: PlaceModel, keyframes: Keyframes, row: int) -> None:
        if self._readouts.is_stabilized(keyframes, row):
            place.off_center_px = max(place.off_center_px, OFFSET_ERROR_PX)
        follow_turn(place, row + 1, self.pairs, partial(self._align, place, keyframes, row))

    def _located(
        self, place: PlaceModel, keyframes: Keyframes, pairs: list[Pair], row: int
    ) -> Mapper | None:
        """Give a keyframe a pose; return the mapper that did, or None if there is none.

        Where few points are in view, more may match something else that looks the same. A pose
        that jumps there is found again, from the nearest keyframes alone.
        """
        mapper = self._mapper(place, keyframes, pairs, row)
        if not mapper.locate(row + 1):
            mapper.close()
            return None
        if place.turned and not is_supported(place.model, row + 1, pairs):
            mapper.close()
            place.model.deregister_frame(row + 1)
            return None
        distant = {(p.i, p.j) for p in pairs if row in (p.i, p.j) and p.j - p.i > NEAR}
        if not (distant and jumps(place.model, pairs, row)):
            return mapper
        mapper.close()
        place.model.deregister_frame(row + 1)
        self.pairs = [p for p in self.pairs if (p.i, p.j) not in distant]
        pairs = [p for p in pairs if (p.i, p.j) not in distant]
        return self._located(place, keyframes, pairs, row)

    def _returns_to(
        self, model: pycolmap.Reconstruction, keyframes: Keyframes, pairs: list[Pair], row: int
    ) -> bool:
        cache = fill_cache(self.features, self._lenses.of(keyframes), pairs)
        return returns_to(
            model, cache, keyframes, row, seed=self._seed, refine_intrinsics=self._refines
        )

    def _mapper(
        self, place: PlaceModel, keyframes: Keyframes, pairs: list[Pair], row: int | None = None
    ) -> Mapper:
        """Return a mapper of a place; `row` is the only keyframe that it may add, if known."""
        # With a squared loss, the scale of a long way drifts: measured, by 4 % in 300 keyframes.
        exact = self._exact or place.model.num_reg_images() > SMALL
        return Mapper(
            place.model,
            fill_cache(self.features, self._lenses.of(keyframes), pairs),
            seed=self._seed,
            refine_intrinsics=self._refines,
            loss_scale_px=place.loss_scale_px if exact else None,
            keep_narrow=place.turned,
            triangulated=lambda: exact and self._align(place, keyframes, row),
        )

    def _refine(
        self,
        place: PlaceModel,
        keyframes: Keyframes,
        row: int,
        *,
        background: bool = False,
        damped: bool = True,
    ) -> None:
        """Refine a model as a whole, with the matches up to a keyframe."""
        self._apply_adjustment(place, keyframes, row)
        mapper = self._mapper(place, keyframes, pairs_until(self.pairs, row))
        if background:
            place.adjustment = mapper.refine_in_background()
        else:
            mapper.refine(damped=damped)
        mapper.close()
        place.refined_at, place.loop = place.model.num_reg_images(), False

    def _refine_loop(self, place: PlaceModel, keyframes: Keyframes, row: int) -> None:
        """Refine a place now if the camera has come back since it was last refined.

        A pending adjustment does not count: it began when few points closed the loop. Measured on
        walks with outages: up to 9 cm off with it, and 3 mm after this one.
        """
        newest = place.rows[max(place.refined_at - (place.adjustment is not None), 0) :]
        if place.loop or not revisits(self.pairs).isdisjoint(newest.tolist()):
            self._refine(place, keyframes, row, damped=False)
            self._lenses.update(place.model)

    def _refine_joined(
        self, place: PlaceModel, keyframes: Keyframes, row: int, part: Array
    ) -> None:
        """Refine two places that have become one; `part` holds the keyframes of either.

        This is not done in the background: until then, the scales of both differ by up to 4 %, and
        a camera that stops would leave them so.
        """
        self._refine_observations(place, keyframes)
        self._refine(place, keyframes, row, damped=False)
        if self._close_second_meeting(place, keyframes, row, part) or len(place.rows) > SMALL:
            # Tracks that rough poses have split stay split, and hold the scale less well.
            self._lenses.update(place.model)
            place.model = self._model(keyframes, place.rows, place.T_camera_world)
            place.refined = {}
            self._refine_observations(self._with_turns(place, keyframes), keyframes)
            self._refine(place, keyframes, row, damped=False)

    def _close_second_meeting(
        self, place: PlaceModel, keyframes: Keyframes, row: int, part: Array
    ) -> bool:
        """Close the loop of joined places that meet twice, if the images confirm it."""
        pairs, second = pairs_until(self.pairs, row), np.isin(np.arange(row + 1), part)
        loop = second_meeting(place.model, pairs, second, seed=self._seed)
        if loop is None:
            return False
        early, located = other_place(place.model, loop, second), loop.recent[0] - 1
        matches = [pair for pair in pairs if located in (pair.i, pair.j)]
        if not self._returns_to(early, keyframes, matches, located):
            return False
        close_loop(place.model, loop)
        return True

    def _apply_adjustment(self, place: PlaceModel, keyframes: Keyframes, row: int) -> None:
        """Take over the result of an adjustment in the background, if there is one."""
        if place.adjustment is None:
            return
        place.adjustment.apply(place.model)
        place.adjustment = None
        self._lenses.update(place.model)
        mapper = self._mapper(place, keyframes, pairs_until(self.pairs, row))
        mapper.tidy()
        mapper.close()

    def _refine_observations(self, place: PlaceModel, keyframes: Keyframes) -> float:
        radius = self.patch_radius_px(keyframes)
        return refine_observations(
            place.model, keyframes.images, place.refined, self._smooth, radius, self.readouts
        )

    def _converge_with_new_points(self, place: PlaceModel, keyframes: Keyframes, row: int) -> None:
        """Do the work of `_refine` and `_converge` for a `SMALL` model, in one adjustment."""
        mapper = self._mapper(place, keyframes, pairs_until(self.pairs, row))
        mapper.tidy()
        mapper.complete()
        mapper.close()
        self._refine_observations(place, keyframes)
        self._adjust(place, keyframes, ROUGHLY_CONVERGED, quickly=True)
        place.refined_at, place.loop = place.converged_at, False

    def _converge(
        self, place: PlaceModel, keyframes: Keyframes, converged: float = CONVERGED
    ) -> None:
        if place.model.num_reg_images() <= SMALL:
            self._refine_observations(place, keyframes)
        self._adjust(place, keyframes, converged)

    def _converge_beginning(self, place: PlaceModel, keyframes: Keyframes) -> None:
        """Do the work of `_converge` for a first model, whose plane may be the wrong one of two.

        A prior focal length is held until that is decided. The wrong plane comes with a turn that
        would replace it: measured on a flight, by one that is 80 % too long.
        """
        held = self._refines and has_prior(place.model.cameras.values())
        if held:
            self._refine_observations(place, keyframes)
            place.converge(ROUGHLY_CONVERGED, refine_intrinsics=False)
        else:
            self._converge(place, keyframes)
        refines = self._refines and not held
        other = better_plane(
            place.model, place.loss_scale_px, refine_intrinsics=refines, seed=self._seed
        )
        if other is not None:
            place.model = other
        if other is not None or held:
            place.judged_at = 0
            self._converge(place, keyframes)

    def _adjust(
        self, place: PlaceModel, keyframes: Keyframes, converged: float, *, quickly: bool = False
    ) -> None:
        stabilized = self._readouts.is_stabilized(keyframes, place.rows[-1])
        place.converge(
            converged, refine_intrinsics=self._refines, stabilized=stabilized, quickly=quickly
        )
