"""What rests looks the same at one depth or another; what moves by itself does at none."""

from __future__ import annotations

import cv2
import numpy as np
import pytest

from stages.segment._change import Change, ComparedImage, PlaneParallax, change, swept_change

WIDTH, HEIGHT = 160, 90
NEAR = (slice(30, 60), slice(50, 110))


def texture(seed: int) -> np.ndarray:
    rng = np.random.default_rng(seed)
    coarse = rng.integers(0, 256, (HEIGHT // 3 + 8, WIDTH // 3 + 8, 3), np.uint8)
    return cv2.resize(coarse, (WIDTH + 24, HEIGHT + 24), interpolation=cv2.INTER_CUBIC)


def picture(background_px: int, near_px: tuple[int, int], gain: float = 1.0) -> ComparedImage:
    """A wall, and a board before it; both have slid so far, (right, down)."""
    wall, board = texture(0), texture(1)
    image = wall[12 : 12 + HEIGHT, 12 - background_px : 12 - background_px + WIDTH].copy()
    right, down = near_px
    rows, columns = NEAR
    image[rows.start + down : rows.stop + down, columns.start + right : columns.stop + right] = (
        board[NEAR]
    )
    return ComparedImage.of(cv2.cvtColor((gain * image).astype(np.uint8), cv2.COLOR_RGB2GRAY))


SLID = np.array([[1.0, 0, 2], [0, 1, 0], [0, 0, 1]])
"""The wall goes 2 px to the right."""
TRUCK = PlaneParallax(SLID, np.array([1.0, 0, 0]), (-1.0, 8.0))


def inside(found: Change) -> float:
    """Share of the middle of the board that changes."""
    return float((found.beyond(found.noise)[35:55, 58:100] > 1).mean())


@pytest.mark.parametrize("gain", [1.0, 0.8])
def test_parallax_is_no_change_and_motion_across_it_is(gain: float) -> None:
    first = picture(0, (0, 0))
    nearer, moved = picture(2, (7, 0), gain), picture(2, (7, 5), gain)
    assert inside(change(first, nearer, PlaneParallax(SLID))) > 0.5
    assert inside(change(first, nearer, TRUCK)) < 0.02
    assert inside(change(first, moved, TRUCK)) > 0.5


def test_a_sweep_at_half_the_size_tells_parallax_from_motion_as_well() -> None:
    where = np.ones((HEIGHT, WIDTH), bool)
    first, nearer, moved = picture(0, (0, 0)), picture(2, (7, 0)), picture(2, (7, 5))
    assert inside(swept_change(first, nearer, TRUCK, where, 1.0)) < 0.02
    assert inside(swept_change(first, moved, TRUCK, where, 1.0)) > 0.5


def test_looking_back_is_the_same_motion_undone() -> None:
    first, nearer, moved = picture(0, (0, 0)), picture(2, (7, 0)), picture(2, (7, 5))
    assert inside(change(nearer, first, TRUCK.reversed())) < 0.02
    assert inside(change(moved, first, TRUCK.reversed())) > 0.5
    again = TRUCK.reversed().reversed()
    assert again.H is not None
    assert again.epipole is not None
    np.testing.assert_allclose(again.H, SLID, atol=1e-12)
    np.testing.assert_allclose(again.epipole, [1, 0, 0], atol=1e-12)


def test_a_part_changes_as_the_whole_does() -> None:
    first, moved = picture(0, (0, 0)), picture(2, (7, 5))
    where = np.zeros((HEIGHT, WIDTH), bool)
    where[NEAR] = True
    whole, part = change(first, moved, TRUCK), change(first, moved, TRUCK, where=where)
    np.testing.assert_allclose(part.difference[NEAR], whole.difference[NEAR], atol=1e-3)
    assert not part.difference[:20].any()


def test_the_flow_explains_what_is_nearer_than_the_depths_that_are_tried() -> None:
    first, nearer = picture(0, (0, 0)), picture(2, (11, 0))
    close = PlaneParallax(SLID, np.array([1.0, 0, 0]), (-1.0, 3.0))
    flow = np.full((HEIGHT, WIDTH, 2), np.nan, np.float32)
    assert inside(change(first, nearer, close, flow)) > 0.5
    flow[NEAR] = (11, 0)
    assert inside(change(first, nearer, close, flow)) < 0.02
