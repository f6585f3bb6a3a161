"""Shots that only a small, flat and distant surface holds together are reported."""

from dataclasses import replace

import numpy as np
import pytest

from stages.pose._places.weak_joins import weak_join_warning
from tests.stages.pose.test_places import keyframes, views

Surface = tuple[tuple[int, int], tuple[float, float, float], float]
"""The two shots that observe it, its size, and the x of its center, which is 10 m ahead."""
WALL = (2.5, 2.0, 0.0)


def warning(*surfaces: Surface, counts: tuple[int, ...] = (5, 5)) -> str:
    """Return the warning about shots of so many views, a second apart and all at the origin."""
    shown = keyframes(np.repeat(np.arange(len(counts)), counts).tolist())
    unit = np.random.default_rng(0).uniform(-0.5, 0.5, (40, 3))
    points = np.concatenate([unit * size + (x, 0, 10) for _, size, x in surfaces])
    # A wrong match.
    points[0] = 3, 3, 3
    seen = np.repeat([np.isin(shown.shot, shots) for shots, _, _ in surfaces], len(unit), axis=0)
    point, view = np.argwhere(seen).astype(np.int32).T
    place = replace(
        views(shown, shown.shot >= 0),
        points=points.astype(np.float32),
        points_rgb=np.zeros(points.shape, np.uint8),
        points_error_px=np.zeros(len(points), np.float32),
        observed_point=point,
        observed_view=view,
        observed_xy=np.zeros((len(point), 2), np.float32),
    )
    return weak_join_warning(place, shown)


def test_a_distant_wall_is_a_weak_join() -> None:
    assert warning(((0, 1), WALL, 0)).startswith("the shots from 0.0 and 5.0 s share only a small")


@pytest.mark.parametrize("size", [(8, 2, 0), (2.5, 2, 2)], ids=["wide", "deep"])
def test_other_surfaces_are_not_reported(size: tuple[float, float, float]) -> None:
    assert warning(((0, 1), size, 0)) == ""


def test_a_few_views_are_not_reported() -> None:
    assert warning(((0, 1), WALL, 0), counts=(5, 4)) == ""


def test_a_few_views_in_between_do_not_hide_a_weak_join() -> None:
    assert "from 5.0 and 7.0 s" in warning(((0, 1), WALL, 0), ((1, 2), WALL, 0), counts=(5, 2, 5))


def test_each_weak_join_is_named() -> None:
    text = warning(((0, 1), WALL, 0), ((1, 2), WALL, 6), counts=(5, 5, 5))
    assert "from 0.0 and 5.0 s, and those from 5.0 and 10.0 s share" in text


def test_two_weak_joins_apart_hold_a_shot() -> None:
    """The first two shots only become one group after both walls were examined alone."""
    walls: list[Surface] = [((0, 2), WALL, 0), ((1, 2), WALL, 6)] * 2
    assert warning(*walls, ((0, 1), (8, 2, 2), 0), counts=(5, 5, 5)) == ""
