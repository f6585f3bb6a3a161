"""Keyframes of a single plane: a wall filmed by hand, or level ground from the air."""

from dataclasses import dataclass

import cv2
import numpy as np

from stages._geometry.transforms import invert
from tests.support.scenes.geometry import rigid, turn
from tests.support.scenes.noise import fractal

SIZE = 640, 360
SIDE_M, TEXEL_M, DISTANCE_M = 18.0, 0.006, 3.0
NOISE = 2.0
"""Standard deviation of the gray values of the sensor."""


@dataclass(frozen=True, kw_only=True)
class Flat:
    """Views of the plane z = 0."""

    images: np.ndarray
    """uint8 [V, H, W, 3]."""
    T_world_camera: np.ndarray
    """float64 [V, 4, 4]."""
    K: np.ndarray
    """float64 [3, 3]."""


def wall(seed: int) -> Flat:
    """Film a step or two in any direction, at a slant, while the camera turns a little."""
    rng = np.random.default_rng([seed, 31])
    way = rng.normal(0, (1, 0.3, 1))
    way *= rng.uniform(0.6, 1.8) / np.linalg.norm(way)
    return _filmed(rng, int(rng.integers(8, 24)), way, rng.uniform(-1, 1, 3) * (35, 25, 3))


def flight(seed: int) -> Flat:
    """Film one to three times the height along the plane, facing it or looking somewhat ahead."""
    rng = np.random.default_rng([seed, 32])
    way = _way_of_flight(rng)
    return _filmed(rng, int(rng.integers(20, 40)), way, np.array([0, rng.uniform(-35, 35), 0]))


def nadir_flight(seed: int) -> Flat:
    """Film like `flight`, but within 3 degrees of straight down, and with a steadier camera."""
    rng = np.random.default_rng([seed, 33])
    way = _way_of_flight(rng)
    views, slant_deg = int(rng.integers(20, 40)), np.append(rng.uniform(-3, 3, 2), 0) * rng.random()
    return _filmed(rng, views, way, slant_deg, unrest=rng.uniform(0.1, 1))


def _way_of_flight(rng: np.random.Generator) -> np.ndarray:
    return DISTANCE_M * rng.uniform(1, 3) * np.array([0, 1, rng.normal(0, 0.03)])


def _filmed(
    rng: np.random.Generator, views: int, way: np.ndarray, slant_deg: np.ndarray, unrest: float = 1
) -> Flat:
    texels = round(SIDE_M / TEXEL_M)
    gray = (128 + 45 * fractal(rng, (texels, texels), 60, 5, 0.85)).clip(0, 255).astype(np.uint8)
    focal_px = rng.uniform(420, 700)
    K = np.array([[focal_px, 0, SIZE[0] / 2], [0, focal_px, SIZE[1] / 2], [0, 0, 1]])
    along = np.linspace(-0.5, 0.5, views)[:, None]
    sweep_deg = rng.uniform(-1, 1, 3) * (20, 8, 3) * rng.random()
    angles = np.radians(slant_deg + unrest * (along * sweep_deg + rng.normal(0, 0.3, (views, 3))))
    centers = -DISTANCE_M * turn(*np.radians(slant_deg))[:, 2] + rng.normal(0, 0.004, (views, 3))
    centers += along * way + along**2 * rng.normal(0, 0.4, 3) * rng.random()
    poses = np.array([rigid(turn(*a), c) for a, c in zip(angles, centers, strict=True)])
    on_plane = np.array([[TEXEL_M, 0, -SIDE_M / 2], [0, TEXEL_M, -SIDE_M / 2], [0] * 3, [0, 0, 1]])
    # Twice the size; OpenCV's pixel centers are at 0.
    larger = np.array([[2, 0, -0.5], [0, 2, -0.5], [0, 0, 1]])
    images = []
    for H in larger @ K @ invert(poses)[:, :3] @ on_plane:
        large = cv2.warpPerspective(gray, H, (2 * SIZE[0], 2 * SIZE[1]), borderValue=128)
        image = cv2.resize(large, SIZE, interpolation=cv2.INTER_AREA)[..., None]
        images.append((image + rng.normal(0, NOISE, (*image.shape[:2], 3))).clip(0, 255))
    return Flat(images=np.array(images, np.uint8), T_world_camera=poses, K=K)
