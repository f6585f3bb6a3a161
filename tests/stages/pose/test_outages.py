"""A camera that moves on while it is not connected, among walls that look the same."""

from copy import copy
from dataclasses import replace
from typing import Any

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Context, Keyframes, Views, Warn
from stages._geometry.transforms import invert, unproject
from stages.pose import odometry
from stages.pose._calibration.lenses import Lenses
from stages.pose._growing import merging
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._growing.merging import common_world
from stages.pose._growing.place_model import PlaceModel
from stages.pose._mapping.agreement import agreement, posed_features
from stages.pose._mapping.cameras import cameras_for, given_camera
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._mapping.model_arrays import poses_of
from stages.pose._matching.adaptive_features import LIVE_FEATURES
from stages.pose._matching.front_end import SiftFrontEnd
from stages.pose._matching.pairs import verify
from stages.pose._matching.patch_alignment import smoothed
from stages.pose._matching.selection import select
from stages.pose._places import confirmation
from stages.pose._places.joining import PosedKeyframes, joined_model, moved_poses, pairs_to_join
from stages.pose._places.posed_images import PosedImages, Surroundings
from stages.pose._places.same_place import is_confirmed
from tests.stages.pose.test_loops import synthetic
from tests.stages.pose.test_pose import keyframes, pose
from tests.support.scenes import trajectory_error
from tests.support.scenes.live import corridor
from tests.support.scenes.shading import shade
from tests.support.scenes.staged import Staged

FIRST_ROOM = [0, 8, 19, 28, 37, 43, 49, 55, 64, 70, 79, 88, 97]
BEFORE_A_FAR_WALL = [*FIRST_ROOM, 106, 115], [194, 203, 212, 221, 230, 239]
ONLY_A_FAR_WALL = [*range(233, 288, 9), 307], [379, 405, 430, 450, 459, 468, 477]
AT_A_DOOR, BEHIND = [64, 88, 194, 212], np.array([False, False, True, True])
OTHER_WORLD = pycolmap.Sim3d(2, pycolmap.Rotation3d(np.array([0.3, -0.2, 0.1])), np.arange(1, 4))


@pytest.fixture(scope="module")
def film() -> Staged:
    silence_colmap()
    cv2.setNumThreads(1)
    return corridor()


def keyframes_at(film: Staged, *shots: list[int]) -> Keyframes:
    frames = np.concatenate(shots).tolist()
    images = [shade(film.scene.solids, film.scene.atlas, film.camera(i)) for i in frames]
    shot = np.repeat(np.arange(len(shots), dtype=np.int32), [len(one) for one in shots])
    return keyframes(np.stack(images), shot=shot)


def as_live() -> GrowingModels:
    return GrowingModels(
        features=LIVE_FEATURES,
        adaptive=True,
        overlap=4,
        angle_deg=6,
        refine_intrinsics=True,
        exact=True,
        seed=0,
    )


def walked(film: Staged, *shots: list[int]) -> tuple[GrowingModels, list[float]]:
    """Return the places that some frames give, and the largest error of a camera in each, m."""
    models = as_live()
    models.add(keyframes_at(film, *shots))
    frames, errors = np.concatenate(shots), []
    for model in models.all:
        ids = np.sort(model.reg_image_ids())
        found = invert(poses_of(map(model.image, ids.tolist())))[:, :3, 3]
        true = film.T_world_camera[frames[ids - 1], :3, 3]
        errors.append(trajectory_error(found, true).largest_m)
    return models, errors


@pytest.mark.slow
@pytest.mark.parametrize(
    "after",
    [
        [172, 184, 193, 202, 211, 220],
        [192, 201, 210, 219, 228, 237],
        [158, 179, 188, 197, 206, 215],
    ],
)
def test_a_wall_is_not_taken_for_the_one_beside_it(film: Staged, after: list[int]) -> None:
    assert max(walked(film, FIRST_ROOM, after)[1]) < 0.03


@pytest.mark.slow
@pytest.mark.parametrize(
    "after",
    [
        [[142, 154, 172, 184, 193]],
        [[142, 154, 172, 184, 193, 202, 211, 220, 229, 238, 247], [303, 322, 331, 340, 349, 358]],
    ],
)
def test_the_images_decide_between_two_walls(film: Staged, after: list[list[int]]) -> None:
    """Most matches across the outages are with the wrong one, and must not raise doubts later."""
    models, errors_m = walked(film, FIRST_ROOM, *after)
    (model,) = models.all
    assert max(errors_m) < 0.03
    assert agreement(posed_features(model), models.pairs).contradicted < 0.2


@pytest.mark.slow
@pytest.mark.parametrize(("clearly", "places"), [(confirmation.CLEARLY_FOUND, 1), (0.95, 2)])
def test_a_join_that_most_matches_contradict_needs_clear_images(
    film: Staged, monkeypatch: pytest.MonkeyPatch, clearly: float, places: int
) -> None:
    """They confirm 83 % of the room behind the door."""
    monkeypatch.setattr(confirmation, "CLEARLY_FOUND", clearly)
    errors_m = walked(film, BEFORE_A_FAR_WALL[0], [*range(194, 285, 9), 296])[1]
    assert len(errors_m) == places
    assert max(errors_m) < 0.03


@pytest.mark.slow
def test_finished_places_are_joined_by_a_second_similarity(film: Staged) -> None:
    """The first one, which more points agree on, takes a wall for the one beside it."""
    shots = [*range(726, 816, 10)], [*range(846, 916, 10)]
    true, shown = film.T_world_camera[np.concatenate(shots)], keyframes_at(film, *shots)
    shown = replace(shown, intrinsics=np.tile(film.camera(0).K, (len(true), 1, 1)))
    second, poses = shown.shot == 1, invert(true)
    poses[second] = moved_poses(poses[second], OTHER_WORLD)
    posed = PosedKeyframes(second=second, T_camera_world=poses, cameras=cameras_for(shown))
    front_end = SiftFrontEnd()
    features = front_end.describe(shown, 2000, lambda _: None)
    _, matches = front_end.match(shown, features, pairs_to_join(features, second, overlap=3))
    pairs = verify(matches, features, tick=lambda: None)
    model = joined_model(posed, shown, features, pairs, refine_intrinsics=False, seed=0)
    assert model is not None
    assert trajectory_error(invert(posed_features(model).T_camera_world), true).largest_m < 0.03


@pytest.mark.slow
@pytest.mark.usefixtures("film")
@pytest.mark.parametrize(
    ("seed", "before", "after", "lost"),
    [
        (136, range(153, 226, 9), range(291, 391, 9), 0),
        (116, range(506, 606, 9), range(710, 819, 9), 1),
    ],
)
def test_later_images_undo_a_join_at_the_wrong_wall(
    seed: int, before: range, after: range, lost: int
) -> None:
    """The first one after the outage shows little else."""
    models, errors_m = walked(corridor(seed=seed), [*before], [*after])
    assert max(errors_m) < 0.03
    assert sum(model.num_reg_images() for model in models.all) >= len(before) + len(after) - lost


@pytest.mark.slow
def test_a_place_is_passed_on_without_a_shot_that_has_left_it(
    film: Staged, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Otherwise its files would keep the wrong poses and their surface."""
    shown = keyframes_at(film, FIRST_ROOM[:9], [*range(70, 130, 9)])
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context())

    def state(count: int) -> tuple[list[int], bool]:
        views = stage.process(replace(select(shown, shown.index < count), growing=True))
        assert isinstance(views, Views)
        return views.index.tolist(), views.archived

    assert state(12) == ([*range(12)], False)
    # Also by a worker that has replaced the first.
    snapshot, stage = stage.snapshot(), odometry.Model(stage.config)
    stage.open(Context())
    stage.restore(snapshot)
    monkeypatch.setattr(confirmation, "FOUND_IN_JOIN", 1.1)
    assert state(14) == ([*range(9)], True), "no later state may replace it"
    assert state(15) == ([*range(9, 15)], False)


@pytest.mark.slow
def test_a_join_by_a_far_wall_alone_is_reported(film: Staged) -> None:
    shown = keyframes_at(film, *ONLY_A_FAR_WALL)
    views, events = pose(replace(shown, growing=True), odometry, growth=1)
    assert len(views.index) == len(shown.index)
    warnings = [event.text for event in events if isinstance(event, Warn)]
    assert any(text.startswith("the shots from 0.0 and 0.8 s share only") for text in warnings)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("contested", "weak", "cells", "places"),
    [(False, True, 9, 1), (True, True, 99, 2), (True, False, 9, 2), (True, False, 99, 1)],
)
def test_a_far_wall_alone_does_not_decide_against_other_matches(
    film: Staged,
    monkeypatch: pytest.MonkeyPatch,
    contested: bool,
    weak: bool,
    cells: int,
    places: int,
) -> None:
    """The verdict is set: how many matches contradict such a join depends on the processor."""

    def judged(*arguments: Any) -> confirmation.ConfirmedJoin | None:
        join = confirmation.confirmed_join(*arguments)
        return join and replace(join, contested=contested, cells=cells)

    if not weak:
        monkeypatch.setattr(merging, "is_weak", lambda *_: False)
    monkeypatch.setattr(merging, "confirmed_join", judged)
    assert len(walked(film, *ONLY_A_FAR_WALL)[1]) == places


@pytest.mark.slow
def test_a_place_does_not_begin_with_the_wrong_one_of_two_relative_poses(film: Staged) -> None:
    assert max(walked(film, *BEFORE_A_FAR_WALL)[1]) < 0.02


@pytest.mark.slow
def test_the_distortion_of_a_young_place_is_examined_again_after_a_join(
    film: Staged, monkeypatch: pytest.MonkeyPatch
) -> None:
    joined = GrowingModels._joined

    def bent(models: GrowingModels, shown: Keyframes, *others: Any) -> PlaceModel | None:
        _, young, _ = others
        young.bent = True
        young.model.cameras[2].params = [*young.model.cameras[2].params[:3], 0.008]
        models._lenses.update(young.model)
        return joined(models, shown, *others)

    monkeypatch.setattr(GrowingModels, "_joined", bent)
    monkeypatch.setattr("stages.pose._calibration.lenses.SAME_DISTORTION", 0.001)
    (model,) = walked(film, BEFORE_A_FAR_WALL[0], [*range(185, 240, 9)])[0].all
    assert abs(model.cameras[2].params[3]) < 0.003


@pytest.mark.parametrize(
    ("params", "elsewhere", "shared"),
    [((1290, 0), False, True), ((1350, 0), False, False), ((1280, -0.1), False, False),
     ((1290, 0), True, False)],
)  # fmt: skip
def test_joined_shots_share_a_lens_if_their_estimates_agree(
    params: tuple[float, float], elsewhere: bool, shared: bool
) -> None:
    """A camera that a third place has as well must stay."""
    shown = replace(keyframes(np.zeros((2, 8, 8, 3), np.uint8)), shot=np.arange(2, dtype=np.int32))
    lenses, second = Lenses(), pycolmap.Reconstruction()
    camera = lenses.of(shown)[1]
    camera.params = [params[0], 512, 384, params[1]]
    second.add_camera_with_trivial_rig(camera)
    image = pycolmap.Image(name="second", camera_id=camera.camera_id, image_id=2)
    second.add_image_with_trivial_frame(image, pycolmap.Rigid3d())
    lenses.share(synthetic(), second, [second] if elsewhere else [])
    assert [one.camera_id for one in lenses.of(shown)] == [1, 1 if shared else 2]


def test_a_common_world_ignores_errors_of_depth_and_images_without_points() -> None:
    one = synthetic()
    other = copy(one)
    other.transform(OTHER_WORLD)
    last = other.image(max(other.reg_image_ids()))
    for keypoint in last.get_observation_point2D_idxs():
        other.delete_observation(last.image_id, keypoint)
    last.frame.rig_from_world = pycolmap.Rigid3d()
    for point_id in sorted(other.point3D_ids())[::5]:
        other.point3D(point_id).xyz += 0.1
    found = common_world(one, other)
    assert found is not None
    assert np.abs(found.matrix() - OTHER_WORLD.matrix()).max() < 1e-6
    for point_id in other.point3D_ids():
        other.delete_point3D(point_id)
    assert common_world(one, other) is None


def posed_at(film: Staged, nearer_m: float = 0.0) -> PosedImages:
    """Return two views of each room with true points; the second room is moved nearer."""
    poses = film.T_world_camera[AT_A_DOOR]
    poses[BEHIND, 0, 3] -= nearer_m
    images, pixels, points = [], [], []
    for frame, T in zip(AT_A_DOOR, poses, strict=True):
        camera = film.camera(frame)
        images.append(smoothed(shade(film.scene.solids, film.scene.atlas, camera)))
        corners = cv2.goodFeaturesToTrack(images[-1], 400, 0.001, 8)[:, 0].astype(np.int64)
        pixels.append(corners + 0.5)
        points.append(unproject(film.depth(frame), camera.K, T)[corners[:, 1], corners[:, 0]])
    view = np.repeat(np.arange(len(AT_A_DOOR)), [len(one) for one in points])
    return PosedImages(
        keyframe=np.arange(len(AT_A_DOOR)),
        images=images,
        masks=None,
        cameras=[given_camera(1, camera.K.ravel(), (film.width, film.height))] * len(AT_A_DOOR),
        focal_px=np.full(len(AT_A_DOOR), camera.focal_px),
        T_camera_world=invert(poses)[:, :3],
        points=np.concatenate(points),
        point=np.arange(len(view)),
        view=view,
        xy=np.concatenate(pixels),
    )


@pytest.mark.slow
def test_what_a_wall_hides_is_not_missed(film: Staged) -> None:
    posed = posed_at(film)
    assert posed.found_around(BEHIND, ~BEHIND, occlusion=False).share < 0.6
    assert is_confirmed(posed, BEHIND, 0.68)


@pytest.mark.slow
@pytest.mark.parametrize("nearer_m", [-2.0, -0.7, 0.7, 2.0, 4.6])
def test_occlusion_does_not_excuse_a_wrong_join(film: Staged, nearer_m: float) -> None:
    """At 4.6 m, two walls that look the same coincide."""
    assert not is_confirmed(posed_at(film, nearer_m), BEHIND, confirmation.FOUND_IN_JOIN)


def test_a_few_visible_cells_do_not_stand_for_all() -> None:
    assert Surroundings(predicted=40, visible=30, found=15).share == 0.5
    assert Surroundings(predicted=40, visible=4, found=4).share == 0.2


def test_a_floor_is_found_from_farther_away() -> None:
    """Its patches are then flatter, not only smaller."""
    random = np.random.default_rng(0)
    floor = cv2.GaussianBlur(random.uniform(0, 255, (1200, 1200)).astype(np.float32), (0, 0), 1.5)
    K = np.array([[500, 0, 320], [0, 500, 0], [0, 0, 1.0]])
    poses = np.array([np.column_stack([np.eye(3), [0, 0, back_m]]) for back_m in (0, 2.5)])
    # A texel is 1 cm, and the floor 1.5 m below the cameras; OpenCV's pixel centers are at 0.
    on_floor = np.array([[0.01, 0, -6], [0, 0, 1.5], [0, 0.01, 0], [0, 0, 1]])
    to_opencv = np.array([[1, 0, -0.5], [0, 1, -0.5], [0, 0, 1]])
    warps = to_opencv @ K @ poses @ on_floor
    points = random.uniform((-1, 1.5, 3), (1, 1.5, 5), (200, 3))
    posed = PosedImages(
        keyframe=np.arange(2),
        images=[cv2.warpPerspective(floor, H, (640, 360)) for H in warps],
        masks=None,
        cameras=[given_camera(1, K.ravel(), (640, 360))] * 2,
        focal_px=np.full(2, K[0, 0]),
        T_camera_world=poses,
        points=points,
        point=np.arange(len(points)),
        view=np.ones(len(points), np.int64),
        xy=(points + poses[1, :, 3]) @ K[:2].T / (points[:, 2:] + poses[1, 2, 3]),
    )
    far = np.array([False, True])
    assert posed.found_around(far, ~far, occlusion=False).share > 0.9
