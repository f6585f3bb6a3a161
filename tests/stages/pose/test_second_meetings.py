"""Two places that are joined where the camera returns, and also meet where it was lost."""

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Keyframes
from stages._geometry.transforms import invert
from stages.pose._growing import place_mapper
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._growing.place_model import PlaceModel
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._mapping.mapper import Mapper, fill_database, triangulate
from stages.pose._mapping.model_arrays import poses_of
from stages.pose._places import same_place, second_meetings
from stages.pose._places.pose_graph import Loop
from stages.pose._places.second_meetings import second_meeting
from tests.stages.pose.test_growing_models import poses
from tests.stages.pose.test_loops import walk_there_and_back
from tests.support.scenes.geometry import turn
from tests.support.scenes.rooms_in_a_row import rooms_in_a_row

pytestmark = pytest.mark.slow

LOST, TURN = 14, 46
"""The first keyframe of the second place, and one in its turn toward the start of the first."""


@pytest.fixture(scope="module")
def way() -> tuple[Keyframes, np.ndarray]:
    silence_colmap()
    cv2.setNumThreads(1)
    return walk_there_and_back(rooms_in_a_row((11, 12), 320))


@pytest.fixture(scope="module")
def whole(way: tuple[Keyframes, np.ndarray]) -> GrowingModels:
    models = GrowingModels(
        features=500, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(way[0])
    return models


def drifted(whole: GrowingModels, scale: float, turn_deg: float = 0.0) -> pycolmap.Reconstruction:
    """Return the model with the way back scaled and turned about the last turn on the spot."""
    assert whole.here is not None
    path = poses(whole)
    center, R = path[TURN, :3, 3].copy(), turn(yaw=np.radians(turn_deg))
    R = path[0, :3, :3] @ R @ path[0, :3, :3].T
    path[LOST:TURN, :3, 3] = center + scale * (path[LOST:TURN, :3, 3] - center) @ R.T
    path[LOST:TURN, :3, :3] = R @ path[LOST:TURN, :3, :3]
    cameras = [whole.here.image(row + 1).camera for row in range(len(path))]
    # Two views across the gap would give points that fit nothing else.
    pairs = [pair for pair in whole.pairs if not pair.i < LOST <= pair.j < TURN]
    return triangulate(fill_database(whole.features, cameras, pairs), invert(path), seed=0)


def gap(model: pycolmap.Reconstruction, whole: GrowingModels) -> float:
    """Return the error of the step at which the way was lost, as a share of that step."""
    before, after = invert(poses_of(map(model.image, (LOST, LOST + 1))))[:, :3, 3]
    true = np.diff(poses(whole)[LOST - 1 : LOST + 1, :3, 3], axis=0)
    return float(np.linalg.norm(after - before - true) / np.linalg.norm(true))


def meeting(model: pycolmap.Reconstruction, whole: GrowingModels) -> Loop | None:
    return second_meeting(model, whole.pairs, np.arange(len(whole.index)) >= LOST, seed=0)


def test_an_image_is_located_across_the_gap(whole: GrowingModels) -> None:
    loop = meeting(drifted(whole, 1.05), whole)
    assert loop is not None
    assert abs(loop.recent[0] - LOST) <= 2
    assert all((one <= LOST) != (loop.recent[0] <= LOST) for one in loop.early)
    assert loop.scale == pytest.approx(1.05 if loop.recent[0] <= LOST else 1 / 1.05, abs=0.01)


def test_places_that_agree_have_no_loop_to_close(whole: GrowingModels) -> None:
    assert meeting(drifted(whole, 1.0), whole) is None


@pytest.mark.parametrize(("scale", "turn_deg"), [(1.3, 0), (1, 10)], ids=["far", "turned"])
def test_more_than_drift_explains_is_no_loop(
    whole: GrowingModels, scale: float, turn_deg: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    model = drifted(whole, scale, turn_deg)
    monkeypatch.setattr(second_meetings, "MOST_DRIFT" if turn_deg else "MOST_DRIFT_DEG", 180)
    assert meeting(model, whole) is None
    monkeypatch.setattr(second_meetings, "MOST_DRIFT_DEG" if turn_deg else "MOST_DRIFT", 180)
    assert meeting(model, whole) is not None


@pytest.mark.parametrize("confirmed", [True, False])
def test_a_join_closes_the_loop_if_the_images_confirm_it(
    way: tuple[Keyframes, np.ndarray],
    whole: GrowingModels,
    monkeypatch: pytest.MonkeyPatch,
    *,
    confirmed: bool,
) -> None:
    """Nothing is adjusted: this turn determines the scale, as one with less parallax does not."""
    monkeypatch.setattr(Mapper, "refine", lambda *_, **__: None)
    monkeypatch.setattr(same_place, "FOUND_IN_ONE", same_place.FOUND_IN_ONE if confirmed else 1.1)
    place, count = PlaceModel(drifted(whole, 1.05), 0), len(whole.index)
    assert gap(place.model, whole) > 0.4
    whole._refine_joined(place, way[0], count - 1, np.arange(LOST, count))
    assert (gap(place.model, whole) < 0.1) == confirmed


@pytest.mark.parametrize(("small", "again"), [(10, True), (100, False)])
def test_large_joined_places_are_triangulated_again_and_adjusted_at_once(
    way: tuple[Keyframes, np.ndarray],
    whole: GrowingModels,
    monkeypatch: pytest.MonkeyPatch,
    small: int,
    *,
    again: bool,
) -> None:
    monkeypatch.setattr(place_mapper, "SMALL", small)
    monkeypatch.setattr(place_mapper, "second_meeting", lambda *_, **__: None)
    rough, count = drifted(whole, 1.03), len(whole.index)
    place = PlaceModel(rough, 0)
    assert gap(place.model, whole) > 0.2
    whole._refine_joined(place, way[0], count - 1, np.arange(LOST, count))
    assert gap(place.model, whole) < 0.1
    assert (place.model is not rough) == again
