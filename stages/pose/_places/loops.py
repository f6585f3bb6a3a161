"""Finds the drift of a model where the camera returns to what it saw long before.

The new image is located twice: among the points of the recent images, and among those of the early
ones. A mapper would take the pose with more points; the trajectory would jump there, and what lies
before the jump would stay where it drifted to.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages._geometry.transforms import invert, rotation_angle_deg
from stages.pose._mapping.mapper import POSE_ERROR_PX, POSE_INLIERS, Mapper
from stages.pose._mapping.model_arrays import poses_of
from stages.pose._matching.epipolar import essential, sampson
from stages.pose._matching.pairs import Pair
from stages.pose._places.pose_graph import Loop
from stages.pose._places.same_place import shows_another_place

pycolmap = later("pycolmap")

__all__ = [
    "LEAST_COMMON",
    "LOOP",
    "MOST_DRIFT",
    "MOST_DRIFT_DEG",
    "RECENT",
    "Located",
    "agree",
    "drifted_loop",
    "early_end",
    "end_times",
    "fitted",
    "has_come_back",
    "jumps",
    "majority",
    "matched_points",
    "part_of",
    "plausible",
    "recent_end",
    "returns_to",
    "revisits",
    "too_short",
    "twins_warning",
    "without_early_end",
]

LOOP = 16
"""Distance of two matching keyframes from which the camera has come back."""
LOOP_WAIT = 2
"""Number of keyframes after the first match of a loop until it counts. Too few points are shared
at first: the next keyframes would close the loop, and discard an adjustment that is running."""
RECENT = 8
"""Number of keyframes before a new one that are the recent end of a loop."""
FITS = 0.5
"""Share of the points of one end that must fit the pose at the other for both to agree."""
LEAST_COMMON = 8
"""Minimum number of keypoints with a point at both ends that give the ratio of their scales."""
MOST_DRIFT, MOST_DRIFT_DEG = 0.3, 30.0
"""Largest drift, as a share of the way around the loop, and in rotation. Measured with lenses that
the camera model does not fit: 0.04 to 0.16, once 0.36, and up to 22 degrees; between equal rooms in
a row: 1 to 2."""
LONG = 60
"""Number of images around a loop below which less drift is possible, in proportion. Otherwise
a pattern that repeats itself would shift a short way by its period."""
COMPARED = 40
"""Approximate number of matches that a pose is compared with."""
JUMP_PX = 3 * POSE_ERROR_PX
"""Reprojection error of the points of an adjacent keyframe from which a pose has jumped."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Located:
    """The pose of an image among the points of some others, and the N points that fit it."""

    images: list[int]
    """Ids of the others that observe such points."""
    pose: pycolmap.Rigid3d
    """World to camera."""
    keypoint: Array
    """int64 [N], ascending."""
    xyz: Array
    """float64 [N, 3]."""

    @property
    def T_world_camera(self) -> Array:
        """float64 [4, 4]."""
        return invert(np.vstack([self.pose.matrix(), [0, 0, 0, 1]]))


def drifted_loop(
    model: pycolmap.Reconstruction,
    keyframes: Keyframes,
    row: int,
    pairs: list[Pair],
    xy: Array,
    camera: pycolmap.Camera,
    *,
    seed: int,
    across_shots: bool = False,
) -> Loop | None:
    """Return the loop that a keyframe closes; None if there is none, or its ends agree.

    Args:
        model: Model that holds keyframes before it; image id i + 1 is keyframe i.
        keyframes: All keyframes.
        row: The keyframe.
        pairs: Verified matches.
        xy: Its keypoints, [N, 2] px.
        camera: Its camera.
        seed: Seed of the random choices.
        across_shots: Whether the recent end may belong to another shot, as before an outage.
    """
    posed, shot = set(model.reg_image_ids()), keyframes.shot
    pairs = [
        pair
        for pair in pairs
        if pair.j == row
        and pair.i + 1 in posed
        and (across_shots or row - pair.i > RECENT or shot[pair.i] == shot[row])
    ]
    xy = xy.astype(np.float64)
    distant = [p for p in pairs if p.j - p.i > RECENT]
    early = fitted(*matched_points(model, distant), xy, camera, seed)
    if early is None:
        return None
    near = [p for p in pairs if p.j - p.i <= RECENT]
    keypoint, xyz, observers = matched_points(model, near)
    if len(keypoint) >= POSE_INLIERS and agree(early.pose, xyz, xy[keypoint], camera):
        return None
    tracked = fitted(keypoint, xyz, observers, xy, camera, seed)
    recent = tracked or _turned(model, near, xy, camera, seed)
    if recent is None:
        return None
    for one, other in ((early, recent), (recent, early)):
        if agree(other.pose, one.xyz, xy[one.keypoint], camera):
            return None
    _, a, b = np.intersect1d(early.keypoint, recent.keypoint, return_indices=True)
    ratio = (early.pose * early.xyz)[a, 2] / (recent.pose * recent.xyz)[b, 2]
    return Loop(
        recent=recent.images,
        early=early.images,
        T_drifted_camera=recent.T_world_camera,
        T_world_camera=early.T_world_camera,
        scale=float(np.median(ratio)) if tracked and len(ratio) >= LEAST_COMMON else None,
    )


def revisits(pairs: list[Pair]) -> set[int]:
    """Return the keyframes that match one from long before."""
    return {pair.j for pair in pairs if pair.j - pair.i > LOOP}


def has_come_back(pairs: list[Pair], row: int) -> bool:
    """Return whether matches with keyframes from long before began `LOOP_WAIT` before this one."""
    rows = revisits(pairs)
    return row - LOOP_WAIT in rows and row - LOOP_WAIT - 1 not in rows


def jumps(model: pycolmap.Reconstruction, pairs: list[Pair], row: int) -> bool:
    """Return whether the pose of a keyframe contradicts its matches with an adjacent one.

    Epipolar lines need no points, so they also tell where the camera has turned on the spot. Only
    points show a jump along the way, as past a row of equal doors.
    """
    posed = set(model.reg_image_ids())
    beside = [p for p in pairs if row in (p.i, p.j) and p.j == p.i + 1]
    pair = next((p for p in beside if {p.i + 1, p.j + 1} <= posed), None)
    if pair is None:
        return False
    images = model.image(pair.i + 1), model.image(pair.j + 1)
    spread = pair.inliers[:: max(1, len(pair.inliers) // COMPARED)]
    rays = [
        image.camera.cam_from_img(np.array([image.point2D(k).xy for k in keypoints.tolist()]))
        for image, keypoints in zip(images, spread.T, strict=True)
    ]
    before, now = poses_of(images)
    distance = np.median(sampson(essential(now @ invert(before)), *rays))
    if distance * images[1].camera.mean_focal_length() > POSE_ERROR_PX:
        return True
    here = int(pair.j == row)
    return (
        _displaced_px(model, images[here], images[1 - here], spread[:, [here, 1 - here]]) > JUMP_PX
    )


def _displaced_px(
    model: pycolmap.Reconstruction, image: pycolmap.Image, other: pycolmap.Image, matches: Array
) -> float:
    """Return the median reprojection error in an image of the points that another one observes.

    It is 0 if too few of their matches [M, 2] have a point.
    """
    known = matches[np.isin(matches[:, 1], other.get_observation_point2D_idxs())].tolist()
    if len(known) < LEAST_COMMON:
        return 0.0
    xyz = np.array([model.point3D(other.point2D(k).point3D_id).xyz for _, k in known])
    xy = np.array([image.point2D(k).xy for k, _ in known])
    error_px = np.linalg.norm(image.camera.img_from_cam(image.cam_from_world() * xyz) - xy, axis=1)
    return float(np.median(np.nan_to_num(error_px, nan=np.inf)))


def plausible(model: pycolmap.Reconstruction, loop: Loop) -> bool:
    """Return whether drift can explain a loop; otherwise two places look the same."""
    around = [i for i in sorted(model.reg_image_ids()) if max(loop.early) <= i <= max(loop.recent)]
    centers = np.array([model.image(i).projection_center() for i in around])
    way = np.linalg.norm(np.diff(centers, axis=0), axis=1).sum()
    drift = invert(loop.T_drifted_camera) @ loop.T_world_camera
    moved, turned_deg = np.linalg.norm(drift[:3, 3]), rotation_angle_deg(drift[:3, :3])
    share = min(len(around) / LONG, 1)
    return bool(moved <= share * MOST_DRIFT * way and turned_deg <= share * MOST_DRIFT_DEG)


def too_short(loop: Loop, row: int) -> bool:
    """Return whether the loop of a keyframe is too short to drift: a pattern repeats itself."""
    return row + 1 - min(loop.early) <= LOOP


def early_end(
    model: pycolmap.Reconstruction, loop: Loop, row: int, pairs: list[Pair], beside: int
) -> tuple[pycolmap.Reconstruction, list[Pair]]:
    """Return a model of the early end of a keyframe's loop, and its matches with that end.

    The model holds the early images, and so many `beside` each of them.
    """
    early = part_of(model, lambda i: loop.is_near_early(i, beside) and i < min(loop.recent))
    return early, [pair for pair in pairs if pair.j == row and pair.i + 1 in loop.early]


def recent_end(model: pycolmap.Reconstruction, row: int) -> pycolmap.Reconstruction:
    """Return a model of the `RECENT` images before a keyframe."""
    return part_of(model, lambda image_id: row + 1 - image_id <= RECENT)


def part_of(
    model: pycolmap.Reconstruction, keeps: Callable[[int], bool]
) -> pycolmap.Reconstruction:
    """Return a copy of a model with the images for whose ids `keeps` is true."""
    part = copy(model)
    for image_id in model.reg_image_ids():
        if not keeps(image_id):
            part.deregister_frame(image_id)
    return part


def without_early_end(pairs: list[Pair], row: int) -> list[Pair]:
    """Return all matches except those of a keyframe with others that are not `RECENT`."""
    return [pair for pair in pairs if pair.j != row or row - pair.i <= RECENT]


def end_times(loop: Loop, keyframes: Keyframes, row: int) -> tuple[int, int]:
    """Return the times at which the loop of a keyframe begins and ends, ns."""
    return int(keyframes.pts_ns[loop.early[0] - 1]), int(keyframes.pts_ns[row])


def returns_to(
    model: pycolmap.Reconstruction,
    cache: pycolmap.DatabaseCache,
    keyframes: Keyframes,
    row: int,
    *,
    seed: int,
    refine_intrinsics: bool,
) -> bool:
    """Return whether a keyframe shows the place of a model, not just a thing in it.

    The model is modified. The `cache` holds the matches that the keyframe is located with.
    """
    mapper = Mapper(model, cache, seed=seed, refine_intrinsics=refine_intrinsics)
    posed = mapper.locate(row + 1)
    mapper.close()
    return posed and not shows_another_place(model, keyframes, row)


def majority(model: pycolmap.Reconstruction, pairs: list[Pair], row: int) -> int:
    """Return how many more keypoints of a keyframe fit its pose than match a point elsewhere."""
    posed = set(model.reg_image_ids())
    own = [pair for pair in pairs if pair.j == row and pair.i + 1 in posed]
    return 2 * model.image(row + 1).num_points3D - len(np.unique(matched_points(model, own)[0]))


def twins_warning(pts_ns: tuple[int, int]) -> str:
    """Return the warning about two keyframes that look the same, but close no `plausible` loop."""
    return (
        f"the views at {pts_ns[0] / 1e9:.1f} s and {pts_ns[1] / 1e9:.1f} s look the same, but the "
        "camera was tracked too far away to have returned; if they are one place, it appears twice"
    )


def agree(pose: pycolmap.Rigid3d, xyz: Array, xy: Array, camera: pycolmap.Camera) -> bool:
    """Return whether a pose shows enough of some points [N, 3] at their keypoints [N, 2]."""
    error_px = np.linalg.norm(camera.img_from_cam(pose * xyz) - xy, axis=1)
    return bool(np.mean(error_px < POSE_ERROR_PX) >= FITS)


def matched_points(
    model: pycolmap.Reconstruction, pairs: list[Pair]
) -> tuple[Array, Array, list[list[int]]]:
    """Return the keypoints [N] of a new image that match a point, these [N, 3], and observers."""
    found: dict[tuple[int, int], list[int]] = {}
    for pair in pairs:
        points2D = model.image(pair.i + 1).points2D
        for there, here in pair.inliers.tolist():
            if (observed := points2D[there]).has_point3D():
                found.setdefault((here, observed.point3D_id), []).append(pair.i + 1)
    keypoint = np.array([here for here, _ in found], np.int64)
    xyz = np.array([model.point3D(point_id).xyz for _, point_id in found])
    return keypoint, xyz, list(found.values())


def _turned(
    model: pycolmap.Reconstruction, pairs: list[Pair], xy: Array, camera: pycolmap.Camera, seed: int
) -> Located | None:
    """Return the pose of a camera that has turned on the spot since its last match; else None.

    What came into the picture meanwhile has no points, but then any depth will do.
    """
    if not pairs:
        return None
    pair = max(pairs, key=lambda pair: pair.i)
    before = model.image(pair.i + 1)
    pose = before.cam_from_world()
    known = [model.point3D(one.point3D_id).xyz for one in before.get_observation_points2D()]
    if not known:
        return None
    depth = np.median((pose * np.array(known))[:, 2])
    there, here = pair.inliers.T
    rays = before.camera.cam_from_img(np.array([before.point2D(k).xy for k in there.tolist()]))
    xyz = pose.inverse() * (depth * np.column_stack([rays, np.ones(len(rays))]))
    found = fitted(here.astype(np.int64), xyz, [[pair.i + 1]] * len(here), xy, camera, seed)
    return found if found and len(found.keypoint) >= FITS * len(here) else None


def fitted(
    keypoint: Array,
    xyz: Array,
    observers: list[list[int]],
    xy: Array,
    camera: pycolmap.Camera,
    seed: int,
) -> Located | None:
    """Return the pose at which most keypoints [N] show their points [N, 3]; None if too few do."""
    if len(keypoint) < POSE_INLIERS:
        return None
    options = pycolmap.AbsolutePoseEstimationOptions()
    options.ransac.max_error, options.ransac.random_seed = POSE_ERROR_PX, seed
    result = pycolmap.estimate_and_refine_absolute_pose(xy[keypoint], xyz, camera, options)
    if result is None:
        return None
    fit = np.flatnonzero(result["inlier_mask"])
    fit = fit[np.unique(keypoint[fit], return_index=True)[1]]
    if len(fit) < POSE_INLIERS:
        return None
    return Located(
        images=sorted({image_id for n in fit.tolist() for image_id in observers[n]}),
        pose=result["cam_from_world"],
        keypoint=keypoint[fit],
        xyz=xyz[fit],
    )
