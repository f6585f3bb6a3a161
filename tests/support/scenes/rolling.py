"""Films through a rolling shutter and a stabilizer, resampled from plain ones with their depth."""

from collections.abc import Callable
from dataclasses import replace

import cv2
import numpy as np
from scipy.ndimage import gaussian_filter1d
from scipy.spatial.transform import Rotation

from pipeline.contract import ADJACENT_WIDTH_PX
from stages.keyframe._velocity import image_velocity
from tests.support.scenes.paths import TREMOR_RAD, tremor
from tests.support.scenes.staged import Staged

READOUT_S = 0.025
"""Time from the first to the last line, as of a webcam."""
COLUMNS = 160
"""Width at which the motion of the pixels is computed."""
SMOOTHED, REMOVED, RANGE = 12, 0.9, 0.02
"""Of a stabilizer: standard deviation in frames of the mean that it follows, the share of the other
motion that it removes, and its largest shift as a share of the width."""
Coded = Callable[[np.ndarray], np.ndarray]


def stabilizer_offsets(film: Staged) -> np.ndarray:
    """Return by how much an optical stabilizer shifts each frame, ``float64 [T, 2]`` px."""
    R, margin, most_px = film.T_world_camera[:, :3, :3], 4 * SMOOTHED, RANGE * film.width
    axes = np.pad(R[:, :, 2], ((margin, margin), (0, 0)), "reflect", reflect_type="odd")
    mean = np.einsum("tji,tj->ti", R, gaussian_filter1d(axes, SMOOTHED, axis=0)[margin:-margin])
    seen_px = film.path.focal_px[:, None] * mean[:, :2] / mean[:, 2:]
    return -REMOVED * most_px * np.tanh(seen_px / most_px)


def rolling(
    film: Staged,
    i: int,
    image: np.ndarray,
    readout_s: float = READOUT_S,
    *,
    stabilized: bool = False,
) -> np.ndarray:
    """Return the image of frame i as if its lines had been exposed one after the other.

    The camera turns, moves and zooms as between the frames before and after it.
    """
    camera, depth, T = film.camera(i, COLUMNS), film.depth(i, COLUMNS), film.T_world_camera
    a, b = max(i - 1, 0), min(i + 1, len(film) - 1)
    turn = Rotation.from_matrix(T[a, :3, :3].T @ T[b, :3, :3]).as_rotvec()
    step = T[i, :3, :3].T @ (T[b, :3, 3] - T[a, :3, 3])
    v, u = np.indices(depth.shape) + 0.5
    ray = np.stack([u, v, np.ones_like(u)], axis=-1) @ np.linalg.inv(camera.K).T
    share = (v / len(depth) - 0.5) * readout_s * 1e9 / (film.pts_ns[b] - film.pts_ns[a])
    near = np.nan_to_num(1 / depth)[..., None]
    seen = ray + share[..., None] * (np.cross(turn, ray) + near * step)
    zoom = (film.camera(b).focal_px / film.camera(a).focal_px) ** share[..., None]
    flow = (seen[..., :2] / seen[..., 2:] / zoom - ray[..., :2]) * film.camera(i).focal_px
    if stabilized:
        offsets_px = stabilizer_offsets(film)
        flow -= offsets_px[i] + share[..., None] * (offsets_px[b] - offsets_px[a])
    pixels = np.stack(np.meshgrid(np.arange(film.width), np.arange(film.height)), axis=-1)
    source = (pixels + cv2.resize(flow, (film.width, film.height))).astype(np.float32)
    return cv2.remap(image, source, None, cv2.INTER_CUBIC, borderMode=cv2.BORDER_REPLICATE)


def recorded(
    film: Staged,
    every: int,
    readout_s: float = READOUT_S,
    coded: Coded = np.asarray,
    *,
    stabilized: bool = False,
) -> tuple[np.ndarray, np.ndarray]:
    """Return `Keyframes.images` and `velocity` of every so-manieth frame, after a compression."""
    images, velocity = [], []
    for i in range(0, len(film), every):
        frames = [max(i - 1, 0), i, min(i + 1, len(film) - 1)]
        before, image, after = (
            coded(rolling(film, n, one, readout_s, stabilized=stabilized))
            for n, one in zip(frames, some_frames(film, frames).images, strict=True)
        )
        small = ADJACENT_WIDTH_PX, ADJACENT_WIDTH_PX * film.height // film.width
        gray = (cv2.cvtColor(one, cv2.COLOR_RGB2GRAY) for one in (before, after))
        adjacent = np.stack([cv2.resize(one, small, interpolation=cv2.INTER_AREA) for one in gray])
        between_s = np.ptp(film.pts_ns[frames]) / 1e9
        images.append(image)
        velocity.append(image_velocity(adjacent, between_s, (film.width, film.height)))
    return np.stack(images), np.stack(velocity)


def some_frames(film: Staged, frames: list[int] | slice) -> Staged:
    """Return the film of only some frames, in which nothing may move but the camera."""
    names = "pts_ns", "T_world_camera", "focal_px"
    some = {name: getattr(film.path, name)[frames] for name in names}
    return replace(film, path=replace(film.path, **some))


def unsteady(film: Staged, jitter: float, seed: int = 0) -> Staged:
    """Return a film of 30 fps whose camera also turns by so many times the usual tremor."""
    turns = Rotation.from_rotvec(jitter * TREMOR_RAD * tremor(len(film), 30, 3, (0.3, 1.6), seed))
    T = film.T_world_camera.copy()
    T[:, :3, :3] = T[:, :3, :3] @ turns.as_matrix()
    return replace(film, path=replace(film.path, T_world_camera=T))
