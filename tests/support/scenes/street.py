"""A street with houses, trees and parked cars under a plain sky, and ways along and above it.

Unlike in a room, much of the picture is distant and hardly moves, while what is near passes within
a second. The street begins at the origin along z; y = 0 is the ground.
"""

from collections.abc import Iterator
from functools import lru_cache

import numpy as np

from tests.support.scenes import materials
from tests.support.scenes.atlas import pack
from tests.support.scenes.furniture import TONES
from tests.support.scenes.geometry import BOX, ROOM, SPHERE, Solids, rigid, turn
from tests.support.scenes.misleading import Scene
from tests.support.scenes.noise import AXES_UV
from tests.support.scenes.paths import TREMOR_M, TREMOR_RAD, Path, tremor
from tests.support.scenes.staged import Staged

LENGTH_M, LOT_M = 280.0, 14.0
"""Length of the street, and of the lot of each house."""
BEND_M, BEND_RAD = (60.0, 90.0), 0.6
"""Where the street bends, and by how much."""
FOV_RAD = 1.35
TEXEL_M, ENLARGED = 0.04, 4
"""Side of a texel, and how much larger the patterns are than in a room."""
SKY = (170, 200, 235)
GENTLE_TURNS = ("bend", "curve", "flyby", "orbit")
GENTLE_S = 5.0

Thing = tuple[int, str, tuple[float, float, float], np.ndarray]
"""Kind, material, half extents in meters, and pose."""


def drive(
    seed: int,
    *,
    seconds: float = 10.0,
    speed_m_s: float = 12.0,
    height_m: float = 1.5,
    fps: int = 30,
    width: int = 640,
) -> Staged:
    """Return the film of a camera that looks ahead, on a vehicle in the street of a seed."""
    t = np.arange(round(seconds * fps)) / fps
    wobble = tremor(len(t), fps, 6, (0.3, 1.6), seed)
    poses = [
        _along(speed_m_s * at_s, 0.0, height_m)
        @ rigid(turn(*TREMOR_RAD * one[:3]), TREMOR_M * one[3:])
        for at_s, one in zip(t, wobble, strict=True)
    ]
    path = Path(
        pts_ns=np.round(t * 1e9).astype(np.int64),
        T_world_camera=np.stack(poses),
        focal_px=np.full(len(t), 0.5 * width / np.tan(0.5 * FOV_RAD)),
        labels=(),
    )
    return Staged(path=path, scene=_street(seed), width=width, height=width * 9 // 16)


def gentle_turn(kind: str, seed: int, *, fps: int = 10, width: int = 640) -> Staged:
    """Return the film of a camera on a gimbal that turns steadily by 1 to 6 degrees a second.

    In a "bend", it drives along the street. Otherwise it looks down from a drone, which flies ahead
    in a "curve", sideways in a "flyby", and around what it sees in an "orbit". The seed chooses the
    street, the way, and a field of view of 50, 65 or 80 degrees.
    """
    rng = np.random.default_rng([seed, GENTLE_TURNS.index(kind)])
    t = np.arange(round(GENTLE_S * fps)) / fps
    height_m, pitch = (1.5, 0.0) if kind == "bend" else rng.uniform((14, -0.7), (25, -0.35))
    yaw = rng.choice((-1, 1)) * rng.uniform(0.02, 0.1) * (t - t.mean())
    level = np.stack([turn(one) for one in yaw])
    if kind == "bend":
        centers = np.cumsum(level[:, :, 2], axis=0) * 7 / fps + (0, -height_m, 8)
    else:
        behind = np.array([0, height_m, height_m / np.tan(-pitch)])
        step_m = 0.09 * np.linalg.norm(behind) / fps
        centers = (0, 0, 45) - {
            "curve": behind - step_m * np.cumsum(level[:, :, 2], axis=0),
            "flyby": behind - step_m * fps * np.outer(t - t.mean(), (1, 0, 0)),
            "orbit": level @ behind,
        }[kind]
    path = Path(
        pts_ns=np.round(t * 1e9).astype(np.int64),
        T_world_camera=np.stack([*map(rigid, level @ turn(pitch=pitch), centers)]),
        focal_px=np.full(len(t), 0.5 * width / np.tan(np.radians(25 + 7.5 * (seed % 3)))),
        labels=(),
    )
    return Staged(path=path, scene=_street(seed), width=width, height=width * 9 // 16)


@lru_cache(maxsize=1)
def _street(seed: int) -> Scene:
    rng = np.random.default_rng([seed, 16])
    things = [one for way_m in np.arange(0, LENGTH_M, LOT_M) for one in _lot(rng, way_m)]
    kinds, _, halves, poses = zip((ROOM, "", (1e3,) * 3, np.eye(4)), *things, strict=True)
    solids = Solids(kind=np.array(kinds), half_m=np.array(halves), T_world_solid=np.stack(poses))
    faces = [np.full((4, 4, 3), SKY, np.uint8)] * 6
    for _, material, half_m, _ in things:
        tone = np.float32(rng.choice(list(TONES.values())))
        for axes in AXES_UV:
            columns, rows = (max(round(2 * half_m[axis] / TEXEL_M), 8) for axis in axes)
            colors = getattr(materials, material)(rng, (rows, columns), TEXEL_M / ENLARGED, tone)
            # Opposite faces are not seen together.
            faces += [np.uint8(255 * np.clip(colors * rng.uniform(0.6, 1.1), 0, 1))] * 2
    return Scene(solids=solids, atlas=pack(faces, solids))


def _lot(rng: np.random.Generator, way_m: float) -> Iterator[Thing]:
    """Yield the ground, and what stands on both sides of it."""
    yield BOX, "plaster", (18.0, 0.1, 0.7 * LOT_M), _along(way_m, 0.0, -0.1 - 1e-5 * way_m)
    for side in (-1, 1):
        half_m = tuple(rng.uniform((3, 2.5, 3.5), (5, 6, 6)))
        if rng.random() < 0.75:
            pose = _along(way_m, side * rng.uniform(13, 18), half_m[1])
            yield BOX, str(rng.choice(["stones", "leaves", "planks"])), half_m, pose
        at_m, aside_m, radius_m = way_m + rng.uniform(-6, 6), side * rng.uniform(5.5, 8), 1.3
        yield BOX, "planks", (0.15, 1.5, 0.15), _along(at_m, aside_m, 1.5)
        yield SPHERE, "leaves", (radius_m,) * 3, _along(at_m, aside_m, 2.8 + radius_m)
        if rng.random() < 0.3:
            yield BOX, "painting", (0.9, 0.7, 2.1), _along(way_m, side * 3.8, 0.7)


def _along(way_m: float, right_m: float, up_m: float) -> np.ndarray:
    """Return a pose beside the middle of the street, with z along it."""
    start_m, end_m = BEND_M
    yaw, radius_m = np.interp(way_m, BEND_M, (0, BEND_RAD)), (end_m - start_m) / BEND_RAD
    center = np.array([radius_m, 0.0, min(way_m, start_m)])
    beside = np.array([right_m - radius_m, -up_m, max(way_m - end_m, 0.0)])
    return rigid(turn(yaw=yaw), center + turn(yaw=yaw) @ beside)
