"""A camera on a vehicle is followed, and its place has the road: a rendered street, and KITTI."""

from copy import deepcopy
from dataclasses import replace
from functools import cache
from pathlib import Path
from unittest.mock import Mock

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Context, Event, Keyframes, Views
from stages._geometry.transforms import align_cameras
from stages.depth import multiview
from stages.fuse import tsdf
from stages.pose._calibration.lenses import Lenses
from stages.pose._calibration.right_angles import _stretch
from stages.pose._growing import initialization
from stages.pose._mapping.adjustment import ROUGHLY_CONVERGED
from stages.pose._mapping.cameras import ANY_LENS
from stages.pose._mapping.focal_length import focal_share
from stages.pose._mapping.mapper import fill_database, map_beginning, map_incrementally
from stages.pose._matching.adaptive_features import WITH_FINEST
from stages.pose._matching.features import Features
from stages.pose._matching.front_end import SiftFrontEnd
from stages.pose._matching.pairs import match_new
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes, keyframes_of
from tests.stages.pose.test_real import followed
from tests.stages.pose.test_rolling_shutter import BAR_PERCENT, error_percent
from tests.stages.pose.test_zoom import grown, opened, warnings
from tests.support.replay import live_stages
from tests.support.scenes import Segment, Similarity, encode, film, trajectory_error
from tests.support.scenes.staged import Staged
from tests.support.scenes.street import drive

pytestmark = pytest.mark.slow

MOST = 550


@cache
def driven(step_m: float, count: int) -> tuple[Keyframes, Staged]:
    way = drive(2, seconds=count / 3, speed_m_s=3 * step_m, fps=3)
    return keyframes(np.array(way.images)), way


def feature_counts(shown: Keyframes, *batches: range) -> list[int]:
    features, sift = [Features.none()] * len(shown.index), SiftFrontEnd(fast=True)
    for rows in batches:
        match_new(sift, shown, features, np.array(rows), most=MOST, overlap=1, adaptive=True)
    return [some.detected for some in features]


def test_a_fast_car_is_followed_unless_the_number_of_features_is_fixed() -> None:
    (shown, truth), stage = driven(6, 16), opened([])
    views = grown(stage, shown)
    assert np.array_equal(views.index, shown.index)
    assert np.mean([some.tracked > 0 for some in stage._models.features]) > 0.5
    assert error_percent(views, truth) < BAR_PERCENT
    assert views.intrinsics[:, 0, 0] == pytest.approx(truth.path.focal_px[0], rel=0.02)
    fixed = opened([], features=MOST)
    fixed.process(until(shown, 3))
    assert max(map(len, fixed._models.features)) <= MOST


def test_an_adjustment_corrects_the_focal_length_of_a_straight_drive() -> None:
    (shown, truth), stage = driven(3.6, 10), opened([])
    grown(stage, until(shown, 8))
    for factor in (0.8, 1.25, 1.4):
        (place,) = deepcopy(stage._models._places)
        _stretch(place.model, *place.model.cameras.values(), factor)
        place.converge(ROUGHLY_CONVERGED, refine_intrinsics=True)
        assert 640 * focal_share(place.model) == pytest.approx(truth.path.focal_px[0], rel=0.05)


@pytest.mark.parametrize(
    ("tremor", "given", "reported"), [(0.3, False, True), (0.3, True, False), (6, False, False)]
)
def test_a_steady_way_ahead_is_reported(tremor: float, given: bool, reported: bool) -> None:
    way, events = film([Segment("dolly-in", 4, 0.7)], 25, fps=2, jitter=tremor), list[Event]()
    grown(opened(events), keyframes_of(way, 1, intrinsics=way.K if given else None))
    assert ["turns too little" in text for text in warnings(events)] == [True] * reported


def test_only_keyframes_that_share_little_get_more_features() -> None:
    assert max(feature_counts(driven(0.3, 3)[0], range(3))) <= MOST
    images = driven(6, 16)[0].images
    stops = keyframes(images[[0, 1, *[2] * 10]])
    counts = feature_counts(stops, range(12))
    assert min(counts[:4]) > 2 * MOST
    assert counts[-1] <= MOST
    assert counts == feature_counts(stops, range(1), range(1, 2), range(2, 12))
    cut = replace(keyframes(images[[0, 8]]), shot=np.arange(2, dtype=np.int32))
    assert max(feature_counts(cut, range(2))) <= MOST


def test_the_road_is_in_the_cloud_and_the_refinement_keeps_what_was_there() -> None:
    shown, truth = driven(3.6, 10)
    fov_deg = np.degrees(2 * np.arctan(320 / truth.path.focal_px[0]))
    growing = grown(opened([], fov_deg=fov_deg), shown)
    scale, R, t = align_cameras(growing.T_world_camera, truth.T_world_camera)

    def areas_m2(views: Views) -> np.ndarray:
        """Return those of the ground and of the rest."""
        depth, fuse = multiview.Model(multiview.Config()), tsdf.Model(tsdf.Config())
        for stage in (depth, fuse):
            stage.open(Context(threads=1, grows=True))
        points = fuse.process(views, depth.process(views))
        xyz = Similarity(scale=scale, R=R, t=t)(points.xyz[::10].astype(np.float64))
        right = np.abs(truth.scene.solids.clearance_m(xyz)) < 0.3
        assert right.mean() > 0.75
        assert len(points.xyz) < 150_000
        return 10 * (scale * points.voxel_size) ** 2 * np.bincount(xyz[right, 1] < -0.3)

    last = replace(growing, growing=False)
    live, refined = areas_m2(last), areas_m2(replace(last, incremental=False))
    # A road of 8 m; how much is added beside it depends on where the voxels lie.
    assert min(live[0], refined[0]) > 8 * 3.6 * 9
    assert refined[1] > live[1]


@pytest.mark.parametrize(("guess", "kept"), [(0.6, True), (1.5, False)])
def test_a_first_model_without_an_estimate_has_the_guess_if_that_is_likely(
    guess: float, kept: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(initialization, "focal_share", lambda _: 5.0)
    monkeypatch.setattr(initialization, "has_diverged", lambda *_: True)
    shown, features = until(driven(3.6, 10)[0], 5), [Features.none()] * 5
    pairs = match_new(WITH_FINEST, shown, features, np.arange(5), most=1500, overlap=4)
    database = fill_database(features, Lenses(ANY_LENS).of(shown, guess), pairs)
    place = initialization.first_model(database, 6, 0, refine_intrinsics=True)
    assert (place is not None) == kept
    if place is not None:
        (camera,) = place.model.cameras.values()
        assert (camera.focal_length, camera.has_prior_focal_length) == (640 * guess, False)


@pytest.mark.parametrize(
    ("step_m", "count", "angle_deg"), [(3.6, 10, 2), (3.6, 10, 16), (0.3, 3, 45)]
)
def test_a_first_model_is_that_of_colmap_with_one_estimate_for_each_pair(
    step_m: float, count: int, angle_deg: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    """A pair has the first angle, the second must be relaxed, and the third is out of reach."""
    shown, truth = driven(step_m, count)
    shown = until(replace(shown, intrinsics=truth.K), 5)
    features = [Features.none()] * len(shown.index)
    pairs = match_new(WITH_FINEST, shown, features, shown.index, most=1500, overlap=4)
    database = fill_database(features, Lenses(ANY_LENS).of(shown), pairs)
    expected = map_incrementally(
        database,
        seed=0,
        refine_intrinsics=False,
        init_min_tri_angle_deg=angle_deg,
        init_min_num_inliers=60,
        registered=lambda: None,
    )
    estimate = Mock(wraps=pycolmap.estimate_two_view_geometry)
    monkeypatch.setattr(pycolmap, "estimate_two_view_geometry", estimate)
    model = map_beginning(
        database, seed=0, refine_intrinsics=False, inliers=60, angle_deg=angle_deg, from_guess=False
    )
    assert 0 < estimate.call_count <= len(pairs)
    assert (model is not None) == bool(expected) == (angle_deg < 45)
    if model is not None:
        for image_id in expected[0].reg_image_ids():
            one, other = (m.image(image_id).projection_center() for m in (model, expected[0]))
            assert one == pytest.approx(other, abs=1e-6)


@pytest.mark.data
def test_kitti_as_a_video_has_a_place_before_it_ends(data: Path, tmp_path: Path) -> None:
    folder, path = data / "kitti-seq1", tmp_path / "drive.mp4"
    images = [np.asarray(cv2.imread(str(one))) for one in sorted(folder.glob("image_l/*"))]
    encode(path, images, fps=10, crf=20, bframes=0)
    (*_, views), said = followed(path)
    assert any("pose.fov_deg" in text for text in said)
    assert len(views.index) == views.candidates
    depth = live_stages(path)["depth"].process(replace(views, growing=False)).depth
    true = np.tile(np.eye(4), (len(views.index), 1, 1))
    true[:, :3] = np.loadtxt(folder / "poses.txt")[views.index].reshape(-1, 3, 4)
    error = trajectory_error(views.T_world_camera, true)
    assert error.percent < BAR_PERCENT
    focal_px, center_px = views.intrinsics[0, 1, 1:]
    row = 270
    below_m = error.alignment.scale * depth[1:, row, 420:540] * (row + 0.5 - center_px) / focal_px
    assert np.isfinite(below_m).mean() > 0.6
    # The height of the camera: Geiger et al., IJRR 2013, figure 3.
    assert np.nanmedian(below_m) == pytest.approx(1.65, rel=0.15)
