"""Wide turns on the spot are reported; curves, glances and cuts are not."""

from dataclasses import replace

import numpy as np
import pytest
from scipy.spatial.transform import Rotation

from pipeline.contract import Views
from stages.pose._mapping.turn_warning import turn_warning
from tests.support.posed import posed_views
from tests.support.scenes import alone

STEADY = [*range(0, 120, 15)]


@pytest.fixture(scope="module")
def views() -> Views:
    return replace(posed_views(alone("truck-right", seed=1), range(8)), pts_ns=np.arange(8) * 10**9)


def turned(views: Views, yaw_deg: list[int], radius_m: float) -> Views:
    poses = views.T_world_camera.copy()
    poses[:, :3, :3] = Rotation.from_rotvec(np.outer(yaw_deg, (0, 1, 0)), degrees=True).as_matrix()
    poses[:, :3, 3] = poses[0, :3, 3] + radius_m * poses[:, :3, 2]
    return replace(views, T_world_camera=poses)


@pytest.mark.parametrize("radius_m", [0, 0.2])
def test_the_time_is_when_the_first_view_is_nearly_gone(views: Views, radius_m: float) -> None:
    assert "turns on the spot at 4.0 s" in turn_warning(turned(views, STEADY, radius_m))


@pytest.mark.parametrize(
    ("yaw_deg", "radius_m"),
    [(STEADY, 1.5), ([0, 20, 40, 20] * 2, 0), ([0] * 4 + [90] * 4, 0)],
    ids=["curve", "glances", "cut"],
)
def test_other_motion_is_not_reported(views: Views, yaw_deg: list[int], radius_m: float) -> None:
    assert turn_warning(turned(views, yaw_deg, radius_m)) == ""
