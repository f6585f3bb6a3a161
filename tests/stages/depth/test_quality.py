"""What the depth of a grown place, and of a file in high quality, has beyond the standard."""

from dataclasses import replace
from typing import Any

import cv2
import numpy as np
import pytest
from scipy.ndimage import binary_erosion

from pipeline.contract import Array, Context, Views
from pipeline.contract.stage import find, options_of
from stages._geometry.transforms import invert
from stages.depth._matching import sweep
from stages.depth._matching.rig import Rig
from tests.support.posed import posed_views
from tests.support.scenes import Truth, alone

FRAMES = range(0, 36, 6)


def depth_of(views: Views, model: str = "multiview", grows: bool = False, **options: str) -> Array:
    stage = find("depth", model)(options_of("depth", model)(**options))
    stage.open(Context(threads=1, grows=grows))
    return stage.process(views=views).depth


@pytest.fixture(scope="module")
def truck() -> Truth:
    return alone("truck-right", seed=1)


@pytest.fixture(scope="module")
def views(truck: Truth) -> Views:
    return posed_views(truck, FRAMES)


@pytest.fixture(scope="module")
def true(truck: Truth) -> Array:
    return np.stack([np.where(truck.ball(i), np.nan, truck.depth(i)) for i in FRAMES])


def with_board(views: Views, distance_m: float) -> tuple[Views, Array]:
    """Return the views with a faint board without sparse points, and its depth; NaN beside it."""
    texture = cv2.resize(np.random.default_rng(0).normal(130, 12, (24, 24)), (96, 96))
    texel_m = 0.25 * distance_m / len(texture)
    to_middle = [[texel_m, 0, -48 * texel_m], [0, texel_m, -48 * texel_m], [0, 0, distance_m]]
    to_world = views.T_world_camera[len(views.images) // 2] @ np.vstack([to_middle, (0, 0, 1)])
    images, depth = views.images.copy(), np.full(views.images.shape[:3], np.nan)
    row, column = np.indices(depth.shape[1:]) + 0.5
    for image, z, K, T in zip(images, depth, views.intrinsics, views.T_world_camera, strict=True):
        to_texture = np.linalg.inv(K @ invert(T)[:3] @ to_world)
        x, y, near = np.tensordot(to_texture, [column, row, np.ones_like(row)], 1)
        x, y = np.float32([x / near, y / near])
        on = (np.minimum(x, y) >= 0) & (np.maximum(x, y) <= len(texture) - 1)
        image[on], z[on] = cv2.remap(texture, x, y, cv2.INTER_LINEAR)[on, None], 1 / near[on]
    return replace(views, images=images), depth


@pytest.mark.parametrize(
    ("model", "grows", "incremental", "options"),
    [
        ("multiview", True, True, {}),
        ("multiview", True, False, {}),
        ("multiview", False, False, {"quality": "high"}),
        ("plane_sweep", True, True, {}),
        ("plane_sweep", False, False, {}),
    ],
)
def test_what_is_nearer_than_all_sparse_points_has_depth(
    views: Views, model: str, grows: bool, incremental: bool, options: dict[str, str]
) -> None:
    rig = Rig.of(views)
    nearest_m = 1 / max(rig.inverse_depth_range(i)[1] for i in range(len(FRAMES)))
    shown, board = with_board(replace(views, incremental=incremental), 0.6 * nearest_m)
    error = np.abs(depth_of(shown, model, grows, **options) / board - 1)[np.isfinite(board)]
    assert np.mean(error < 0.03) > 0.6


@pytest.mark.parametrize("model", ["multiview", "plane_sweep"])
@pytest.mark.parametrize(("factor", "right"), [(2, 0.5), (100, 0)])
def test_what_is_beyond_all_sparse_points_is_right_or_unknown(
    views: Views, model: str, factor: float, right: float
) -> None:
    """As through a window. What remains wrong is its rim."""
    shown, board = with_board(views, factor / Rig.of(views).inverse_depth_range(3)[0])
    error = np.abs(depth_of(shown, model, grows=True) / board - 1)[np.isfinite(board)]
    assert np.mean(error < 0.05) >= right
    assert np.mean(error > 0.1) < 0.1


@pytest.mark.parametrize("model", ["multiview", "plane_sweep"])
@pytest.mark.parametrize("factor", [1.2, 2])
def test_a_file_has_no_false_surface_at_the_end_of_the_range(
    views: Views, model: str, factor: float
) -> None:
    shown, board = with_board(views, factor / Rig.of(views).inverse_depth_range(3)[0])
    inner = binary_erosion(np.isfinite(board), np.ones((1, 13, 13)))
    assert np.mean(np.abs(depth_of(shown, model) / board - 1)[inner] > 0.1) < 0.01


def test_the_range_stays_where_only_a_moving_thing_is_outside_it(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    kept, search = list[bool](), sweep._range_of_surfaces

    def noted(*arguments: Any) -> tuple[float, float]:
        found = search(*arguments)
        kept.append(found == arguments[4:6])
        return found

    monkeypatch.setattr(sweep, "_range_of_surfaces", noted)
    shown, board = with_board(views, 0.6 / Rig.of(views).inverse_depth_range(3)[1])
    depth_of(replace(shown, incremental=True, masks=np.isfinite(board)), grows=True)
    assert kept == [True] * len(FRAMES)


def test_high_quality_has_fewer_wrong_pixels_and_files_ask_for_it(
    views: Views, true: Array
) -> None:
    standard, grown = depth_of(views), depth_of(views, grows=True)
    assert np.array_equal(standard, depth_of(views, grows=True, quality="standard"), equal_nan=True)
    assert np.array_equal(grown, depth_of(views, quality="high"), equal_nan=True)
    before, after = (np.abs(depth / true - 1) for depth in (standard, grown))
    assert np.mean(after > 0.03) < 0.85 * np.mean(before > 0.03)
    assert np.mean(after < 0.03) > np.mean(before < 0.03)
