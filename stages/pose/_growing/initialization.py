"""When a new place is attempted, from which keyframes, and whether its first model is good enough.

Only the newest keyframes are used: those before may be many and useless, as after a look around on
the spot. COLMAP returns a model for nearly any of them. A wrong one has small errors as well, since
it only keeps the matches that fit; so the test is how many it keeps.
"""

from __future__ import annotations

from collections.abc import Callable, Iterable
from copy import copy
from dataclasses import dataclass, replace
from functools import partial
from itertools import islice
from typing import Self

import numpy as np

from pipeline.contract import Keyframes
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._calibration.lenses import has_zoomed
from stages.pose._calibration.zoom import end_of_zoom
from stages.pose._growing.place_model import ENOUGH, PlaceModel
from stages.pose._mapping.agreement import Agreement, PosedFeatures, agreement, posed_features
from stages.pose._mapping.baselines import turns_on_the_spot
from stages.pose._mapping.fisheye import has_barrel_distortion, is_fisheye, replaces_ordinary
from stages.pose._mapping.focal_length import LIKELY_FOCAL, focal_share, has_diverged
from stages.pose._mapping.mapper import FOCAL_RATIOS, MIN_ANGLE_DEG, map_beginning
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair
from stages.pose._matching.parallax import ParallaxEvidence, has_parallax

pycolmap = later("pycolmap")

__all__ = [
    "FIRST",
    "INITIAL_INLIERS",
    "NEWEST",
    "Attempts",
    "InitialModel",
    "first_model",
    "has_enough_points",
    "only_turns",
    "pairs_to_begin",
    "repair_beginning",
    "unmixed",
]

FIRST, NEWEST = 5, 6
"""Numbers of keyframes without a pose from which a model is attempted, and that later attempts use.
Measured on 18 rendered films: with 6 keyframes, the focal length is 2 % off either way, and the
sixth takes 0.2 s instead of 0.7 s; the best model of 5 is wrong in one film."""
TURNING = 0.15
"""Image motion without parallax, as a share of the longer side, from which the camera turns."""
INITIAL_INLIERS = 60
"""Minimum number of matches of its initial pair, and of its points."""
LEAST_ANGLE_DEG = 2.0
"""Triangulation angle that so many points must have if the camera turns on the spot."""
ENOUGH_EXPLAINED = 0.5
"""Share of the matches that it is to explain."""
NEARLY_ALL = 0.8
"""Such a share from which the first focal length has not misled a model with a likely lens.
Measured on 30 doubtful ones: no other helped, and the attempts stopped the place for 5 to 14 s."""
AS_MANY = 0.1
"""Difference of such shares up to which the model with the smaller errors is the better one."""
PATIENCE = 4
"""Number of failed attempts from which a smaller share will do, as where most of the scene is too
distant for points. Further attempts are less frequent."""
LONGEST_WAIT = 8
"""Largest number of keyframes between two attempts."""
MOST_REMAPPED = 40
"""Total number of images of all attempts to map a place again, each of which takes 0.1 s."""


@dataclass(frozen=True, kw_only=True, slots=True)
class InitialModel:
    """A first model, and how well it fits."""

    place: PlaceModel
    explained: float
    """Share of the matches that became points."""
    error_px: float
    """Median residual; infinite if there are too few to tell."""
    possible: bool
    """Whether the mapper accepts its lens; otherwise it would never grow. Measured with a zoom
    among its images: 26 times the true focal length."""
    convincing: bool
    """Whether it needs no comparison with others."""

    @classmethod
    def of(cls, place: PlaceModel, pairs: list[Pair], *, known_lens: bool) -> Self:
        """Compare a model with the matches that it was made from."""
        posed = posed_features(place.model)
        verdict, explained = agreement(posed, pairs), _explained_share(posed, pairs)
        possible = FOCAL_RATIOS[0] <= verdict.focal_px / verdict.side_px <= FOCAL_RATIOS[1]
        usual = possible and (known_lens or verdict.usual_lens)
        return cls(
            place=place,
            explained=explained,
            error_px=verdict.error_px or np.inf,
            possible=possible,
            convincing=usual and explained >= ENOUGH_EXPLAINED and not verdict.doubtful,
        )


@dataclass(slots=True)
class Attempts:
    """Failed attempts at a place, since the keyframes last showed no parallax."""

    failed: int = 0
    skipped: int = 0
    """Number of keyframes since the last one."""

    def due(self) -> bool:
        """Count a keyframe; return whether to attempt a model with it."""
        self.skipped += 1
        return self.skipped >= min(self.failed - PATIENCE, LONGEST_WAIT)

    def fail(self) -> None:
        """Count a failed attempt."""
        self.failed, self.skipped = self.failed + 1, 0

    def best_of(self, candidates: list[InitialModel]) -> PlaceModel | None:
        """Return the best of some models that do not convince; None to wait for more keyframes."""
        candidates = [one for one in candidates if one.possible]
        if not self.failed or not candidates:
            return None
        most = max(one.explained for one in candidates)
        if most < ENOUGH_EXPLAINED and self.failed < PATIENCE:
            return None
        alike = [one for one in candidates if one.explained >= most - AS_MANY]
        return min(alike, key=lambda one: (one.error_px, -one.explained)).place


def first_model(
    database: pycolmap.Database,
    angle_deg: float,
    seed: int,
    *,
    refine_intrinsics: bool,
    widest: bool = False,
    held: bool = False,
) -> PlaceModel | None:
    """Return a model whose initial pair has at least this angle if possible, or None.

    An unknown focal length is estimated from the initial pair. That fails on a straight way, and
    the one of the database is then the start. Where it diverges, it keeps that value if it is
    likely: with one that is far too long, a pan looks like a walk along a wall. If `held`, it keeps
    that value anyway. For `widest` see `initial_pairs`.
    """
    camera = database.read_all_cameras()[-1]
    start = camera.mean_focal_length() / max(camera.width, camera.height)
    mapped = partial(
        map_beginning,
        database,
        seed=seed,
        inliers=INITIAL_INLIERS,
        angle_deg=angle_deg,
        widest=widest,
    )
    if not (held or camera.has_prior_focal_length or is_fisheye(camera)):
        model = mapped(refine_intrinsics=refine_intrinsics, from_guess=False)
        if model is not None:
            likely = LIKELY_FOCAL[0] <= focal_share(model) <= LIKELY_FOCAL[1]
            if likely and model.num_reg_images() >= FIRST - 1:
                return PlaceModel(model, model.num_reg_images())
    mapped = partial(mapped, from_guess=True)
    refine_intrinsics &= not held
    model = mapped(refine_intrinsics=refine_intrinsics)
    if model is not None and refine_intrinsics and has_diverged(start, model):
        model = mapped(refine_intrinsics=False) if start <= LIKELY_FOCAL[1] else None
    return None if model is None else PlaceModel(model, model.num_reg_images())


def unmixed(
    place: PlaceModel | None, another: Callable[[], PlaceModel | None], pairs: list[Pair]
) -> PlaceModel | None:
    """Return a first model, or `another` one if only that agrees with the matches.

    Two views of a distant wall have a second, wrong relative pose, which later images inherit.
    Measured on a walk ahead: with 3 of 10 initial pairs, and the path was then up to 3 m off.
    """
    if place is None or not agreement(posed_features(place.model), pairs).mixed:
        return place
    other = another()
    sound = other is not None and InitialModel.of(other, pairs, known_lens=False).convincing
    return other if sound else place


def repair_beginning(
    place: PlaceModel,
    pairs: list[Pair],
    lenses: Iterable[list[pycolmap.Camera]],
    fisheyes: list[pycolmap.Camera],
    mapped: Callable[[list[Pair], range, list[pycolmap.Camera]], PlaceModel | None],
) -> bool:
    """Map a young place again if it disagrees with its images; return whether that has helped.

    Poses from a wrong first focal length stay wrong when later images correct it, and are too few
    for the checks of a long way. Measured in 1 of 68 starts: three steps 3.5 times too long.

    Args:
        place: It is modified, and stays in its world.
        pairs: Verified matches.
        lenses: For each attempt, the cameras to begin with.
        fisheyes: Cameras that are tried before them if it is bent, also after what seemed to be a
            zoom; may be empty.
        mapped: Returns an adjusted model of some pairs and keyframes, with such cameras.
    """
    rows, model = place.rows, place.model
    attempts = 0 if has_zoomed(model) else (MOST_REMAPPED - place.remapped) // len(rows)
    zoomed = len(rows) < ENOUGH and has_zoomed(model)
    if len(rows) > MOST_REMAPPED or not (zoomed or has_barrel_distortion(model)):
        fisheyes = []
    if not (attempts or fisheyes):
        return False
    posed = posed_features(model)
    first = agreement(posed, pairs)
    if not first.doubtful:
        return False
    own = [pair for pair in pairs if pair.i in rows and pair.j in rows]
    likely = LIKELY_FOCAL[0] <= focal_share(model) <= LIKELY_FOCAL[1]
    if likely and not first.jumps and _explained_share(posed, own) >= NEARLY_ALL:
        # The images are at fault, or the poses; other lenses to begin with lead to the same.
        attempts = min(attempts, 0 if place.remapped else 1)

    def replaced(
        cameras: list[pycolmap.Camera], is_better: Callable[[PlaceModel, Agreement], bool]
    ) -> bool:
        other = mapped(own, range(rows[0], rows[-1] + 1), cameras)
        if other is None or not np.array_equal(other.rows, rows):
            return False
        if not is_better(other, agreement(posed_features(other.model), pairs)):
            return False
        other.move_to(invert(place.T_camera_world))
        vars(place).update(vars(other), remapped=place.remapped)
        return True

    def straightens(other: PlaceModel, second: Agreement) -> bool:
        return second.straightens(first) and replaces_ordinary(other.model, model)

    def resolves(_: PlaceModel, second: Agreement) -> bool:
        # A model that is no longer bent is better, even if something that moves remains.
        return (replace(second, held_out_off=0) if first.bent else second).resolves(first)

    if fisheyes and first.bent and replaced(fisheyes, straightens):
        return True
    for cameras in islice(lenses, attempts):
        place.remapped += len(rows)
        if replaced(cameras, resolves):
            return True
    return False


def pairs_to_begin(
    keyframes: Keyframes,
    features: list[Features],
    pairs: list[Pair],
    rows: range,
    least: int,
    evidence: Callable[[list[Pair]], ParallaxEvidence],
) -> list[Pair]:
    """Return the pairs to begin a model with; none if they are not worth an attempt.

    They are not while the camera still turns on the spot: attempts then take long, and fail. Those
    before the end of a zoom are left out, since the first model has a single focal length.

    Args:
        keyframes: All keyframes.
        features: Their features.
        pairs: Their verified matches.
        rows: The newest keyframes, which have no pose.
        least: Number of them that are needed.
        evidence: Tests some pairs for parallax.
    """
    if len(rows) < least:
        return []
    row = rows[-1]
    chosen = _initial_pairs(pairs, rows[0], row)
    newest = evidence([pair for pair in chosen if (pair.i, pair.j) == (row - 2, row)])
    turns = newest.no_parallax and newest.moved_px > TURNING * max(keyframes.images.shape[1:3])
    if turns or not has_parallax(chosen, evidence):
        return []
    first = min(pair.i for pair in chosen)
    between = [pair for pair in pairs if first <= pair.i and pair.j <= row]
    if keyframes.intrinsics is None and (start := end_of_zoom(between, features, evidence)):
        chosen = [pair for pair in chosen if pair.i >= start]
        return chosen if row + 1 - start >= least and has_parallax(chosen, evidence) else []
    return chosen


def only_turns(model: pycolmap.Reconstruction) -> bool:
    """Return whether an adjusted model is a turn on the spot, with too few well measured points.

    The mapper's own test is before the adjustment, when a turn may still look like a translation.
    """
    turns = turns_on_the_spot(model, max(model.reg_image_ids()))
    return turns and not has_enough_points(model, LEAST_ANGLE_DEG)


def has_enough_points(model: pycolmap.Reconstruction, angle_deg: float = MIN_ANGLE_DEG) -> bool:
    """Return whether a first model has enough points with this triangulation angle.

    The next keyframe removes the others. Measured on a hand-held pan: 7 of 152 were left.
    """
    wide = copy(model)
    pycolmap.ObservationManager(wide).filter_all_points3D(np.inf, angle_deg)
    return wide.num_points3D() >= INITIAL_INLIERS


def _initial_pairs(pairs: list[Pair], start: int, row: int) -> list[Pair]:
    """Return the pairs to begin a model with, among the keyframes from `start` to `row`.

    They are those of the newest keyframes, and of earlier ones that share much with the last: where
    the camera is slow, only these are far enough from it.
    """
    rows = {pair.i for pair in pairs if pair.j == row and len(pair.inliers) >= INITIAL_INLIERS}
    rows.update(range(row + 1 - NEWEST, row + 1))
    return [pair for pair in pairs if pair.i >= start and pair.i in rows and pair.j in rows]


def _explained_share(posed: PosedFeatures, pairs: list[Pair]) -> float:
    """Return the share of the matches whose two features observe the same point of a model.

    Neighbors do not count: much of what only they match is seen at too small an angle.
    """
    point = dict(zip(posed.keyframe.tolist(), posed.point, strict=True))
    apart = [pair for pair in pairs if pair.j - pair.i > 1] or pairs
    explained = 0
    for pair in apart:
        if pair.i in point and pair.j in point:
            one, other = point[pair.i][pair.inliers[:, 0]], point[pair.j][pair.inliers[:, 1]]
            explained += np.count_nonzero((one >= 0) & (one == other))
    return int(explained) / sum(len(pair.inliers) for pair in apart)
