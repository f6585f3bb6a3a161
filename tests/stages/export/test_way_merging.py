"""Parts of a walk through two equal rooms and back, each in a world of its own."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest
from scipy.spatial import cKDTree

from stages._formats.ply_reader import read_ply
from stages._rendering.scene import read_trajectory
from stages.export._loop_closure import merge_ways
from stages.export._stretches import Stretch, cameras_of
from tests.stages.export.test_loop_closure import COUNT, RETURNED, filmed, place
from tests.support import results
from tests.support.scenes.geometry import rigid, turn

pytestmark = pytest.mark.slow

BEGINNING, RETURN = range(8), range(RETURNED, COUNT)


def elsewhere(scale: float) -> np.ndarray:
    """Return the true poses in a world with this scale, as similarities."""
    world = rigid(turn(yaw=scale), np.array([5.0, scale, -3]))
    world[:3, :3] *= scale
    return world @ filmed()[0].T_world_camera


def way(rows: range, scale: float, images: np.ndarray | None = None) -> list[Stretch]:
    return [Stretch.of(*place(rows, elsewhere(scale), images))]


def error_m(poses: np.ndarray, rows: list[int], scale: float) -> float:
    return np.linalg.norm((poses - elsewhere(scale)[rows])[:, :3, 3], axis=1).max() / scale


@pytest.mark.parametrize("before", [[BEGINNING], [range(6), range(2, 8)]])
def test_a_dropped_way_is_joined_to_the_finished_place(tmp_path: Path, before: list[range]) -> None:
    for number, rows in enumerate(before, 1):
        earlier = tmp_path / "places" / f"earlier-{number}"
        earlier.mkdir(parents=True)
        for model in ("trajectory", "points", "transforms"):
            results.export(model, earlier, [place(rows, elsewhere(0.4 * number))])
    heard = results.export("earlier_places", tmp_path, [place(RETURN, elsewhere(2))])
    assert heard.warnings[0].startswith("joined/ joins 0.0-")
    assert list(tmp_path.rglob("joined")) == [tmp_path / "joined"]
    rows = [*range(before[-1].stop), *RETURN]
    assert error_m(read_trajectory(tmp_path / "joined/trajectory.tum")[1], rows, 2) < 0.03
    cloud, true = read_ply(tmp_path / "joined/points.ply"), place(range(COUNT), elsewhere(2))[1]
    away, nearest = cKDTree(true.xyz).query(cloud.xyz)
    assert np.mean(away < 2 * 0.04) > 0.97
    assert np.mean(np.sum(cloud.normals * true.normals[nearest], axis=1) > 0.9) > 0.8
    assert len(cloud.xyz) > 1.1 * len(place(RETURN, elsewhere(2))[1].xyz)


def test_ways_are_merged_through_a_third() -> None:
    """The third has the same images as the walk, but is later; it shows what the others do."""
    (third,) = way(range(30, 48), 3)
    ways = [way(range(24, 38), 1), way(range(40, 54), 0.5)]
    assert merge_ways(ways) == {0: [], 1: []}
    (merges,) = merge_ways([*ways, [replace(third, time_us=third.time_us + 10**9)]]).values()
    assert [merge.number for merge in merges] == [2, 1]
    assert error_m(cameras_of(merges[1].way)[1], list(range(40, 54)), 1) < 0.05


@pytest.mark.parametrize("order", [1, -1])
def test_a_room_that_a_way_has_twice_is_not_joined(order: int) -> None:
    assert merge_ways([way(range(12), 1), way(RETURN, 2)][::order]) == {0: [], 1: []}


def test_the_same_thing_in_other_surroundings_joins_nothing() -> None:
    images = filmed()[1][:, ::-1].copy()
    images[:, 50:130, 100:220] = filmed()[1][:, 50:130, 100:220]
    assert merge_ways([way(RETURN, 2, images), way(BEGINNING, 1)]) == {0: [], 1: []}


def test_a_single_view_joins_nothing() -> None:
    images = np.zeros_like(filmed()[1])
    images[[5, -1]] = filmed()[1][5], filmed()[1][-1]
    assert merge_ways([way(RETURN, 2, images), way(BEGINNING, 1)]) == {0: [], 1: []}


def test_ways_whose_common_cameras_disagree_are_not_merged() -> None:
    assert merge_ways([way(range(2, 8), 2), way(BEGINNING, 1)]) == {0: [], 1: []}
