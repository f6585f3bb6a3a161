"""Checks whether a reconstruction agrees with its images.

COLMAP drops the matches that contradict its model, so even a wrong model has a small reprojection
error. These signs of a wrong model remain:

- **Contradicted matches.** Matches that were verified between two neighboring images alone, but
  that the model predicts elsewhere: the path jumps there, as with repeated structure.
- **Held-out matches.** Matches that agree with each other but became no point of the model, and are
  off the epipolar lines of its poses: two things move differently, and the model mixes them.
- **Bent residuals.** Feature noise has random directions. A wrong focal length, a rolling shutter
  or a large moving object shifts all residuals in one part of an image the same way.
- **Too little parallax.** The camera hardly moves, and either few points are left or their relief
  shifts them by little more than those residuals.
"""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import numpy as np

from pipeline.contract import Array
from stages._geometry.transforms import invert
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._matching.epipolar import essential, sampson
from stages.pose._matching.pairs import Pair

__all__ = [
    "EXPLAINED_PX",
    "NEAR",
    "Agreement",
    "PosedFeatures",
    "agreement",
    "line_distances_px",
    "point_distances_px",
    "posed_features",
]

EXPLAINED_PX = 4.0
"""Maximum distance from the prediction at which COLMAP keeps an observation."""
CONTRADICTED = 0.35
"""Share of contradicted matches across a step of the path above which the path jumps there.
Measured on rendered rooms and real clips: at most 0.21 without a jump, but up to 0.38 in the first
ten views of a place; 0.41 and 0.44 where similar walls or rooms were taken for one."""
SQUARE = 1.05
"""Maximum ratio of the horizontal to the vertical focal length for square pixels."""
SAME_FOCAL = 1.02
"""Factor between focal lengths below which they count as equal."""
USUAL_FOCAL = (0.4, 2.5)
"""Range of focal length over longer side, 103 to 23 degrees of view, outside which a model is
suspect. A wall seen while walking sideways also fits a telephoto lens."""
OTHER_LENS = 1.5
"""Factor between focal lengths from which two models of the same images differ in their lens."""
NEAR = 2
"""Maximum distance between views whose matches are checked: more than one pair spans each step,
since a passer-by may fill an image."""
OFF_PX = 1.5
"""Distance from its epipolar line above which a match contradicts the poses."""
OFF_MEDIANS = 10.0
"""The same in medians of all distances, for images with larger errors."""
MOST_OFF = 0.1
"""Share of the held-out matches that contradict the poses above which these are doubtful. Measured:
right poses up to 0.04 in rendered rooms and 0.05 in eleven real clips; with a large moving object
0.02 to 0.3."""
LEAST_OFF = 0.005
"""Their minimum share of all matches, since most models leave out few."""
BENT_SHARE = 0.6
"""Systematic part of the residuals, relative to their median, above which the model is bent."""
BENT_SIDE = 1.1e-4
"""Systematic part of the residuals, as a share of the longer side of the images, below which the
poses are hardly affected; not as an angle, since a wrong focal length would hide it. Measured,
relative to the median: rendered rooms 0.1 to 0.3, nine real clips 0.1 to 0.5, with a large moving
object 0.7 to 4.1 (0.9e-4 to 6e-4 of the side)."""
STRAIGHTER = 0.5
"""Share of the systematic residuals below which another kind of lens is the right one."""
LEAST_KEPT = 0.25
"""Share of the points that the final adjustment must keep. Measured on a sideways walk with 0.09:
depth 34 % off, and too few points for the other signs."""
LEAST_OBSERVATIONS = 30
"""Number of points that the median view must keep: COLMAP poses none with fewer. Measured with a
camera that sways by 2 cm: with 2 to 4, depth is up to 39 % off, and no other sign shows it."""
SHORT_PATH = 0.07
"""RMS distance of the cameras from their center, as a share of that of the scene, below which the
relief is examined. A stabilizer can pass for such a path around a flat scene."""
LEAST_RELIEF = 8.0
"""Parallax of the relief that such a path needs, in systematic parts of the residuals."""
RELIEF_SHARE, REWEIGHTINGS = 0.1, 10
"""Share of the points that must have this parallax, and number of fits of their plane."""
LEAST_MATCHES = 30
"""Minimum number of matches with a known point across a step for it to be checked."""
CELLS = 4
"""Columns and rows into which an image is divided to find systematic residuals."""
LEAST_RESIDUALS = 256
"""Minimum number of observations of a view to find systematic residuals: 16 per cell."""
MANY_VIEWS, FEWER_RESIDUALS = 8, 96
"""Number of views from which their mean needs only so many: 3 for the median of half a cell."""


@dataclass(frozen=True, kw_only=True, slots=True)
class PosedFeatures:
    """A reconstruction as plain data; row v of every field except `points` is the same view."""

    keyframe: Array
    """int64 [V]: keyframe of each view, ascending."""
    T_camera_world: Array
    """float64 [V, 4, 4]: world-to-camera poses."""
    focal_px: Array
    """float64 [V]: focal lengths, px."""
    side_px: int
    """Longer side of the images."""
    aspect: Array
    """float64 [V]: ratio of the horizontal to the vertical focal length."""
    rays: list[Array]
    """float64 [N, 2] for each view: all its features at depth 1 (x / z, y / z), undistorted."""
    point: list[Array]
    """int64 [N] for each view: row of `points` that each feature observes, or -1."""
    points: Array
    """float64 [P, 3]: sparse points, world coordinates."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Agreement:
    """How well a reconstruction agrees with its images."""

    contradicted: float
    """Largest share of the matches across a step of the path that the model contradicts."""
    between: tuple[int, int]
    """Keyframes before and after the step with the largest share."""
    held_out_off: float
    """Share of the held-out matches of neighboring images that contradict the poses; 0 if few."""
    bent_px: float
    """RMS of the systematic part of the residuals."""
    error_px: float
    """Median residual, mean over the views."""
    focal_px: float
    """Median focal length."""
    side_px: int
    """Longer side of the images."""
    aspect: float = 1.0
    """Median ratio of the horizontal to the vertical focal length."""
    better_focal_px: float | None = None
    """Focal length that fits the images clearly better than the given one that was kept."""
    kept_share: float = 1.0
    """Share of the mapper's points that the final adjustment kept."""
    observations: float = np.inf
    """Median number of points that a view observes."""
    relief_px: float = np.inf
    """Parallax of the points against their best plane; infinite unless the path is short."""

    def with_refined(self, refined: PosedFeatures) -> Agreement:
        """Return this result for kept intrinsics, extended by that for refined ones."""
        focal_px = float(np.median(refined.focal_px))
        same = abs(np.log(focal_px / self.focal_px)) < np.log(SAME_FOCAL)
        # Refined ones that stretch the scene only show that the motion does not constrain them.
        square = abs(np.log(np.median(refined.aspect))) < np.log(SQUARE)
        return replace(self, better_focal_px=focal_px if square and not same else None)

    @property
    def jumps(self) -> bool:
        """Whether the path has a step that its neighboring images contradict."""
        return self.contradicted > CONTRADICTED

    @property
    def mixed(self) -> bool:
        """Whether matches that the model left out agree on other poses."""
        return self.held_out_off > MOST_OFF

    @property
    def bent(self) -> bool:
        """Whether the model distorts the scene to fit the images."""
        return self.bent_px > BENT_SHARE * self.error_px and self.bent_px > BENT_SIDE * self.side_px

    @property
    def flat(self) -> bool:
        """Whether the errors of the model may account for all of its relief."""
        return self.bent_px > max(self.relief_px / LEAST_RELIEF, BENT_SIDE * self.side_px)

    @property
    def stretched(self) -> bool:
        """Whether the focal lengths imply non-square pixels, which stretches the scene."""
        return abs(np.log(self.aspect)) > np.log(SQUARE)

    @property
    def collapsed(self) -> bool:
        """Whether the final adjustment rejected most points, or too few are left."""
        return self.kept_share < LEAST_KEPT or self.observations < LEAST_OBSERVATIONS

    @property
    def usual_lens(self) -> bool:
        """Whether the focal length is one that most cameras have."""
        return USUAL_FOCAL[0] <= self.focal_px / self.side_px <= USUAL_FOCAL[1]

    @property
    def doubtful(self) -> bool:
        """Whether the reconstruction disagrees with its images."""
        return (
            self.jumps
            or self.stretched
            or self.collapsed
            or self.mixed
            or self.bent
            or self.flat
            or self.better_focal_px is not None
        )

    def resolves(self, first: Agreement) -> bool:
        """Return whether this model of the same images removes the doubts about a first one.

        One that is as bent does not, even if its larger errors hide that. Nor does one that
        needs an unusual lens instead: measured, a fifth of the true focal length explains a zoom.
        """
        # An adjustment that has diverged can leave a negative focal length.
        other_lens = not 1 / OTHER_LENS <= self.focal_px / first.focal_px <= OTHER_LENS
        if first.bent and first.usual_lens and other_lens and not self.usual_lens:
            return False
        error_px = min(self.error_px, first.error_px) if first.bent else self.error_px
        return not replace(self, error_px=error_px).doubtful

    def straightens(self, first: Agreement) -> bool:
        """Return whether this model, with another kind of lens, is to replace a first one.

        It may still be bent, as by a rolling shutter.
        """
        sound = not (self.collapsed or self.jumps or self.mixed)
        return sound and self.bent_px < STRAIGHTER * first.bent_px

    def reason(self, pts_ns: Array) -> str:
        """Return why the reconstruction is doubtful, with figures.

        `pts_ns` holds the times of all keyframes, int64 [K].
        """
        if self.jumps:
            start_s, end_s = pts_ns[list(self.between)] / 1e9
            return (
                f"the path jumps between {start_s:.1f} and {end_s:.1f} s: "
                f"{100 * self.contradicted:.0f} % of the matches across this step are elsewhere "
                "than the reconstruction predicts; places that look alike may have been taken for "
                "one"
            )
        if self.stretched:
            return (
                f"its focal length is {self.aspect:.2f} times as large across the image as down, "
                "though pixels are square: the camera's motion does not determine it; give exact "
                "intrinsics and set pose.refine_intrinsics=false, or turn the camera while it moves"
            )
        if self.better_focal_px is not None:
            return (
                f"the given focal length of {self.focal_px:.0f} px does not fit the images: "
                f"{self.better_focal_px:.0f} px fits better already; leave out "
                "pose.refine_intrinsics=false, or correct the intrinsics"
            )
        if self.collapsed:
            left = f"{100 * self.kept_share:.0f} % of the points remain after the final adjustment"
            if self.kept_share >= LEAST_KEPT:
                left = f"{self.observations:.0f} points remain in the median view"
            return (
                f"only {left}: the camera's motion hardly determines their depth; give intrinsics, "
                "or move farther and turn the camera while it moves"
            )
        if self.mixed:
            return (
                f"{100 * self.held_out_off:.0f} % of the matches that the reconstruction left out "
                "agree on another motion of the camera: something large moves "
                "that no mask covers"
            )
        if self.flat and not self.bent:
            return (
                f"the camera hardly moves: the depth of the place shows as {self.relief_px:.1f} px "
                f"of parallax, and neighboring features are off by the same {self.bent_px:.2f} px; "
                "move farther sideways"
            )
        return (
            "the reconstruction does not fit the images: neighboring features are off by the same "
            f"{self.bent_px:.2f} px (median error {self.error_px:.2f} px); something large moves "
            "and no mask covers it, the camera zooms, has a rolling shutter or a fisheye "
            "(pose.fisheye=true), or the intrinsics are wrong"
        )


def posed_features(model: Any, arrays: ModelArrays | None = None) -> PosedFeatures:
    """Return a COLMAP reconstruction, whose image i + 1 is keyframe i, as plain data.

    `arrays` are those of the model if they were read already, or of some of its images.
    """
    arrays = arrays or ModelArrays.of(model)
    images = [model.images[i] for i in arrays.image_id.tolist()]
    rays = [
        np.asarray(image.camera.cam_from_img(xy))[:, :2]
        for image, xy in zip(images, arrays.xy, strict=True)
    ]
    return PosedFeatures(
        keyframe=arrays.image_id - 1,
        T_camera_world=poses_of(images),
        focal_px=np.array([image.camera.mean_focal_length() for image in images]),
        side_px=max(max(image.camera.width, image.camera.height) for image in images),
        aspect=np.array(
            [image.camera.focal_length_x / image.camera.focal_length_y for image in images]
        ),
        rays=rays,
        point=arrays.point,
        points=arrays.points,
    )


def agreement(posed: PosedFeatures, pairs: list[Pair]) -> Agreement:
    """Compare a reconstruction with all verified matches of its images."""
    view = {int(keyframe): v for v, keyframe in enumerate(posed.keyframe)}
    # For each step of the path: contradicted matches across it, and all matches.
    across = np.zeros((len(view), 2))
    distance_px, held_out = [np.zeros(0)], [np.zeros(0, bool)]
    for pair in pairs:
        i, j = view.get(pair.i), view.get(pair.j)
        if i is not None and j is not None and abs(i - j) <= NEAR:
            off = point_distances_px(posed, i, j, pair.inliers)
            across[min(i, j) : max(i, j)] += np.sum(off > EXPLAINED_PX), np.sum(~np.isnan(off))
            distance_px.append(line_distances_px(posed, i, j, pair.inliers))
            held_out.append(
                (posed.point[i][pair.inliers[:, 0]] < 0) & (posed.point[j][pair.inliers[:, 1]] < 0)
            )
    share = np.where(across[:, 1] < LEAST_MATCHES, 0.0, across[:, 0] / np.maximum(across[:, 1], 1))
    step = int(np.argmax(share))
    patterns = [_pattern(posed, v) for v in range(len(posed.keyframe))]
    known = np.array([pattern for pattern in patterns if pattern is not None]).reshape(-1, 2)
    shared, error = known.mean(axis=0) if len(known) else (0.0, 0.0)
    return Agreement(
        contradicted=float(share[step]),
        between=(int(posed.keyframe[step]), int(posed.keyframe[min(step + 1, len(view) - 1)])),
        held_out_off=_held_out_off(np.concatenate(distance_px), np.concatenate(held_out)),
        bent_px=float(np.sqrt(max(shared, 0.0))),
        error_px=float(error),
        focal_px=float(np.median(posed.focal_px)),
        side_px=posed.side_px,
        aspect=float(np.median(posed.aspect)),
        observations=float(np.median([np.count_nonzero(point >= 0) for point in posed.point])),
        relief_px=_relief_px(posed),
    )


def _relief_px(posed: PosedFeatures) -> float:
    """Return `Agreement.relief_px`; infinite for few views as well."""
    if len(posed.keyframe) < MANY_VIEWS:
        return np.inf
    centers = invert(posed.T_camera_world)[:, :3, 3]
    xyz = posed.points[np.setdiff1d(np.concatenate(posed.point), [-1])] - centers.mean(axis=0)
    near, path = 1 / np.linalg.norm(xyz, axis=1), np.sqrt(centers.var(axis=0).sum())
    if not len(near) or path * np.median(near) > SHORT_PATH:
        return np.inf
    # The inverse distance of a plane is linear in the direction.
    direction, off = xyz * near[:, None], np.ones(len(near))
    for _ in range(REWEIGHTINGS):
        weight = (off + np.median(off) + 1e-12) ** -0.5
        normal = np.linalg.lstsq(direction * weight[:, None], near * weight, rcond=None)[0]
        off = np.abs(near - direction @ normal)
    return float(np.median(posed.focal_px) * path * np.quantile(off, 1 - RELIEF_SHARE))


def point_distances_px(posed: PosedFeatures, i: int, j: int, matches: Array) -> Array:
    """Return the distances [M] of matches from where their points predict them; NaN without any."""
    off = np.full(len(matches), np.nan)
    for known, other, side in ((i, j, 0), (j, i, 1)):
        point = posed.point[known][matches[:, side]]
        seen = point >= 0
        error = np.linalg.norm(
            _residuals_px(posed, other, matches[seen, 1 - side], point[seen]), axis=1
        )
        off[seen] = np.fmin(off[seen], error)
    return off


def _held_out_off(distance_px: Array, held_out: Array) -> float:
    """Return the share of the held-out matches far from their lines; 0 if these are few."""
    if not held_out.any():
        return 0.0
    off = held_out & (distance_px > max(OFF_PX, OFF_MEDIANS * float(np.median(distance_px))))
    return float(off.sum() / held_out.sum()) if off.mean() > LEAST_OFF else 0.0


def line_distances_px(posed: PosedFeatures, i: int, j: int, matches: Array) -> Array:
    """Return the distances [M] of matches from the epipolar lines of two views."""
    T = posed.T_camera_world[j] @ invert(posed.T_camera_world[i])
    a, b = posed.rays[i][matches[:, 0]], posed.rays[j][matches[:, 1]]
    return posed.focal_px[i] * sampson(essential(T), a, b)


def _pattern(posed: PosedFeatures, v: int) -> tuple[float, float] | None:
    """Return the mean square of a view's systematic residuals, px^2, and the median residual, px.

    Evaluated in 4x4 cells with equally many observations. None if there are too few.
    """
    rows = np.flatnonzero(posed.point[v] >= 0)
    residual = _residuals_px(posed, v, rows, posed.point[v][rows])
    length = np.linalg.norm(residual, axis=1)
    kept = length < EXPLAINED_PX
    if kept.sum() < (LEAST_RESIDUALS if len(posed.keyframe) < MANY_VIEWS else FEWER_RESIDUALS):
        return None
    residual, (x, y) = residual[kept], posed.rays[v][rows[kept]].T
    # The halves of a cell share systematic errors but no noise, whatever its distribution.
    halves = [
        half
        for column in np.array_split(np.argsort(x), CELLS)
        for cell in np.array_split(column[np.argsort(y[column])], CELLS)
        for half in (cell[::2], cell[1::2])
    ]
    medians = _medians(residual, halves)
    shared = np.sum(medians[::2] * medians[1::2], axis=1)
    return float(np.mean(shared)), float(np.median(length[kept]))


def _medians(values: Array, groups: list[Array]) -> Array:
    """Return the medians [G, 2] of groups of rows of values [N, 2], with a single sort."""
    count, group = np.array([len(rows) for rows in groups]), np.arange(len(groups))
    padded = np.full((len(groups), count.max(), 2), np.inf)
    padded[np.arange(count.max()) < count[:, None]] = values[np.concatenate(groups)]
    padded.sort(axis=1)
    return (padded[group, (count - 1) // 2] + padded[group, count // 2]) / 2


def _residuals_px(posed: PosedFeatures, v: int, features: Array, point: Array) -> Array:
    """Return the residuals of points at a view's features, px, [N, 2]; infinite behind it."""
    T = posed.T_camera_world[v]
    x = posed.points[point] @ T[:3, :3].T + T[:3, 3]
    z = np.where(x[:, 2:] > 0, x[:, 2:], np.nan)
    off = posed.focal_px[v] * (x[:, :2] / z - posed.rays[v][features])
    return np.where(np.isfinite(off), off, np.inf)
