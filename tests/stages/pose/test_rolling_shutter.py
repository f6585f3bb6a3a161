"""A growing place corrects a rolling shutter, in its poses and images, and nothing else as one."""

from dataclasses import replace

import numpy as np
import pytest

from benchmarks import agreement
from pipeline.contract import Event, Keyframes, Metric, Views
from stages.pose import _rolling_shutter
from stages.pose._places import select
from stages.pose._readout import Readout
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes
from tests.stages.pose.test_zoom import grown, opened, state, warnings
from tests.support.scenes import Segment, film, trajectory_error
from tests.support.scenes.rolling import rolling
from tests.support.scenes.staged import Staged, staged

EVERY = 9
Film = tuple[Keyframes, Staged]


@pytest.fixture(scope="module")
def shaken() -> Film:
    """Return keyframes through a rolling shutter, and the same through a global one."""
    whole = staged(film([Segment("truck-right", 3.6, 0.7)], 0, width=480, height=270, jitter=10))
    path = whole.path
    some = {name: getattr(path, name)[::EVERY] for name in ("pts_ns", "T_world_camera", "focal_px")}
    truth = replace(whole, path=replace(path, **some))
    images = [rolling(whole, EVERY * n, image) for n, image in enumerate(truth.images)]
    return keyframes(np.stack(images)), truth


def error_percent(views: Views, truth: Staged) -> float:
    return trajectory_error(views.T_world_camera, truth.T_world_camera[views.index]).percent


def assert_corrected(views: Views, truth: Staged) -> None:
    """Check the poses, and that the images give such poses without any further correction."""
    plain = replace(keyframes(np.array(views.images)), index=views.index)
    for one in (views, grown(opened([], rolling_shutter=False), plain)):
        assert error_percent(one, truth) < 0.4
        assert one.intrinsics[:, 0, 0] == pytest.approx(truth.path.focal_px[0], rel=0.04)


@pytest.mark.parametrize("size", [(640, 360), (360, 640)])
def test_lines_along_the_longer_side_are_shifted_by_their_time(size: tuple[int, int]) -> None:
    center, across = np.divide(size, 2), np.eye(2)[int(size[0] > size[1])]
    K = np.array([[500, 0, center[0]], [0, 500, center[1]], [0, 0, 1]])
    rotation = 0.02 * np.array([*across, 0])
    readout = Readout(np.zeros((3, 3)), size).turned(rotation, K)
    xy = center + np.outer([-180, 0, 180], across)
    shift = readout.recorded(xy) - xy
    assert np.linalg.norm(shift, axis=1) == pytest.approx([5, 0, 5])
    assert shift[0] == pytest.approx(-shift[2])
    assert readout.rotation(K) == pytest.approx(rotation)
    anywhere = np.random.default_rng(0).uniform(0, size, (50, 2))
    assert readout.corrected(readout.recorded(anywhere)) == pytest.approx(anywhere, abs=0.01)


@pytest.mark.parametrize("refine", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_poses_and_images_are_corrected_to_the_end_and_reported_once(
    shaken: Film, refine: bool
) -> None:
    events: list[Event] = []
    stage = opened(events, refine=refine)
    shown, truth = shaken
    assert error_percent(grown(stage, shown), truth) < 0.4
    views = state(stage, shown)
    assert np.array_equal(views.index, shown.index)
    assert_corrected(views, truth)
    (text,) = warnings(events)
    assert text.startswith("the camera has a rolling shutter")
    assert any(isinstance(one, Metric) and one.name == "rolling_shutter_px" for one in events)


@pytest.mark.slow
def test_a_beginning_that_loses_its_points_is_not_corrected(
    shaken: Film, monkeypatch: pytest.MonkeyPatch
) -> None:
    """That happens after a turn on the spot, when a distortion that was estimated is cleared."""
    stage = opened([], rolling_shutter=False)
    state(stage, until(shaken[0], 7))
    model = stage._models.here
    assert model is not None
    assert _rolling_shutter.with_readouts(model, refine_intrinsics=True)
    monkeypatch.setattr(
        _rolling_shutter, "clear_distortion", type(model).delete_all_points2D_and_points3D
    )
    assert _rolling_shutter.with_readouts(model, refine_intrinsics=True) is None


@pytest.mark.slow
def test_with_given_intrinsics(shaken: Film) -> None:
    shown, truth = shaken
    assert error_percent(grown(opened([]), replace(shown, intrinsics=truth.K)), truth) < 0.4


@pytest.mark.slow
def test_one_that_is_left_as_it_is_is_reported(shaken: Film) -> None:
    events: list[Event] = []
    views = grown(opened(events, rolling_shutter=False), shaken[0])
    assert error_percent(views, shaken[1]) > 0.8
    assert any("not reliable" in text for text in warnings(events))


@pytest.mark.slow
def test_the_result_does_not_depend_on_how_many_keyframes_arrive_together(shaken: Film) -> None:
    stage, shown = opened([]), shaken[0]
    states = [stage.process(until(shown, count)) for count in range(1, len(shown.index) + 1)]
    assert isinstance(states[-1], Views)
    assert np.array_equal(states[-1].T_world_camera, grown(opened([]), shown).T_world_camera)
    assert_corrected(states[-1], shaken[1])


@pytest.mark.slow
def test_it_is_kept_by_a_snapshot_and_without_some_keyframes(shaken: Film) -> None:
    first, second, shown = opened([]), opened([]), shaken[0]
    state(first, until(shown, 9))
    second.restore(first.snapshot())
    state(second, until(shown, 10))
    assert_corrected(grown(second, select(shown, ~np.isin(shown.index, (0, 3)))), shaken[1])


@pytest.mark.slow
def test_something_large_that_moves_is_not_taken_for_one() -> None:
    case = next(one for one in agreement.passing(0) if one.name == "in-0")
    result = agreement.result_of(case, live=True)
    assert "rolling_shutter_px" not in result.metrics
    assert result.doubt
