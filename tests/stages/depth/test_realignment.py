"""Depth maps follow corrected cameras without being estimated again."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from pipeline.contract import Context
from stages.depth import multiview
from stages.depth._alignment.align import Anchors
from stages.depth._growing import growing_depth
from stages.depth._growing.realignment import realigned
from tests.stages.depth.test_depth import compared
from tests.support.posed import posed_views
from tests.support.scenes import alone

Y, X = np.mgrid[-1:1:90j, -1:1:160j].astype(np.float32)
TRUE = (3 + X + np.sign(np.sin(9 * X) * np.sin(7 * Y)) / 2).astype(np.float32)
BENT = 1 / (1.1 / TRUE + 0.01 + 0.01 * X * X - 0.005 * X * Y + 0.004 * Y)


def anchors(count: int = 400, size: tuple[int, int] = (160, 90), noise: float = 0.002) -> Anchors:
    """Return points of the true depth in a corner of some size; a fifth of them are wrong."""
    rng = np.random.default_rng(0)
    xy = rng.uniform(0, size, (count, 2))
    z = TRUE[*xy.astype(int).T[::-1]] * rng.normal(1, noise, count)
    z[::5] *= 1.4
    return Anchors(xy, z)


@pytest.mark.parametrize("unit", [1e-3, 1, 1e3])
def test_a_bent_map_is_corrected_and_its_holes_stay(unit: float) -> None:
    depth, points = BENT * np.float32(unit), anchors()
    depth[:20] = np.nan
    found = realigned(depth, Anchors(points.xy, unit * points.z))
    assert found.dtype == np.float32
    assert np.isnan(found[:20]).all()
    np.testing.assert_allclose(found[20:], unit * TRUE[20:], rtol=0.003)


def test_a_map_that_fits_or_has_few_points_is_not_copied() -> None:
    assert realigned(TRUE, anchors()) is TRUE
    assert realigned(BENT, anchors(10)) is BENT


@pytest.mark.parametrize("unit", [0.2, 5])
def test_few_points_correct_the_unit_of_a_map(unit: float) -> None:
    np.testing.assert_allclose(realigned(unit * TRUE, anchors(10)), TRUE, rtol=0.01)


def test_noisy_points_in_one_corner_do_not_bend_the_others() -> None:
    found = realigned(2 * TRUE, anchors(40, (30, 20), noise=0.01))
    np.testing.assert_allclose(found, TRUE, rtol=0.02)


def test_nothing_is_moved_beyond_infinity() -> None:
    depth = BENT.copy()
    depth[0] = 1000
    assert np.isnan(realigned(depth, anchors())[0]).all()


def test_a_late_place_corrects_the_maps_of_its_first_cameras(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    truth = alone("truck-right", seed=1)
    views = replace(posed_views(truth, range(0, 36, 6)), growing=True, incremental=True)
    poses = views.T_world_camera.copy()
    # A turn that was taken for a part of the sideways motion.
    way = np.linalg.norm(poses[:, :3, 3] - poses[0, :3, 3], axis=1)
    turns = Rotation.from_rotvec(np.outer(way / way[-1], (0, 0.02, 0))).as_matrix()
    poses[:, :3, :3] = poses[:, :3, :3] @ turns

    def error(T_world_camera: np.ndarray) -> float:
        model = multiview.Model(multiview.Config())
        model.open(Context(delay_s=lambda: 10.0))
        # The points are the true ones, which would correct the maps at once.
        with monkeypatch.context() as patch:
            patch.setattr(growing_depth, "realigned", lambda depth, _: depth)
            model.process(replace(views, T_world_camera=T_world_camera))
        return compared(model.process(views).depth, views, truth).abs_rel

    # Measured: .0081 and .0066; without the correction .15.
    assert error(poses) < 1.3 * error(views.T_world_camera)
