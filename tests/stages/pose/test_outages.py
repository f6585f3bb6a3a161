"""A camera that moves on while it is not connected, among walls that look the same."""

from copy import copy
from dataclasses import replace

import cv2
import numpy as np
import pycolmap
import pytest

from stages._geometry.transforms import invert
from stages.pose._colmap_stage import silence_colmap
from stages.pose._growing_models import GrowingModels
from stages.pose._merging import common_world
from stages.pose._model_arrays import poses_of
from stages.pose.odometry import FEATURES
from tests.stages.pose.test_loops import synthetic
from tests.stages.pose.test_pose import keyframes
from tests.support.scenes import trajectory_error
from tests.support.scenes.live import corridor
from tests.support.scenes.shading import shade
from tests.support.scenes.staged import Staged


@pytest.fixture(scope="module")
def film() -> Staged:
    silence_colmap()
    cv2.setNumThreads(1)
    return corridor()


def errors_m(film: Staged, *shots: list[int]) -> list[float]:
    """Return the largest error of a camera in each place that some frames give."""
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
    return errors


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
    assert max(errors_m(film, [0, 8, 19, 28, 37, 43, 49, 55, 64, 70, 79, 88, 97], after)) < 0.03


@pytest.mark.slow
def test_a_place_does_not_begin_with_the_wrong_one_of_two_relative_poses(film: Staged) -> None:
    assert (
        max(
            errors_m(
                film,
                [0, 8, 19, 28, 37, 43, 49, 55, 64, 70, 79, 88, 97, 106, 115],
                [194, 203, 212, 221, 230, 239],
            )
        )
        < 0.02
    )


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
