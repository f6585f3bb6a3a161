"""Loops of a long way must agree with each other."""

from types import SimpleNamespace
from typing import Any

import numpy as np

from stages.pose._places.revisits import Revisit, _consistent
from tests.support.scenes.geometry import rigid


def test_the_twin_of_a_room_is_no_loop_beside_the_room_itself() -> None:
    """The camera is back after 100 m, 1 m off; the next room looks the same, and is 5 m away."""
    x_m, way_m = [0.0, 5.0, 1.0, 2.0], np.array([0.0, 5.0, 100.0, 101.0])
    views: Any = {
        n: SimpleNamespace(T_world_camera=rigid(np.eye(3), np.array([x, 0, 0])), depth=3.0)
        for n, x in enumerate(x_m)
    }

    def loop(early: int, late: int) -> Revisit:
        beside_m = late - 2.0
        return Revisit(
            early=early,
            late=late,
            T_early_late=rigid(np.eye(3), np.array([beside_m, 0, 0])),
            scale=1.0,
            points=100,
            drift=abs(x_m[early] + beside_m - x_m[late]) / 100,
            fitted_before=False,
        )

    twins, true = [loop(1, 2), loop(1, 3)], [loop(0, 2), loop(0, 3)]
    assert _consistent(twins, views, way_m) == twins, "drift alone would explain them"
    assert _consistent(twins + true, views, way_m) == true
