"""Rooms that hold the same thing: a checkered cube, or a poster.

A reconstruction must not take two such rooms for one.
"""

import pathlib

import numpy as np

from tests.support.scenes import materials
from tests.support.scenes.atlas import Atlas
from tests.support.scenes.cache import cached_array
from tests.support.scenes.geometry import BOX, Solids, rigid, turn
from tests.support.scenes.misleading import Scene, film_of, texel_m
from tests.support.scenes.noise import AXES_UV
from tests.support.scenes.painted import painted
from tests.support.scenes.truth import Truth

SOURCE = pathlib.Path(__file__).read_bytes()
CHECK_M = 0.06
HALF_M = {"cube": (0.25, 0.25, 0.25), "poster": (0.45, 0.32, 0.01)}
"""Things and their half extents."""


def thing(kind: str, seed: int, width: int) -> Scene:
    """Return a thing of `HALF_M` by itself, about the origin; equal seeds make equal things."""
    half_m, texel = HALF_M[kind], texel_m(width)
    levels, texels, offset = np.zeros((6, 12, 3), np.int64), [], 0
    per_m = np.zeros(6)
    for face in range(6):
        rng = np.random.default_rng([seed, 13, face])
        u, v = AXES_UV[face // 2]
        shape = tuple(max(round(2 * half_m[axis] / texel), 4) for axis in (v, u))
        image = _checks(rng, shape, texel) if kind == "cube" else _print(rng, shape, texel)
        levels[face, 0] = offset, shape[1], shape[0]
        per_m[face] = shape[1] / (2 * half_m[u])
        texels.append((np.clip(image, 0, 1) * 255).astype(np.uint8).reshape(-1, 3))
        offset += shape[0] * shape[1]
    return Scene(
        solids=Solids(
            kind=np.array([BOX]), half_m=np.array([half_m]), T_world_solid=np.eye(4)[None]
        ),
        atlas=Atlas(
            texels=np.concatenate(texels), levels=levels, count=np.ones(6, np.int64), per_m=per_m
        ),
    )


def _checks(rng: np.random.Generator, shape: tuple[int, int], texel: float) -> np.ndarray:
    """Paint squares of random colors, dark and light by turns."""
    v, u = (np.arange(n) * texel // CHECK_M for n in shape)
    v, u = v.astype(int)[:, None], u.astype(int)[None]
    colors = rng.uniform(0.0, 0.45, (v.max() + 1, u.max() + 1, 3))
    return colors[v, u] + 0.5 * ((u + v) % 2)[..., None]


def _print(rng: np.random.Generator, shape: tuple[int, int], texel: float) -> np.ndarray:
    return materials.painting(rng, shape, texel, np.float32([0.7, 0.5, 0.3]))


def film_with(film: Truth, kind: str, seed: int, *, away_m: float, yaw: float = 0.6) -> np.ndarray:
    """Return the pictures of a film with a thing in the way, ahead of its middle frame.

    Args:
        film: A film of a room, without effects.
        kind: A thing of `HALF_M`.
        seed: Of the thing.
        away_m: Distance of the thing's center from the camera, along its axis.
        yaw: By which the thing is turned from facing that camera, in radians.
    """
    middle = film.T_world_camera[len(film) // 2]
    level = np.arctan2(middle[0, 2], middle[2, 2])
    T_world_thing = rigid(turn(yaw=level + yaw), middle[:3, 3] + away_m * middle[:3, 2])
    key = (SOURCE, film.seed, kind, seed, film.T_world_camera, film.path.focal_px, T_world_thing)

    def rows():
        atlas = painted(film.seed, texel_m(film.width))
        body = thing(kind, seed, film.width)
        scenes = [
            Scene(solids=film.solids(i), atlas=atlas).with_body(body, T_world_thing)
            for i in range(len(film))
        ]
        return film_of(scenes, [film.camera(i) for i in range(len(film))])

    return cached_array(key, (len(film), film.height, film.width, 3), rows)
