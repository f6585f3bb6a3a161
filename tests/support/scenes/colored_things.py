"""A room with plain things of known colors in it: balls, boxes and planks, some in the air."""

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np

from tests.support.scenes.atlas import Atlas
from tests.support.scenes.films import film
from tests.support.scenes.geometry import BOX, SPHERE, Solids, rigid, turn
from tests.support.scenes.misleading import Scene, texel_m
from tests.support.scenes.painted import painted
from tests.support.scenes.paths import Segment
from tests.support.scenes.raycast import trace
from tests.support.scenes.staged import Staged
from tests.support.scenes.truth import Truth

COLORS = {
    "red": (0.78, 0.06, 0.07),
    "orange": (0.95, 0.45, 0.03),
    "yellow": (0.93, 0.83, 0.08),
    "green": (0.07, 0.58, 0.14),
    "blue": (0.07, 0.20, 0.78),
    "purple": (0.48, 0.10, 0.62),
    "pink": (0.96, 0.45, 0.68),
    "black": (0.03, 0.03, 0.035),
}
SHAPES = {
    "ball": (SPHERE, (0.14, 0.14, 0.14)),
    "box": (BOX, (0.15, 0.12, 0.13)),
    "pole": (BOX, (0.045, 0.38, 0.045)),
}
FACES = np.float32([0.8, 0.72, 0.55, 1.0, 0.9, 0.85])
"""Light on the sides of a thing."""
GRAIN = 0.09
APART_M = 0.55
"""Least distance of two things."""
CLEAR_M = 0.75
"""Least distance from the camera's way."""


@dataclass(frozen=True, kw_only=True)
class Thing:
    """A thing and where it rests."""

    color: str
    shape: str
    T_world_thing: np.ndarray

    @property
    def name(self) -> str:
        """Such as `red ball`."""
        return f"{self.color} {self.shape}"


@dataclass(frozen=True, kw_only=True)
class Furnished:
    """A film of a room, and the things in it: the last solids of its scene."""

    film: Staged
    things: tuple[Thing, ...]

    def seen(self, i: int, columns: int = 160) -> np.ndarray:
        """Return the share of frame i that each thing takes, ``float64 [things]``."""
        solid, _ = trace(self.film.scene.solids, self.film.camera(i, columns))
        first = len(self.film.scene.solids.kind) - len(self.things)
        return np.bincount(solid.ravel(), minlength=first + len(self.things))[first:] / solid.size

    def seen_pixels(self, i: int, thing: int) -> np.ndarray:
        """Return the pixels of frame i that show a thing, ``bool [H, W]``."""
        solid, _ = trace(self.film.scene.solids, self.film.camera(i))
        return solid == len(self.film.scene.solids.kind) - len(self.things) + thing

    def distance_m(self, thing: int, point: np.ndarray) -> float:
        """Return the distance of a world point ``[3]`` from a thing; 0 inside it."""
        one = self.things[thing]
        kind, half_m = SHAPES[one.shape]
        local = np.linalg.inv(one.T_world_thing) @ [*point, 1.0]
        if kind == SPHERE:
            return max(float(np.linalg.norm(local[:3]) - half_m[0]), 0.0)
        outside = np.abs(local[:3]) - half_m
        return float(np.linalg.norm(np.maximum(outside, 0)))


def solid(color: str, shape: str, seed: int, width: int) -> Scene:
    """Return a thing of one color, about the origin."""
    kind, half_m = SHAPES[shape]
    side = max(round(2 * max(half_m) / texel_m(width)), 8)
    rng = np.random.default_rng([seed, 17])
    light = FACES if kind == BOX else np.full(6, 0.9, np.float32)
    tone = np.float32(COLORS[color])
    texels = [tone * light[face] * _mottled(rng, side).reshape(-1, 1) for face in range(6)]
    levels = np.zeros((6, 12, 3), np.int64)
    levels[:, 0] = [(face * side * side, side, side) for face in range(6)]
    return Scene(
        solids=Solids(
            kind=np.array([kind]), half_m=np.array([half_m]), T_world_solid=np.eye(4)[None]
        ),
        atlas=Atlas(
            texels=(np.clip(np.concatenate(texels), 0, 1) * 255).astype(np.uint8),
            levels=levels,
            count=np.ones(6, np.int64),
            per_m=np.full(6, side / (2 * max(half_m))),
        ),
    )


def _mottled(rng: np.random.Generator, side: int) -> np.ndarray:
    """Return brightness [side, side] with detail of all sizes, for depth from its images."""
    image = np.ones((side, side))
    for cells in (5, 13, 34):
        noise = rng.uniform(-1, 1, (cells, cells))
        image += GRAIN * cv2.resize(noise, (side, side), interpolation=cv2.INTER_CUBIC)
    return image


def furnished(
    seed: int, names: Sequence[tuple[str, str]], *, width: int = 640, fps: float = 30.0
) -> Furnished:
    """Film a room with things (color, shape) that come into view one after the other.

    Raises:
        RuntimeError: There is no room for them.
    """
    moves = [Segment("truck-right", 4.0), Segment("pan-left", 2.5), Segment("truck-left", 4.0)]
    shot = film(moves, seed, width=width, height=width * 9 // 16, fps=fps)
    room = Scene(solids=shot.solids(0), atlas=painted(shot.seed, texel_m(width)))
    rng = np.random.default_rng([seed, 18])
    things: list[Thing] = []
    for n, (color, shape) in enumerate(names):
        body = solid(color, shape, n, width)
        T = _free(rng, shot, room, [thing.T_world_thing for thing in things])
        things.append(Thing(color=color, shape=shape, T_world_thing=T))
        room = room.with_body(body, T)
    filmed = Staged(path=shot.path, scene=room, width=width, height=shot.height)
    return Furnished(film=filmed, things=tuple(things))


def _free(
    rng: np.random.Generator, shot: Truth, room: Scene, others: list[np.ndarray]
) -> np.ndarray:
    """Return a pose in front of the camera of some frame, clear of all else."""
    centers = shot.T_world_camera[:, :3, 3]
    for _ in range(5000):
        i = int(rng.integers(len(shot)))
        camera = shot.camera(i)
        away = rng.uniform(1.3, 2.6)
        ray = np.array([rng.uniform(-0.35, 0.35), rng.uniform(-0.15, 0.2), 1.0]) * away
        at = camera.T_world_camera[:3, :3] @ ray + camera.T_world_camera[:3, 3]
        if np.linalg.norm(centers - at, axis=1).min() < CLEAR_M:
            continue
        if any(np.linalg.norm(other[:3, 3] - at) < APART_M for other in others):
            continue
        _, depth = trace(room.solids, camera)
        u = int(camera.width / 2 + camera.focal_px * ray[0] / ray[2])
        v = int(camera.height / 2 + camera.focal_px * ray[1] / ray[2])
        window = depth[max(v - 45, 0) : v + 45, max(u - 45, 0) : u + 45]
        if window.size and window.min() > ray[2] + 0.35 and -2.6 < at[1] < -0.45:
            return rigid(turn(yaw=rng.uniform(-np.pi, np.pi)), at)
    raise RuntimeError(f"room {shot.seed} has no place for another thing")
