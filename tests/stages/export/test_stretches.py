"""Stretches of a walk along a wall, each in a world of its own, become one."""

from dataclasses import replace
from pathlib import Path

import numpy as np

from pipeline.contract import Points
from stages._formats.ply_reader import read_ply
from stages._geometry.transforms import rotation_from_wxyz
from stages._rendering.scene import read_trajectory
from stages.export._stretches import Stretch, way_to, write_joined
from tests.support import results


def stretch(start: int, end: int, world: float = 0.0) -> Stretch:
    """Return a camera for each meter along x, and the wall at z = 2 with a point every 10 cm."""
    scale, R = 1 + world, rotation_from_wxyz(np.array([1, world, 0, -world]))
    poses = np.tile(np.eye(4), (end - start, 1, 1))
    poses[:, :3, :3] = R
    poses[:, :3, 3] = scale * np.outer(np.arange(start, end), R[:, 0]) + world
    wall = np.mgrid[10 * start : 10 * end, :10, 20:21].reshape(3, -1).T / 10
    points = Points(
        xyz=(scale * wall @ R.T + world).astype(np.float32),
        normals=np.tile(-R[:, 2], (len(wall), 1)).astype(np.float32),
        rgb=np.full(wall.shape, start, np.uint8),
        voxel_size=0.1 * scale,
    )
    return Stretch(time_us=np.arange(start, end) * 10**6, T_world_camera=poses, points=points)


def test_they_are_in_the_world_of_the_last_and_nothing_is_there_twice(tmp_path: Path) -> None:
    write_joined(way_to(stretch(10, 20), [stretch(0, 10, 0.7), stretch(5, 15, 0.2)]), tmp_path)
    time_s, poses = read_trajectory(tmp_path / "trajectory.tum")
    assert time_s.tolist() == list(range(20))
    np.testing.assert_allclose(poses, stretch(0, 20).T_world_camera, atol=1e-9)
    cloud = read_ply(tmp_path / "points.ply")
    assert cloud.normals is not None
    np.testing.assert_allclose(cloud.xyz[:, 2], 2, atol=1e-4)
    np.testing.assert_allclose(cloud.normals[:, 2], -1, atol=1e-4)
    assert len(np.unique(np.round(10 * cloud.xyz), axis=0)) == len(cloud.xyz) == 2000
    assert set(cloud.rgb[cloud.xyz[:, 0] > 9.95, 0].tolist()) == {10}


def test_a_return_adds_nothing_but_the_back_of_what_is_thin(tmp_path: Path) -> None:
    first, far = stretch(0, 10), stretch(30, 40)
    assert isinstance(first.points, Points)
    back = replace(first, points=replace(first.points, normals=-first.points.normals))
    write_joined([first, far, first, back], tmp_path)
    assert len(read_ply(tmp_path / "points.ply").xyz) == 3000


def test_other_places_and_poses_that_disagree_are_not_joined() -> None:
    last, before = stretch(10, 20), stretch(5, 15)
    bent = before.T_world_camera.copy()
    bent[-1, 1, 3] = 1
    for other in (stretch(0, 10), stretch(12, 30), replace(before, T_world_camera=bent)):
        assert way_to(last, [other]) == [last]


def test_each_way_that_ends_in_an_unfinished_place_is_joined_once(tmp_path: Path) -> None:
    """The way from 50 s on ends in the finished place, and the stretch at 30 s is alone."""
    for number, start in enumerate((0, 5, 10, 30, 50, 55), 1):
        place = tmp_path / "places" / f"earlier-{number}"
        place.mkdir(parents=True)
        write_joined([stretch(start, start + 10, number / 10)], place)
    (tmp_path / "joined").mkdir()
    write_joined([stretch(50, 70)], tmp_path / "joined")
    results.export("earlier_places", tmp_path, [])
    (joined,) = tmp_path.glob("places/*/joined")
    assert joined.parent.name == "earlier-3"
    poses = read_trajectory(joined / "trajectory.tum")[1]
    np.testing.assert_allclose(poses, stretch(0, 20, 0.3).T_world_camera, atol=1e-6)
    assert len(read_ply(joined / "points.ply").xyz) == 2000
