"""The films of a live camera show what they say, and their truth agrees with their pictures."""

from dataclasses import asdict

import numpy as np
import pytest

from tests.support import scenes
from tests.support.scenes import cache, live
from tests.support.scenes.atlas import paint
from tests.support.scenes.geometry import SPHERE, rigid
from tests.support.scenes.misleading import texel_m
from tests.support.scenes.painted import painted
from tests.support.scenes.rooms_in_a_row import DOOR_M, LENGTH_M
from tests.support.scenes.staged import Staged, clad, staged

WIDTH = 64


@pytest.fixture(scope="module")
def corridor() -> Staged:
    return live.corridor(WIDTH)


def test_a_staged_room_is_the_room():
    film = scenes.alone("truck-right", seed=1, seconds=0.1, width=WIDTH, height=36)
    same = staged(film)
    assert np.array_equal(same.images, film.images)
    np.testing.assert_allclose(same.depth(2), film.depth(2), rtol=1e-6)
    assert same.depth(2, 32).shape == (18, 32)


def test_a_body_is_seen_where_it_is_and_does_not_rest():
    film = scenes.alone("static", seed=1, seconds=0.1, width=WIDTH, height=36, jitter=0.0)
    room = staged(film)
    ball = clad(room.scene.atlas, 0, (0.1, 0.1, 0.1), SPHERE)
    ahead = film.T_world_camera @ rigid(np.eye(3), np.array([0.0, 0.0, 1.0]))
    poses = np.stack([ahead[0], ahead[1], live.AWAY])
    shown = staged(film, ball, poses)
    hidden = np.isnan(shown.depth(0))
    # A sphere of 0.1 m at 1 m has a radius of f / sqrt(99).
    radius_px = film.path.focal_px[0] / np.sqrt(99)
    assert hidden.sum() == pytest.approx(np.pi * radius_px**2, rel=0.1)
    assert hidden[18, 32]
    assert not np.isnan(shown.depth(2)).any()
    changed = (shown.images[0] != room.images[0]).any(-1)
    assert changed[hidden].mean() > 0.9
    assert changed[~hidden].mean() < 0.05
    assert np.array_equal(shown.images[2], room.images[2])


@pytest.mark.slow
def test_the_walk_goes_through_every_room_and_begins_again(corridor):
    centers = corridor.T_world_camera[:, :3, 3]
    assert corridor.scene.solids.clearance_m(centers).min() > 0.4
    rooms = (centers[:, 0] // LENGTH_M).astype(int)
    assert rooms[np.flatnonzero(np.diff(rooms, prepend=-1))].tolist() == [0, 1, 2, 3, 2, 1, 0, 1]
    assert 35 < len(corridor) / 30 < 60
    assert corridor.path.length_m > 30
    near = np.linalg.norm(centers - centers[0], axis=1) < 0.3
    alike = corridor.T_world_camera[:, :3, 2] @ corridor.T_world_camera[0, :3, 2] > 0.97
    seconds = np.flatnonzero(near & alike) / 30
    assert seconds.min() == 0
    assert len(corridor) / 30 - 7 < seconds.max()


@pytest.mark.slow
def test_doorways_are_open_and_walls_are_closed(corridor):
    solids = corridor.scene.solids
    door = np.array([[LENGTH_M, -DOOR_M[1] / 2, 0.0]])
    assert solids.clearance_m(door)[0] == pytest.approx(DOOR_M[0] / 2, abs=0.01)
    wall = np.array([[0.0, -1.0, 0.0], [LENGTH_M, -1.0, 1.5], [LENGTH_M, -2.5, 0.0]])
    assert (solids.clearance_m(wall) < 0).all()


@pytest.mark.slow
def test_the_rooms_have_furniture_of_their_own(corridor):
    one = painted(13, texel_m(WIDTH)).texels
    assert 3 < len(corridor.scene.atlas.texels) / len(one) < 5
    x = corridor.scene.solids.T_world_solid[:, 0, 3]
    counts = np.histogram(x, np.arange(5) * LENGTH_M)[0]
    assert (counts > 12).all()


@pytest.mark.slow
def test_somebody_passes_and_does_not_stay():
    film = live.person(WIDTH)
    share = np.array([np.isnan(film.depth(i)).mean() for i in range(0, len(film), 6)])
    assert 0.1 < share.max() < 0.4
    passes = np.flatnonzero(np.diff((share > 0.02).astype(int), prepend=0) == 1)
    assert len(passes) == 2
    assert 0.15 < (share > 0.02).mean() < 0.7


@pytest.mark.slow
def test_nothing_is_seen_while_the_lens_is_covered_and_then_the_same_place():
    film = live.covered(WIDTH)
    start, end = (round(30 * s) for s in live.COVERED_S)
    rests = np.array([np.isfinite(film.depth(i)).mean() for i in range(len(film))])
    np.testing.assert_array_equal(
        rests == 0, (np.arange(len(film)) >= start) & (np.arange(len(film)) < end)
    )
    before = film.T_world_camera[:start]
    apart = np.linalg.norm(before[:, :3, 3] - film.T_world_camera[end, :3, 3], axis=1)
    assert apart.min() < 0.1
    assert before[apart.argmin(), :3, 2] @ film.T_world_camera[end, :3, 2] > 0.99


@pytest.mark.slow
def test_textures_from_disk_are_those_that_were_painted(tmp_path, monkeypatch):
    monkeypatch.setattr(cache, "FOLDER", tmp_path)
    coarse_m = texel_m(160)
    np.testing.assert_equal(asdict(painted(13, coarse_m)), asdict(paint(13, coarse_m)))
