"""Reconstructions that grow: keyframes are added one by one, in order, as they arrive.

A keyframe joins the model that it shares most points with. Where it joins none for long, the camera
is at another place, of which another model begins; once matches connect two models, they become
one. Features, matches and models are kept, and so a keyframe takes little more time in a large
place than in a small one. The result depends on the keyframes and on where the camera rests, not on
how many arrive together.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy, deepcopy
from dataclasses import astuple
from functools import partial
from itertools import product, takewhile
from typing import Any, Self

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._calibration.lenses import Lenses
from stages.pose._growing.initialization import (
    FIRST,
    INITIAL_INLIERS,
    NEWEST,
    Attempts,
    InitialModel,
    first_model,
    has_enough_points,
    only_turns,
    pairs_to_begin,
    repair_beginning,
    unmixed,
)
from stages.pose._growing.late_masks import without_overlay
from stages.pose._growing.merging import matches_between, merged
from stages.pose._growing.pair_selection import RETRIED, pairs_around, pairs_until, partners
from stages.pose._growing.place_mapper import SMALL, PlaceMapper
from stages.pose._growing.place_model import PlaceModel
from stages.pose._growing.readouts import Readouts
from stages.pose._growing.turns import contradicts_turn, turns_away
from stages.pose._mapping.adjustment import CONVERGED, ROUGHLY_CONVERGED
from stages.pose._mapping.agreement import agreement, posed_features
from stages.pose._mapping.baselines import turns_on_the_spot
from stages.pose._mapping.cameras import ANY_LENS, FOCAL_GUESSES, LensPrior
from stages.pose._mapping.focal_length import keeps_focal_length, lags_behind
from stages.pose._mapping.mapper import GROWN, Mapper, fill_database
from stages.pose._mapping.refinement import SmoothedImages
from stages.pose._mapping.views import views_from
from stages.pose._matching.failure_reasons import why_no_motion
from stages.pose._matching.features import Features
from stages.pose._matching.front_end import FrontEnd, SiftFrontEnd
from stages.pose._matching.pairs import Pair, match_new, pack_matches, renumbered, unpack_matches
from stages.pose._matching.parallax import ParallaxEvidence, parallax_evidence
from stages.pose._matching.selection import select
from stages.pose._places.confirmation import without_refuted_join
from stages.pose._places.loops import (
    drifted_loop,
    early_end,
    end_times,
    has_come_back,
    majority,
    plausible,
    recent_end,
    too_short,
    without_early_end,
)
from stages.pose._places.pose_graph import Loop, close_loop

pycolmap = later("pycolmap")

__all__ = ["GrowingModels"]

JOINED_AGAIN = 6
"""Number of keyframes between two attempts to join places."""
AFTER_GAP = 30
"""`majority` of points that must locate the first keyframe of a shot in a place. With fewer, the
shot begins a place that may be joined later. Measured on a walk with outages: with 32 points
against 13, a wall was taken for the one beside it."""
EXAMINED = range(4, 25, 4)
"""Numbers of keyframes of a shot at which its join with earlier ones is examined again."""
WATCHED = 16
"""Number of keyframes that must show that the camera moves, and not something large before it."""
TURNED_BACK = 2
"""Number of keyframes of a turn before a place began that each new one adds. All at once would
delay the first cloud, and use a focal length that is still rough."""
YOUNG = 16
"""Number of images below which focal length and depth may still be wrong: each new one is
adjusted together with all others."""
REFINED_SHARE = 0.1
"""Share by which a model grows after a loop before it is refined as a whole. Measured on a
walk through four rooms and back: at most 0.04 % off, with 0.2 0.07 %."""
MEANWHILE = 0.04
"""Share by which a model that is not `SMALL` grows while it is adjusted in the background. That
takes 5 ms an image, and so an eighth of a second for each new one. Measured on four rooms: at most
0.024 % of the path off while they grow, with 0.08 0.12 %."""


class GrowingModels(PlaceMapper):
    """The places that a stream has shown so far."""

    def __init__(
        self,
        *,
        features: int,
        overlap: int,
        angle_deg: float,
        refine_intrinsics: bool,
        exact: bool,
        seed: int,
        front_end: FrontEnd | None = None,
        adaptive: bool = False,
        lens: LensPrior = ANY_LENS,
        readouts: Readouts | None = None,
    ) -> None:
        """Start without keyframes.

        Args:
            features: Features per keyframe.
            overlap: Number of neighbors that each keyframe is matched to, on either side.
            angle_deg: Minimum triangulation angle of the initial pair.
            refine_intrinsics: Whether given intrinsics may change.
            exact: Whether all states are to be exact, not only those that are `refined`. They also
                are after a wide turn on the spot or with a stabilizer, in a fifth more time.
            seed: Seed of the random choices.
            front_end: Finds and matches keypoints; None: those of `_matching/fast_sift.py`.
            adaptive: Whether keyframes get more of these where they need them; see `match_new`.
            lens: What is known about the lens.
            readouts: What they are examined for; None: nothing.
        """
        super().__init__(
            exact=exact, seed=seed, front_end=front_end, lens=lens, readouts=readouts or Readouts()
        )
        self._most, self._overlap, self._angle_deg = features, overlap, angle_deg
        self._refines_given, self._adaptive = refine_intrinsics, adaptive
        self.index: Array = np.zeros(0, np.int64)
        """Source index of each keyframe."""
        self._attempts, self._tried_join_at = Attempts(), 0
        self._snapshot: dict[str, Any] | None = None
        self.twins: tuple[int, int] | None = None
        """Times of the first two keyframes that look the same but are too far apart for it, ns."""

    @property
    def here(self) -> pycolmap.Reconstruction | None:
        """Model of the place where the camera is; None if there is none yet."""
        return self._places[-1].model if self._places else None

    @property
    def all(self) -> list[pycolmap.Reconstruction]:
        """All models, the largest first."""
        models = [place.model for place in self._places]
        return sorted(models, key=lambda model: -model.num_reg_images())

    @property
    def turned(self) -> bool:
        """Whether any model needs points with little parallax."""
        return any(place.turned for place in self._places)

    @property
    def offset_px(self) -> float:
        """RMS length of the offsets by a stabilizer; 0 without one."""
        squares = [np.dot(one.offset_px, one.offset_px) for one in self.readouts.values()]
        return float(np.sqrt(np.mean([one for one in squares if one] or [0])))

    def assumes_focal_length(self, model: pycolmap.Reconstruction) -> bool:
        """Return whether the focal length of a model is assumed, such as from a right angle."""
        camera_id = model.image(min(model.reg_image_ids())).camera_id
        return any(one.assumed == camera_id for one in self._places) and keeps_focal_length(model)

    @property
    def lost(self) -> int:
        """Number of newest keyframes without a pose."""
        return len(self.index) - max(self._posed(), default=-1) - 1

    def add(
        self,
        keyframes: Keyframes,
        matched: tuple[list[Features], list[Pair]] | None = None,
        tick: Callable[[], None] = lambda: None,
    ) -> None:
        """Add the keyframes that are new.

        Args:
            keyframes: All keyframes so far. Earlier ones may be missing; if others were inserted
                between them, everything begins again.
            matched: The features and verified matches of all of them, if these are known.
            tick: Called after each new one.
        """
        self._refines = self._refines_given or keyframes.intrinsics is None
        if self._snapshot is not None:
            self._restore(self._snapshot, keyframes)
            self._snapshot = None
        new = self._take_over(keyframes)
        self._recorded, self.pairs = without_overlay(
            keyframes, self._recorded, self.pairs, self.all
        )
        if matched is not None:
            self._recorded, self.pairs = list(matched[0]), list(matched[1])
        elif len(new):
            front_end = self._front_end or SiftFrontEnd(fast=True)
            self.pairs += match_new(
                front_end,
                keyframes,
                self._recorded,
                new,
                most=self._most,
                overlap=self._overlap,
                adaptive=self._adaptive,
            )
        self._correct_features(keyframes)
        for row in new.tolist():
            known = self._register(keyframes, row) or self._begin(keyframes, row)
            if known and not self._split(keyframes, row):
                self._join(keyframes, row, JOINED_AGAIN)
            tick()
        if self._places and (keyframes.resting or not keyframes.growing):
            self._catch_up(keyframes, len(self.index) - 1)

    def refined(self, model: Any, keyframes: Keyframes) -> pycolmap.Reconstruction:
        """Refine one of the models as a whole, and return what replaces it."""
        place = next(place for place in self._places if place.model is model)
        self._refine(place, keyframes, len(self.index) - 1)
        count = len(place.rows)
        self._converge(place, keyframes, ROUGHLY_CONVERGED if count > SMALL else CONVERGED)
        if keyframes.growing:
            self._repair(place, keyframes, len(self.index) - 1)
        return place.model

    def of(self, keyframes: Keyframes) -> Self:
        """Return what is known about some of the keyframes, after the end of the stream.

        They must be `rectified` with the `readouts`.
        """
        some = copy(self)
        some._recorded, some._readouts = self.features, Readouts()
        if self.readouts:
            some._smooth = SmoothedImages()
        some._take_over(keyframes)
        some._correct_features(keyframes)
        return some

    def evidence(self, keyframes: Keyframes, pairs: list[Pair] | None = None) -> ParallaxEvidence:
        """Return the evidence of parallax among all matches, or some of them."""
        height, width = keyframes.images.shape[1:3]
        focal_px = None if keyframes.intrinsics is None else float(keyframes.intrinsics[0, 0, 0])
        pairs = self.pairs if pairs is None else pairs
        return parallax_evidence(pairs, self.features, (width, height), focal_px)

    def snapshot(self) -> dict[str, Any]:
        """Return everything as plain data."""
        return {
            "index": self.index,
            **pack_matches(self._recorded, self.pairs),
            "readouts": self._readouts.snapshot(),
            "lenses": self._lenses.snapshot(),
            "places": [place.snapshot() for place in self._places],
            "tried": [*astuple(self._attempts), self._tried_join_at],
            "twins": self.twins,
            "has_turned": self._has_turned,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Continue from a snapshot, as soon as its keyframes arrive again."""
        self._snapshot = state
        self.twins = None if state["twins"] is None else tuple(state["twins"])

    def _restore(self, state: dict[str, Any], keyframes: Keyframes) -> None:
        """Take over a snapshot, without the keyframes that were thinned out or dropped since."""
        left = np.isin(state["index"], keyframes.index)
        if not left.any():
            return
        now = np.where(left, np.cumsum(left) - 1, -1)
        self.index, self._has_turned = state["index"][left], state["has_turned"]
        self._recorded, self.pairs = renumbered(*unpack_matches(state), now.tolist(), left.sum())
        self._readouts.restore(state["readouts"])
        self._lenses.restore(state["lenses"])
        *attempts, tried = state["tried"]
        self._attempts = Attempts(*attempts)
        self._tried_join_at = max([0, *now[: tried + 1].tolist()])
        some = select(keyframes, np.isin(keyframes.index, self.index))
        if not left.all():
            self._readouts.forget(some)
        self._correct_features(some)
        places = (
            self._of_poses(
                some, now[rows], poses, lambda model, rest=rest: PlaceModel(model, *rest)
            )
            for rows, poses, *rest in state["places"]
        )
        self._places = list(filter(None, places))

    # ------------------------------------------------------------------------------------------

    def _take_over(self, keyframes: Keyframes) -> Array:
        """Renumber what is known if keyframes are missing; return the new ones."""
        number = {index: row for row, index in enumerate(keyframes.index.tolist())}
        now = [number.get(index, -1) for index in self.index.tolist()]
        new = np.flatnonzero(~np.isin(keyframes.index, self.index))
        if len(new) and new[0] <= max(now, default=-1):
            # Between earlier ones: the result must not depend on which of those arrived before.
            self.index, self._places, now = self.index[:0], [], []
            self._recorded, self.pairs, self._lenses = [], [], Lenses(self._lenses.given)
            self._smooth = SmoothedImages()
            self._readouts.clear()
            self._attempts, self._tried_join_at, self._has_turned = Attempts(), 0, False
            new = np.arange(len(keyframes.index))
        self.index = keyframes.index
        if now != list(range(len(now))):
            self._smooth = SmoothedImages()
            self._recorded, self.pairs = renumbered(self._recorded, self.pairs, now, len(number))
            self._tried_join_at = max([0, *now[: self._tried_join_at + 1]])
            self._readouts.forget(keyframes)
            self._correct_features(keyframes)
            self._places = [
                moved for place in self._places if (moved := self._moved(keyframes, place, now))
            ]
        self._recorded += [Features.none()] * (len(number) - len(self._recorded))
        return new

    def _register(self, keyframes: Keyframes, row: int) -> bool:
        """Add a keyframe to the model that it matches best; return whether there is one."""
        earlier = partners(self.pairs, row)
        if not earlier:
            return False
        pairs = pairs_around(self.pairs, row, row)
        found = [(int(np.isin(earlier, place.rows).sum()), place) for place in self._places]
        for count, place in sorted(found, key=lambda one: -one[0]):
            if not count:
                return False
            if self._register_in(place, keyframes, pairs, row):
                self._places.remove(place)
                self._places.append(place)
                self._lenses.update(place.model)
                if not self._exact and turns_away(place.model, row + 1, pairs):
                    self._repeat_turn(place, keyframes)
                    return row in self._posed()
                return True
        return False

    def _repeat_turn(self, place: PlaceModel, keyframes: Keyframes) -> None:
        """Become exact, and add the newest keyframes again, as far as they turn on the spot.

        Measured on eight look-arounds: two are split and one is 0.5 % off without repeating them.
        """
        newest = reversed(place.rows[FIRST:].tolist())
        turn = sorted(takewhile(lambda one: turns_on_the_spot(place.model, one + 1), newest))
        self._has_turned = True
        place.take_out(turn)
        if len(place.rows) <= SMALL:
            self._converge_with_new_points(place, keyframes, int(place.rows[-1]))
            self._lenses.update(place.model)
        for one in turn:
            self._register(keyframes, one)

    def _register_in(
        self, place: PlaceModel, keyframes: Keyframes, pairs: list[Pair], row: int
    ) -> bool:
        """Add a keyframe to one place; return whether that was possible."""
        count = place.model.num_reg_images() + 1
        if count >= (1 + MEANWHILE) * place.refined_at:
            self._apply_adjustment(place, keyframes, row - 1)
        closed = False
        self._follow_zoom(place, keyframes, pairs, row)
        if loop := self._loop(place, keyframes, pairs, row):
            closed = self._close(place, keyframes, loop, row)
            if not closed:
                # Matches with early images would make the trajectory jump.
                pairs = without_early_end(pairs, row)
        goes_on = row - 1 in place.rows and keyframes.shot[row - 1] == keyframes.shot[row]
        if not (goes_on or closed or self._is_found_again(place.model, keyframes, pairs, row)):
            return False
        mapper = self._located(place, keyframes, pairs, row)
        if mapper is None:
            return False
        young = self._exact and count < YOUNG
        self._extend(place, mapper, keyframes, row, adjust=not young)
        if place.turned and contradicts_turn(place.model, row + 1, self.pairs):
            # The steps begin a place of their own, which may be joined with this one.
            place.take_out([row])
            return False
        posed = self._posed()
        for other in sorted(partners(self.pairs, row)):
            if other not in posed and row - RETRIED <= other < row:
                self._register_earlier(place, keyframes, other, row)
        place.loop |= has_come_back(self.pairs, row)
        share = REFINED_SHARE if place.loop and self._exact else GROWN - 1
        count = place.model.num_reg_images()
        # After a straight way, the first turn shows that focal length and depth are wrong.
        follows = young and not place.assumed
        outdated = not follows and self._lenses.is_outdated(place.model, row, place.assumed)
        if young and self._refines and self._lenses.is_unknown(place.model, row, place.assumed):
            # The few iterations of `settle` do not follow a large change, nor an assumed value.
            outdated = outdated or lags_behind(place.model)
        if self._exact and count <= SMALL and (outdated or count >= GROWN * place.converged_at):
            self._converge_with_new_points(place, keyframes, row)
            self._repair(place, keyframes, row)
        elif young:
            place.refined_at = count
            place.settle(refine_intrinsics=self._refines)
        elif closed or outdated or count >= (1 + share) * place.refined_at:
            self._refine(place, keyframes, row, background=count > SMALL)
        self._follow_readouts(place, keyframes)
        if self._exact and count <= SMALL:
            self._extend_back(place, keyframes, row, TURNED_BACK)
        return True

    def _loop(
        self, place: PlaceModel, keyframes: Keyframes, pairs: list[Pair], row: int
    ) -> Loop | None:
        """Return the `drifted_loop` of a keyframe, also of one that continues an earlier shot."""
        xy, camera = self.features[row].xy, self._lenses.of(keyframes)[row]
        find = partial(drifted_loop, place.model, keyframes, row, pairs, xy, camera)
        if keyframes.shot[row] in keyframes.shot[place.rows]:
            return find(seed=self._seed)
        loop = find(seed=self._seed, across_shots=True)
        if loop is None or not plausible(place.model, loop):
            return None
        recent, pairs = recent_end(place.model, row), without_early_end(pairs, row)
        return loop if self._is_found_again(recent, keyframes, pairs, row) else None

    def _close(self, place: PlaceModel, keyframes: Keyframes, loop: Loop, row: int) -> bool:
        """Close a loop that drift explains and the images confirm; return True if closed."""
        if too_short(loop, row):
            return False
        possible = plausible(place.model, loop)
        if possible or self.twins is None:
            early, pairs = early_end(place.model, loop, row, self.pairs, self._overlap)
            if not self._returns_to(early, keyframes, pairs, row):
                return False
        if not possible:
            self.twins = self.twins or end_times(loop, keyframes, row)
            # A warning is issued. Drop these matches, or the final check would reject the model.
            self.pairs = [p for p in self.pairs if p.j != row or p.i + 1 not in loop.early]
            return False
        # A pending adjustment would undo the correction.
        place.adjustment = None
        close_loop(place.model, loop)
        return True

    def _is_found_again(
        self, model: pycolmap.Reconstruction, keyframes: Keyframes, pairs: list[Pair], row: int
    ) -> bool:
        """Return whether a keyframe that does not continue a model can be located in it."""
        known_shot = keyframes.shot[row] in keyframes.shot[np.array(model.reg_image_ids()) - 1]
        model = copy(model)
        if not self._returns_to(model, keyframes, pairs, row):
            return False
        return known_shot or majority(model, pairs, row) >= AFTER_GAP

    def _posed(self) -> set[int]:
        return {one for place in self._places for one in place.rows.tolist()}

    def _begin(self, keyframes: Keyframes, row: int) -> bool:
        """Begin a model of the newest keyframes without a pose; return whether it succeeds."""
        start = max(self._posed(), default=-1) + 1
        # Where no state is to be seen early, the first one need not be hurried.
        least, evidence = FIRST if self._exact else NEWEST, partial(self.evidence, keyframes)
        unposed = range(start, row + 1)
        pairs = pairs_to_begin(keyframes, self.features, self.pairs, unposed, least, evidence)
        if not pairs:
            self._attempts = Attempts()
            return False
        if not self._attempts.due():
            return False
        rows = np.arange(len(self.index))
        place = None
        recent = (rows >= max(start, row + 1 - WATCHED)) & (rows <= row)
        if not why_no_motion(select(keyframes, recent)):
            place = self._begun(keyframes, pairs, range(max(start, row + 1 - NEWEST), row + 1))
        if place is None or not self._completed(place, keyframes, row):
            self._attempts.fail()
            return False
        self._extend_back(place, keyframes, row, 0)
        views = views_from(place.model, keyframes, scale="arbitrary", normalize=True)
        place.move_to(views.T_world_camera)
        self._places.append(place)
        self._tried_join_at = 0
        return True

    def _completed(self, place: PlaceModel, keyframes: Keyframes, row: int) -> bool:
        """Add what a first model left out, and its turns; return whether its points will last."""
        lenses = deepcopy(self._lenses)
        self._lenses.update(place.model)
        first = int(place.rows[0])
        if not self._exact and set(partners(self.pairs, first)) - self._posed():
            # A turn that began before this model is a wide one.
            self._has_turned = turns_on_the_spot(place.model, first + 1)
        for one in range(row, place.rows[0] - 1, -1):
            if one not in place.rows:
                self._register_earlier(place, keyframes, one, row)
            elif self._exact and turns_on_the_spot(place.model, one + 1):
                self._follow_turn(place, keyframes, one)
        if place.turned or has_enough_points(place.model):
            return True
        self._lenses = lenses
        return False

    def _begun(self, keyframes: Keyframes, pairs: list[Pair], rows: range) -> PlaceModel | None:
        """Return a place that lacks at most one of some keyframes; None if there is none.

        Where the camera walks ahead and turns, a wrong focal length to begin with may lead to a
        wrong model that fits nearly as well, and that no later image joins. So others are tried if
        the matches contradict the model, from the second attempt on. After an earlier place, the
        other is its focal length, which is held until the model is complete.
        """
        known = keyframes.intrinsics is not None or bool(self._places or self._lenses.lens.fov_deg)
        found: list[InitialModel] = []
        guesses = FOCAL_GUESSES[: 1 if known or not self._attempts.failed else None]
        inherited = self._places and not self._lenses.of(keyframes)[rows[-1]].has_prior_focal_length
        for guess, held in product(guesses, (False, True) if inherited else (False,)):
            cameras = self._lenses.of(keyframes, guess)
            mapped = partial(self._mapped, keyframes, pairs, rows, cameras, held=held)
            place = unmixed(mapped(), partial(mapped, widest=True), pairs)
            # A change would leave the keypoints of those that were found behind.
            if place and not found:
                again = not self._places or self._readouts.is_stabilized(keyframes, rows[-1])
                self._fit_readouts(place, keyframes, again=again)
            if place and only_turns(place.model):
                self._attempts = Attempts()
                return None
            if place and place.model.num_points3D() >= INITIAL_INLIERS:
                found.append(InitialModel.of(place, pairs, known_lens=known))
                if found[-1].convincing:
                    return place
        return self._attempts.best_of(found)

    def _mapped(
        self,
        keyframes: Keyframes,
        pairs: list[Pair],
        rows: range,
        cameras: list[Any],
        **options: bool,
    ) -> PlaceModel | None:
        """Return an adjusted model of some pairs; None if it lacks several of some keyframes."""
        database = fill_database(self.features, cameras, pairs)
        place = first_model(
            database, self._angle_deg, self._seed, refine_intrinsics=self._refines, **options
        )
        if place is None or len(np.setdiff1d(rows, place.rows)) > 1:
            return None
        self._converge_beginning(place, keyframes)
        return place

    def _repair(self, place: PlaceModel, keyframes: Keyframes, row: int) -> None:
        self._follow_readouts(place, keyframes)
        lenses, mapped = self._lenses.alternatives(keyframes), partial(self._mapped, keyframes)
        # Places share their cameras.
        fisheyes = self._lenses.as_fisheyes(keyframes) if len(self._places) == 1 else []
        if repair_beginning(place, pairs_until(self.pairs, row), lenses, fisheyes, mapped):
            self._lenses.update(place.model)

    def _extend_back(self, place: PlaceModel, keyframes: Keyframes, row: int, turns: int) -> None:
        """Add the keyframes before a place, backwards, with at most so many on the spot."""
        first, taken = int(place.rows[0]), self._posed() | set(place.rows.tolist())
        for earlier in range(min(first + self._overlap, row), -1, -1):
            if earlier >= first:
                if earlier not in taken:
                    self._register_earlier(place, keyframes, earlier, row)
                continue
            turns -= place.turned and turns_on_the_spot(place.model, earlier + 2)
            if turns < 0 or earlier in taken:
                break
            if not self._register_earlier(place, keyframes, earlier, row):
                break

    def _catch_up(self, keyframes: Keyframes, row: int) -> None:
        """Do what would wait for the keyframes after the newest."""
        self._join(keyframes, row, 1)
        if keyframes.resting:
            self._refine_loop(self._places[-1], keyframes, row)
        for place in self._places:
            self._apply_adjustment(place, keyframes, row)
            if place.turned:
                self._extend_back(place, keyframes, row, row + 1)

    def _split(self, keyframes: Keyframes, row: int) -> bool:
        """Make the newest shot a place of its own if it was joined wrongly; return True if so."""
        place, rows = self._places[-1], np.arange(len(self.index))
        shot = keyframes.shot == keyframes.shot[row]
        if np.count_nonzero(shot[: row + 1]) not in EXAMINED or shot[place.rows].all():
            return False
        if (pairs := without_refuted_join(place.model, keyframes, self.pairs, shot)) is None:
            return False
        self.pairs, self._tried_join_at = pairs, row
        self._places.pop()
        for some in (~shot, shot):
            part = self._moved(keyframes, place, np.where(some, rows, -1).tolist())
            if part is not None and (some is not shot or has_enough_points(part.model)):
                part.converged_at = 0
                self._refine_observations(part, keyframes)
                self._refine(part, keyframes, row, background=len(part.rows) > SMALL)
                self._places.append(part)
        return True

    def _join(self, keyframes: Keyframes, row: int, wait: int) -> None:
        """Try to join the camera's place with another, `wait` keyframes after the last attempt."""
        if len(self._places) < 2 or row < self._tried_join_at + wait:
            return
        here, pairs = self._places[-1], pairs_until(self.pairs, row)
        for place in self._places[:-1]:
            smaller, larger = sorted((place, here), key=lambda one: len(one.rows))
            if not matches_between(larger, smaller, pairs):
                continue
            if len(here.rows) < YOUNG and agreement(posed_features(here.model), pairs).doubtful:
                # Alone, it can still be mapped again.
                return
            self._tried_join_at = row
            joined = self._joined(keyframes, larger, smaller, row)
            if joined is not None:
                self._places = [one for one in self._places if one not in (place, here)] + [joined]
                return

    def _joined(
        self, keyframes: Keyframes, larger: PlaceModel, smaller: PlaceModel, row: int
    ) -> PlaceModel | None:
        """Return one place with the keyframes of both; None if they are two."""
        shared = deepcopy(self._lenses)
        others = [one.model for one in self._places if one is not larger and one is not smaller]
        shared.share(larger.model, smaller.model, others)

        def mapper_of(place: PlaceModel, pairs: list[Pair]) -> Mapper:
            return self._mapper(place, keyframes, pairs)

        adjusted = partial(self._adjusted, keyframes, shared.of(keyframes), larger.loss_scale_px)
        pairs = pairs_until(self.pairs, row)
        found = merged(larger, smaller, keyframes, pairs, mapper_of, adjusted)
        if found is None:
            return None
        self._lenses = shared
        self.pairs = found.pairs + [pair for pair in self.pairs if pair.j > row]
        both = PlaceModel(self._model(keyframes, found.rows, found.T_camera_world), len(found.rows))
        # A distortion that is not estimated any more would stay, even if it is wrong.
        judge = smaller if smaller.bent and not larger.bent else larger
        both.bent, both.judged_at = judge.bent, judge.judged_at
        both.centered_at, both.off_center_px = larger.centered_at, larger.off_center_px
        both.turned = larger.turned or smaller.turned
        self._with_turns(both, keyframes)
        both.loss_scale_px = larger.loss_scale_px
        self._refine_joined(both, keyframes, row, smaller.rows)
        return both
