"""Final bundle adjustment of a complete model, with refined observations and a robust loss.

The mapper's own adjustments minimize squared errors, so the few wrong matches that pass its filter
bias every pose. They run often and need not be exact; this one runs once.
"""

from __future__ import annotations

from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._mapping.cameras import cameras_for
from stages.pose._mapping.focal_length import keeps_focal_length
from stages.pose._mapping.refinement import refine_observations
from stages.pose._mapping.robust_loss import LOSS_SCALE_PX, loss_scale_px
from stages.pose._matching.patch_alignment import RADIUS_PX

pycolmap = later("pycolmap")

__all__ = [
    "CONVERGED",
    "LOCAL_TRUST_RADIUS",
    "ROUGHLY_CONVERGED",
    "ROUGH_STEPS",
    "STEADY",
    "adjust",
    "solve",
    "solve_locally",
    "solve_quickly",
    "with_better_intrinsics",
]

STEPS = 200
"""Maximum number of iterations; most models need 20."""
CONVERGED = 1e-5
"""Relative decrease of the loss per iteration below which the adjustment ends. Where a camera moves
straight, focal length and depth change together and the loss hardly does. Measured on a sideways
walk: after 10 iterations the focal length was 37 % off and the depth 30 %; after 64, at this limit,
1 and 0.6 %."""
ROUGHLY_CONVERGED = 1e-4
"""The same limit where the adjustment will be repeated. Measured on five films of growing places:
the same errors, and a tenth less time for all poses. At 5e-4, the focal length of a sideways walk
stayed 4 % off."""
QUICKLY_CONVERGED, SAME_FOCAL = 2e-3, 2e-3
"""The same where the focal length changes by less than this share: later iterations only change the
weights of outliers. Without that condition, it stayed 14 % off on one of ten fast drives."""
STEADY = 3e-6
"""Relative change of the parameters per iteration below which the adjustment of a growing model
ends as well. Measured on a rendered tour: 21 instead of 35 iterations, and poses that differ by
0.0005 % of the path. At 1e-5, the focal length of a sideways walk is 0.4 % farther off."""
LEAST_BASELINE = 0.15
"""Distance of the first two cameras, as a share of the long steps of the path, from which it is
held to keep the scale, as by COLMAP. After a turn on the spot it is noise, and holding it can
collapse the model: the scale is then left free, and restored afterwards."""
LOCAL_STEPS, LOCALLY_CONVERGED = 15, 1e-3
"""`STEPS` and `CONVERGED` for a few images among fixed ones."""
LOCAL_TRUST_RADIUS = 1e6
"""Initial radius of Ceres' trust region there: the model is near its minimum, so steps need little
damping. Measured in a turn on the spot: 5 instead of 8 iterations."""
UNDAMPED_RADIUS, SHORT_RADIUS = 1e8, 1e2
"""Initial radius of Ceres' trust region for steps without damping, and after steps that all went
too far; its default is 1e4."""
ROUGH_STEPS = 5
"""Number of iterations before the errors are measured."""
CONTRADICTION = 1.002
"""Factor on the loss above which given intrinsics are refined. Measured with true ones on 18
rendered videos, KITTI and fox: at most 1.0011; with a focal length that is 10 % off: 1.002 to 2."""


def adjust(
    model: pycolmap.Reconstruction,
    keyframes: Keyframes,
    *,
    refine_intrinsics: bool,
    keep_narrow: bool = False,
    radius_px: int = RADIUS_PX,
) -> pycolmap.Reconstruction:
    """Return a model with observations, poses, points and intrinsics refined jointly.

    Intrinsics that came with the source are kept unless refined ones explain the images better:
    where the motion barely constrains the focal length, refinement would make it worse.

    Args:
        model: Model whose image id i + 1 is keyframe i; it is modified.
        keyframes: Images and given intrinsics.
        refine_intrinsics: Whether focal length and distortion may change.
        keep_narrow: Whether points are kept however small their triangulation angle is.
        radius_px: Radius of the patches that refine the observations.
    """
    refine_observations(model, keyframes.images, radius_px=radius_px)
    unknown = keyframes.intrinsics is None
    solve(model, steps=ROUGH_STEPS, refine_intrinsics=refine_intrinsics, keep_prior=unknown)
    scale_px = loss_scale_px(model)
    if unknown or not refine_intrinsics:
        solve(model, scale_px, STEPS, refine_intrinsics=refine_intrinsics)
        return _filtered(model, keep_narrow=keep_narrow)
    given = cameras_for(keyframes)
    for image_id in model.reg_image_ids():
        model.cameras[model.image(image_id).camera_id].params = given[image_id - 1].params
    solve(model, LOSS_SCALE_PX[1], ROUGH_STEPS, refine_intrinsics=False)
    better = with_better_intrinsics(model, scale_px)
    return _filtered(model if better is None else better, keep_narrow=keep_narrow)


def with_better_intrinsics(
    model: pycolmap.Reconstruction, scale_px: float
) -> pycolmap.Reconstruction | None:
    """Adjust a model with fixed intrinsics; if the images contradict them, return a better copy."""
    kept = solve(model, scale_px, STEPS, refine_intrinsics=False)
    # Refined from there: two solutions found apart differ by more, in the matches they reject.
    refined = pycolmap.Reconstruction(model)
    loss = solve(refined, scale_px, STEPS, refine_intrinsics=True, keep_prior=False)
    return None if kept <= CONTRADICTION * loss else refined


def _filtered(model: pycolmap.Reconstruction, *, keep_narrow: bool) -> pycolmap.Reconstruction:
    """Remove the observations that the robust loss rejected, by the mapper's own limits."""
    limits = pycolmap.IncrementalMapperOptions()
    pycolmap.ObservationManager(model).filter_all_points3D(
        limits.filter_max_reproj_error, 0 if keep_narrow else limits.filter_min_tri_angle
    )
    model.update_point_3d_errors()
    return model


def solve(
    model: pycolmap.Reconstruction,
    scale_px: float = LOSS_SCALE_PX[1],
    steps: int = STEPS,
    *,
    refine_intrinsics: bool,
    refine_distortion: bool | None = None,
    refine_principal_point: bool = False,
    keep_prior: bool = True,
    converged: float = CONVERGED,
    steady: float = 0.0,
    damped: bool = True,
) -> float:
    """Adjust a model in place and return the remaining loss; infinite if it has no points.

    Args:
        model: Poses, points, intrinsics and observations.
        scale_px: Scale of the robust loss.
        steps: Maximum number of iterations.
        refine_intrinsics: Whether focal length and distortion may change.
        refine_distortion: Whether distortion may change, if not as the focal length.
        refine_principal_point: Whether the principal point may change.
        keep_prior: Whether a prior focal length stays unless the camera turns.
        converged: Relative decrease of the loss per iteration below which the adjustment ends.
        steady: Relative change of the parameters per iteration below which it ends as well.
        damped: Whether the first steps are short. Where focal length and depth change together,
            these gain so little that the adjustment of a converged model ends at once.
    """
    if not model.num_points3D():
        return np.inf
    options = _options(scale_px, steps, converged)
    options.refine_focal_length = refine_intrinsics and not (
        keep_prior and keeps_focal_length(model)
    )
    options.refine_extra_params = refine_intrinsics and refine_distortion is not False
    options.refine_principal_point = refine_principal_point
    options.ceres.solver_options.parameter_tolerance = steady
    if not damped:
        options.ceres.solver_options.initial_trust_region_radius = UNDAMPED_RADIUS
    everything = pycolmap.BundleAdjustmentConfig()
    images = [model.image(image_id) for image_id in sorted(model.reg_image_ids())]
    for image in images:
        everything.add_image(image.image_id)
    steps_before = _steps(images)
    fixes_scale = steps_before[0] >= LEAST_BASELINE * np.quantile(steps_before, 0.9)
    if fixes_scale:
        everything.fix_gauge(pycolmap.BundleAdjustmentGauge.TWO_CAMS_FROM_WORLD)
    else:
        everything.set_constant_rig_from_world_pose(images[0].frame_id)
    loss = _minimize(options, everything, model)
    if not fixes_scale:
        scale = steps_before.sum() / _steps(images).sum()
        shift = (1 - scale) * images[0].projection_center()
        model.transform(pycolmap.Sim3d(scale, pycolmap.Rotation3d(), shift))
    # The loss does not keep points in front of the cameras.
    pycolmap.ObservationManager(model).filter_observations_with_negative_depth()
    model.update_point_3d_errors()
    return loss


def solve_quickly(model: pycolmap.Reconstruction, scale_px: float, **options: Any) -> float:
    """Do what `solve` does, in fewer iterations if the focal length turns out to be right.

    Those are not damped, so the images must determine the focal length.
    """
    before_px = [camera.mean_focal_length() for camera in model.cameras.values()]
    loss = solve(model, scale_px, **options | {"converged": QUICKLY_CONVERGED, "damped": False})
    after_px = [camera.mean_focal_length() for camera in model.cameras.values()]
    if np.allclose(after_px, before_px, rtol=SAME_FOCAL):
        return loss
    return solve(model, scale_px, **options)


def solve_locally(
    model: pycolmap.Reconstruction, image_ids: list[int], scale_px: float, *, poses: bool = True
) -> None:
    """Adjust the points of some images, and their `poses`; remove what does not fit then.

    The other images fix the gauge. The mapper's local adjustment uses points for that, whose depth
    must therefore be known.
    """
    some, point_ids = pycolmap.BundleAdjustmentConfig(), set[int]()
    for image_id in image_ids:
        some.add_image(image_id)
        point_ids.update(one.point3D_id for one in model.image(image_id).get_observation_points2D())
    if not point_ids:
        return
    for point_id in sorted(point_ids):
        some.add_variable_point(point_id)
    options = _options(scale_px, LOCAL_STEPS, LOCALLY_CONVERGED)
    options.refine_rig_from_world = poses
    options.ceres.solver_options.initial_trust_region_radius = LOCAL_TRUST_RADIUS
    pycolmap.create_default_ceres_bundle_adjuster(options, some, model).solve()
    most_px = pycolmap.IncrementalMapperOptions().filter_max_reproj_error
    pycolmap.ObservationManager(model).filter_points3D(most_px, 0, point_ids)


def _minimize(
    options: pycolmap.BundleAdjustmentOptions,
    config: pycolmap.BundleAdjustmentConfig,
    model: pycolmap.Reconstruction,
) -> float:
    """Run Ceres on a model and return the remaining loss; `options` may be modified."""
    for _ in range(2):
        adjuster = pycolmap.create_default_ceres_bundle_adjuster(options, config, model)
        summary = adjuster.solve().ceres_summary
        if summary.final_cost < summary.initial_cost or not summary.num_unsuccessful_steps:
            break
        # Ceres also ends at a step across the minimum that happens to leave the loss as it was.
        options.ceres.solver_options.initial_trust_region_radius = SHORT_RADIUS
    return float(summary.final_cost)


def _options(scale_px: float, steps: int, converged: float) -> pycolmap.BundleAdjustmentOptions:
    """Return the options of a robust adjustment with fixed intrinsics."""
    options = pycolmap.BundleAdjustmentOptions()
    options.print_summary = options.refine_focal_length = options.refine_extra_params = False
    options.ceres.loss_function_type = pycolmap.LossFunctionType.CAUCHY
    options.ceres.loss_function_scale = scale_px
    # One thread: with several, the order of summation varies.
    options.ceres.solver_options.num_threads = 1
    options.ceres.solver_options.max_num_iterations = steps
    options.ceres.solver_options.function_tolerance = converged
    return options


def _steps(images: list[pycolmap.Image]) -> Array:
    """Return the distance of each camera from the next, float64 [V - 1]."""
    centers = np.array([image.projection_center() for image in images])
    return np.linalg.norm(np.diff(centers, axis=0), axis=1)
