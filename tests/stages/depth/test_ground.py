"""The sweep of the ground, on a plane whose images are exact."""

import cv2
import numpy as np
import pytest

from stages._geometry.transforms import invert
from stages.depth._matching.ground import ground
from stages.depth._matching.rig import Rig

K = np.array([[200.0, 0, 160], [0, 200, 90], [0, 0, 1]])
HEIGHT_M, STEP_M, TEXEL_M = 1.5, 3.0, 0.05
V, U = np.mgrid[:180, :320] + 0.5
NEAR = np.maximum((V - 90) / 200 / HEIGHT_M, 1e-3)
ROAD = np.s_[125:]


def asphalt(seed: int = 0) -> np.ndarray:
    noise = np.random.default_rng(seed).normal(128, 100, (600, 600)).astype(np.float32)
    return cv2.GaussianBlur(noise, (0, 0), 2)


def found(
    behind: np.ndarray,
    here: np.ndarray,
    step_m: tuple[float, float, float] = (0, 0, STEP_M),
    *,
    known: float = 0,
    backwards: bool = False,
) -> np.ndarray:
    """Return the ground of a view, given the texture that it sees, and that the one behind does."""
    T = np.tile(np.eye(4), (2, 1, 1))
    T[1, :3, 3] = step_m
    gray = []
    for texture, (x, _, z) in zip((behind, here), T[:, :3, 3], strict=True):
        at = np.dstack([x + (U - 160) / 200 / NEAR, z + 1 / NEAR]).astype(np.float32) / TEXEL_M
        gray.append(cv2.remap(texture, at, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_WRAP))
    if backwards:
        T, gray = T[::-1], gray[::-1]
    rig = Rig(np.stack([K, K]), np.linalg.inv([K, K]), T, invert(T), (), np.zeros((0, 3)))
    return ground(rig, int(not backwards), np.full_like(gray[0], known), gray, 1.0)


@pytest.mark.parametrize("backwards", [False, True])
@pytest.mark.parametrize("step_m", [0.8, STEP_M, 4.0])
def test_the_road_gets_its_depth(step_m: float, backwards: bool) -> None:
    near = found(asphalt(), 0.8 * asphalt(), (0, 0, step_m), backwards=backwards)
    assert np.mean(near[ROAD] > 0) > 0.7
    off = np.abs(near / NEAR - 1)[near > 0]
    assert np.median(off) < 0.007
    assert off.max() < 0.1


def test_nothing_is_made_up_where_the_images_do_not_tell() -> None:
    assert not found(asphalt(1), asphalt(2)).any()
    plain, lanes = np.full_like(asphalt(), 128), np.repeat(asphalt()[:1], 600, axis=0)
    assert not found(plain, plain).any()
    assert not found(lanes, lanes)[ROAD].any()


def test_a_pattern_that_matches_at_many_heights_gives_no_wrong_depth() -> None:
    streaks = cv2.GaussianBlur(asphalt(), (0, 0), 2, sigmaY=40)
    near = found(8 * streaks + 0.1 * asphalt(1), 8 * streaks + 0.1 * asphalt(2), (0, 0, 0.8))
    assert np.mean((near > 0) & (np.abs(near / NEAR - 1) > 0.05)) < 0.001


def test_it_is_only_looked_for_where_a_camera_that_moves_ahead_lacks_it() -> None:
    assert not found(asphalt(), asphalt(), known=0.1).any()
    assert not found(asphalt(), asphalt(), (1, 0, 1)).any()
    assert not found(asphalt(), asphalt(), (0, 0, 0)).any()
