"""Places that are flat, or begin in front of a flat wall."""

from types import ModuleType

import numpy as np
import pycolmap
import pytest

from pipeline.contract import Warn
from stages._geometry.transforms import invert
from stages.pose import colmap, odometry
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.agreement import posed_features
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._mapping.planar_ambiguity import _other_solution, better_plane
from tests.stages.pose.test_outages import FIRST_ROOM, walked
from tests.stages.pose.test_pose import keyframes, pose
from tests.support.scenes import trajectory_error
from tests.support.scenes.flat import Flat, flight, nadir_flight, wall
from tests.support.scenes.live import corridor
from tests.support.scenes.staged import Staged

pytestmark = pytest.mark.slow

SCALE_PX = 0.1


@pytest.fixture(scope="module")
def film() -> Staged:
    silence_colmap()
    return corridor(seed=192)


def test_the_plane_that_fits_better_is_taken(film: Staged) -> None:
    frames = [*range(984, 1021, 9)]

    def error_percent(model: pycolmap.Reconstruction | None) -> float:
        found = invert(posed_features(model).T_camera_world)
        return trajectory_error(found, film.T_world_camera[frames]).percent

    (right,) = walked(film, frames)[0].all
    wrong = _other_solution(right, seed=0)
    assert wrong is not None
    solve(wrong, SCALE_PX, refine_intrinsics=True, refine_distortion=False)
    assert error_percent(right) < 0.2 < 0.8 < error_percent(wrong)
    assert error_percent(better_plane(wrong, SCALE_PX, refine_intrinsics=True, seed=0)) < 0.2
    assert better_plane(right, SCALE_PX, refine_intrinsics=True, seed=0) is None


def test_a_room_has_one_solution(film: Staged) -> None:
    (model,) = walked(film, FIRST_ROOM[:5])[0].all
    assert _other_solution(model, seed=0) is None


@pytest.mark.parametrize("start", [556, 986])
def test_a_walk_that_begins_at_a_wall_is_right(film: Staged, start: int) -> None:
    (error_m,) = walked(film, [*range(start, start + 72, 9)])[1]
    assert error_m < 0.01


def assert_right(true: Flat, model: ModuleType) -> None:
    views, events = pose(keyframes(true.images), model)
    assert trajectory_error(views.T_world_camera, true.T_world_camera).percent < 0.15
    assert not [event.text for event in events if isinstance(event, Warn) and "zoom" in event.text]


def test_a_file_that_only_shows_a_wall_is_right() -> None:
    assert_right(wall(19), colmap)


def test_a_flight_over_level_ground_is_no_zoom() -> None:
    assert_right(flight(10), odometry)


def test_a_file_that_looks_straight_down_is_no_slow_zoom() -> None:
    assert_right(nadir_flight(34), colmap)


def test_a_flat_scene_may_be_a_pan_with_a_long_lens() -> None:
    _, events = pose(keyframes(nadir_flight(5).images[:8]), odometry)
    assert any(isinstance(one, Warn) and "pans with a long lens" in one.text for one in events)


def flat_warned(images: np.ndarray, model: ModuleType, **options: float) -> tuple[bool, float]:
    """Return whether there is a warning about a flat scene, and the focal length, px."""
    views, events = pose(keyframes(images), model, **options)
    warned = any(isinstance(event, Warn) and "faces a flat scene" in event.text for event in events)
    return warned, views.intrinsics[0, 0, 0]


@pytest.mark.parametrize("model", [colmap, odometry])
def test_a_view_straight_down_needs_the_field_of_view(model: ModuleType) -> None:
    true = nadir_flight(5)
    assert flat_warned(true.images[:8], model)[0]
    fov_deg = np.degrees(2 * np.arctan(true.K[0, 2] / true.K[0, 0]))
    given = flat_warned(true.images[:8], model, fov_deg=fov_deg)
    assert given == (False, pytest.approx(true.K[0, 0], rel=0.005))


def test_a_plane_at_a_slant_gives_the_focal_length() -> None:
    true = flight(0)
    assert flat_warned(true.images[:12], odometry) == (False, pytest.approx(true.K[0, 0], rel=0.02))
