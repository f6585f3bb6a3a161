"""Finds and corrects a rolling shutter, which nearly all phones, webcams and drones have.

COLMAP's cameras have a global shutter. So a model holds keypoints as that would have recorded them,
and the `Readout` of each image says where they really are. The two are estimated in turn: the
readouts by one step of Gauss-Newton (Albl et al., R6P, CVPR 2015), then the rest by COLMAP. The
translation during a readout is not corrected, since that needs the depth of every pixel.
"""

from __future__ import annotations

from collections.abc import Mapping
from copy import copy
from dataclasses import replace

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._adjustment import MEDIANS, loss_scale_px, solve
from stages.pose._agreement import Agreement, agreement, posed_features
from stages.pose._cameras import clear_distortion, distortion_of
from stages.pose._features import Features
from stages.pose._focal_length import keeps_focal_length
from stages.pose._matching import Pair
from stages.pose._model_arrays import ModelArrays, poses_of
from stages.pose._pixel_aspect import with_two_focal_lengths
from stages.pose._readout import Readout
from stages.pose._undistortion import RESAMPLED, Resampling, pinhole

pycolmap, sparse = later("pycolmap"), later("scipy.sparse")

__all__ = ["corrected_features", "first_readout", "fit_readouts", "rectified", "with_readouts"]

Corrected = tuple["pycolmap.Reconstruction", dict[int, Readout]]
_Lens = tuple[bool, bool]
"""Whether the focal length may change, and whether the distortion may."""

PROMISING, LIKELY = 0.9, 0.7
"""Shares of the systematic residuals after a fit to fixed points below which the whole correction
is tried, and below which it counts if the model is no longer bent. Measured: 0.5 and 0.64 on two
real clips; mostly above 0.75 with a slow zoom or something large that moves."""
CERTAIN = 0.27
"""Share after the whole correction below which it counts anyway. Measured on rendered films: mostly
0.03 to 0.27; with other faults, at least 0.28."""
FEW = 6
"""Number of images up to which only a likely one is tried: readouts also absorb a wrong start."""
LEAST_POINTS, REWEIGHTINGS = 30, 4
"""Number of points that determine the readout of an image, and of iterations of its robust fit."""
UNCORRECTED_PX = 12.0
"""Largest reprojection error of the points that locate an image whose readout is unknown."""
PRIOR_PX, JOINT_PRIOR_PX = 5.0, 2.0
"""Expected image motion during a readout, given the points and with free ones. The images do not
tell a steady turn from a scene that is sheared or flattened (Albl et al., Degeneracies in rolling
shutter SfM, ECCV 2016)."""
STEADY, LEAK = 8, 0.12
"""Number of images on either side whose mean readout is a steady turn, and the share of that which
a fit leaves out. Otherwise it drifts together with the points: measured, by 6 px in four
rooms. Predicting it from the poses instead was no better."""
ROUNDS, SETTLED = 8, 0.95
"""Maximum number of rounds, and the factor on the loss above which no further one follows."""
LENIENCY = 2.0
"""Factor on the scale of their robust loss; the usual one ignores the parts that are bent most."""
STEPS, CONVERGED = 15, 1e-3
"""Maximum number of iterations of an adjustment between two fits, and the relative decrease of the
loss at which they end."""
APPARENT_BARREL = -0.1
"""Coefficient of distortion down to which a rolling shutter may be its cause."""
AS_MANY = 0.95
"""Share of the observations that a correction must keep."""
PARAMETERS = 9
"""Number of unknowns of an image: its readout, rotation and translation."""


def with_readouts(model: pycolmap.Reconstruction, *, refine_intrinsics: bool) -> Corrected | None:
    """Return a corrected copy of a model, and the readouts by image id.

    None if a rolling shutter does not explain its systematic residuals. An estimated distortion is
    cleared unless it is strong.
    """
    before_px, other = _agreement(model).bent_px, copy(model)
    fit_readouts(other, {}, other.reg_image_ids())
    _solve(other, loss_scale_px(other), lens=(refine_intrinsics, False))
    quick = _agreement(other).bent_px / before_px
    if quick > (PROMISING if model.num_reg_images() > FEW else LIKELY):
        return None
    other, barrel = copy(model), min(distortion_of(model), default=0) < APPARENT_BARREL
    if refine_intrinsics and not barrel:
        clear_distortion(other)
    lens = refine_intrinsics and not keeps_focal_length(model), refine_intrinsics and barrel
    other, readouts = _adjusted(other, lens)
    _solve(other, loss_scale_px(other), lens=lens)
    after = _agreement(other)
    # Readouts also absorb some of what a fisheye leaves.
    likely = quick < LIKELY and not (barrel or after.bent)
    explains = likely or after.bent_px < CERTAIN * before_px
    if not (explains and readouts and _keeps_points(other, model)):
        return None
    # They absorb pixels that are not square as well.
    squeezed = with_two_focal_lengths(model)
    _solve(squeezed, loss_scale_px(squeezed), lens=(lens[0], False))
    return (other, readouts) if after.bent_px < _agreement(squeezed).bent_px else None


def fit_readouts(
    model: pycolmap.Reconstruction, readouts: dict[int, Readout], image_ids: list[int]
) -> None:
    """Update the readouts of some images, given the points, and move their keypoints."""
    arrays, before = ModelArrays.of(model).of_images(np.sort(image_ids)), dict(readouts)
    for image_id, xy, point in zip(arrays.image_id.tolist(), arrays.xy, arrays.point, strict=True):
        image, seen = model.image(image_id), point >= 0
        old = readouts.get(image_id) or Readout.still(image.camera)
        xyz = image.cam_from_world() * arrays.points[point[seen]]
        new = _fitted(old, image.camera, xyz, xy[seen])
        around = range(image_id - STEADY, image_id + STEADY + 1)
        steady = np.mean([before[i].flow for i in around if i in before] or [0], axis=0)
        readouts[image_id] = replace(new, flow=new.flow - LEAK * steady)
        _move_keypoints(image, xy, old, readouts[image_id])


def first_readout(
    model: pycolmap.Reconstruction, xy: Array, pairs: list[Pair], row: int, seed: int
) -> Readout | None:
    """Return the readout of a keyframe without a pose; None if it shows too few points of a model.

    Without it, few of its keypoints [N, 2] fit one pose in a fast turn, or a zoom fits them better.
    """
    posed = {image_id - 1 for image_id in model.reg_image_ids()}
    own = [pair for pair in pairs if row in (pair.i, pair.j) and pair.i + pair.j - row in posed]
    if not own:
        return None
    pair = min(own, key=lambda pair: pair.j - pair.i)
    there, here = pair.inliers.T if row == pair.j else pair.inliers.T[::-1]
    beside = model.image(pair.i + pair.j - row + 1)
    known = np.isin(there, beside.get_observation_point2D_idxs())
    if known.sum() < LEAST_POINTS:
        return None
    xyz = np.array([model.point3D(beside.point2D(k).point3D_id).xyz for k in there[known].tolist()])
    xy, camera = xy[here[known]].astype(np.float64), beside.camera
    options = pycolmap.AbsolutePoseEstimationOptions()
    options.ransac.max_error, options.ransac.random_seed = UNCORRECTED_PX, seed
    found = pycolmap.estimate_and_refine_absolute_pose(xy, xyz, camera, options)
    return found and _fitted(Readout.still(camera), camera, found["cam_from_world"] * xyz, xy)


def corrected_features(features: list[Features], readouts: Mapping[int, Readout]) -> list[Features]:
    """Return the features of all keyframes as a model with these readouts has them."""
    return [
        replace(some, xy=readouts[image_id].corrected(some.xy)) if image_id in readouts else some
        for image_id, some in enumerate(features, 1)
    ]


def rectified(keyframes: Keyframes, readouts: Mapping[int, Readout]) -> Keyframes:
    """Return keyframes as a global shutter would have recorded them; their lens stays."""
    if not readouts:
        return keyframes
    fields = {name: getattr(keyframes, name) for name in RESAMPLED}
    fields = {name: values.copy() for name, values in fields.items() if values is not None}
    for image_id, readout in readouts.items():
        resampling = Resampling(None).through(readout)
        for name, values in fields.items():
            values[image_id - 1] = RESAMPLED[name](resampling, values[image_id - 1])
    return replace(keyframes, **fields)


def _adjusted(model: pycolmap.Reconstruction, lens: _Lens) -> Corrected:
    """Return a model and its readouts after the rounds that lower the loss.

    Each step allows for the changes of points and lens that will follow. Otherwise the readouts
    absorb a wrong focal length: measured, it stayed 43 % too long.
    """
    readouts = dict[int, Readout]()
    for done in range(ROUNDS):
        scale_px = LENIENCY * loss_scale_px(model)
        before = _solve(model, scale_px, 0 if done else STEPS, lens=lens)
        if not model.num_points3D():
            break
        other, others = copy(model), dict(readouts)
        _joint_step(other, others, lens, scale_px)
        loss = _solve(other, scale_px, lens=lens)
        if loss > before or not _keeps_points(other, model):
            break
        model, readouts = other, others
        if loss > SETTLED * before:
            break
    return model, readouts


def _solve(
    model: pycolmap.Reconstruction, scale_px: float, steps: int = STEPS, *, lens: _Lens
) -> float:
    return solve(
        model,
        scale_px,
        steps,
        refine_intrinsics=any(lens),
        refine_distortion=lens[1],
        converged=CONVERGED,
        damped=False,
    )


def _agreement(model: pycolmap.Reconstruction) -> Agreement:
    return agreement(posed_features(model), [])


def _keeps_points(after: pycolmap.Reconstruction, before: pycolmap.Reconstruction) -> bool:
    return after.compute_num_observations() >= AS_MANY * before.compute_num_observations()


def _move_keypoints(image: pycolmap.Image, xy: Array, old: Readout, new: Readout) -> None:
    """Correct the keypoints [N, 2] of an image by a new readout instead of the old one."""
    for keypoint, moved in zip(image.points2D, new.corrected(old.recorded(xy)), strict=True):
        keypoint.xy = moved


def _derivatives(xyz: Array, time: Array) -> Array:
    """Return how the images of points [N, 3] in the frame of a pinhole camera move, [N, 2, 11].

    The unknowns are readout, rotation, translation, focal length and distortion, all scaled to
    pixels. `time` [N] is when the points are exposed.
    """
    x, y = (xyz[:, :2] / xyz[:, 2:]).T
    near, zero = np.median(xyz[:, 2]) / xyz[:, 2], np.zeros_like(x)
    turn = np.array([[-x * y, 1 + x * x, -y], [-1 - y * y, x * y, x]])
    shift = np.array([[near, zero, -x * near], [zero, near, -y * near]])
    radial = np.array([[x], [y]])
    blocks = [time * turn, turn, shift, radial, (x * x + y * y) * radial]
    return np.concatenate(blocks, axis=1).transpose(2, 0, 1)


def _fitted(old: Readout, camera: pycolmap.Camera, xyz: Array, xy: Array) -> Readout:
    """Return the readout that explains the residuals of an image.

    Args:
        old: Its readout so far.
        camera: Its camera.
        xyz: Points in the frame of the camera, float64 [N, 3].
        xy: Their keypoints as corrected by `old`, float64 [N, 2] px.
    """
    residual = xy - np.reshape(camera.img_from_cam(xyz), (-1, 2))
    known, K = np.isfinite(residual).all(axis=1), pinhole(camera)
    if known.sum() < LEAST_POINTS:
        return old
    # Pose and focal length may be off as well; that is left to the next adjustment.
    jacobian = _derivatives(xyz[known], old.times(xy[known]))[..., : PARAMETERS + 1]
    residual, (step, now) = residual[known], np.zeros((2, PARAMETERS + 1))
    now[:3] = old.rotation(K) * K[0, 0]
    for _ in range(REWEIGHTINGS):
        square = np.sum((residual - jacobian @ step) ** 2, axis=1)
        weighted = jacobian / (square + MEDIANS**2 * np.median(square) + 1e-6)[:, None, None]
        hessian = np.tensordot(weighted, jacobian, ((0, 1), (0, 1)))
        gradient = np.tensordot(weighted, residual, ((0, 1), (0, 1)))
        step = np.linalg.solve(
            hessian + np.eye(len(now)) / PRIOR_PX**2, gradient - now / PRIOR_PX**2
        )
    return old.turned(step[:3] / K[0, 0], K)


def _joint_step(
    model: pycolmap.Reconstruction, readouts: dict[int, Readout], lens: _Lens, scale_px: float
) -> None:
    """Update all readouts by a step of Gauss-Newton for the whole model, with a Cauchy loss."""
    arrays = ModelArrays.of(model)
    images = [model.image(image_id) for image_id in arrays.image_id.tolist()]
    old = [readouts.get(one.image_id) or Readout.still(one.camera) for one in images]
    point, view, _, xy = arrays.observations()
    count, T = len(images), poses_of(images)[view]
    xyz = np.einsum("nij,nj->ni", T[:, :3, :3], arrays.points[point]) + T[:, :3, 3]
    parts = np.split(xyz, np.searchsorted(view, np.arange(1, count)))
    projected = [one.camera.img_from_cam(some) for one, some in zip(images, parts, strict=True)]
    residual = xy - np.concatenate([np.reshape(some, (-1, 2)) for some in projected])
    weight = np.nan_to_num((np.sum(residual**2, axis=1) + scale_px**2) ** -0.5)
    target = (np.nan_to_num(residual) * weight[:, None]).ravel()

    values = _derivatives(xyz, old[0].times(xy)) * weight[:, None, None]
    values[..., PARAMETERS:] *= lens
    own = PARAMETERS * np.arange(count)[:, None] + np.arange(PARAMETERS)
    columns = np.column_stack([own, np.tile([own.size, own.size + 1], (count, 1))])
    cameras = _jacobian(values, columns[view])
    points = _jacobian(values[..., 6:9] @ T[:, :3, :3], 3 * point[:, None] + np.arange(3))
    inverse, mixed = (points.T @ points).tobsr((3, 3)), cameras.T @ points
    inverse.data = np.linalg.inv(inverse.data + 1e-6 * np.eye(3))
    # The Schur complement of the points.
    hessian = (cameras.T @ cameras - mixed @ inverse @ mixed.T).toarray()
    gradient = cameras.T @ target - mixed @ (inverse @ (points.T @ target))

    K, prior = [pinhole(image.camera) for image in images], np.full(len(gradient), 1e-6)
    now_px = np.array([one.rotation(k) * k[0, 0] for one, k in zip(old, K, strict=True)])
    prior[own[:, :3]] = JOINT_PRIOR_PX**-2
    gradient[own[:, :3]] -= now_px / JOINT_PRIOR_PX**2
    steps_px = np.linalg.solve(hessian + np.diag(prior), gradient)[own[:, :3]]
    for v, image in enumerate(images):
        readouts[image.image_id] = old[v].turned(steps_px[v] / K[v][0, 0], K[v])
        _move_keypoints(image, arrays.xy[v], old[v], readouts[image.image_id])


def _jacobian(values: Array, columns: Array) -> sparse.csr_array:
    """Return a Jacobian of 2 N rows from its values [N, 2, C] and their columns [N, C]."""
    starts = np.arange(0, values.size + 1, columns.shape[1])
    return sparse.csr_array((values.ravel(), np.repeat(columns, 2, axis=0).ravel(), starts))
