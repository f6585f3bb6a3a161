"""Structure from motion with COLMAP, in memory: its incremental and its global mapper."""

from __future__ import annotations

from collections.abc import Callable, Generator, Iterator
from contextlib import contextmanager
from itertools import product

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._mapping.adjustment import LOCAL_TRUST_RADIUS, ROUGHLY_CONVERGED
from stages.pose._mapping.background_adjustment import BackgroundAdjustment
from stages.pose._mapping.fisheye import is_fisheye
from stages.pose._mapping.focal_length import has_prior, keeps_focal_length
from stages.pose._mapping.initial_pair import initial_pairs
from stages.pose._mapping.near_points import near_points, near_points_of
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair

pycolmap = later("pycolmap")

__all__ = [
    "FOCAL_RATIOS",
    "GROWN",
    "MAX_DISTORTION",
    "MIN_ANGLE_DEG",
    "POSE_ERROR_PX",
    "POSE_INLIERS",
    "Mapper",
    "fill_cache",
    "fill_database",
    "map_beginning",
    "map_globally",
    "map_incrementally",
    "triangulate",
]

SMALLEST_MODEL = 3
MIN_ANGLE_DEG = 1.5
"""COLMAP's minimum triangulation angle of a point."""
MAX_DISTORTION = 0.4
"""Upper bound of COLMAP's radial coefficient; action cameras reach 0.3."""
FOCAL_RATIOS = (0.2, 8.0)
"""Range of focal length over longer side: 136 degrees of view to a long telephoto lens."""

GROWN = 1.4
"""Factor by which a model grows between two adjustments of all its images."""
CONVERGED = 5e-4
"""Relative decrease of the loss per iteration below which the adjustments of a growing model end;
COLMAP always runs all iterations."""
LOCALLY_CONVERGED = 3e-3
"""The same around a new image, whose points are adjusted again with the next ones. Measured on six
films, with `LOCAL_TRUST_RADIUS`: the same errors as with `CONVERGED`, in 0.6 of the time."""
UNDAMPED_STEPS = 15
"""Maximum number of iterations after two places were joined. Measured on four rooms: 7 cm off, and
22 cm after the usual adjustment."""
LOCAL_IMAGES = 10
"""Number of images that are adjusted with a new one. Measured on a walk through four rooms, before
its loop closes: 0.020 % of the path off, with COLMAP's 6 0.037 %."""
POSE_ERROR_PX, POSE_INLIERS = 4.0, 15
"""Largest reprojection error of the points that determine the pose of a new image, and their
smallest number. With COLMAP's 12 px, a pose is sometimes 1.5 px off, which the robust loss never
corrects. With its 30 points, a camera is lost in a doorway, where few points of the next room are
known yet."""


def fill_database(
    features: list[Features], cameras: list[pycolmap.Camera], pairs: list[Pair]
) -> pycolmap.Database:
    """Return an in-memory database; image i has the id i + 1, cameras keep their ids."""
    database = pycolmap.Database.open(":memory:")
    for camera, rig in _rigs(cameras):
        database.write_camera(camera, use_camera_id=True)
        database.write_rig(rig, use_rig_id=True)
    for image, frame in _images(features, cameras):
        database.write_frame(frame, use_frame_id=True)
        database.write_image(image, use_image_id=True)
        database.write_keypoints(image.image_id, features[image.image_id - 1].xy)
    for pair in pairs:
        database.write_matches(pair.i + 1, pair.j + 1, pair.inliers.astype(np.uint32))
        database.write_two_view_geometry(pair.i + 1, pair.j + 1, _geometry(pair))
    return database


def fill_cache(
    features: list[Features], cameras: list[pycolmap.Camera], pairs: list[Pair]
) -> pycolmap.DatabaseCache:
    """Return the same for `Mapper`, in a fraction of the time, also images without matches."""
    cache = pycolmap.DatabaseCache()
    for camera, rig in _rigs(cameras):
        cache.add_camera(camera)
        cache.add_rig(rig)
    for image, frame in _images(features, cameras):
        cache.add_frame(frame)
        cache.add_image(image)
    for pair in pairs:
        cache.correspondence_graph.add_two_view_geometry(pair.i + 1, pair.j + 1, _geometry(pair))
    cache.correspondence_graph.finalize()
    return cache


def _rigs(cameras: list[pycolmap.Camera]) -> Iterator[tuple[pycolmap.Camera, pycolmap.Rig]]:
    """Yield each camera once, with a rig of its own."""
    for camera in {camera.camera_id: camera for camera in cameras}.values():
        rig = pycolmap.Rig(rig_id=camera.camera_id)
        rig.add_ref_sensor(camera.sensor_id)
        yield camera, rig


def _images(
    features: list[Features], cameras: list[pycolmap.Camera]
) -> Iterator[tuple[pycolmap.Image, pycolmap.Frame]]:
    """Yield each image, and its frame."""
    for number, (some, camera) in enumerate(zip(features, cameras, strict=True), 1):
        keypoints = some.xy.astype(np.float64)
        image = pycolmap.Image(f"{number - 1:06d}", keypoints, camera.camera_id, number)
        image.frame_id = number
        frame = pycolmap.Frame(frame_id=number, rig_id=camera.camera_id)
        frame.add_data_id(image.data_id)
        yield image, frame


def _geometry(pair: Pair) -> pycolmap.TwoViewGeometry:
    """Return the matches of a pair; the mapper estimates the relative pose of its first one."""
    geometry = pycolmap.TwoViewGeometry()
    geometry.config = pycolmap.TwoViewGeometryConfiguration.UNCALIBRATED.value
    geometry.inlier_matches = pair.inliers.astype(np.uint32)
    return geometry


def map_incrementally(
    database: pycolmap.Database,
    *,
    seed: int,
    refine_intrinsics: bool,
    init_min_tri_angle_deg: float,
    init_min_num_inliers: int,
    registered: Callable[[], None],
    keep_prior: bool = True,
) -> list[pycolmap.Reconstruction]:
    """Run the incremental mapper and return its models, the largest first.

    With `keep_prior`, a prior focal length stays: whether the camera turns is not known yet.
    """
    options = _incremental_options(seed=seed, refine_intrinsics=refine_intrinsics)
    options.ba_refine_focal_length &= not (keep_prior and has_prior(database.read_all_cameras()))
    options.mapper.init_min_tri_angle = init_min_tri_angle_deg
    options.mapper.init_min_num_inliers = init_min_num_inliers
    with _with_guesses(database, always=False) as models:
        pipeline_run = pycolmap.IncrementalPipeline(options, database, models)
        stages = pycolmap.IncrementalPipelineCallback
        pipeline_run.add_callback(stages.NEXT_IMAGE_REG_CALLBACK, registered)
        pipeline_run.run()
    return _largest_first(models)


def map_beginning(
    database: pycolmap.Database,
    *,
    seed: int,
    refine_intrinsics: bool,
    inliers: int,
    angle_deg: float,
    from_guess: bool,
    widest: bool = False,
) -> pycolmap.Reconstruction | None:
    """Return the largest model of a few images, without distortion; None if there is none.

    Each begins with one of `initial_pairs` whose images are in none yet: after a turn on the spot,
    the first model may be a poor one. A prior focal length stays.
    With `from_guess`, the initial pair uses a focal length that is no prior as well. COLMAP would
    estimate one from those two images, which do not determine it if the camera moves straight.
    For `widest` see `initial_pairs`.
    """
    options = _incremental_options(seed=seed, refine_intrinsics=refine_intrinsics)
    options.ba_refine_focal_length &= not has_prior(database.read_all_cameras())
    options.ba_refine_extra_params = False
    options.mapper.init_min_num_inliers = options.init_num_trials = 1
    posed: set[int] = set()
    with _with_guesses(database, always=from_guess) as models:
        for pair, angle in initial_pairs(
            database, inliers=inliers, angle_deg=angle_deg, seed=seed, widest=widest
        ):
            if not posed.isdisjoint(pair):
                continue
            options.init_image_id1, options.init_image_id2 = pair
            # It also limits the first points.
            options.mapper.init_min_tri_angle = angle
            pipeline_run = pycolmap.IncrementalPipeline(options, database, models)
            mapper = pycolmap.IncrementalMapper(pipeline_run.database_cache)
            pipeline_run.reconstruct(mapper, options.get_mapper(), continue_reconstruction=False)
            posed = {i for model in _largest_first(models) for i in model.reg_image_ids()}
            if pipeline_run.database_cache.num_images() - len(posed) < len(pair):
                break
    return next(iter(_largest_first(models)), None)


@contextmanager
def _with_guesses(
    database: pycolmap.Database, *, always: bool
) -> Generator[pycolmap.ReconstructionManager]:
    """Let guessed focal lengths count as priors while models are added to the yielded manager.

    Unless `always`, only those of fisheyes, for which COLMAP finds no initial pair otherwise.
    """
    unknown = [one for one in database.read_all_cameras() if not one.has_prior_focal_length]
    guessed = [one for one in unknown if always or is_fisheye(one)]
    for camera in guessed:
        camera.has_prior_focal_length = True
        database.update_camera(camera)
    models = pycolmap.ReconstructionManager()
    yield models
    for camera in guessed:
        camera.has_prior_focal_length = False
        database.update_camera(camera)
    for model, camera in product(_largest_first(models), guessed):
        if model.exists_camera(camera.camera_id):
            model.cameras[camera.camera_id].has_prior_focal_length = False


def _incremental_options(
    *, seed: int, refine_intrinsics: bool
) -> pycolmap.IncrementalPipelineOptions:
    options = pycolmap.IncrementalPipelineOptions()
    # With several threads the order of summation varies: poses differ between runs and computers,
    # for no gain (measured: 6.1 s with one, 6.0 s and more CPU time with two, 4,303 points).
    options.num_threads = options.mapper.num_threads = 1
    options.random_seed = seed
    options.extract_colors = False
    # Its generalized solver takes minutes on images that cannot be registered (measured: lund,
    # more than 300 s against 6 s), and the images it adds have the worst poses.
    options.structure_less_registration_fallback = False
    options.min_model_size = SMALLEST_MODEL
    options.max_num_models = 6
    # Limited to lenses of video cameras: beyond, extreme lenses fit what should be rejected.
    options.max_extra_param = MAX_DISTORTION
    options.min_focal_length_ratio, options.max_focal_length_ratio = FOCAL_RATIOS
    # Poses need only be good enough to continue from, since `adjustment.py` has the last word:
    # measured on a rendered arc, 2.4 s instead of 3.8 s, and the same final poses.
    options.ba_global_frames_ratio = options.ba_global_points_ratio = GROWN
    options.ba_global_max_refinements = options.ba_local_max_refinements = 1
    options.ba_global_max_num_iterations = 10
    options.ba_local_max_num_iterations = 8
    options.ba_refine_focal_length = refine_intrinsics
    options.ba_refine_extra_params = refine_intrinsics
    options.mapper.random_seed = seed
    options.mapper.abs_pose_refine_focal_length = False
    options.mapper.abs_pose_refine_extra_params = False
    # A dashboard camera moves forward: the angle alone decides what a good initial pair is.
    options.mapper.init_max_forward_motion = 1.0
    options.triangulation.random_seed = seed
    return options


class Mapper:
    """Adds images to a model one by one, in a fixed order; the world of the model does not change.

    Args:
        model: Model of some images of the database; it is modified.
        cache: All images, those of the model with the same ids and keypoints.
        seed: Seed of the random choices.
        refine_intrinsics: Whether focal length and distortion may change.
        loss_scale_px: Scale of a robust loss; None: as by COLMAP, rough and faster.
        keep_narrow: Whether points are kept however small their triangulation angle is.
        triangulated: Called when the points that an image adds are known, and before its
            surroundings are refined.
    """

    def __init__(
        self,
        model: pycolmap.Reconstruction,
        cache: pycolmap.DatabaseCache,
        *,
        seed: int,
        refine_intrinsics: bool,
        loss_scale_px: float | None = None,
        keep_narrow: bool = False,
        triangulated: Callable[[], object] = lambda: None,
    ) -> None:
        self._options = _incremental_options(seed=seed, refine_intrinsics=refine_intrinsics)
        # Distortion is estimated from all images together, since few do not determine it.
        self._options.ba_refine_extra_params = False
        self._options.ba_refine_focal_length &= not keeps_focal_length(model)
        self._options.mapper.abs_pose_max_error = POSE_ERROR_PX
        self._options.mapper.abs_pose_min_num_inliers = POSE_INLIERS
        self._options.mapper.ba_local_num_images = LOCAL_IMAGES
        if keep_narrow:
            self._options.mapper.filter_min_tri_angle = 0
        self._loss_scale_px, self._triangulated = loss_scale_px, triangulated
        self._mapping = self._options.get_mapper()
        self._triangulation = self._options.get_triangulation()
        model.load(cache)
        self._mapper = pycolmap.IncrementalMapper(cache)
        self._mapper.begin_reconstruction(model)

    def locate(self, image_id: int) -> bool:
        """Add the pose of an image, without new points; return whether that was possible."""
        return self._mapper.register_next_image(self._mapping, image_id)

    def register(self, image_id: int) -> bool:
        """Add an image with its new points; return whether that was possible."""
        posed = self.locate(image_id)
        if posed:
            self.extend(image_id)
        return posed

    def triangulate(self, image_id: int) -> None:
        """Add the observations and new points of an image that has a pose, without adjusting."""
        self._mapper.triangulate_image(self._triangulation, image_id)

    def extend(self, image_id: int, *, adjust: bool = True) -> None:
        """Add the new points of an image that has a pose.

        With `adjust`, its surroundings are refined; otherwise the caller refines the whole model.
        """
        mapper, options = self._mapper, self._options
        self.triangulate(image_id)
        if adjust:
            self._remove(near_points_of(mapper.reconstruction, image_id))
            self._triangulated()
            local = self._robust(options.get_local_bundle_adjustment())
            local.ceres.solver_options.function_tolerance = LOCALLY_CONVERGED
            local.ceres.solver_options.initial_trust_region_radius = LOCAL_TRUST_RADIUS
            mapper.iterative_local_refinement(
                1,
                options.ba_local_max_refinement_change,
                self._mapping,
                local,
                self._triangulation,
                image_id,
            )
        else:
            mapper.complete_and_merge_tracks(self._triangulation)
            mapper.retriangulate(self._triangulation)
            mapper.filter_points(self._mapping)
            self._triangulated()
        # What follows must not depend on how many images are added with one mapper.
        mapper.clear_modified_points3D()

    def refine(self, *, damped: bool = True) -> None:
        """Refine all images together, for example after a loop.

        `damped` steps hardly move two parts against each other that few points connect.
        """
        self.complete()
        options = self._robust(self._options.get_global_bundle_adjustment())
        if not damped:
            solver = options.ceres.solver_options
            solver.initial_trust_region_radius = LOCAL_TRUST_RADIUS
            solver.function_tolerance, solver.max_num_iterations = ROUGHLY_CONVERGED, UNDAMPED_STEPS
        self._mapper.adjust_global_bundle(self._mapping, options)
        self.tidy()

    def refine_in_background(self) -> BackgroundAdjustment:
        """Begin what `refine` does; `tidy` ends it, once the result was applied."""
        self.complete()
        options = self._robust(self._options.get_global_bundle_adjustment())
        return BackgroundAdjustment(self._mapper.reconstruction, options)

    def tidy(self) -> None:
        """Merge the points that agree after an adjustment, and remove those that do not fit."""
        self._mapper.complete_and_merge_tracks(self._triangulation)
        self._mapper.filter_points(self._mapping)
        self._mapper.clear_modified_points3D()

    def complete(self) -> None:
        """Add the points and observations that the present poses allow."""
        self._mapper.complete_and_merge_tracks(self._triangulation)
        self._mapper.retriangulate(self._triangulation)
        self._remove(near_points(self._mapper.reconstruction))
        self._mapper.clear_modified_points3D()

    def _remove(self, point_ids: list[int]) -> None:
        for point_id in point_ids:
            self._mapper.observation_manager.delete_point3D(point_id)

    def _robust(
        self, options: pycolmap.BundleAdjustmentOptions
    ) -> pycolmap.BundleAdjustmentOptions:
        if self._loss_scale_px is not None:
            options.ceres.loss_function_type = pycolmap.LossFunctionType.CAUCHY
            options.ceres.loss_function_scale = self._loss_scale_px
        options.ceres.solver_options.function_tolerance = CONVERGED
        return options

    def close(self) -> None:
        """Remove what belongs to the mapper from the model."""
        self._mapper.end_reconstruction(False)


def map_globally(
    features: list[Features],
    cameras: list[pycolmap.Camera],
    pairs: list[Pair],
    *,
    seed: int,
    refine_intrinsics: bool,
    keep_prior: bool = True,
) -> list[pycolmap.Reconstruction]:
    """Run the global mapper and return its models, the largest first.

    It averages the relative poses of all pairs, so no initial pair can mislead it; the focal
    lengths must be roughly known. For `keep_prior` see `map_incrementally`.
    """
    database = fill_database(features, cameras, pairs)
    two_views = pycolmap.TwoViewGeometryOptions()
    two_views.ransac.random_seed = seed
    for pair in pairs:
        a, b = (features[i].xy.astype(np.float64) for i in (pair.i, pair.j))
        geometry = pycolmap.estimate_calibrated_two_view_geometry(
            cameras[pair.i], a, cameras[pair.j], b, pair.inliers.astype(np.uint32), two_views
        )
        database.update_two_view_geometry(pair.i + 1, pair.j + 1, geometry)
    options = pycolmap.GlobalPipelineOptions()
    adjustment = options.mapper.bundle_adjustment
    options.num_threads = options.mapper.num_threads = 1
    adjustment.ceres.solver_options.num_threads = 1
    options.random_seed = options.mapper.random_seed = seed
    options.min_model_size = SMALLEST_MODEL
    adjustment.refine_focal_length = refine_intrinsics and not (keep_prior and has_prior(cameras))
    adjustment.refine_extra_params = refine_intrinsics
    models = pycolmap.ReconstructionManager()
    pycolmap.GlobalPipeline(options, database, models).run()
    return _largest_first(models)


def _largest_first(models: pycolmap.ReconstructionManager) -> list[pycolmap.Reconstruction]:
    """Return models by their number of registered images, then of points."""
    found = map(models.get, range(models.size()))
    return sorted(found, key=lambda one: (one.num_reg_images(), one.num_points3D()), reverse=True)


def triangulate(
    database: pycolmap.Database, T_camera_world: Array, *, seed: int, rows: Array | None = None
) -> pycolmap.Reconstruction:
    """Return a model with the given poses [K, 4, 4] and the points triangulated from them.

    Args:
        database: Images, cameras and matches.
        T_camera_world: Pose of each image, float64 [K, 4, 4].
        seed: Seed of the random choices.
        rows: Images with a pose, int64 [K]; None if it is all of them.
    """
    ids = [i + 1 for i in range(len(T_camera_world))] if rows is None else (rows + 1).tolist()
    # Also those without matches, such as of a blank wall.
    loading = pycolmap.DatabaseCacheOptions(load_all_images=True)
    cache = pycolmap.DatabaseCache.create(database, loading)
    model = pycolmap.Reconstruction()
    model.load(cache)
    for image_id, pose in zip(ids, T_camera_world, strict=True):
        frame = model.frame(image_id)
        frame.rig_from_world = pycolmap.Rigid3d(pose[:3])
        model.register_frame(image_id)
    mapper = pycolmap.IncrementalMapper(cache)
    mapper.begin_reconstruction(model)
    options = pycolmap.IncrementalTriangulatorOptions()
    options.random_seed = seed
    for image_id in ids:
        mapper.triangulate_image(options, image_id)
    mapper.complete_and_merge_tracks(options)
    mapper.filter_points(pycolmap.IncrementalMapperOptions())
    mapper.end_reconstruction(False)
    model.update_point_3d_errors()
    return model
