"""Distinguishes a zoom from a step ahead.

Both enlarge the picture, but a step enlarges what is near more than what is far. So a keyframe is
located twice among known points: with the focal length of a neighbor, and with a free one. Before a
place has points, a zoom shows as keyframes that differ in scale without parallax. In front of a
flat wall the two look the same, and the camera is taken to move.
"""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from itertools import groupby

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._calibration.readout_fit import offset_among
from stages.pose._mapping.baselines import turns_on_the_spot
from stages.pose._mapping.focal_length import depth_range
from stages.pose._mapping.mapper import FOCAL_RATIOS, POSE_ERROR_PX
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair
from stages.pose._matching.parallax import ParallaxEvidence, has_parallax

pycolmap = later("pycolmap")

__all__ = ["camera_after", "end_of_zoom", "is_zooming", "may_zoom"]

LEAST_POINTS, MOST_POINTS = 30, 150
"""Numbers of points among which a keyframe is located."""
LEAST_ZOOM = 0.02
"""Smallest change of the logarithm of the focal length that counts."""
SIGNIFICANT, INDEPENDENT = 15.0, 100
"""Gain in the squared error, in multiples of that of one point, from which a free focal length is
better, and the most points that count for it. Measured: up to 6 on eleven real clips without a
zoom; at least 22 for a rendered zoom of 5 %."""
SIGNIFICANT_IN_TURN = 100.0
"""The same for a change that a turn may explain: after a straight way, the focal length may still
be wrong. Measured in such turns: changes of up to half the angle in rad, with gains of up to 64.
Also for the step after a turn on the spot, whose points have only a rough depth: measured, 19."""
FLAT = 1.08
"""Ratio of the depths of far and near points below which that gain is needed as well: another focal
length then only absorbs errors of the points. Measured before planes: gains of up to 55 at ratios
of up to 1.05; zooms in rooms have ratios from 1.14."""
WORSE = 2.0
"""Factor on the error of the neighbor up to which a zoom explains a keyframe. Otherwise free focal
lengths would absorb the errors of a wrong model, and hide them."""
GOING_ON = 0.005
"""Change between two adjusted focal lengths from which a zoom has not ended."""
SCALED = 0.04
"""Change of the logarithm of the scale from which two keyframes are tested for parallax."""
SAME_RATE = 0.7
"""Share of that change from which an adjacent step with parallax is the same motion: on a walk
towards a wall, single steps may show none."""


def may_zoom(keyframes: Keyframes) -> bool:
    """Return whether keyframes are those of a video whose source gives no focal length."""
    return keyframes.intrinsics is None and not keyframes.names


def camera_after(
    model: pycolmap.Reconstruction,
    features: list[Features],
    pair: Pair,
    row: int,
    *,
    likely: bool,
    stabilized: bool = False,
) -> pycolmap.Camera | None:
    """Return the camera of a keyframe whose focal length differs from that of another; else None.

    Args:
        model: Model that holds the other keyframe; image id i + 1 is keyframe i.
        features: Features of each keyframe.
        pair: Matches of the two.
        row: The keyframe.
        likely: Whether a zoom is going on, so that a small or uncertain change counts as well.
        stabilized: Whether the camera has a stabilizer, whose offset in the keyframe is unknown.
    """
    there, here = pair.inliers.T if row == pair.j else pair.inliers.T[::-1]
    other = pair.i + pair.j - row
    beside = model.image(other + 1)
    known = np.flatnonzero(np.isin(there, beside.get_observation_point2D_idxs()))
    if len(known) < LEAST_POINTS:
        return None
    known = known[:: 1 + len(known) // MOST_POINTS]
    xyz = np.array([model.point3D(beside.point2D(k).point3D_id).xyz for k in there[known].tolist()])
    start = beside.cam_from_world()
    xy = features[row].xy[here[known]].astype(np.float64)
    camera = copy(beside.camera)
    if stabilized:
        # Otherwise another focal length explains a part of the offset.
        xy -= offset_among(camera, _located(start, xy, xyz, camera, free=False)[0] * xyz, xy)
    pose, free_px = _located(start, xy, xyz, camera, free=True)
    share = camera.focal_length / max(camera.width, camera.height)
    if not FOCAL_RATIOS[0] <= share <= FOCAL_RATIOS[1]:
        return None
    zoom = abs(np.log(camera.focal_length / beside.camera.focal_length))
    usual_px = _error_px(start, features[other].xy[there[known]], xyz, beside.camera)
    if zoom < LEAST_ZOOM and not likely:
        return None
    _, fixed_px = _located(start, xy, xyz, beside.camera, free=False)
    if likely:
        return camera if free_px <= max(WORSE * usual_px, fixed_px / WORSE) else None
    if free_px > WORSE * usual_px:
        return None
    gain = min(len(known), INDEPENDENT) * (fixed_px**2 - free_px**2)
    turn = pose.rotation.angle_to(start.rotation)
    near, far = depth_range(start, xyz)
    explained = zoom < LEAST_ZOOM + turn or far < FLAT * near or turns_on_the_spot(model, other + 1)
    needed = SIGNIFICANT_IN_TURN if explained else SIGNIFICANT
    return camera if gain > needed * free_px**2 else None


def is_zooming(model: pycolmap.Reconstruction, image_id: int, before: int) -> bool:
    """Return whether the focal length of an image differs from that of the one before it."""
    if before not in model.reg_image_ids():
        return False
    ratio = model.image(image_id).camera.focal_length / model.image(before).camera.focal_length
    return bool(abs(np.log(ratio)) > GOING_ON)


def end_of_zoom(
    pairs: list[Pair], features: list[Features], evidence: Callable[[list[Pair]], ParallaxEvidence]
) -> int:
    """Return the keyframe at which the last zoom among some pairs has ended; 0 without one."""
    steps = {pair.j: pair for pair in pairs if pair.j == pair.i + 1}
    scale = {row: _log_scale(step, features) for row, step in steps.items()}

    def zooms_to(row: int) -> bool:
        return abs(scale.get(row, 0)) > SCALED and evidence([steps[row]]).no_parallax

    def walks_to(row: int, rate: float) -> bool:
        return scale.get(row, 0) / rate > SAME_RATE and not evidence([steps[row]]).no_parallax

    backwards = range(max(steps, default=0), min(steps, default=1) - 1, -1)
    for rows in (list(rows) for zooms, rows in groupby(backwards, zooms_to) if zooms):
        # Steps towards distant things show their parallax only together.
        within = [pair for pair in pairs if rows[-1] - 1 <= pair.i and pair.j <= rows[0]]
        rate = max((scale[row] for row in rows), key=abs)
        walks = walks_to(rows[-1] - 1, rate) or walks_to(rows[0] + 1, rate)
        if not (walks or has_parallax(within, evidence)):
            return rows[0]
    return 0


def _log_scale(pair: Pair, features: list[Features]) -> float:
    """Return the logarithm of how much farther apart the matches of a pair are in its second."""
    spreads = [
        features[row].xy[keypoints].var(axis=0).sum()
        for row, keypoints in zip((pair.i, pair.j), pair.inliers.T, strict=True)
    ]
    return float(np.log(spreads[1] / spreads[0]) / 2)


def _located(
    start: pycolmap.Rigid3d, xy: Array, xyz: Array, camera: pycolmap.Camera, *, free: bool
) -> tuple[pycolmap.Rigid3d, float]:
    """Return the pose that shows points [N, 3] at pixels [N, 2], and its `_error_px`.

    With `free`, the focal length of the camera is refined in place.
    """
    options = pycolmap.AbsolutePoseRefinementOptions(refine_focal_length=free)
    found = pycolmap.refine_absolute_pose(start, xy, xyz, np.ones(len(xy), bool), camera, options)
    pose = start if found is None else found["cam_from_world"]
    return pose, _error_px(pose, xy, xyz, camera)


def _error_px(pose: pycolmap.Rigid3d, xy: Array, xyz: Array, camera: pycolmap.Camera) -> float:
    """Return the mean truncated distance of pixels [N, 2] from the images of points [N, 3]."""
    error_px = np.linalg.norm(camera.img_from_cam(pose * xyz) - xy, axis=1)
    return float(np.fmin(error_px, POSE_ERROR_PX).mean())
