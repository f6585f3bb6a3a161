"""The last adjustment against rendered truth: observations, poses and given intrinsics."""

from typing import Any

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Keyframes
from stages._geometry.transforms import invert
from stages.pose._mapping.adjustment import solve, solve_quickly
from stages.pose._mapping.cameras import cameras_for
from stages.pose._mapping.focal_length import focal_deviation
from stages.pose._mapping.mapper import fill_database, map_globally, triangulate
from stages.pose._mapping.refinement import refine_observations
from stages.pose._matching.front_end import SiftFrontEnd
from stages.pose._matching.pairs import choose_pairs, verify
from stages.pose._odometry import MOST_DEVIATION
from tests.stages.pose.test_pose import keyframes as keyframes_with
from tests.stages.pose.test_pose import keyframes_of, pose
from tests.support.scenes import Truth, alone, arc, trajectory_error

VIEWS = 12


@pytest.fixture(scope="module")
def film() -> Truth:
    return arc(31, views=VIEWS, sweep_rad=1.0, width=320, height=180)


@pytest.fixture(scope="module")
def keyframes(film: Truth) -> Keyframes:
    return keyframes_of(film, 1)


def with_focal(film: Truth, factor: float) -> Keyframes:
    K = film.K.copy()
    K[:, :2, :2] *= factor
    return keyframes_of(film, 1, intrinsics=K)


def test_the_global_mapper_needs_only_rough_focal_lengths(
    film: Truth, keyframes: Keyframes
) -> None:
    features = SiftFrontEnd().describe(keyframes, 600, lambda i: None)
    wanted = choose_pairs(features, keyframes.shot, overlap=2, exhaustive=False)
    _, matched = SiftFrontEnd().match(keyframes, features, wanted)
    pairs = verify(matched, features, tick=lambda: None)
    cameras = cameras_for(with_focal(film, 1.1))
    model, *_ = map_globally(
        features, cameras, pairs, seed=0, refine_intrinsics=True, keep_prior=False
    )
    assert model.num_reg_images() == VIEWS
    centers = np.array([model.image(i + 1).projection_center() for i in range(VIEWS)])
    assert trajectory_error(centers, film.T_world_camera[:, :3, 3]).percent < 1


def test_images_that_share_little_get_more_features(film: Truth) -> None:
    """Three equal images, and three far apart."""
    counts = []
    for rows in ([0, 0, 0], [0, 5, 11]):
        images = np.stack([film.images[i] for i in rows])
        found = SiftFrontEnd(wide_baseline=400).describe(
            keyframes_with(images), 200, lambda i: None
        )
        counts.append([len(some) for some in found])
    assert counts[0] == [200] * 3
    assert min(counts[1]) > 300


def posed(film: Truth, every: int = 1) -> tuple[pycolmap.Reconstruction, Keyframes]:
    """Return the model that the true poses determine, and the keyframes."""
    K, T = film.K[::every], film.T_world_camera[::every]
    given = keyframes_of(film, every, intrinsics=K, T_world_camera=T)
    features = SiftFrontEnd().describe(given, 600, lambda i: None)
    wanted = choose_pairs(features, given.shot, overlap=2, exhaustive=False)
    _, matched = SiftFrontEnd().match(given, features, wanted)
    pairs = verify(matched, features, tick=lambda: None)
    database = fill_database(features, cameras_for(given), pairs)
    return triangulate(database, invert(T), seed=0), given


def test_refined_observations_are_where_the_surface_is(film: Truth) -> None:
    model, given = posed(film)
    images = [model.image(i + 1) for i in range(VIEWS)]
    before = [np.array([p.xy for p in image.points2D]) for image in images]
    assert refine_observations(model, given.images) > 0.6
    after = [np.array([p.xy for p in image.points2D]) for image in images]
    errors: list[np.ndarray] = []
    for i in range(VIEWS - 1):
        flow, visible = film.flow_and_visible(i, i + 1)
        a = {p.point3D_id: k for k, p in enumerate(images[i].points2D) if p.has_point3D()}
        b = {p.point3D_id: k for k, p in enumerate(images[i + 1].points2D) if p.has_point3D()}
        both = sorted(a.keys() & b.keys())
        rows = np.array([(a[p], b[p]) for p in both]).reshape(-1, 2)
        column, line = before[i][rows[:, 0]].astype(int).T
        rows = rows[visible[line, column]]
        errors.append(
            np.array(
                [_error(flow, xy[i][rows[:, 0]], xy[i + 1][rows[:, 1]]) for xy in (before, after)]
            )
        )
    found, refined = np.median(np.concatenate(errors, axis=1), axis=1)
    assert refined < 0.5 * found
    assert refined < 0.1


def _error(flow: np.ndarray, a: np.ndarray, b: np.ndarray) -> np.ndarray:
    """Return the distance of points b from where the true flow takes points a."""
    x, y = (a - 0.5).astype(np.float32).T
    return np.linalg.norm(a + cv2.remap(flow, x, y, cv2.INTER_LINEAR)[0] - b, axis=1)


@pytest.mark.slow
def test_poses_are_more_exact_than_keypoints_allow(film: Truth, keyframes: Keyframes) -> None:
    views, _ = pose(keyframes)
    assert len(views.index) == VIEWS
    assert trajectory_error(views.T_world_camera, film.T_world_camera).percent < 0.1


def test_a_straight_way_hardly_determines_the_focal_length(film: Truth) -> None:
    deviations = []
    for way, every in ((film, 1), (alone("truck-right", seed=1), 5)):
        model, given = posed(way, every)
        refine_observations(model, given.images)
        deviations.append(focal_deviation(model))
    assert deviations[0] < MOST_DEVIATION
    assert deviations[1] > 2 * deviations[0]


def test_only_a_model_with_the_right_focal_length_is_adjusted_quickly(film: Truth) -> None:
    model, given = posed(film)
    refine_observations(model, given.images)
    options: dict[str, Any] = {
        "refine_intrinsics": True,
        "refine_distortion": False,
        "keep_prior": False,
    }
    solve(model, 1.0, **options)
    for factor, converges in ((1.0, False), (1.05, True)):
        quick = pycolmap.Reconstruction(model)
        quick.cameras[1].params = model.cameras[1].params * [factor, 1, 1]
        excess = solve_quickly(quick, 0.1, **options) / solve(quick, 0.1, **options) - 1
        assert excess < 0.02
        assert (excess < 5e-4) == converges


@pytest.mark.slow
def test_a_wrong_given_focal_length_is_refined(film: Truth) -> None:
    views, _ = pose(with_focal(film, 1.1))
    assert views.intrinsics[0, 0, 0] == pytest.approx(film.K[0, 0, 0], rel=0.01)
    assert trajectory_error(views.T_world_camera, film.T_world_camera).percent < 0.05


@pytest.mark.slow
def test_given_intrinsics_can_be_kept(film: Truth) -> None:
    what = with_focal(film, 1.1)
    views, _ = pose(what, refine_intrinsics=False)
    np.testing.assert_allclose(views.intrinsics, what.intrinsics)
