"""Whether the motion of a camera determines its focal length.

Without a rotation it does not: any other focal length fits the images equally well, with a scene
that is stretched along the viewing direction (Sturm, Critical motion sequences for monocular
self-calibration, 1997). Measured on rendered films from a slider: up to 132 % off, with a median
residual of 0.06 px. The tremor of a hand usually suffices for a few percent.

In front of a plane that is parallel to the images it does not: a slight turn then looks like a step
aside, and only the ratio of distance and focal length is known.

A turn need not be enough either. Measured on rendered drives through a gentle bend: up to 38 % off
after 8 degrees. So a model that has turned little is judged by the covariance of its adjustment.
"""

from __future__ import annotations

from collections.abc import Iterable, Iterator

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._mapping.fisheye import is_fisheye
from stages.pose._mapping.model_arrays import poses_of
from stages.pose._mapping.normal_equations import FocalStep, focal_step

pycolmap = later("pycolmap")

__all__ = [
    "FOCAL_ADVICE",
    "LIKELY_FOCAL",
    "STABILIZED_WARNING",
    "WIDE_FOCAL",
    "allows_focal_length",
    "depth_range",
    "determines_focal_length",
    "faces_flat_scene",
    "field_of_view_deg",
    "flat_scene_warning",
    "focal_deviation",
    "focal_share",
    "focal_warning",
    "has_diverged",
    "has_evidence",
    "has_prior",
    "has_turned_enough",
    "is_far_too_long",
    "is_sideways_estimate",
    "is_straight_estimate",
    "keeps_focal_length",
    "lags_behind",
    "needs_long_steps",
    "rough_focal_warning",
    "turns_farther",
    "unusual_lens_warning",
    "wide_lens_warning",
]

OR_PAN = "; a camera that only pans with a long lens gives the same images, and then a false place"
FOCAL_ADVICE = (
    "give the field of view, such as pose.fov_deg=70, or turn the camera a little while it moves"
)
STABILIZED_WARNING = (
    "the camera has an image stabilizer and moves without turning, so its focal length is unknown "
    f"and the place may be too deep or too shallow: {FOCAL_ADVICE}"
)
ENOUGH_TURN = np.radians(2.0)
"""RMS angle between the optical axes and their mean from which an estimate may replace a prior.
Measured in rendered rooms: up to 3.3 % off at 0.6 degrees, 0.3 % at 0.9. Real lenses have errors
that the model lacks, hence the margin."""
SLIGHT_TURN = np.radians(0.5)
"""Such an angle from which a way sideways is not straight. Measured on two rendered flights that
turn less than `ENOUGH_TURN`: with damped steps, the estimate stayed 8 to 23 % off for seconds."""
LEAST_TURN, FARTHER = np.radians(1.0), 1.5
"""Angle between an optical axis and the mean one, and its factor on that of all other images, from
which an estimate of the focal length is to be repeated."""
LEAST_EVIDENCE = 3.0
"""Value of `_evidence` below which a focal length is unknown. Measured on 48 models of rendered
films that go straight: below, 13 of 23 are 8 to 132 % off; above, none more than 4.3 %."""
NO_EVIDENCE = 1.0
"""Value of `_evidence` that noise alone reaches. Measured on 32 sliders: up to 0.8."""
ROUGH = 0.02
"""`focal_deviation` above which a focal length is rough. Measured on 722 states of rendered drives,
flights and walks, and of real clips: above, about a third are more than 5 % off; below, two."""
CONTRADICTS = 2.0
"""Number of such deviations from which an estimate contradicts a prior. Measured on 16 films: true
priors end as with 3, and those that are 20 % too long are corrected up to 3 keyframes sooner."""
WIDE_TURN = np.radians(10.0)
"""RMS angle as in `ENOUGH_TURN` from which the deviation is not computed, which takes 10 to 30 ms.
Measured on the states of `ROUGH`: none is rough from 5.7 degrees on."""
EXAMINED = 24
"""Number of images that give the deviation. More would lower it, but not a systematic error."""
HIDDEN, MOST_HIDDEN = 0.2, 0.05
"""Change of the logarithm of a focal length, times the evidence above noise, that the images allow;
and the largest change that is allowed with `LEAST_EVIDENCE`, where no warning is given."""
SIDEWAYS = 0.5
"""Largest sine of the angle between a path and the image plane that counts as sideways."""
LIKELY_FOCAL = (0.45, 1.2)
"""Range of focal length over longer side, 96 to 45 degrees of view, that a growing model does not
leave without evidence. Measured on a slider: from 2.2, a later turn no longer corrected it."""
LONGEST_FOCAL = 1.8
"""Such a share from which a model without evidence is probably wrong. Measured before a mirror: 2.5
in a wrong one; on a slider, 1.35 in one that later images corrected."""
WIDE_FOCAL, WIDE_IMAGES = 0.65, 8
"""Such a share, 75 degrees of view, below which a tremor may have been stabilized; and the number
of images from which that is reported. Measured on seven rendered walks: 0.46 to 0.65 instead of
0.75 or 0.8, in two of them with residuals like noise."""
FLAT, FLAT_IMAGES = 1.05, 16
"""Ratio of the depths of far and near points that some image must exceed, and the number of images
that are examined. Measured on rendered flights over level ground: up to 21 % off below it."""
USUAL_DEG = (20.0, 125.0)
"""Range of fields of view that an estimate is believed in. Measured on real footage with a zoom
that was taken for a motion: 7 to 12 degrees, and residuals like noise."""


def has_prior(cameras: Iterable[pycolmap.Camera]) -> bool:
    """Return whether the focal length of all cameras was given, or determined earlier."""
    return all(camera.has_prior_focal_length for camera in cameras)


def has_turned_enough(model: pycolmap.Reconstruction) -> bool:
    """Return whether the camera of a model has turned by more than a tremor; see `ENOUGH_TURN`."""
    return _turn(model) >= ENOUGH_TURN


def determines_focal_length(model: pycolmap.Reconstruction) -> bool:
    """Return whether the camera of a model has turned, and its focal length is not rough."""
    return has_turned_enough(model) and not _is_rough(model)


def focal_deviation(model: pycolmap.Reconstruction) -> float:
    """Return the standard deviation of the focal length, as a share of it; see `focal_step`."""
    return _step(model).deviation


def turns_farther(model: pycolmap.Reconstruction, image_id: int) -> bool:
    """Return whether the camera of an image has turned much farther than that of any other."""
    angles = np.linalg.norm(_axes_and_centers(model)[0], axis=1)
    own = np.array(sorted(model.reg_image_ids())) == image_id
    return bool(angles[own].item() > max(LEAST_TURN, FARTHER * angles[~own].max()))


def keeps_focal_length(model: pycolmap.Reconstruction) -> bool:
    """Return whether a model has a prior focal length, and its images cannot improve on it.

    Even a rough estimate does where it contradicts the prior.
    """
    if not has_prior(_cameras(model)):
        return False
    if not ENOUGH_TURN <= (turn := _turn(model)) < WIDE_TURN:
        return bool(turn < ENOUGH_TURN)
    step = _step(model)
    return step.deviation > max(ROUGH, abs(step.change) / CONTRADICTS)


def lags_behind(model: pycolmap.Reconstruction) -> bool:
    """Return whether the images of a gentle turn call for another focal length than the model's."""
    if not SLIGHT_TURN <= _turn(model) < WIDE_TURN:
        return False
    step = _step(model)
    return abs(step.change) > max(ROUGH, step.deviation)


def has_diverged(start: float, after: pycolmap.Reconstruction) -> bool:
    """Return whether an adjustment led away from likely focal lengths without evidence.

    `start` is the `focal_share` that it began with. Measured on a slider: in two of four starts it
    fell to 2 % of the true one, and no further image got a pose.
    """
    likely = min(LIKELY_FOCAL[0], start) <= focal_share(after) <= max(LIKELY_FOCAL[1], start)
    return not likely and _is_unknown(after)


def allows_focal_length(model: pycolmap.Reconstruction, factor: float, *, stabilized: bool) -> bool:
    """Return whether the images would fit as well with an estimated focal length times a factor.

    The tremor of a `stabilized` camera is no evidence: other offsets would explain it as well.
    """
    evidence, change = 0.0 if stabilized else _evidence(model), abs(np.log(factor))
    if change * (evidence - NO_EVIDENCE) > HIDDEN:
        return False
    if evidence >= LEAST_EVIDENCE:
        return bool(change <= MOST_HIDDEN)
    return LIKELY_FOCAL[0] <= factor * focal_share(model) <= LIKELY_FOCAL[1]


def is_straight_estimate(model: pycolmap.Reconstruction) -> bool:
    """Return whether a focal length has no prior, and the camera moves without a turn."""
    return not (has_prior(_cameras(model)) or has_turned_enough(model))


def is_sideways_estimate(model: pycolmap.Reconstruction) -> bool:
    """Return whether a focal length has no prior, and the camera moves sideways without a turn."""
    if not is_straight_estimate(model):
        return False
    axis = model.image(min(model.reg_image_ids())).viewing_direction()
    centers = _axes_and_centers(model)[1]
    return _rms(centers @ axis) <= SIDEWAYS * _rms(centers)


def needs_long_steps(model: pycolmap.Reconstruction) -> bool:
    """Return whether damped steps stall at a focal length that the model does not determine.

    They do on a way ahead and in a gentle bend. Straight sideways, longer ones gain nothing.
    """
    if has_prior(_cameras(model)):
        return False
    return _turn(model) >= SLIGHT_TURN or not is_sideways_estimate(model)


def depth_range(cam_from_world: pycolmap.Rigid3d, xyz: Array) -> Array:
    """Return the depths [2] of the near and of the far ones among points [N, 3] of the world."""
    return np.quantile((cam_from_world * xyz)[:, 2], (0.1, 0.9))


def faces_flat_scene(model: pycolmap.Reconstruction) -> bool:
    """Return whether each image shows its points at nearly one depth."""
    ids = sorted(model.reg_image_ids())
    return all(_depth_ratio(model, one) <= FLAT for one in ids[:: max(1, len(ids) // FLAT_IMAGES)])


def is_far_too_long(model: pycolmap.Reconstruction) -> bool:
    """Return whether a focal length is longer than `LONGEST_FOCAL`, without evidence for it."""
    return focal_share(model) > LONGEST_FOCAL and _is_unknown(model)


def focal_warning(model: pycolmap.Reconstruction) -> str:
    """Return the warning about an estimated focal length that may be far off; empty if it is not.

    The text has no figures, so that it is the same for every state of a growing place.
    """
    if not _is_unknown(model):
        return ""
    return (
        "the camera moves without turning, so its focal length is unknown and the place may be far "
        f"too deep or too shallow: {FOCAL_ADVICE}{OR_PAN if faces_flat_scene(model) else ''}"
    )


def flat_scene_warning(model: pycolmap.Reconstruction) -> str:
    """Return the warning about an estimate from views at a right angle to a plane; else nothing."""
    if has_prior(_cameras(model)) or not faces_flat_scene(model):
        return ""
    return (
        "the camera faces a flat scene, such as level ground from above, so its focal length and "
        "distance may be more than 5 % off: give the field of view, such as pose.fov_deg=70, or "
        f"also film the scene at a slant{OR_PAN}"
    )


def rough_focal_warning(model: pycolmap.Reconstruction) -> str:
    """Return the warning about an estimate that may be several percent off; else nothing."""
    if has_prior(_cameras(model)) or not _is_rough(model):
        return ""
    return (
        "the camera turns too little, so its focal length and the depth of the place may be "
        f"more than 5 % off: {FOCAL_ADVICE}"
    )


def wide_lens_warning(model: pycolmap.Reconstruction) -> str:
    """Return the warning about a short focal length that only a tremor gives; else nothing.

    A stabilizer removes the motion of the center of the image, but not that of the border against
    it. That is how a wide lens turns.
    """
    wide = focal_share(model) < WIDE_FOCAL and not is_fisheye(next(_cameras(model)))
    if not (wide and model.num_reg_images() >= WIDE_IMAGES and is_straight_estimate(model)):
        return ""
    return (
        "the camera hardly turns and seems to have a wide lens; if it has an image stabilizer "
        f"instead, as phones do, the place is too shallow: {FOCAL_ADVICE}"
    )


def unusual_lens_warning(model: pycolmap.Reconstruction) -> str:
    """Return the warning about an estimated field of view that few cameras have; else nothing."""
    view_deg = field_of_view_deg(model)
    narrow = view_deg < USUAL_DEG[0]
    if not narrow and (view_deg <= USUAL_DEG[1] or is_fisheye(next(_cameras(model)))):
        return ""
    return (
        f"the estimated field of view is {'below' if narrow else 'above'} "
        f"{USUAL_DEG[0 if narrow else 1]:.0f} degrees: unless the camera has such a lens, the "
        "place is wrong; keep its zoom fixed, and give the field of view, such as pose.fov_deg=70"
    )


def field_of_view_deg(model: pycolmap.Reconstruction) -> float:
    """Return the median field of view of the images, across their longer side."""
    half = 0.5 / focal_share(model)
    return float(np.degrees(2 * (half if is_fisheye(next(_cameras(model))) else np.arctan(half))))


def has_evidence(model: pycolmap.Reconstruction) -> bool:
    """Return whether the camera turns enough, if only by a tremor, for a rough focal length."""
    return _evidence(model) >= LEAST_EVIDENCE


def focal_share(model: pycolmap.Reconstruction) -> float:
    """Return the median focal length of the images over their longer side."""
    return _focal(model)[1]


def _is_unknown(model: pycolmap.Reconstruction) -> bool:
    """Return whether a focal length has no prior, and the camera turns too little to be seen."""
    return is_straight_estimate(model) and not has_evidence(model)


def _is_rough(model: pycolmap.Reconstruction) -> bool:
    """Return whether the images of a model leave its focal length several percent open."""
    return _turn(model) < WIDE_TURN and focal_deviation(model) > ROUGH


def _step(model: pycolmap.Reconstruction) -> FocalStep:
    """Return the step by the consecutive images among which the camera turns most."""
    ids, axes = sorted(model.reg_image_ids()), _axes_and_centers(model)[0]
    count = min(len(ids), EXAMINED)
    first = int(sliding_window_view(axes, count, axis=0).var(axis=2).sum(axis=1).argmax())
    return focal_step(model, ids[first : first + count])


def _turn(model: pycolmap.Reconstruction) -> float:
    """Return the RMS angle between the optical axes and their mean, rad."""
    return _rms(_axes_and_centers(model)[0]) if model.num_reg_images() > 1 else 0.0


def _evidence(model: pycolmap.Reconstruction) -> float:
    """Return the image motion at the border that only a rotation explains, in median residuals."""
    axes, centers = _axes_and_centers(model)
    # A steady turn along the way does not count: a wrong distortion causes one.
    along = np.linalg.svd(centers, full_matrices=False)[0][:, :1]
    turn = _rms(axes - along @ (along.T @ axes))
    focal_px, share = _focal(model)
    # A rotation moves the center by the angle times the focal length, and the border by more. An
    # estimate that is far too short must not be its own evidence.
    evidence_px = turn * focal_px * (0.5 / max(share, LIKELY_FOCAL[0])) ** 2
    errors_px = [point.error for point in model.points3D.values() if point.error >= 0]
    return float(evidence_px / np.median(errors_px or [np.inf]))


def _depth_ratio(model: pycolmap.Reconstruction, image_id: int) -> float:
    """Return the depth of the far points of an image over that of its near ones; 1 without any."""
    image = model.image(image_id)
    xyz = [model.point3D(one.point3D_id).xyz for one in image.get_observation_points2D()]
    if not xyz:
        return 1.0
    near, far = depth_range(image.cam_from_world(), np.array(xyz))
    return far / near


def _cameras(model: pycolmap.Reconstruction) -> Iterator[pycolmap.Camera]:
    return (model.image(image_id).camera for image_id in model.reg_image_ids())


def _focal(model: pycolmap.Reconstruction) -> tuple[float, float]:
    """Return the median focal length of the images: in px, and over their longer side."""
    focal_px = float(np.median([camera.mean_focal_length() for camera in _cameras(model)]))
    camera = next(_cameras(model))
    return focal_px, focal_px / max(camera.width, camera.height)


def _axes_and_centers(model: pycolmap.Reconstruction) -> tuple[Array, Array]:
    """Return the optical axes and the centers of the images, less their means, float64 [V, 3]."""
    T_world_camera = invert(poses_of(map(model.image, sorted(model.reg_image_ids()))))
    centered = T_world_camera - T_world_camera.mean(axis=0)
    return centered[:, :3, 2], centered[:, :3, 3]


def _rms(vectors: Array) -> float:
    """Return the RMS length of vectors [V, 3]; for differences of axes, their angle in rad."""
    return float(np.linalg.norm(vectors) / np.sqrt(len(vectors)))
