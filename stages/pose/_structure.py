"""Structure from motion with COLMAP on the features of any front end.

The incremental mapper builds the model, and a final adjustment refines it (`_mapping/`). One
camera is assumed per shot, with estimated focal length and radial distortion, unless the source
gives intrinsics: they are the initial values, and are kept unless the images contradict them.
A camera that does not turn needs its field of view, see `_mapping/focal_length.py`.

If the first attempt leaves out more than a twentieth of the keyframes of its shots, others follow:
a separate focal length for every keyframe (for a lens that zoomed), then all pairs with twice the
features. The best attempt is used, the first on a tie.

COLMAP follows neither a fast zoom nor a wide turn on the spot, and has no model of a rolling
shutter or a stabilizer. Where a video gives an incomplete or doubtful model, its keyframes are
therefore added one by one as in a growing place: see `_calibration/zoom.py`, `_growing/turns.py`
and `_growing/readouts.py`.

A camera that is static, or only rotates or zooms, is detected before mapping, since COLMAP would
register it: see `_geometry/static_camera.py` and `_matching/parallax.py`.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from functools import partial
from itertools import chain, islice
from typing import ClassVar, TypeVar

import numpy as np

from pipeline.contract import Array, Context, Keyframes, Loss, Views
from pipeline.contract.places import context_of_place
from pipeline.errors import PartNotMade, later
from stages.pose._attempts import Attempt, MatchedKeyframes, Reconstruction
from stages.pose._calibration.lenses import has_zoomed
from stages.pose._calibration.slow_zoom import with_own_focal_lengths, zooms_slowly
from stages.pose._calibration.zoom import end_of_zoom, may_zoom
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._growing.readouts import Readouts, with_pixels_of
from stages.pose._mapping.adjustment import adjust
from stages.pose._mapping.agreement import NEAR, Agreement, agreement, posed_features
from stages.pose._mapping.cameras import (
    FOCAL_GUESS,
    FOCAL_GUESSES,
    cameras_for,
    with_usable_intrinsics,
)
from stages.pose._mapping.fisheye import has_barrel_distortion, replaces_ordinary
from stages.pose._mapping.focal_length import (
    is_far_too_long,
)
from stages.pose._mapping.mapper import fill_database, map_globally, map_incrementally
from stages.pose._mapping.options import MappingOptions
from stages.pose._mapping.planar_ambiguity import better_plane
from stages.pose._mapping.robust_loss import loss_scale_px
from stages.pose._matching.adaptive_features import FILE_FEATURES
from stages.pose._matching.failure_reasons import (
    listed,
    why_no_model,
    why_no_motion,
    why_nothing_to_map,
)
from stages.pose._matching.front_end import FrontEnd
from stages.pose._matching.pairs import choose_pairs, verify
from stages.pose._matching.parallax import ParallaxEvidence, parallax_evidence
from stages.pose._matching.patch_alignment import compile_kernels
from stages.pose._matching.selection import select
from stages.pose._places.joining import PosedKeyframes, joined_model, pairs_to_join
from stages.pose._places.open_loops import close_open_loops
from stages.pose._places.same_place import keep_one_place
from stages.pose._places.splitting import join_places, reconstruct_places
from stages.pose._reporting import ReportingStage

pycolmap = later("pycolmap")

__all__ = ["StructureFromMotion"]

BETTER = 1.1
"""Factor by which a later attempt must pose more keyframes to replace an earlier one."""
CORRECTED_SHARE = 0.8
"""Share of the keyframes of an incomplete model that one with corrected readouts must have to
replace it. Where a turn splits both, COLMAP's goes a few keyframes farther."""
LEFT_SHARE = 0.5
"""Share of the points of the first model that another one must have to replace it."""
FEW = 12
"""Up to this many keyframes, all pairs are tried in the first attempt."""


C = TypeVar("C", bound=MappingOptions)


class StructureFromMotion(ReportingStage[C]):
    """Structure from motion with COLMAP; a model defines its front end and number of features."""

    version = 27
    otherwise: ClassVar[str] = ""
    """Advice appended to the error where too little was found or matched; begins with a comma."""
    tracks: ClassVar[bool] = False
    """Whether a video that is mapped in order is matched again, with fast SIFT and KLT."""

    @classmethod
    def compile_kernels(cls) -> None:
        """Compile the kernels that align patches."""
        compile_kernels()

    def open(self, context: Context) -> None:
        """Load the kernels as well, while the first keyframes are still on their way."""
        super().open(context)
        self.compile_kernels()

    def most(self, keyframes: int) -> int:
        """Return the number of features per keyframe in the first attempt."""
        raise NotImplementedError

    @property
    def front_end(self) -> FrontEnd:
        """Front end that extracts and matches features; available once the stage is open."""
        raise NotImplementedError

    def process(self, keyframes: Keyframes) -> Views | tuple[Views, ...]:
        """Estimate the poses of the keyframes, place by place.

        Raises:
            PartNotMade: There is no place; the message gives the reason, with figures.
        """
        context = self.context
        keyframes = with_usable_intrinsics(keyframes)
        named = np.zeros(len(keyframes.index), np.bool_)

        def reconstruct(some: Keyframes, number: int) -> Reconstruction:
            self.context = context_of_place(context, number, {})
            return self._reconstruct(some)

        def lost(rows: Array, why: str) -> None:
            named[rows] = True
            where = f"{'in' if keyframes.names else 'at'} {', '.join(listed(keyframes, rows))}"
            context.report(Loss(what=f"the place {where}", why=why))

        try:
            found = reconstruct_places(keyframes, reconstruct, lost)
            self.context = context
            links = self._links(keyframes, found)
            found = join_places(found, links, partial(self._joined, keyframes))
            places: list[Views] = []
            for number, place in enumerate(sorted(found, key=lambda place: -len(place.index))):
                self.context = context_of_place(context, number, {})
                places.append(self._views(place))
        finally:
            self.context = context
        posed = np.isin(keyframes.index, np.concatenate([views.index for views in places]))
        self.measure("registered_share", float(posed.mean()))
        self._name_left_out(keyframes, posed, named)
        return tuple(places) if len(places) > 1 else places[0]

    def _links(self, keyframes: Keyframes, places: list[Reconstruction]) -> Array:
        """Return the source indices of all pairs of keyframes known to match, int64 [M, 2]."""
        return np.concatenate([place.pairs for place in places])

    def _joined(
        self, keyframes: Keyframes, one: Reconstruction, other: Reconstruction
    ) -> Reconstruction | None:
        """Return one reconstruction of two that show the same place; None if they do not."""
        some = select(keyframes, np.isin(keyframes.index, [*one.index, *other.index]))
        for place in (one, other):
            if place.grown and place.grown.readouts:
                some = with_pixels_of(some, place.keyframes)
        posed = PosedKeyframes.of(some, [(p.keyframes, p.model) for p in (one, other)])
        features = self.front_end.describe(some, 2 * self.most(len(some.index)), lambda _: None)
        wanted = pairs_to_join(features, posed.second, overlap=self.config.overlap)
        features, matches = self.front_end.match(some, features, wanted)
        pairs = verify(matches, features, tick=lambda: None)
        refines, seed = self._refines_intrinsics(some), self.context.seed
        model = joined_model(posed, some, features, pairs, refine_intrinsics=refines, seed=seed)
        if model is None:
            return None
        # With all matches: of some wrong joins, only those that contradict them give a sign.
        verdict = agreement(posed_features(model), pairs)
        if verdict.doubtful and not (one.verdict.doubtful or other.verdict.doubtful):
            return None
        matched = MatchedKeyframes(features=features, pairs=pairs, evidence=one.matched.evidence)
        grown = one.grown or other.grown
        return Reconstruction(
            keyframes=some, matched=matched, model=model, verdict=verdict, grown=grown
        )

    def _reconstruct(self, keyframes: Keyframes) -> Reconstruction:
        """Estimate the poses of the largest place.

        Raises:
            PartNotMade: No model; the message gives the reason, with figures.
        """
        if reason := self._why_no_motion(keyframes):
            raise PartNotMade(reason)
        best: Attempt | None = None
        masked = keyframes.masks is not None and not np.array_equal(
            keyframes.masks, keyframes.invalid
        )
        for attempt in self.strategies(keyframes, masked=masked):
            if best is None:
                best = self._completed(attempt, keyframes)
            elif attempt.views >= BETTER * best.views:
                best = attempt
            # Further strategies lack that correction.
            if (
                best.corrected
                or attempt.matched.evidence.no_parallax
                or best.is_complete(keyframes)
            ):
                break
        assert best is not None
        matched = best.matched
        if reason := why_no_model(
            keyframes, matched.features, matched.pairs, matched.evidence, best.views
        ):
            raise PartNotMade(reason if matched.evidence.no_parallax else reason + self.otherwise)
        held = set(best.models[0].reg_image_ids())
        place = self._judged(best, best.rectified(keyframes))
        if not place.model.num_points3D():
            raise PartNotMade(
                f"no poses of the {len(keyframes.index)} keyframes agree with their images: mask "
                "what moves with segment.model, or film more of the static scene"
            )
        apart = frozenset(i - 1 for i in held.difference(place.model.reg_image_ids()))
        return replace(place, unmasked=masked and not best.masked, apart=apart)

    def _why_no_motion(self, keyframes: Keyframes) -> str:
        """Return why the camera cannot have moved; empty if it may have."""
        return why_no_motion(keyframes)

    def _judged(self, attempt: Attempt, keyframes: Keyframes) -> Reconstruction:
        """Adjust a model and compare it with the images; if they disagree, try alternatives.

        Returns:
            The first model that agrees, else that of the given attempt. Where the path jumped at a
            loop, that is closed.
        """
        refines = self._refines_intrinsics(keyframes)
        model, verdict = self._adjusted(attempt, keyframes, refines=refines)
        if verdict.doubtful and self.config.fisheye is None and has_barrel_distortion(model):
            attempt, model, verdict = self._as_fisheye(attempt, keyframes, model, verdict)
        if verdict.doubtful:
            attempt, keyframes, model, verdict = self._in_order(attempt, keyframes, model, verdict)
        place = partial(
            Reconstruction, keyframes=keyframes, matched=attempt.matched, grown=attempt.grown
        )
        count, jumped = model.num_points3D(), verdict.jumps
        failed = verdict.doubtful or not count
        # A fast zoom is mapped more exactly in order than it is repaired afterwards.
        zoomed = self._map_zoom(attempt, keyframes) if failed else None
        if may_zoom(keyframes) and not (zoomed or jumped) and zooms_slowly(model):
            own = replace(attempt, models=[with_own_focal_lengths(model)])
            second = self._adjusted(own, keyframes, refines=True)
            if second[1].resolves(verdict) and not is_far_too_long(second[0]):
                return place(model=second[0], verdict=second[1])
        if failed:
            first = [(zoomed, keyframes, refines)] if zoomed else []
            for other, known, refined in chain(
                first, self._other_ways(attempt, keyframes, verdict)
            ):
                if other.rivals(attempt):
                    second = self._adjusted(other, known, refines=refined)
                    # Nothing is left to contradict a model whose points were all rejected.
                    least = max(LEFT_SHARE * count, 1)
                    if second[1].resolves(verdict) and second[0].num_points3D() >= least:
                        (model, verdict), keyframes, refines = second, known, refined
                        break
        if not jumped or verdict.jumps:
            return place(model=model, verdict=verdict)
        # This model was made without distant matches, some of which may close a loop.
        matched = attempt.matched
        closed, twins = close_open_loops(
            model,
            keyframes,
            matched.features,
            matched.pairs,
            overlap=self.config.overlap,
            seed=self.context.seed,
        )
        if closed is not model:
            model, verdict = self._adjusted(
                replace(attempt, models=[closed]), keyframes, refines=refines
            )
        return place(model=model, verdict=verdict, twins=twins)

    def _in_order(
        self,
        attempt: Attempt,
        keyframes: Keyframes,
        model: pycolmap.Reconstruction,
        verdict: Agreement,
    ) -> tuple[Attempt, Keyframes, pycolmap.Reconstruction, Agreement]:
        """Map in order; return that if it fits clearly better, else what was given."""
        refines = self._refines_intrinsics(keyframes)
        # These tests take a hundredth of the time of mapping.
        helps = self._may_map_in_order(attempt, keyframes) and (
            attempt.enters_turn() or self._new_readouts().show_in(model, keyframes, focal=refines)
        )
        other = attempt.ordered or (self._map_in_order(attempt, keyframes) if helps else None)
        if other and other.rivals(attempt):
            shown = other.rectified(keyframes)
            second, judged = self._adjusted(other, shown, refines=refines)
            if judged.resolves(verdict) or judged.straightens(verdict):
                return other, shown, second, judged
        return attempt, keyframes, model, verdict

    def _as_fisheye(
        self,
        attempt: Attempt,
        keyframes: Keyframes,
        model: pycolmap.Reconstruction,
        verdict: Agreement,
    ) -> tuple[Attempt, pycolmap.Reconstruction, Agreement]:
        """Map with a fisheye; return that if it fits clearly better, else what was given."""
        angle = self.config.init_angle_deg
        other = self._map(keyframes, attempt.matched, angle_deg=angle, inliers=60, fisheye=True)
        if other.rivals(attempt):
            second, judged = self._adjusted(other, keyframes, refines=True)
            if judged.straightens(verdict) and replaces_ordinary(second, model):
                return other, second, judged
        return attempt, model, verdict

    def _adjusted(
        self, attempt: Attempt, keyframes: Keyframes, *, refines: bool
    ) -> tuple[pycolmap.Reconstruction, Agreement]:
        """Run the final adjustment of the largest model, and compare it with the images."""
        mapped = max(attempt.models[0].num_points3D(), 1)
        aligned = partial(adjust, keyframes=keyframes, radius_px=attempt.matched.radius_px)
        adjusted = partial(aligned, refine_intrinsics=refines, keep_narrow=attempt.turned)
        model, seed = adjusted(attempt.models[0]), self.context.seed
        other = better_plane(model, loss_scale_px(model), refine_intrinsics=refines, seed=seed)
        model = model if other is None else adjusted(other)
        kept_share = model.num_points3D() / mapped
        model = keep_one_place(model, keyframes)
        verdict = agreement(posed_features(model), attempt.matched.pairs)
        verdict = replace(verdict, kept_share=kept_share)
        if refines:
            return model, verdict
        # Keeps the given intrinsics as well, unless the images contradict them.
        refined = aligned(pycolmap.Reconstruction(model), refine_intrinsics=True)
        return model, verdict.with_refined(posed_features(refined))

    def _other_ways(
        self, attempt: Attempt, keyframes: Keyframes, verdict: Agreement
    ) -> Iterator[tuple[Attempt, Keyframes, bool]]:
        """Map again without possible causes of a wrong first model.

        Yields:
            The attempt, the keyframes that it used, and whether it refines intrinsics.
        """
        matched, refines = attempt.matched, self._refines_intrinsics(keyframes)
        if verdict.jumps:
            # Places that look alike are far apart in time; neighbors suffice to connect the path.
            near = [pair for pair in matched.pairs if pair.j - pair.i <= NEAR]
            matched = replace(matched, pairs=near)
            # Neighbors have less parallax.
            yield self._map_again(keyframes, matched, refines=refines, parallax=0.5)
        elif refines:
            if keyframes.intrinsics is not None:
                yield self._map_again(keyframes, matched, refines=False, parallax=2)
            unknown = replace(keyframes, intrinsics=None)
            yield self._map_again(unknown, matched, refines=True, parallax=2)
        else:
            return
        known = dict(attempt.models[0].cameras)
        guessed = cameras_for(keyframes, lens=self.config.lens)
        cameras = [known.get(camera.camera_id, camera) for camera in guessed]
        models = map_globally(
            matched.features,
            cameras,
            matched.pairs,
            seed=self.context.seed,
            refine_intrinsics=refines,
            keep_prior=keyframes.intrinsics is None,
        )
        yield Attempt(matched=matched, models=models), keyframes, refines

    def _map_zoom(self, attempt: Attempt, keyframes: Keyframes) -> Attempt | None:
        """Map the keyframes of a video in order, with their zooms; None if they show none."""
        if not may_zoom(keyframes) or has_zoomed(attempt.models[0]):
            return None
        features, pairs = attempt.matched.features, attempt.matched.pairs
        size = keyframes.images.shape[2], keyframes.images.shape[1]
        evidence = partial(parallax_evidence, features=features, size=size, focal_px=None)
        if not end_of_zoom(pairs, features, evidence):
            return None
        models = self._growing_models(self.front_end, self.most(len(keyframes.index)))
        models.add(keyframes, (features, pairs), self._counter(0, 1, len(keyframes.index)))
        if not (models.all and has_zoomed(models.all[0])):
            return None
        return replace(attempt, models=models.all, turned=models.turned)

    def _may_map_in_order(self, attempt: Attempt, keyframes: Keyframes) -> bool:
        """Return whether an attempt is of a video, and was not made in order already."""
        return not (self.grows or keyframes.names or attempt.grown)

    def _map_in_order(self, attempt: Attempt, keyframes: Keyframes) -> Attempt:
        """Map a video as a growing place; without a turn on the spot or readouts, to no model."""
        matched, tracked = attempt.matched, self.tracks
        front_end = None if tracked else self.front_end
        models = self._growing_models(
            front_end, FILE_FEATURES, adaptive=tracked, readouts=self._new_readouts()
        )
        known = None if tracked else (matched.features, matched.pairs)
        models.add(keyframes, known, self._counter(0, 1, len(keyframes.index)))
        if not (models.turned or models.readouts):
            return Attempt(matched=matched, models=[])
        matched = MatchedKeyframes.of(models, keyframes, matched.evidence)
        return replace(
            attempt, matched=matched, models=models.all, turned=models.turned, grown=models
        )

    def _completed(self, attempt: Attempt, keyframes: Keyframes) -> Attempt:
        """Return a larger or corrected attempt if one ends in a turn on the spot; else the same."""
        if attempt.is_complete(keyframes) or not self._may_map_in_order(attempt, keyframes):
            return attempt
        if not attempt.enters_turn():
            return attempt
        other = self._map_in_order(attempt, keyframes)
        least = CORRECTED_SHARE * attempt.views if other.corrected else attempt.views + 1
        return other if other.views >= least else replace(attempt, ordered=other)

    def _growing_models(
        self,
        front_end: FrontEnd | None,
        features: int,
        *,
        adaptive: bool = False,
        exact: bool = True,
        readouts: Readouts | None = None,
    ) -> GrowingModels:
        """Return empty models with the options of this stage."""
        return GrowingModels(
            front_end=front_end,
            features=features,
            adaptive=adaptive,
            overlap=self.config.overlap,
            angle_deg=self.config.init_angle_deg,
            refine_intrinsics=self.config.refine_intrinsics,
            exact=exact,
            seed=self.context.seed,
            lens=self.config.lens,
            readouts=readouts,
        )

    def _new_readouts(self) -> Readouts:
        config = self.config
        return Readouts(rolling_shutter=config.rolling_shutter, stabilizer=config.stabilizer)

    def _map_again(
        self, keyframes: Keyframes, matched: MatchedKeyframes, *, refines: bool, parallax: float
    ) -> tuple[Attempt, Keyframes, bool]:
        """Map from another initial pair, with its minimum angle scaled by `parallax`."""
        angle = min(parallax * self.config.init_angle_deg, 45)
        attempt = self._map(keyframes, matched, angle_deg=angle, inliers=30, refines=refines)
        return attempt, keyframes, refines

    def _refines_intrinsics(self, keyframes: Keyframes) -> bool:
        """Return whether intrinsics are refined, as estimated ones always are."""
        return self.config.refine_intrinsics or keyframes.intrinsics is None

    def strategies(self, keyframes: Keyframes, *, masked: bool) -> Iterator[Attempt]:
        """Map with one strategy after another; with `masked`, first without moving objects."""
        return islice(self._mappings(keyframes, masked=masked), self.config.attempts + masked)

    def _mappings(self, keyframes: Keyframes, *, masked: bool) -> Iterator[Attempt]:
        few, most = len(keyframes.index) <= FEW, self.most(len(keyframes.index))
        angle = self.config.init_angle_deg
        if masked:
            matched = self._match_keyframes(keyframes, most, exhaustive=few)
            yield replace(self._map_first(keyframes, matched), masked=True)
            # Masks of moving objects must not remove features that the poses need.
            keyframes = replace(keyframes, masks=keyframes.invalid)
        matched = self._match_keyframes(keyframes, most, exhaustive=few)
        yield self._map_first(keyframes, matched)
        if keyframes.intrinsics is None:
            yield self._map(keyframes, matched, angle_deg=angle / 2, inliers=30, each=True)
        matched = self._match_keyframes(keyframes, 2 * most, exhaustive=True)
        yield self._map(keyframes, matched, angle_deg=angle / 2, inliers=30)

    def _map_first(self, keyframes: Keyframes, matched: MatchedKeyframes) -> Attempt:
        """Map; few keyframes also from other focal lengths, until all have a pose."""
        best = Attempt(matched=matched, models=[])
        few = len(keyframes.index) <= FEW and keyframes.intrinsics is None
        few &= self.config.fov_deg is None
        angle = self.config.init_angle_deg
        for guess in FOCAL_GUESSES if few else (FOCAL_GUESS,):
            attempt = self._map(keyframes, matched, angle_deg=angle, inliers=60, guess=guess)
            if attempt.views >= BETTER * best.views:
                best = attempt
            if matched.evidence.no_parallax or best.is_complete(keyframes):
                break
        return best

    def _match_keyframes(
        self, keyframes: Keyframes, most: int, *, exhaustive: bool
    ) -> MatchedKeyframes:
        """Extract features, match them and compute the parallax evidence."""
        front_end, count = self.front_end, len(keyframes.index)
        features = front_end.describe(keyframes, most, lambda i: self.progress(i, 4 * count))
        if front_end.detects and why_nothing_to_map(keyframes, features):
            return MatchedKeyframes(features=features, pairs=[], evidence=ParallaxEvidence())
        wanted = choose_pairs(
            features,
            keyframes.shot,
            overlap=self.config.overlap,
            exhaustive=exhaustive,
            sure=front_end.sure,
        )
        tick = self._counter(count, 2 * count / max(1, len(wanted)), 4 * count)
        features, matched = front_end.match(keyframes, features, wanted)
        pairs = verify(matched, features, tick=tick)
        height, width = keyframes.images.shape[1:3]
        focal_px = None if keyframes.intrinsics is None else float(keyframes.intrinsics[0, 0, 0])
        evidence = parallax_evidence(pairs, features, (width, height), focal_px)
        return MatchedKeyframes(features=features, pairs=pairs, evidence=evidence)

    def _map(
        self,
        keyframes: Keyframes,
        matched: MatchedKeyframes,
        *,
        angle_deg: float,
        inliers: int,
        each: bool = False,
        fisheye: bool = False,
        refines: bool | None = None,
        guess: float = FOCAL_GUESS,
    ) -> Attempt:
        """Build models from the matches; with `each`, every keyframe has its own focal length."""
        if refines is None:
            refines = self._refines_intrinsics(keyframes)
        if not matched.pairs or matched.evidence.no_parallax:
            return Attempt(matched=matched, models=[])
        count = len(keyframes.index)
        lens = replace(self.config.lens, fisheye=fisheye or self.config.fisheye)
        lens = replace(lens, fov_deg=None) if each else lens
        cameras = cameras_for(keyframes, each=each, guess=guess, lens=lens)
        models = map_incrementally(
            fill_database(matched.features, cameras, matched.pairs),
            seed=self.context.seed,
            refine_intrinsics=refines,
            init_min_tri_angle_deg=angle_deg,
            init_min_num_inliers=inliers,
            registered=self._counter(3 * count, 1, 4 * count),
            # Intrinsics of the source are compared with refined ones in the final adjustment.
            keep_prior=keyframes.intrinsics is None,
        )
        return Attempt(matched=matched, models=models)

    def _counter(self, start: float, step: float, total: float) -> Callable[[], None]:
        done = start

        def tick() -> None:
            nonlocal done
            done += step
            self.progress(min(done, total), total)

        return tick
