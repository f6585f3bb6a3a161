"""The epipolar geometry of a scene that is mostly one plane, with something that moves in it."""

import numpy as np
import pytest

from stages._geometry.plane_and_parallax import fundamental_matrix, sampson_distance
from tests.support.scenes.geometry import turn

K = np.array([[260.0, 0, 160], [0, 260, 90], [0, 0, 1]])


@pytest.mark.parametrize("t", [(0.1, 0, 0), (0.02, 0.03, 0.1)], ids=["to the side", "forward"])
def test_points_beside_the_plane_determine_it(t: tuple[float, float, float]) -> None:
    rng = np.random.default_rng(3)
    R, count = turn(yaw=1.0), 600
    rays = np.column_stack([rng.uniform(0, (320, 180), (count, 2)), np.ones(count)])
    rays = rays @ np.linalg.inv(K).T
    # A wall 4 m away, a fifth of the points nearer, and a tenth on an object that moves.
    z = np.where(np.arange(count) % 5 == 0, rng.uniform(1.5, 3, count), 4.0)
    moves = np.arange(count) % 10 == 1
    xyz = rays * z[:, None]
    there = (xyz + moves[:, None] * (0.05, 0.3, 0)) @ R.T + t
    here, there = xyz @ K.T, there @ K.T
    here, there = here[:, :2] / here[:, 2:], there[:, :2] / there[:, 2:]
    there = there + rng.normal(0, 0.1, there.shape)
    H = K @ (R + np.outer(t, (0, 0, 1)) / 4) @ np.linalg.inv(K)
    F = fundamental_matrix(H, here, there, 1.0)
    assert F is not None
    away = sampson_distance(F, *here.T, *there.T)
    assert np.quantile(away[~moves], 0.95) < 0.5
    assert np.median(away[moves]) > 3


def test_too_few_points_determine_nothing() -> None:
    points = np.random.default_rng(0).uniform(0, 100, (20, 2))
    assert fundamental_matrix(np.eye(3), points, points, 1.0) is None
