"""A growing place corrects a rolling shutter, in its poses and images, and nothing else as one."""

from dataclasses import replace
from functools import cache

import cv2
import numpy as np
import pytest

from pipeline.contract import Event, Keyframes, Metric, Views
from stages.pose._mapping.readout import Readout
from stages.pose._mapping.undistortion import Resampling
from stages.pose._matching.selection import select
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes
from tests.stages.pose.test_zoom import grown, opened, state, warnings
from tests.support.scenes import Segment, film, trajectory_error
from tests.support.scenes.rolling import READOUT_S, recorded, some_frames
from tests.support.scenes.staged import Staged, staged

EVERY = 9
BAR_PERCENT = 0.15


@cache
def filmed(
    readout_s: float = READOUT_S, move: str = "truck-right", jitter: float = 10
) -> tuple[Keyframes, Staged]:
    """Return keyframes through a rolling shutter, and the film of only these."""
    whole = staged(film([Segment(move, 3.6, 0.7)], 0, width=480, height=270, jitter=jitter))
    images, velocity = recorded(whole, EVERY, readout_s)
    return keyframes(images, velocity=velocity), some_frames(whole, slice(None, None, EVERY))


def error_percent(views: Views, truth: Staged) -> float:
    return trajectory_error(views.T_world_camera, truth.T_world_camera[views.index]).percent


def readouts_ms(events: list[Event]) -> list[float]:
    return [one.value for one in events if isinstance(one, Metric) and one.name == "readout_ms"]


def assert_corrected(views: Views, truth: Staged) -> None:
    """Check the poses, and that the images give such poses without any further correction."""
    plain = replace(keyframes(np.array(views.images)), index=views.index)
    for one in (views, grown(opened([]), plain)):
        assert error_percent(one, truth) < BAR_PERCENT
        assert one.intrinsics[:, 0, 0] == pytest.approx(truth.path.focal_px[0], rel=0.02)


@pytest.mark.parametrize("size", [(640, 360), (360, 640)])
def test_lines_along_the_longer_side_are_shifted_by_their_delay(size: tuple[int, int]) -> None:
    center, across = np.divide(size, 2), np.eye(2)[int(size[0] > size[1])]
    velocity = np.full((8, 8, 2), (300, 100), np.float32)
    xy = center + np.outer([-180, 0, 180], across)
    shift = Readout(0.02, velocity, size).shift(xy)
    assert shift == pytest.approx(np.outer([-0.01, 0, 0.01], (300, 100)), abs=1e-4)


def test_keypoints_and_images_are_corrected_alike() -> None:
    size, rng = (640, 360), np.random.default_rng(0)
    velocity = cv2.resize(rng.normal(0, 300, (3, 3, 2)).astype(np.float32), (32, 32))
    readout, xy = Readout(0.03, velocity, size), rng.uniform(20, np.subtract(size, 20), (50, 2))
    assert readout.recorded(readout.corrected(xy)) == pytest.approx(xy, abs=0.03)
    centers = np.stack(np.meshgrid(np.arange(640), np.arange(360)), -1, dtype=np.float32) + 0.5
    shown = Resampling(None).through(readout).image(centers)[20:-20:9, 20:-20:9]
    assert np.abs(shown - centers[20:-20:9, 20:-20:9]).max() > 3
    assert readout.corrected(shown) == pytest.approx(centers[20:-20:9, 20:-20:9], abs=0.06)


@pytest.mark.parametrize("refine", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_poses_and_images_are_corrected_to_the_end(refine: bool) -> None:
    events: list[Event] = []
    stage = opened(events, refine=refine)
    shown, truth = filmed()
    assert error_percent(grown(stage, shown), truth) < BAR_PERCENT
    views = state(stage, shown)
    assert np.array_equal(views.index, shown.index)
    assert_corrected(views, truth)
    assert not warnings(events)
    assert readouts_ms(events)[-1] == pytest.approx(1000 * READOUT_S, rel=0.05)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("readout_s", "move", "jitter"), [(READOUT_S, "dolly-in", 1), (-0.012, "truck-right", 10)]
)
def test_it_is_found_on_a_steady_walk_ahead_and_upside_down(
    readout_s: float, move: str, jitter: float
) -> None:
    events: list[Event] = []
    shown, truth = filmed(readout_s, move, jitter)
    assert error_percent(grown(opened(events), shown), truth) < BAR_PERCENT
    assert readouts_ms(events)[-1] == pytest.approx(1000 * abs(readout_s), rel=0.1)


@pytest.mark.slow
def test_with_given_intrinsics() -> None:
    shown, truth = filmed()
    views = grown(opened([]), replace(shown, intrinsics=truth.K))
    assert error_percent(views, truth) < BAR_PERCENT


@pytest.mark.slow
def test_a_place_that_is_not_passed_on_with_each_keyframe() -> None:
    shown, truth = filmed()
    assert_corrected(state(opened([], growth=2), shown), truth)


@pytest.mark.slow
def test_one_that_is_left_as_it_is_is_reported() -> None:
    events: list[Event] = []
    shown, truth = filmed()
    assert error_percent(grown(opened(events, rolling_shutter=False), shown), truth) > 0.8
    assert any("not reliable" in text for text in warnings(events))


@pytest.mark.slow
def test_the_result_does_not_depend_on_how_many_keyframes_arrive_together() -> None:
    stage, (shown, truth) = opened([]), filmed()
    states = [stage.process(until(shown, count)) for count in range(1, len(shown.index) + 1)]
    assert isinstance(states[-1], Views)
    assert np.array_equal(states[-1].T_world_camera, grown(opened([]), shown).T_world_camera)
    assert_corrected(states[-1], truth)


@pytest.mark.slow
def test_it_is_kept_by_a_snapshot_and_without_some_keyframes() -> None:
    first, second, (shown, truth) = opened([]), opened([]), filmed()
    state(first, until(shown, 8))
    second.restore(first.snapshot())
    assert_corrected(state(second, until(shown, 9)), truth)
    assert_corrected(grown(second, select(shown, ~np.isin(shown.index, (0, 3)))), truth)


@pytest.mark.slow
@pytest.mark.parametrize("readouts_s", [(0.0, READOUT_S), (READOUT_S, 0.0)])
def test_another_camera_after_a_cut_has_its_own(readouts_s: tuple[float, float]) -> None:
    (one, truth), (other, _) = map(filmed, readouts_s)
    assert one.velocity is not None
    assert other.velocity is not None
    images, velocity = (
        np.concatenate([first[:6], second[6:]])
        for first, second in ((one.images, other.images), (one.velocity, other.velocity))
    )
    stage = opened([])
    views = grown(stage, keyframes(images, velocity=velocity, shot=np.int32(one.index >= 6)))
    found_s = [getattr(stage._models.readouts.get(i), "seconds", 0) for i in (6, 7)]
    assert found_s == pytest.approx(readouts_s, rel=0.1)
    assert error_percent(views, truth) < 2 * BAR_PERCENT


@pytest.mark.slow
def test_a_global_shutter_gives_the_same_as_without_the_velocity() -> None:
    shown, _ = filmed(0.0)
    views, plain = (grown(opened([]), one) for one in (shown, replace(shown, velocity=None)))
    assert np.array_equal(views.T_world_camera, plain.T_world_camera)
    assert np.array_equal(views.images, plain.images)


@pytest.mark.slow
def test_pixels_that_are_not_square_are_not_taken_for_one() -> None:
    events: list[Event] = []
    shown, _ = filmed(0.0)
    assert shown.velocity is not None
    images = np.stack([cv2.resize(one, (448, 270)) for one in shown.images])
    grown(opened(events), keyframes(images, velocity=shown.velocity * np.float32([448 / 480, 1])))
    assert not readouts_ms(events)
