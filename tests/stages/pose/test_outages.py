"""A camera that moves on while it is not connected, among walls that look the same."""

from copy import copy
from dataclasses import replace
from typing import Any

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Keyframes
from stages._geometry.transforms import invert
from stages.pose._agreement import agreement, posed_features
from stages.pose._colmap_stage import silence_colmap
from stages.pose._growing_models import GrowingModels
from stages.pose._lenses import Lenses
from stages.pose._merging import common_world
from stages.pose._model_arrays import poses_of
from stages.pose._place_model import PlaceModel
from stages.pose.odometry import FEATURES
from tests.stages.pose.test_loops import synthetic
from tests.stages.pose.test_pose import keyframes
from tests.support.scenes import trajectory_error
from tests.support.scenes.live import corridor
from tests.support.scenes.shading import shade
from tests.support.scenes.staged import Staged

FIRST_ROOM = [0, 8, 19, 28, 37, 43, 49, 55, 64, 70, 79, 88, 97]
BEFORE_A_FAR_WALL = [*FIRST_ROOM, 106, 115], [194, 203, 212, 221, 230, 239]


@pytest.fixture(scope="module")
def film() -> Staged:
    silence_colmap()
    cv2.setNumThreads(1)
    return corridor()


def walked(film: Staged, *shots: list[int]) -> tuple[GrowingModels, list[float]]:
    """Return the places that some frames give, and the largest error of a camera in each, m."""
    frames = np.concatenate(shots)
    images = [shade(film.scene.solids, film.scene.atlas, film.camera(i)) for i in frames.tolist()]
    shot = np.repeat(np.arange(len(shots), dtype=np.int32), [len(one) for one in shots])
    models = GrowingModels(
        features=FEATURES,
        adaptive=True,
        overlap=4,
        angle_deg=6,
        refine_intrinsics=True,
        exact=True,
        seed=0,
    )
    models.add(replace(keyframes(np.stack(images)), shot=shot))
    errors = []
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
    monkeypatch.setattr("stages.pose._lenses.SAME_DISTORTION", 0.001)
    (model,) = walked(film, *BEFORE_A_FAR_WALL)[0].all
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
    true = pycolmap.Sim3d(2.5, pycolmap.Rotation3d(np.array([0.3, -0.2, 0.1])), np.array([1, 2, 3]))
    other = copy(one)
    other.transform(true)
    last = other.image(max(other.reg_image_ids()))
    for keypoint in last.get_observation_point2D_idxs():
        other.delete_observation(last.image_id, keypoint)
    last.frame.rig_from_world = pycolmap.Rigid3d()
    for point_id in sorted(other.point3D_ids())[::5]:
        other.point3D(point_id).xyz += 0.1
    found = common_world(one, other)
    assert found is not None
    assert np.abs(found.matrix() - true.matrix()).max() < 1e-6
    for point_id in other.point3D_ids():
        other.delete_point3D(point_id)
    assert common_world(one, other) is None
