"""A wide lens that bends straight lines is recognized, in a file and while a camera runs."""

import numpy as np
import pytest

from benchmarks import agreement
from pipeline.contract import Context, Event, Keyframes, Loss, Views, Warn
from stages.pose import odometry
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes, pose
from tests.support.scenes import Segment, Truth, trajectory_error
from tests.support.scenes.fisheye import fisheye_film

FOV_DEG, WIDTH = 110.0, 400
Film = tuple[Keyframes, Truth]


@pytest.fixture(scope="module")
def wide() -> Film:
    moves = [Segment("truck-right", 2.0), Segment("pan-left", 0.5), Segment("truck-left", 1.0)]
    images, truth = fisheye_film(moves, 1, fov_deg=FOV_DEG, width=WIDTH)
    return keyframes(images), truth


def opened(events: list[Event]) -> odometry.Model:
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(report=events.append, threads=1))
    return stage


def assert_true(views: Views, events: list[Event], truth: Truth) -> None:
    assert not [one for one in events if isinstance(one, Warn | Loss)]
    assert len(views.index) == len(truth)
    assert trajectory_error(views.T_world_camera, truth.T_world_camera).percent < 0.2
    assert views.intrinsics[:, 0, 0] == pytest.approx(WIDTH / np.radians(FOV_DEG), rel=0.02)
    # Observations are those of a pinhole camera, and inside its images.
    T, K = views.T_world_camera[views.observed_view], views.intrinsics[0]
    xyz = np.einsum("nji,nj->ni", T[:, :3, :3], views.points[views.observed_point] - T[:, :3, 3])
    error_px = np.linalg.norm((xyz / xyz[:, 2:] @ K.T)[:, :2] - views.observed_xy, axis=1)
    assert np.median(error_px) < 0.3
    assert ((views.observed_xy >= 0) & (views.observed_xy <= views.images.shape[2:0:-1])).all()
    assert np.bincount(views.observed_point, minlength=len(views.points)).min() >= 2


@pytest.mark.slow
@pytest.mark.parametrize("options", [{}, {"fisheye": True, "fov_deg": FOV_DEG}])
def test_a_file(wide: Film, options: dict[str, object]) -> None:
    assert_true(*pose(wide[0], features=400, **options), wide[1])


def test_a_camera_keeps_its_lens_in_a_snapshot(wide: Film) -> None:
    shown, truth = wide
    events: list[Event] = []
    first, second = opened([]), opened(events)
    first.process(until(shown, len(truth) - 2))
    second.restore(first.snapshot())
    assert_true(second.process(until(shown, len(truth))), events, truth)


@pytest.mark.slow
def test_one_that_is_ruled_out_is_suggested(wide: Film) -> None:
    _, events = pose(until(wide[0], 11), odometry, growth=1, fisheye=False)
    assert any(isinstance(one, Warn) and "pose.fisheye=true" in one.text for one in events)


@pytest.mark.slow
def test_something_large_that_moves_is_not_taken_for_one() -> None:
    case = next(one for one in agreement.passing(2) if one.name == "back-2")
    assert not agreement.result_of(case, live=True).wrong


@pytest.mark.slow
def test_a_mild_one_is_not_taken_for_a_rolling_shutter() -> None:
    images, truth = fisheye_film(agreement.PATHS["turn"], 2, fov_deg=70, width=480)
    views = opened([]).process(until(keyframes(images), len(truth)))
    assert isinstance(views, Views)
    assert trajectory_error(views.T_world_camera, truth.T_world_camera).percent < 0.2
