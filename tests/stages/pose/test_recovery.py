"""A growing place does not stay wrong after a bad start, and does not hide that it is."""

from copy import copy
from dataclasses import replace

import numpy as np
import pycolmap
import pytest

from pipeline.contract import Event, Loss
from stages.pose._calibration.lenses import Lenses
from stages.pose._growing import growing_models
from stages.pose._growing.doubts import Doubts
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._mapping import mapper
from stages.pose._mapping.cameras import ANY_LENS
from stages.pose._mapping.fisheye import is_fisheye
from stages.pose._mapping.model_arrays import ModelArrays
from stages.pose._matching.adaptive_features import WITH_FINEST
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import match_new
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes, keyframes_of
from tests.stages.pose.test_zoom import FPS, assert_true, filmed, grown, opened, state, warnings
from tests.support.scenes import Segment, Truth, alone, compose, film, trajectory_error
from tests.support.scenes.misleading import cameras_of, film_of, hall, rolled


@pytest.fixture(scope="module")
def walk() -> Truth:
    return filmed(("truck-left", 1.5), ("pan-right", 0.75), ("dolly-out", 2.0))


def test_a_camera_does_not_jump_along_a_wall_that_repeats_itself() -> None:
    sideways = [Segment("truck-right", 3.25, 2.8)]
    way = compose(sideways, start_m=(2, -1.4, -0.4), yaw_rad=0, focal_px=230, fps=FPS, seed=1)
    cameras = cameras_of(way, 320, 180)
    shown = keyframes(np.array(film_of([hall(1, [1] * 5, 320)] * len(cameras), cameras)))
    views = grown(opened([]), shown)
    assert np.array_equal(views.index, shown.index)
    assert trajectory_error(views.T_world_camera, way.T_world_camera).percent < 0.3


@pytest.mark.slow
def test_a_wrong_beginning_is_mapped_again(walk: Truth) -> None:
    first, second, shown = opened([]), opened([]), keyframes_of(walk, 1)
    state(first, until(shown, 9))
    snapshot = first.snapshot()
    # The first keyframes go the other way.
    T_camera_world = snapshot["places"][0][1]
    T_camera_world[:4, :3, 3] = 2 * T_camera_world[4, :3, 3] - T_camera_world[:4, :3, 3]
    second.restore(snapshot)
    assert_true(grown(second, shown), walk)


@pytest.mark.slow
def test_images_that_no_model_fits_are_no_zoom_and_are_seldom_mapped_again(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    moves = [Segment("truck-right", 1.5), Segment("handheld", 0.5, 2), Segment("truck-left", 1.5)]
    truth = film(moves, 1, width=320, height=180, fps=48 * FPS, jitter=3)
    shown, first_model = keyframes(np.array(rolled(truth, 48, 1))), growing_models.first_model
    events: list[Event] = []
    stage, fisheye = opened(events, rolling_shutter=False), list[bool]()
    state(stage, until(shown, 6))

    def counted(database, *args, **options):
        fisheye.append(is_fisheye(database.read_camera(1)))
        return first_model(database, *args, **options)

    monkeypatch.setattr(growing_models, "first_model", counted)
    state(stage, until(shown, 10))
    assert fisheye == [False]
    assert len(np.unique(grown(stage, shown).intrinsics[:, 0, 0])) == 1
    assert any("not reliable" in text for text in warnings(events))
    assert len(fisheye) <= 3
    assert not any(fisheye)


@pytest.mark.slow
@pytest.mark.parametrize(("image_id", "wrong_from", "until_count"), [(3, 9, 17), (9, 12, 13)])
def test_earlier_images_that_come_to_disagree_are_reported(
    walk: Truth, image_id: int, wrong_from: int, until_count: int
) -> None:
    """Recent ones are found within a few keyframes, and all when the place has doubled."""
    shown, doubts = keyframes_of(walk, 1), Doubts()
    models = GrowingModels(
        features=800, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    texts = []
    for count in range(8, until_count):
        models.add(some := until(shown, count))
        model = copy(models.all[0])
        if count >= wrong_from:
            turn = pycolmap.Rigid3d(pycolmap.Rotation3d(np.array([0.005, 0, 0])), np.zeros(3))
            model.frame(image_id).rig_from_world = turn * model.image(image_id).cam_from_world()
        texts.append(doubts.warning(model, ModelArrays.of(model), models.pairs, some))
    assert not texts[0]
    assert "not reliable" in texts[-1]


@pytest.mark.slow
def test_a_wrong_focal_length_that_is_held_is_reported_at_the_end() -> None:
    truth = filmed(("truck-right", 3.5), seed=0)
    K = truth.K.copy()
    K[:, [0, 1], [0, 1]] *= 0.8
    events: list[Event] = []
    state(opened(events, refine_intrinsics=False), replace(keyframes_of(truth, 1), intrinsics=K))
    assert any("given focal length" in one.why for one in events if isinstance(one, Loss))


@pytest.mark.slow
def test_a_first_model_that_leaves_images_out_is_followed_by_another(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    """As after a turn on the spot, whose images may give a model of a few points."""
    rooms = [alone("truck-right", seed=seed).images for seed in (1, 2)]
    shown = keyframes(np.concatenate([rooms[0][:45:15], rooms[1][:50:10]]))
    features = [Features.none()] * 8
    pairs = match_new(WITH_FINEST, shown, features, shown.index, most=500, overlap=4)
    pairs = [pair for pair in pairs if (pair.i < 3) == (pair.j < 3)]
    database = mapper.fill_database(features, Lenses(ANY_LENS).of(shown), pairs)
    monkeypatch.setattr(mapper, "initial_pairs", lambda *_, **__: [((1, 3), 1), ((4, 8), 1)])
    model = mapper.map_beginning(
        database, seed=0, refine_intrinsics=False, inliers=60, angle_deg=1, from_guess=True
    )
    assert model is not None
    assert sorted(model.reg_image_ids()) == [4, 5, 6, 7, 8]
