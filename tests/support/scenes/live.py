"""What people film with a live camera: rooms at walking pace, 30 fps, by hand.

Each film is of rooms of its own.
"""

from collections.abc import Callable
from dataclasses import replace

import numpy as np

from tests.support.scenes.atlas import Atlas
from tests.support.scenes.films import around, film
from tests.support.scenes.furniture import furnish
from tests.support.scenes.geometry import SPHERE, rigid, turn
from tests.support.scenes.misleading import Scene, texel_m
from tests.support.scenes.painted import painted
from tests.support.scenes.paths import Segment, with_turn_radius
from tests.support.scenes.rooms_in_a_row import AGAIN, BACK, THERE, rooms_in_a_row, walk
from tests.support.scenes.staged import Staged, clad, staged

AWAY = rigid(np.eye(3), np.array([0.0, 100.0, 0.0]))
"""Below the floor, where no camera sees it."""
COVERED_S = (3.5, 6.5)
"""When something lies on the lens in `covered`."""
CREEPING = {
    "ahead": ("dolly-in", (0.15, 0.25, 0.4)),
    "back": ("dolly-out", (0.15, 0.25, 0.4)),
    "sideways": ("truck-left", (0.06, 0.1, 0.2)),
    "around": (None, (0.045, 0.08, 0.13)),
}
"""Slow ways: the move of a `Segment` and shares of its usual rate; on an arc, None and m/s."""


def arc(width: int = 640) -> Staged:
    """Walk along an arc around the middle of a room."""
    return staged(around(1, seconds=8, length_m=4.5, **_size(width)))


def loop(width: int = 640) -> Staged:
    """Walk all the way round, and a little further."""
    return staged(around(3, seconds=15, length_m=13.5, **_size(width)))


def corridor(width: int = 640, *, seed: int = 10) -> Staged:
    """Walk through four rooms and back, turn to what was seen first, and begin again.

    The rooms are those of `seed` and the next three.
    """
    return Staged(
        path=walk((*THERE, *BACK, *AGAIN), 10, width),
        scene=rooms_in_a_row(range(seed, seed + 4), width),
        **_size(width),
    )


def shaken(width: int = 640) -> Staged:
    """Move sideways and ahead with an unsteady hand: 12 times the usual tremor."""
    moves = [Segment("truck-right", 4.0), Segment("dolly-in", 1.5), Segment("truck-left", 2.5)]
    return staged(film(moves, 4, jitter=12.0, **_size(width)))


def pan(width: int = 640) -> Staged:
    """Stop in the middle of the way and turn on the spot, without parallax."""
    moves = [Segment("truck-right", 3.0), Segment("pan-left", 5.0), Segment("truck-right", 3.0)]
    return staged(film(moves, 5, **_size(width)))


def look_around(width: int = 640) -> Staged:
    """Turn by twice the field of view between two walks, with the camera 10 cm before the axis."""
    walk_s, speed = 3.0, 0.7
    left, right = (Segment(f"truck-{side}", walk_s, speed) for side in ("left", "right"))
    shot = staged(film([left, Segment("pan-left", 4.5, 2.2), right], 8, **_size(width)))
    return replace(shot, path=with_turn_radius(shot.path, 0.1))


def person(width: int = 640) -> Staged:
    """Move sideways while somebody comes towards the camera and passes it, there and back."""
    shot = film([Segment("truck-right", 4.5), Segment("truck-left", 4.5)], 6, **_size(width))
    middle = shot.T_world_camera[len(shot) // 4]
    level = turn(yaw=np.arctan2(middle[0, 2], middle[2, 2]))
    t = shot.pts_ns / 1e9
    across = np.abs(t - t[-1] / 2) - 2.25
    poses = [
        rigid(level, middle[:3, 3] * [1, 0, 1] + level @ np.array([x, 0.0, 1.9])) for x in across
    ]
    return staged(shot, _person(shot.seed, painted(shot.seed, texel_m(width))), np.stack(poses))


def covered(width: int = 640) -> Staged:
    """Lay something on the lens for 3 s, on the way back to what was seen before."""
    moves = [Segment("truck-right", 3.5), Segment("truck-left", 3.0), Segment("truck-right", 3.0)]
    shot = film(moves, 7, **_size(width))
    cloth = clad(painted(shot.seed, texel_m(width)), 0, (0.3, 0.2, 0.01))
    on_lens = shot.T_world_camera @ rigid(np.eye(3), np.array([0.0, 0.0, 0.11]))
    t = shot.pts_ns / 1e9
    lies = (t >= COVERED_S[0]) & (t < COVERED_S[1])
    return staged(shot, cloth, np.where(lies[:, None, None], on_lens, AWAY))


def slow(width: int = 640) -> Staged:
    """Move sideways at 9 cm a second, as a robot does, and stop for a while on the way."""
    moves = [Segment("truck-left", 9.0, 0.15), Segment("static", 3.0)]
    return staged(film([*moves, Segment("truck-left", 8.0, 0.15)], 9, **_size(width)))


def creeping(way: str, seed: int, width: int = 640) -> Staged:
    """Move for 9 s on one of the `CREEPING` ways; the seed chooses the room and the speed."""
    move, speeds = CREEPING[way]
    speed = speeds[seed % len(speeds)]
    if move is None:
        return staged(around(seed, seconds=9, length_m=9 * speed, **_size(width)))
    return staged(film([Segment(move, 9.0, speed)], seed, **_size(width)))


FILMS: dict[str, Callable[[int], Staged]] = {
    "arc": arc,
    "loop": loop,
    "corridor": corridor,
    "shaken": shaken,
    "pan": pan,
    "look-around": look_around,
    "person": person,
    "covered": covered,
    "slow": slow,
}
"""Films by name; each takes the width of the pictures."""


def _size(width: int) -> dict[str, int]:
    return {"width": width, "height": width * 9 // 16}


def _person(seed: int, atlas: Atlas) -> Scene:
    """Return a body 1.75 m tall, dressed in the fabrics of the room."""
    fabrics = [6 * i + 5 for i, piece in enumerate(furnish(seed)) if piece.material == "fabric"]
    trousers, shirt, skin = fabrics[:3]
    body = clad(atlas, shirt, (0.2, 0.31, 0.12)).placed(_up(1.16))
    for side in (-1, 1):
        body = body.with_body(clad(atlas, trousers, (0.08, 0.43, 0.09)), _up(0.43, 0.1 * side))
        body = body.with_body(clad(atlas, shirt, (0.06, 0.3, 0.07)), _up(1.15, 0.27 * side))
    return body.with_body(clad(atlas, skin, (0.13, 0.13, 0.13), SPHERE), _up(1.62))


def _up(height_m: float, x_m: float = 0.0) -> np.ndarray:
    return rigid(np.eye(3), np.array([x_m, -height_m, 0.0]))
