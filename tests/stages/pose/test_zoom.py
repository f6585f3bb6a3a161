"""A growing place follows a zoom, and does not take a step ahead for one."""

from dataclasses import replace

import numpy as np
import pytest

from pipeline.contract import Context, Event, Keyframes, Loss, Views, Warn
from stages.pose import odometry
from stages.pose._calibration.zoom import camera_after
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._matching.selection import select
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes_of, pose
from tests.support.scenes import Effects, Segment, Truth, film, trajectory_error

FPS = 4


def filmed(*moves: tuple[str, float], seed: int = 3, jitter: float = 1.0) -> Truth:
    segments = [Segment(*move) for move in moves]
    return film(segments, seed, width=400, height=224, fps=FPS, jitter=jitter)


def opened(events: list[Event], **options: object) -> odometry.Model:
    stage = odometry.Model(odometry.Config.model_validate({"growth": 1, **options}))
    stage.open(Context(report=events.append, threads=1))
    return stage


def state(stage: odometry.Model, shown: Keyframes) -> Views:
    views = stage.process(shown)
    assert isinstance(views, Views)
    return views


def grown(stage: odometry.Model, shown: Keyframes) -> Views:
    return state(stage, replace(shown, growing=True))


def assert_true(views: Views, truth: Truth) -> None:
    assert views.intrinsics[:, 0, 0] == pytest.approx(truth.path.focal_px[views.index], rel=0.02)
    assert trajectory_error(views.T_world_camera, truth.T_world_camera[views.index]).percent < 0.3


def warnings(events: list[Event]) -> list[str]:
    return [event.text for event in events if isinstance(event, Warn)]


@pytest.fixture(scope="module")
def zoom() -> Truth:
    return filmed(("truck-left", 1.5), ("pan-right", 0.75), ("zoom-in", 1.0), ("dolly-out", 1.0))


def test_a_zoom_is_followed_to_the_end_and_reported_once(zoom: Truth) -> None:
    events: list[Event] = []
    stage, shown = opened(events, refine=True), keyframes_of(zoom, 1)
    for views in (grown(stage, shown), state(stage, shown)):
        assert np.array_equal(views.index, shown.index)
        assert_true(views, zoom)
    (text,) = warnings(events)
    assert text.startswith("the camera zooms")


@pytest.mark.slow
def test_the_poses_do_not_depend_on_how_many_keyframes_arrive_together(zoom: Truth) -> None:
    stage, shown = opened([]), keyframes_of(zoom, 1)
    states = [stage.process(until(shown, count)) for count in range(1, len(shown.index) + 1)]
    assert isinstance(states[-1], Views)
    assert np.array_equal(states[-1].T_world_camera, grown(opened([]), shown).T_world_camera)


@pytest.mark.slow
def test_a_zoom_is_kept_by_a_snapshot_and_without_some_keyframes(zoom: Truth) -> None:
    first, second, shown = opened([]), opened([]), keyframes_of(zoom, 1)
    state(first, until(shown, 15))
    second.restore(first.snapshot())
    assert_true(state(second, until(shown, 16)), zoom)
    fewer = select(shown, ~np.isin(shown.index, (1, 10, 13)))
    views = grown(second, fewer)
    assert np.array_equal(views.index, fewer.index)
    assert_true(views, zoom)


@pytest.mark.slow
def test_the_first_steps_of_a_zoom_are_found_afterwards() -> None:
    """The camera walks meanwhile, and the first step of 1.5 % is too small to notice."""
    truth = filmed(("truck-left", 1.5), ("pan-right", 0.75), ("dolly-out", 2.0))
    steps = np.zeros(len(truth.path.focal_px))
    steps[10:15] = 0.015, 0.06, 0.06, 0.015, 0.01
    focal_px = truth.path.focal_px * np.exp(np.cumsum(steps))
    truth = replace(truth, path=replace(truth.path, focal_px=focal_px))
    views = grown(opened([]), keyframes_of(truth, 1))
    ratio = views.intrinsics[:, 0, 0] / focal_px
    assert ratio == pytest.approx(np.median(ratio), rel=0.005)
    assert_true(views, truth)


def test_a_strong_zoom_is_no_parallax() -> None:
    zoom_in = [Segment("zoom-in", 1.75)]
    truth = film(zoom_in, 7, width=400, height=224, fps=FPS, field_of_view=np.radians(50))
    shown = keyframes_of(truth, 1)
    models = GrowingModels(
        features=800, overlap=8, angle_deg=4, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(shown)
    assert max(pair.j - pair.i for pair in models.pairs) == 6
    assert all(models.evidence(shown, [pair]).no_parallax for pair in models.pairs)
    assert not models.all


@pytest.mark.slow
def test_a_place_begins_after_a_zoom_and_gets_its_keyframes() -> None:
    truth = filmed(("zoom-out", 1.0), ("truck-left", 1.5), ("pan-right", 0.75), ("dolly-in", 0.5))
    views = grown(opened([]), keyframes_of(truth, 1))
    assert len(views.index) == len(truth.T_world_camera)
    assert_true(views, truth)


@pytest.mark.slow
def test_a_file_with_a_zoom_is_mapped_again(zoom: Truth) -> None:
    views, events = pose(keyframes_of(zoom, 1))
    assert_true(views, zoom)
    assert not any(isinstance(event, Loss) for event in events)
    assert any(text.startswith("the camera zooms") for text in warnings(events))


@pytest.mark.slow
def test_a_walk_towards_a_wall_is_no_zoom() -> None:
    """Some of its steps show no parallax."""
    walk = film([Segment("dolly-in", 3.0, 0.7)], 24)
    views = opened([]).process(until(keyframes_of(walk, 10), 9))
    assert len(views.index) == 9
    assert views.intrinsics[:, 0, 0] == pytest.approx(walk.path.focal_px[0], rel=0.03)


@pytest.mark.slow
def test_a_camera_that_only_pans_and_zooms_is_reported_while_it_runs() -> None:
    shown = keyframes_of(filmed(("pan-left", 3.0), ("zoom-in", 2.0), jitter=0), 1)
    shown = replace(shown, pts_ns=shown.index * 10**9)
    events: list[Event] = []
    stage = opened(events)
    assert stage.process(until(shown, 14)) is None
    assert not warnings(events)
    assert stage.process(until(shown, 20)) is None
    (text,) = warnings(events)
    assert text.startswith("no place yet")


@pytest.mark.slow
def test_the_first_turn_after_a_straight_way_corrects_the_one_focal_length() -> None:
    truth = filmed(("dolly-in", 2.0), ("truck-left", 3.25), ("pan-left", 0.75), seed=10, jitter=0)
    views = grown(opened([]), keyframes_of(truth, 1))
    assert len(np.unique(views.intrinsics[:, 0, 0])) == 1
    assert_true(views, truth)


@pytest.mark.slow
@pytest.mark.parametrize(("model", "rate"), [("colmap", 0.007), ("odometry", 0.004)])
def test_a_slow_zoom_is_found_at_the_end(model: str, rate: float) -> None:
    truth = filmed(("truck-left", 1.75), ("pan-right", 0.5), ("truck-left", 1.75), seed=0)
    focal_px = truth.path.focal_px * np.exp(rate * np.arange(len(truth)))
    # With noise, the check against the images does not notice it.
    noise = (Effects(noise=8),)
    truth = replace(truth, path=replace(truth.path, focal_px=focal_px), effects=noise)
    shown, events = keyframes_of(truth, 1), list[Event]()
    if model == "colmap":
        views, events = pose(shown)
    else:
        views = state(opened(events), shown)
    assert_true(views, truth)
    assert not any(isinstance(event, Loss) for event in events)
    assert any(text.startswith("the camera zooms") for text in warnings(events))


@pytest.mark.slow
def test_a_step_of_a_zoom_that_goes_on_may_fit_worse_than_its_neighbor(zoom: Truth) -> None:
    shown = until(keyframes_of(zoom, 1), 7)
    models = GrowingModels(
        features=800, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(shown)
    model, last = models.all[0], models.features[-1]
    noise = np.random.default_rng(0).normal(0, 0.5, last.xy.shape)
    enlarged = replace(last, xy=1.4 * (last.xy - (200, 112)) + (200, 112) + noise)
    (pair,) = (pair for pair in models.pairs if (pair.i, pair.j) == (5, 6))
    features = [*models.features[:-1], enlarged]
    assert camera_after(model, features, pair, 6, likely=False) is None
    camera = camera_after(model, features, pair, 6, likely=True)
    assert camera is not None
    assert camera.focal_length == pytest.approx(1.4 * model.image(6).camera.focal_length, rel=0.02)


@pytest.mark.slow
@pytest.mark.parametrize(("count", "taken"), [(6, True), (9, False)], ids=["walk", "turn"])
def test_a_zoom_right_after_a_turn_on_the_spot_needs_more_evidence(
    zoom: Truth, monkeypatch: pytest.MonkeyPatch, count: int, taken: bool
) -> None:
    monkeypatch.setattr("stages.pose._calibration.zoom.SIGNIFICANT_IN_TURN", np.inf)
    models = GrowingModels(
        features=800, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(until(keyframes_of(zoom, 1), count))
    last = models.features[-1]
    enlarged = replace(last, xy=1.1 * (last.xy - (200, 112)) + (200, 112))
    same = np.repeat(np.arange(len(last.xy))[:, None], 2, axis=1)
    pair = replace(models.pairs[-1], i=count - 1, j=count, inliers=same)
    camera = camera_after(models.all[0], [*models.features, enlarged], pair, count, likely=False)
    assert (camera is not None) == taken
