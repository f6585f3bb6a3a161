"""Films that mislead structure from motion: repeated furniture, a large thing that moves, a
rolling shutter, a mirror.

All are made of the pieces and textures of the rendered rooms (`furnish`, `paint`).
"""

import pathlib
from collections.abc import Sequence
from dataclasses import dataclass, replace

import numpy as np

from tests.support.scenes.atlas import Atlas
from tests.support.scenes.cache import cached_array
from tests.support.scenes.furniture import ROOM_M, furnish, solids_of
from tests.support.scenes.geometry import BOX, ROOM, Solids, rigid, turn
from tests.support.scenes.painted import painted
from tests.support.scenes.paths import Path
from tests.support.scenes.raycast import Camera, trace
from tests.support.scenes.shading import shade
from tests.support.scenes.truth import Truth

SOURCE = pathlib.Path(__file__).read_bytes()
WALL_FACES = (5, 1, 4, 0)
"""Face of the room that is its far, right, near and left wall."""
REACH_M = 1.1
"""Furniture whose center is this close to a wall belongs to it."""
BANDS = 4
"""Parts of a picture with a rolling shutter that are exposed one after the other."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Scene:
    """Solids and their textures."""

    solids: Solids
    atlas: Atlas

    def placed(self, T: np.ndarray) -> "Scene":
        """Return this scene moved by a rigid transform ``[4, 4]``."""
        return Scene(
            solids=replace(self.solids, T_world_solid=T @ self.solids.T_world_solid),
            atlas=self.atlas,
        )

    def with_body(self, body: "Scene", T_world_body: np.ndarray) -> "Scene":
        """Return this scene with another one in it, at a pose ``[4, 4]``."""
        mine, its = self.solids, body.solids
        solids = Solids(
            kind=np.concatenate([mine.kind, its.kind]),
            half_m=np.concatenate([mine.half_m, its.half_m]),
            T_world_solid=np.concatenate([mine.T_world_solid, T_world_body @ its.T_world_solid]),
        )
        texels, levels = self.atlas.texels, body.atlas.levels
        if texels is not body.atlas.texels:
            levels = np.add(levels, [len(texels), 0, 0])
            texels = np.concatenate([texels, body.atlas.texels])
        atlas = Atlas(
            texels=texels,
            levels=np.concatenate([self.atlas.levels, levels]),
            count=np.concatenate([self.atlas.count, body.atlas.count]),
            per_m=np.concatenate([self.atlas.per_m, body.atlas.per_m]),
        )
        return Scene(solids=solids, atlas=atlas)


def film_of(scenes: Sequence[Scene], cameras: Sequence[Camera]) -> np.ndarray:
    """Return the pictures ``uint8 [T, H, W, 3]`` of cameras, each in its own scene."""
    return rolling_film([[scene] for scene in scenes], [[camera] for camera in cameras])


def rolling_film(
    scenes: Sequence[Sequence[Scene]], cameras: Sequence[Sequence[Camera]]
) -> np.ndarray:
    """Return pictures whose bands, from the top, are seen by one camera after the other."""
    first = cameras[0][0]
    parts = [
        (s.solids.T_world_solid, s.solids.half_m, s.atlas.levels, c.T_world_camera, c.focal_px)
        for frame in zip(scenes, cameras, strict=True)
        for s, c in zip(*frame, strict=True)
    ]
    texels = scenes[0][0].atlas.texels
    key = ("misleading", texels.shape, texels[::997], *(p for part in parts for p in part))

    def rows():
        for frame in zip(scenes, cameras, strict=True):
            edges = np.linspace(0, first.height, len(frame[1]) + 1).astype(int)
            image = np.empty((first.height, first.width, 3), np.uint8)
            for k, (scene, camera) in enumerate(zip(*frame, strict=True)):
                band = slice(edges[k], edges[k + 1])
                image[band] = shade(scene.solids, scene.atlas, camera)[band]
            yield image

    return cached_array(key, (len(cameras), first.height, first.width, 3), rows)


def rolled(film: Truth, every: int, step: int = 1) -> np.ndarray:
    """Film every so-manieth frame with a rolling shutter that takes `BANDS` * ``step`` frames."""
    atlas = painted(film.seed, texel_m(film.width))
    starts = range(0, len(film) - BANDS * step, every)
    frames = [[start + step * k for k in range(BANDS)] for start in starts]
    return rolling_film(
        [[Scene(solids=film.solids(i), atlas=atlas) for i in frame] for frame in frames],
        [[film.camera(i) for i in frame] for frame in frames],
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class Mirrored:
    """A hall with a mirror on the wall at its end, the plane x = 0.

    If the mirror fills that wall, a film cannot tell it from a building that is symmetric about
    the plane, and a camera may walk on into the other half.
    """

    hall: Scene
    """Without the wall."""
    wall: Scene
    half_m: tuple[float, float]
    """Half width and height of the mirror, which hangs in the middle; infinite: all of the wall."""

    def look(self, camera: Camera) -> tuple[np.ndarray, np.ndarray]:
        """Return the picture ``uint8 [H, W, 3]`` and the z-depth ``float64 [H, W]`` of a camera."""
        flip = np.diag([-1.0, 1.0, 1.0, 1.0])
        T = camera.T_world_camera
        here = replace(camera, T_world_camera=T if T[0, 3] >= 0 else flip @ T)
        there = replace(camera, T_world_camera=flip @ here.T_world_camera)
        closed = self.hall.with_body(self.wall, np.eye(4))
        seen, depth = trace(closed.solids, here)
        v, u = np.mgrid[: camera.height, : camera.width] + 0.5
        rays = np.stack([u - camera.width / 2, v - camera.height / 2], -1) / camera.focal_px
        local = np.concatenate([rays, np.ones_like(u)[..., None]], -1) * depth[..., None]
        hit = local @ here.T_world_camera[:3, :3].T + here.T_world_camera[:3, 3]
        off = np.abs(hit[..., [2, 1]] + [0, ROOM_M[1] / 2])
        through = (seen == len(closed.solids.kind) - 1) & (off < self.half_m).all(-1)
        image = shade(closed.solids, closed.atlas, here)
        image[through] = shade(self.hall.solids, self.hall.atlas, there)[through]
        depth[through] = trace(self.hall.solids, there)[1][through]
        return image, depth


def mirrored(
    seed: int, walls: Sequence[int], width: int, half_m: tuple[float, float] = (np.inf, np.inf)
) -> Mirrored:
    """Hang a mirror at the end of a hall, and remove what stands across its plane."""
    scene = hall(seed, walls, width)
    solids = scene.solids
    reach = np.einsum("pj,pj->p", np.abs(solids.T_world_solid[:, 0, :3]), solids.half_m)
    across = solids.T_world_solid[:, 0, 3] - reach < -1e-6
    kept = np.flatnonzero(~across | (solids.kind == ROOM))
    half, T = solids.half_m[kept], solids.T_world_solid[kept]
    # The shell reaches as far beyond the mirror.
    half[0, 0], T[0, 0, 3] = half[0, 0] + T[0, 0, 3], 0.0
    wall = _panel(painted(seed, texel_m(width)), WALL_FACES[walls[0]], (0.01, *ROOM_M[1:] / 2))
    return Mirrored(
        hall=Scene(
            solids=Solids(kind=solids.kind[kept], half_m=half, T_world_solid=T),
            atlas=_picked(scene.atlas, kept.tolist()),
        ),
        wall=wall.placed(rigid(np.eye(3), np.array([-0.01, -ROOM_M[1] / 2, 0.0]))),
        half_m=half_m,
    )


def mirrored_film(place: Mirrored, cameras: Sequence[Camera]) -> np.ndarray:
    """Return the pictures ``uint8 [T, H, W, 3]`` of cameras in a hall with a mirror."""
    first, scene = cameras[0], place.hall
    key = ("mirrored", place.half_m, scene.solids.T_world_solid, scene.solids.half_m)
    key += (scene.atlas.texels[::997], scene.atlas.levels, first.focal_px)
    key += tuple(camera.T_world_camera for camera in cameras)
    shape = (len(cameras), first.height, first.width, 3)
    return cached_array(key, shape, lambda: (place.look(camera)[0] for camera in cameras))


def texel_m(width: int) -> float:
    """Return the size of the texels that suit pictures of a width."""
    return round(0.004 * max(640 / width, 1.0), 4)


def cameras_of(path: Path, width: int, height: int) -> list[Camera]:
    """Return the cameras of a path."""
    return [
        Camera(T_world_camera=T, focal_px=float(f), width=width, height=height)
        for T, f in zip(path.T_world_camera, path.focal_px, strict=True)
    ]


def furniture(seed: int, wall: int, width: int) -> Scene:
    """Return what stands against a wall (0 to 3) of a room, its back in the plane z = 0."""
    pieces = furnish(seed)
    turned = rigid(turn(yaw=np.radians(-90.0 * wall)), np.zeros(3))
    distance = ROOM_M[2 if wall % 2 == 0 else 0] / 2
    turned[2, 3] = -distance
    local = [turned @ piece.T_world_solid for piece in pieces]
    taken = [
        i
        for i, T in enumerate(local)
        if 0 < i < len(pieces) - 1 and T[2, 3] > -REACH_M and abs(T[0, 3]) < 2.2 and T[1, 3] > -2.5
    ]
    solids = solids_of([pieces[i] for i in taken])
    return Scene(
        solids=Solids(
            kind=solids.kind,
            half_m=solids.half_m,
            T_world_solid=np.stack([local[i] for i in taken]),
        ),
        atlas=_picked(painted(seed, texel_m(width)), taken),
    )


def hall(seed: int, walls: Sequence[int], width: int, *, period_m: float = 3.8) -> Scene:
    """Return a long hall, its sides furnished like these walls of a room, one after the other.

    Equal numbers make places that no picture can tell apart. The hall runs along x, begins at
    x = 0 and is as wide as the room; y = 0 is the floor.
    """
    atlas = painted(seed, texel_m(width))
    length = period_m * len(walls)
    # Its floor and ceiling lie behind the panels.
    outside = np.array([length, ROOM_M[1] / 2 + 0.05, ROOM_M[2]])
    shell = Solids(
        kind=np.array([ROOM]),
        half_m=outside[None],
        T_world_solid=rigid(np.eye(3), np.array([length / 2, -ROOM_M[1] / 2, 0.0]))[None],
    )
    scene = Scene(solids=shell, atlas=_picked(atlas, [0]))
    for n, wall in enumerate(walls):
        middle = (n + 0.5) * period_m
        for yaw in (0.0, np.pi):
            away = turn(yaw=yaw) @ np.array([0.0, 0.0, ROOM_M[2] / 2])
            place = rigid(turn(yaw=yaw), np.array([middle, 0.0, 0.0]) + away)
            scene = scene.with_body(furniture(seed, wall, width), place)
            panel = _panel(atlas, WALL_FACES[wall], (period_m / 2, ROOM_M[1] / 2, 0.01))
            scene = scene.with_body(panel, place @ rigid(np.eye(3), np.array([0, -1.5, 0.0])))
        floor = _panel(atlas, 3, (period_m / 2, 0.01, ROOM_M[2] / 2))
        scene = scene.with_body(floor, rigid(np.eye(3), np.array([middle, 0.01, 0.0])))
    return scene


def hall_film(seed: int, walls: Sequence[int], path: Path, width: int, height: int) -> np.ndarray:
    """Return the pictures of a path through a hall; it is painted only if they are not cached."""
    cameras = cameras_of(path, width, height)
    key = ("hall", seed, *walls, path.T_world_camera, path.focal_px, SOURCE)
    return cached_array(
        key,
        (len(cameras), height, width, 3),
        lambda: film_of([hall(seed, walls, width)] * len(cameras), cameras),
    )


def _picked(atlas: Atlas, solids: Sequence[int]) -> Atlas:
    """Return the textures of some solids, in this order."""
    rows = (6 * np.asarray(solids)[:, None] + np.arange(6)).ravel()
    return Atlas(
        texels=atlas.texels,
        levels=atlas.levels[rows],
        count=atlas.count[rows],
        per_m=atlas.per_m[rows],
    )


def _panel(atlas: Atlas, face: int, half_m: tuple[float, float, float]) -> Scene:
    """Return a box whose sides all show one face of the room."""
    rows = np.full(6, face)
    return Scene(
        solids=Solids(
            kind=np.array([BOX]), half_m=np.array([half_m]), T_world_solid=np.eye(4)[None]
        ),
        atlas=Atlas(
            texels=atlas.texels,
            levels=atlas.levels[rows],
            count=atlas.count[rows],
            per_m=atlas.per_m[rows],
        ),
    )
