"""A place that begins in front of a flat wall."""

import pycolmap
import pytest

from stages._geometry.transforms import invert
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.agreement import posed_features
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._mapping.planar_ambiguity import _other_solution, better_plane
from tests.stages.pose.test_outages import FIRST_ROOM, walked
from tests.support.scenes import trajectory_error
from tests.support.scenes.live import corridor
from tests.support.scenes.staged import Staged

pytestmark = pytest.mark.slow

SCALE_PX = 0.1


@pytest.fixture(scope="module")
def film() -> Staged:
    silence_colmap()
    return corridor(seed=192)


def test_the_plane_that_fits_better_is_taken(film: Staged) -> None:
    frames = [*range(984, 1021, 9)]

    def error_percent(model: pycolmap.Reconstruction | None) -> float:
        found = invert(posed_features(model).T_camera_world)
        return trajectory_error(found, film.T_world_camera[frames]).percent

    (right,) = walked(film, frames)[0].all
    wrong = _other_solution(right, seed=0)
    assert wrong is not None
    solve(wrong, SCALE_PX, refine_intrinsics=True, refine_distortion=False)
    assert error_percent(right) < 0.2 < 0.8 < error_percent(wrong)
    assert error_percent(better_plane(wrong, SCALE_PX, refine_intrinsics=True, seed=0)) < 0.2
    assert better_plane(right, SCALE_PX, refine_intrinsics=True, seed=0) is None


def test_a_room_has_one_solution(film: Staged) -> None:
    (model,) = walked(film, FIRST_ROOM[:5])[0].all
    assert _other_solution(model, seed=0) is None


@pytest.mark.parametrize("start", [556, 986])
def test_a_walk_that_begins_at_a_wall_is_right(film: Staged, start: int) -> None:
    (error_m,) = walked(film, [*range(start, start + 72, 9)])[1]
    assert error_m < 0.01
