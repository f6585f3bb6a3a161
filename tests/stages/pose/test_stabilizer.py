"""A growing place corrects the shifts of an image stabilizer, and says what they leave unknown."""

from dataclasses import replace
from functools import cache

import numpy as np
import pycolmap
import pytest

from benchmarks import agreement, walks
from pipeline.contract import Event, Keyframes, Metric, Views
from stages.pose._calibration.readout_fit import offset_among
from stages.pose._mapping.focal_length import STABILIZED_WARNING
from stages.pose._mapping.readout import Readout
from stages.pose._mapping.undistortion import Resampling
from stages.pose._matching.selection import select
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes, pose
from tests.stages.pose.test_rolling_shutter import BAR_PERCENT, error_percent, readouts_ms
from tests.stages.pose.test_zoom import grown, opened, state, warnings
from tests.support.scenes import Segment, film
from tests.support.scenes.rolling import (
    READOUT_S,
    recorded,
    some_frames,
    stabilizer_offsets,
    unsteady,
)
from tests.support.scenes.staged import Staged, staged

EVERY = 10
WALK, TURN = Segment("truck-left", 3.0, 0.7), Segment("pan-left", 1.0)
AHEAD = Segment("dolly-in", 3.0, 0.7)


@cache
def filmed(
    *moves: Segment, readout_s: float = 0.0, jitter: float = 5, seed: int = 20
) -> tuple[Keyframes, Staged, np.ndarray]:
    """Return keyframes through a stabilizer, the film of only these, and their offsets."""
    whole = unsteady(staged(film(moves, seed, width=480, height=270)), jitter, seed + 5)
    images, velocity = recorded(whole, EVERY, readout_s, stabilized=True)
    truth = some_frames(whole, slice(None, None, EVERY))
    return keyframes(images, velocity=velocity), truth, stabilizer_offsets(whole)[::EVERY]


def offsets_px(events: list[Event]) -> list[float]:
    return [one.value for one in events if isinstance(one, Metric) and one.name == "stabilizer_px"]


def assert_true(views: Views, truth: Staged) -> None:
    assert error_percent(views, truth) < BAR_PERCENT
    assert views.intrinsics[:, 0, 0] == pytest.approx(truth.path.focal_px[0], rel=0.02)


def assert_corrected(views: Views, truth: Staged) -> None:
    """Check the poses, and that the images give such poses without any further correction."""
    assert_true(views, truth)
    plain = replace(keyframes(np.array(views.images)), index=views.index)
    assert_true(grown(opened([], stabilizer=False), plain), truth)


def test_keypoints_and_images_are_moved_back_by_the_offset() -> None:
    readout = Readout(0.0, None, (64, 48), (3, -2))
    image = np.zeros((48, 64), np.uint8)
    image[20, 30] = 255
    assert readout.corrected(np.array([[30.5, 20.5]])).tolist() == [[27.5, 22.5]]
    assert np.argwhere(Resampling(None).through(readout).image(image)).tolist() == [[22, 27]]


def test_an_offset_is_found_among_known_points_despite_wrong_matches() -> None:
    rng, size = np.random.default_rng(0), np.array([640, 360])
    camera = pycolmap.Camera(model="SIMPLE_PINHOLE", width=640, height=360, params=[480, 320, 180])
    centered = rng.uniform(-size / 2, size / 2, (150, 2))
    xyz = np.insert(centered / 480, 2, 1, axis=1) * rng.uniform(2, 5, (150, 1))
    xy = centered + size / 2 + (6, -4) + rng.normal(0, 0.05, (150, 2))
    xy[:15] += 30
    xyz[-1] *= -1
    assert offset_among(camera, xyz, xy) == pytest.approx((6, -4), abs=0.5)


@pytest.mark.parametrize("refine", [False, True])
@pytest.mark.slow
def test_poses_and_images_are_corrected_to_the_end(refine: bool) -> None:
    events: list[Event] = []
    stage, (shown, truth, true_px) = opened(events, refine=refine), filmed(WALK, TURN, WALK)
    assert_true(grown(stage, shown), truth)
    views = state(stage, shown)
    assert np.array_equal(views.index, shown.index)
    assert_corrected(views, truth)
    assert not warnings(events)
    assert not readouts_ms(events)
    assert offsets_px(events)[-1] == pytest.approx(np.sqrt(2 * np.mean(true_px**2)), rel=0.2)


@pytest.mark.slow
def test_one_that_is_left_as_it_is_is_reported() -> None:
    events: list[Event] = []
    shown, truth, _ = filmed(WALK, TURN, WALK)
    views = grown(opened(events, stabilizer=False), shown)
    assert error_percent(views, truth) > 3 * BAR_PERCENT
    assert any("not reliable" in text for text in warnings(events))


@pytest.mark.slow
def test_with_a_rolling_shutter() -> None:
    events: list[Event] = []
    shown, truth, _ = filmed(WALK, TURN, WALK, readout_s=READOUT_S)
    assert_true(grown(opened(events), shown), truth)
    assert readouts_ms(events)[-1] == pytest.approx(1000 * READOUT_S, rel=0.15)
    assert not warnings(events)


@pytest.mark.slow
def test_a_straight_way_gets_a_usual_lens_and_a_warning() -> None:
    events: list[Event] = []
    shown, truth, _ = filmed(AHEAD)
    views = grown(opened(events), until(shown, 6))
    assert error_percent(views, truth) < BAR_PERCENT
    assert views.intrinsics[:, 0, 0] == pytest.approx(0.9 * 480)
    assert warnings(events) == [STABILIZED_WARNING]


@pytest.mark.slow
@pytest.mark.parametrize("refine", [False, True])
def test_a_right_angle_gives_the_focal_length_and_the_warning_stays(refine: bool) -> None:
    events: list[Event] = []
    shown, truth, _ = filmed(Segment("truck-left", 3.5))
    assert_true(state(opened(events, refine=refine), shown), truth)
    assert warnings(events) == [STABILIZED_WARNING]


@pytest.mark.slow
def test_a_field_of_view_that_is_given_is_kept_without_a_warning() -> None:
    events: list[Event] = []
    shown, truth, _ = filmed(AHEAD)
    fov_deg = np.degrees(2 * np.arctan(240 / truth.path.focal_px[0]))
    assert_true(state(opened(events, fov_deg=fov_deg), shown), truth)
    assert not warnings(events)


@pytest.mark.slow
def test_a_place_that_is_not_passed_on_with_each_keyframe() -> None:
    shown, truth, _ = filmed(WALK, TURN, WALK)
    assert_corrected(state(opened([], growth=2), shown), truth)


@pytest.mark.slow
def test_a_file_is_followed_through_a_look_around_by_hand() -> None:
    whole = unsteady(walks.KINDS["turn of 10 cm radius"](20), walks.STABILIZED_TREMOR, 25)
    shown, truth = walks.keyframes_of(whole, stabilized=True)
    views = state(opened([], growth=2), replace(shown, growing=False))
    assert np.array_equal(views.index, shown.index)
    assert_true(views, truth)


@pytest.mark.slow
def test_the_result_does_not_depend_on_how_many_keyframes_arrive_together() -> None:
    stage, shown = opened([]), until(filmed(WALK, TURN, WALK)[0], 14)
    states = [stage.process(until(shown, count)) for count in range(1, len(shown.index) + 1)]
    at_once = grown(opened([]), shown)
    assert isinstance(states[-1], Views)
    assert np.array_equal(states[-1].T_world_camera, at_once.T_world_camera)
    assert np.array_equal(states[-1].images, at_once.images)


@pytest.mark.slow
def test_it_is_kept_by_a_snapshot_and_without_some_keyframes() -> None:
    first, second, (shown, truth, _) = opened([]), opened([]), filmed(WALK, TURN, WALK)
    state(first, until(shown, 16))
    second.restore(first.snapshot())
    assert_corrected(state(second, until(shown, 17)), truth)
    assert_true(grown(second, select(shown, ~np.isin(shown.index, (0, 3)))), truth)
    assert not {0, 3} & {index for index, *_ in second.snapshot()["readouts"]["offsets"]}


@pytest.mark.slow
def test_large_offsets_are_not_taken_for_a_zoom() -> None:
    events: list[Event] = []
    grown(opened(events), filmed(Segment("truck-right", 4.0), jitter=12, seed=4)[0])
    assert set(warnings(events)) <= {STABILIZED_WARNING}


@pytest.mark.slow
def test_the_tremor_of_a_hand_does_not_carry_the_scale_through_a_turn() -> None:
    stage = opened([])
    shown, truth, _ = filmed(WALK, Segment("pan-left", 4.5, 2.2), Segment("truck-right", 3.0, 0.7))
    assert error_percent(grown(stage, shown), truth) < 3 * BAR_PERCENT
    assert len(stage._models.all) == 2


@pytest.mark.slow
def test_one_that_looks_like_a_wide_lens_is_named() -> None:
    shown, truth, _ = filmed(Segment("truck-left", 3.0), jitter=0, seed=22)
    grown_events: list[Event] = []
    overlooked = grown(opened(grown_events, stabilizer=False), shown)
    for views, events in ((overlooked, grown_events), pose(shown)):
        assert views.intrinsics[0, 0, 0] < 0.8 * truth.path.focal_px[0]
        (text,) = warnings(events)
        assert "image stabilizer" in text


@pytest.mark.slow
@pytest.mark.parametrize(("seed", "stabilized"), [(23, True), (21, False)])
def test_a_right_angle_distinguishes_one_from_a_wide_lens(seed: int, stabilized: bool) -> None:
    whole, events = walks.KINDS["sideways"](seed), list[Event]()
    if not stabilized:
        whole = replace(whole, path=replace(whole.path, focal_px=whole.path.focal_px / 1.5))
    shown, truth = walks.keyframes_of(whole, stabilized=stabilized)
    assert_true(grown(opened(events), shown), truth)
    assert bool(offsets_px(events)) == (STABILIZED_WARNING in warnings(events)) == stabilized


@pytest.mark.slow
@pytest.mark.parametrize(
    "wanted",
    [
        ("slow zoom", "truck-0-z0.005"),
        ("rolling shutter", "truck-0-x1"),
        ("moving foreground", "turn-0"),
    ],
)
def test_other_faults_are_not_taken_for_one(wanted: tuple[str, str]) -> None:
    case = next(one for one in agreement.cases(1) if (one.kind, one.name) == wanted)
    result = agreement.result_of(case, live=True)
    assert result.posed == len(case.T_world_camera)
    assert "stabilizer_px" not in result.metrics
    assert result.doubt or not result.wrong
