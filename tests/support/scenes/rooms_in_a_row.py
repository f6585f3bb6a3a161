"""Furnished rooms in a row, with a doorway from each to the next, and a walk through them and back.

The rooms lie along x from x = 0, each furnished along its two long sides; y = 0 is the floor.
"""

from collections import deque
from collections.abc import Iterator, Sequence

import numpy as np
from scipy.interpolate import PchipInterpolator

from tests.support.scenes.atlas import Atlas
from tests.support.scenes.furniture import ROOM_M
from tests.support.scenes.geometry import ROOM, rigid, turn
from tests.support.scenes.misleading import WALL_FACES, Scene, furniture, texel_m
from tests.support.scenes.painted import painted
from tests.support.scenes.paths import TREMOR_M, TREMOR_RAD, Path, tremor
from tests.support.scenes.staged import clad

LENGTH_M = 4.6
DOOR_M = (1.2, 2.1)
"""Width and height of a doorway, in the middle of its wall."""
FLOOR, CEILING = 3, 2
"""Faces of a room."""
WALK_M_S, TURN_RAD_S = 1.0, 0.5

THERE = ((1.0, 0.0, 60), (2.6, 0.1, 55), (4.6, 0.0, 90), (6.9, -0.1, 125), (9.2, 0.0, 90),
         (11.5, 0.1, 55), (13.8, 0.0, 90), (15.6, 0.5, 95), (16.9, 0.2, 150))  # fmt: skip
BACK = ((17.0, -0.5, 215), (15.8, -0.6, 255), (13.8, 0.0, 270), (11.5, -0.1, 235), (9.2, 0.0, 270),
        (6.9, 0.1, 305), (4.6, 0.0, 270), (2.3, -0.5, 275), (1.0, -0.3, 330))  # fmt: skip
AGAIN = ((1.0, 0.0, 420), (2.6, 0.1, 415), (3.2, 0.1, 425), (5.4, 0.0, 450))
"""Stations of the walk: x and z in meters, and the yaw in degrees, 90 along x."""


def rooms_in_a_row(seeds: Sequence[int], width: int = 640) -> Scene:
    """Return a room for each seed, painted for pictures of a width."""
    return next(stretches(seeds, len(seeds), width))


def stretches(seeds: Sequence[int], count: int, width: int = 640) -> Iterator[Scene]:
    """Yield `count` rooms of a row from the first one on, from the second one on, and so on."""
    rooms: deque[Scene] = deque(maxlen=count)
    for n, seed in enumerate(seeds):
        rooms.append(_room(seed, width, first=n == 0, last=n == len(seeds) - 1))
        if len(rooms) == count:
            yield _joined(rooms, (n + 1 - count) * LENGTH_M)


def _joined(rooms: Sequence[Scene], start_m: float) -> Scene:
    """Return rooms one behind the other, from x = `start_m` on."""
    length, side, high = LENGTH_M * len(rooms), ROOM_M[2] / 2, ROOM_M[1] / 2
    # The shell lies behind the boxes of the rooms: it is seen only through the last doorway.
    shell = clad(rooms[0].atlas, 0, (length / 2 + 0.2, high + 0.2, side + 0.2), ROOM)
    scene = shell.placed(_at(start_m + length / 2, -high))
    for n, room in enumerate(rooms):
        scene = scene.with_body(room, _at(start_m + n * LENGTH_M))
    return scene


def walk(stations: Sequence[tuple[float, float, float]], seed: int, width: int = 640) -> Path:
    """Return the path of a camera that is carried from station to station by hand, at 30 fps."""
    keys = np.array(stations) * [1, 1, np.pi / 180]
    moved = np.linalg.norm(np.diff(keys[:, :2], axis=0), axis=1) / WALK_M_S
    turned = np.abs(np.diff(keys[:, 2])) / TURN_RAD_S
    at_s = np.concatenate([[0.0], np.cumsum(np.maximum(moved, turned))])
    t = np.arange(0, at_s[-1], 1 / 30)
    x, z, yaw = PchipInterpolator(at_s, keys)(t).T
    wobble = tremor(len(t), 30, 6, (0.3, 1.6), seed)
    angles = np.stack([yaw, np.full(len(t), -0.14), np.zeros(len(t))], axis=1)
    angles += TREMOR_RAD * wobble[:, :3]
    centers = np.stack([x, np.full(len(t), -1.45), z], axis=1) + TREMOR_M * wobble[:, 3:]
    return Path(
        pts_ns=np.round(t * 1e9).astype(np.int64),
        T_world_camera=np.stack([rigid(turn(*a), c) for a, c in zip(angles, centers, strict=True)]),
        focal_px=np.full(len(t), 0.5 * width / np.tan(0.5 * 1.18)),
        labels=(),
    )


def _room(seed: int, width: int, *, first: bool, last: bool) -> Scene:
    """Return a room from x = 0 on, with the wall at its end, and at its start if it is the first.

    All of it shares the texels of one painting, which `Scene.with_body` then does not repeat.
    """
    atlas = painted(seed, texel_m(width))
    side, high = ROOM_M[2] / 2, ROOM_M[1] / 2
    flat = (LENGTH_M / 2, 0.01, side)
    room = clad(atlas, FLOOR, flat).placed(_at(LENGTH_M / 2, 0.01))
    room = room.with_body(clad(atlas, CEILING, flat), _at(LENGTH_M / 2, -ROOM_M[1] - 0.01))
    walls = np.random.default_rng([seed, 15]).permutation(4)[:2].tolist()
    for wall, yaw in zip(walls, (0.0, np.pi), strict=True):
        back = rigid(turn(yaw=yaw), np.array([LENGTH_M / 2, 0.0, side * np.cos(yaw)]))
        room = room.with_body(furniture(seed, wall, width), back)
        panel = clad(atlas, WALL_FACES[wall], (LENGTH_M / 2, high, 0.01))
        room = room.with_body(panel, back @ _at(0.0, -high))
    if first:
        room = room.with_body(_wall(atlas, door=False), _at(0.0))
    return room.with_body(_wall(atlas, door=not last), _at(LENGTH_M))


def _wall(atlas: Atlas, *, door: bool) -> Scene:
    """Return a wall across, at x = 0, with a doorway or without."""
    face, side, high = WALL_FACES[1], ROOM_M[2] / 2, ROOM_M[1] / 2
    if not door:
        return clad(atlas, face, (0.05, high, side)).placed(_at(0.0, -high))
    wide, top = DOOR_M[0] / 2, ROOM_M[1] - DOOR_M[1]
    beside = clad(atlas, face, (0.05, high, (side - wide) / 2))
    wall = clad(atlas, face, (0.05, top / 2, wide)).placed(_at(0.0, -DOOR_M[1] - top / 2))
    for z in (-(side + wide) / 2, (side + wide) / 2):
        wall = wall.with_body(beside, _at(0.0, -high, z))
    return wall


def _at(x: float, y: float = 0.0, z: float = 0.0) -> np.ndarray:
    return rigid(np.eye(3), np.array([x, y, z]))
