"""The kernels of depth against plain numpy, exact geometry and OpenCV."""

import itertools

import cv2
import numpy as np
import pytest

from stages.depth._matching.consensus import consensus
from stages.depth._matching.consistency import count_agreement, drop_speckles
from stages.depth._matching.contrast import gray_with_contrast
from stages.depth._matching.edges import follow_colors, near_rims
from stages.depth._matching.planar import smooth_planes
from stages.depth._matching.refine import SUPPORT, expected_error, refine
from stages.depth._matching.rig import Rig, choose_neighbors
from stages.depth._matching.scene_planes import continued, find_planes
from stages.depth._matching.selection import best_matching, sides_of_edges
from stages.depth._matching.sweep import JUMP_COST, STEP_COST, WORST, _aggregate, _costs, enlarge
from tests.support.posed import posed_views
from tests.support.scenes import Truth, alone


@pytest.fixture(scope="module")
def truth() -> Truth:
    return alone("truck-right", seed=1)


@pytest.fixture(scope="module")
def rig(truth: Truth) -> Rig:
    return Rig.of(posed_views(truth, [0, 10, 20]))


def test_relative_at_another_size(rig: Rig) -> None:
    """Half the size halves the pixel, centers at 0.5 included."""
    u, w = np.array([100.0, 60.0, 1.0]), 0.4
    (A, b), (a, c) = rig.relative(0, 1), rig.relative(0, 1, 0.5)
    whole, half = A @ u + w * b, a @ [50.0, 30.0, 1.0] + w * c
    assert half[:2] / half[2] == pytest.approx(whole[:2] / whole[2] / 2)


def gray_images(truth: Truth) -> list[np.ndarray]:
    images = [cv2.cvtColor(truth.images[10 * i], cv2.COLOR_RGB2GRAY) for i in range(3)]
    return [image.astype(np.float32) for image in images]


def test_refinement_finds_the_true_depth(truth: Truth, rig: Rig) -> None:
    """From 2 % too far away, by the images alone."""
    true = (1 / truth.depth(10)).astype(np.float32)
    near, images = true * np.float32(0.98), gray_images(truth)
    for _ in range(3):
        near, evidence = refine(rig, 1, [0, 2], near, images, 1.0, 4)
    error = np.abs(near / true - 1)
    assert np.median(error) < 0.006
    sure = expected_error(evidence) < 0.01
    assert 0.5 < sure.mean() < 1
    assert np.median(error[sure]) < np.median(error[~sure])


def test_no_evidence_without_texture_or_likeness(truth: Truth, rig: Rig) -> None:
    near, images = (1 / truth.depth(10)).astype(np.float32), gray_images(truth)
    same, evidence = refine(rig, 1, [0, 2], near, [np.full_like(near, 90)] * 3, 1.0, 4)
    assert np.isinf(expected_error(evidence)).all()
    assert np.array_equal(same, near)
    noise = np.random.default_rng(1).uniform(0, 255, (2, *near.shape)).astype(np.float32)
    _, evidence = refine(rig, 1, [0, 2], near, [noise[0], images[1], noise[1]], 1.0, 4)
    assert evidence[SUPPORT].mean() < 0.1


def test_a_short_baseline_gives_no_depth_behind_the_camera(truth: Truth) -> None:
    """Where 1 px of motion is more than the whole depth, a step stays small."""
    close = Rig.of(posed_views(truth, [0, 10, 20]))
    close.T_camera_world[1:, :3, 3] = close.T_camera_world[0, :3, 3] + 1e-3
    near = (1 / truth.depth(0)).astype(np.float32)
    found, _ = refine(close, 0, [1, 2], near, gray_images(truth), 1.0, 4)
    assert found.min() > 0
    assert np.abs(found / near - 1).max() < 0.21


def test_planes_lose_their_stairs_and_keep_their_edges() -> None:
    v, u = np.mgrid[:60, :80].astype(np.float32)
    slope = 0.3 + 0.002 * v + 0.0005 * u
    true = np.where(u < 40, slope, 2 * slope)
    stairs = (np.rint(true / 0.01) * 0.01).astype(np.float32)
    smooth = smooth_planes(stairs, np.ones_like(stairs), 4)
    error = np.abs(smooth / true - 1)
    assert error.max() < 0.02
    assert np.median(error) < 0.3 * np.median(np.abs(stairs / true - 1))


def test_depth_ends_where_the_color_does() -> None:
    """An object that windows made 5 px too large gets its own outline."""
    colors = np.full((80, 100, 3), (120, 120, 120), np.uint8)
    colors[30:60, 40:70] = np.random.default_rng(2).integers(150, 250, (30, 30, 3))
    true = np.full((80, 100), 0.25, np.float32)
    true[30:60, 40:70] = 0.5
    grown = cv2.dilate(true, np.ones((11, 11), np.uint8))
    found = grown
    for _ in range(3):
        found = follow_colors(found, colors)
    assert (grown != true).sum() > 600
    assert (np.abs(found / true - 1) > 0.01).sum() < 40
    rims = near_rims(true, 2)
    assert rims[30:60, 40:70].sum() == 30 * 30 - 26 * 26
    assert rims.sum() == rims[30:60, 40:70].sum()


def test_dark_and_light_colors_are_followed_alike() -> None:
    colors = np.random.default_rng(2).integers(100, 140, (40, 51, 3), np.uint8)
    colors[:, 25:] += 30
    near = np.full((40, 51), 0.25, np.float32)
    near[:, 21:] = 0.5
    found = follow_colors(near, colors)
    assert (found != near).any()
    assert np.array_equal(found, follow_colors(near, 255 - colors))


@pytest.mark.parametrize(("count", "rows", "columns"), [(5, 6, 7), (16, 17, 32), (21, 16, 35)])
def test_path_costs_are_those_of_the_definition(count: int, rows: int, columns: int) -> None:
    """Hirschmueller 2008, eq. 13 and 14."""
    rng = np.random.default_rng(count)
    cost = rng.integers(WORST, size=(rows, columns, count), dtype=np.uint8)
    image = 12 * rng.random((rows, columns), np.float32)
    expected = np.zeros(cost.shape, int)
    for dy, dx in set(itertools.product((-1, 0, 1), repeat=2)) - {(0, 0)}:
        path = cost.astype(int)
        for y, x in itertools.product(range(rows)[:: dy or 1], range(columns)[:: dx or 1]):
            if y - dy in range(rows) and x - dx in range(columns):
                before = path[y - dy, x - dx] - path[y - dy, x - dx].min()
                beside = np.pad(before, 1, constant_values=9999) + STEP_COST
                jump = int(JUMP_COST * 8 / (8 + abs(image[y, x] - image[y - dy, x - dx])))
                path[y, x] += np.min([before, beside[:-2], beside[2:]], axis=0).clip(max=jump)
        expected += path
    total = _aggregate(cost.transpose(2, 0, 1).copy(), image)
    assert np.array_equal(total.transpose(1, 2, 0), expected)


def true_maps(truth: Truth) -> np.ndarray:
    return np.stack([1 / truth.depth(10 * i) for i in range(3)]).astype(np.float32)


def test_agreement_confirms_the_seen_and_denies_the_looked_through(truth: Truth, rig: Rig) -> None:
    near = true_maps(truth)
    A, b = (np.stack(x) for x in zip(rig.relative(0, 1), rig.relative(0, 2), strict=True))
    votes = np.empty(near[0].shape, np.int16)
    count_agreement(near[0], near[1:], A, b, 0.02, votes)
    assert (votes == 2).mean() > 0.6
    count_agreement(near[0] * np.float32(1.3), near[1:], A, b, 0.02, votes)
    assert (votes > 0).mean() < 0.03
    assert (votes == -2).mean() > 0.6


def test_neighbors_outvote_a_mistake(truth: Truth, rig: Rig) -> None:
    """A patch that one view sees too near gets the depth that the two others have there."""
    near = true_maps(truth)
    patch = np.s_[60:120, 100:180]
    wrong = near[1].copy()
    wrong[patch] *= 1.5
    found = consensus(rig, 1, [0, 2], wrong, near, 1.0)
    error = np.abs(found / near[1] - 1)
    assert (error[patch] < 0.02).mean() > 0.9
    assert (error < 0.02).mean() > 0.95
    alone = consensus(rig, 1, [], wrong, near, 1.0)
    assert np.allclose(alone, wrong)


def test_the_images_restore_a_part_of_blurred_edges(truth: Truth, rig: Rig) -> None:
    true = true_maps(truth)[1]
    blurred = cv2.blur(true, (5, 5))
    maps = [blurred, *sides_of_edges(blurred, 2)]
    found = best_matching(rig, 1, [0, 2], maps, gray_images(truth), truth.images[10], 1.0)
    before, after = (np.abs(near / true - 1) > 0.03 for near in (blurred, found))
    assert after[before].mean() < 0.7
    assert after[~before].mean() < 0.025


@pytest.mark.parametrize("brighter", [0, 25])
def test_the_map_that_matches_is_chosen(truth: Truth, rig: Rig, brighter: int) -> None:
    """Also if the neighbors have another exposure."""
    true, gray = true_maps(truth)[1], gray_images(truth)
    gray[0], gray[2] = gray[0] + brighter, gray[2] - brighter
    maps = [true * np.float32(1.2), true]
    found = best_matching(rig, 1, [0, 2], maps, gray, truth.images[10], 1.0)
    assert np.mean(found == true) > 0.9


@pytest.mark.parametrize("neighbors", [[], [0, 2]])
def test_the_first_map_stays_without_evidence(truth: Truth, rig: Rig, neighbors: list[int]) -> None:
    true = true_maps(truth)[1]
    maps, plain = [true * np.float32(1.2), true], [np.full_like(true, 90)] * 3
    found = best_matching(rig, 1, neighbors, maps, plain, truth.images[10], 1.0)
    assert np.mean(found == maps[0]) > 0.95


def test_a_wall_continues_where_its_depth_is_unsure(truth: Truth, rig: Rig) -> None:
    near = true_maps(truth)
    sure = np.ones(near.shape, np.bool_)
    planes = find_planes(rig, range(len(near)), near, sure, 1.0)
    assert 3 <= len(planes) <= 10
    on_plane = continued(rig, 1, planes, near[1], np.zeros_like(sure[1]), 1.0)
    assert not on_plane.any()
    # Hide a part of the largest plane in the view, and give it a wrong depth.
    (a, b, c), (v, u) = planes[0].seen_from(rig, 1, 1.0), np.indices(near[1].shape) + 0.5
    flat = np.abs((a * u + b * v + c) / near[1] - 1) < 1e-3
    rows, columns = np.nonzero(cv2.erode(flat.astype(np.uint8), np.ones((31, 31), np.uint8)))
    row, column = rows[len(rows) // 2], columns[len(rows) // 2]
    hole = np.s_[row - 10 : row + 10, column - 10 : column + 10]
    sure[1][hole] = False
    spoiled = near[1].copy()
    spoiled[hole] *= 1.2
    found = continued(rig, 1, planes, spoiled, sure[1], 1.0)
    assert np.abs(found[hole] / near[1][hole] - 1).max() < 0.005
    assert not found[sure[1]].any()


def test_gray_keeps_a_texture_of_equal_luma() -> None:
    rng = np.random.default_rng(4)
    red = cv2.GaussianBlur(rng.normal(0, 60, (80, 120)), (0, 0), 2)
    color = np.stack([120 + red, 120 - red * 0.299 / 0.587, np.full_like(red, 90)], axis=2)
    color = np.clip(np.rint(color), 0, 255).astype(np.uint8)
    luma = cv2.cvtColor(color, cv2.COLOR_RGB2GRAY)
    assert gray_with_contrast([color])[0].std() > 5 * luma.std()


def test_speckles() -> None:
    near = np.full((40, 60), 0.5, np.float32)
    near[5:8, 5:8] = 0.7
    near[20:35, 20:50] = 0.7
    near[0, 0] = 0
    left = drop_speckles(near, 20, 0.02)
    assert (left[5:8, 5:8] == 0).all()
    assert (left[20:35, 20:50] == np.float32(0.7)).all()
    assert left[0, 0] == 0
    assert (left > 0).sum() == 40 * 60 - 9 - 1
    assert (drop_speckles(np.zeros_like(near), 20, 0.02) == 0).all()


def test_correlation_against_opencv() -> None:
    """One neighbor, one plane: the costs are those of OpenCV's TM_CCOEFF_NORMED."""
    rng = np.random.default_rng(5)
    image = cv2.GaussianBlur(rng.uniform(0, 255, (40, 60)).astype(np.float32), (0, 0), 1.5) * 4
    other = np.roll(image, 3, axis=1) + rng.normal(0, 4, image.shape).astype(np.float32)
    A = np.eye(3, dtype=np.float32)[None]
    near = np.array([0.0, 1.0], np.float32)
    b = np.array([[3.0, 0, 0]], np.float32)
    cost = _costs(image - 512, other[None] - np.float32(512), A, b, near)
    for y, x in [(10, 10), (20, 33), (30, 50), (15, 41)]:
        for plane, shift in enumerate((0, 3)):
            a = image[y - 2 : y + 3, x - 2 : x + 3]
            c = other[y - 2 : y + 3, x - 2 + shift : x + 3 + shift]
            ncc = float(cv2.matchTemplate(c, a, cv2.TM_CCOEFF_NORMED)[0, 0])
            # 2 gray levels of noise are added to both variances; rounding to 1/127.
            spread = 1 + 4 / float(min(a.var(), c.var()))
            assert cost[plane, y, x] == pytest.approx(
                min(WORST * (1 - ncc), WORST), abs=WORST * (spread - 1) + 1
            )
    assert np.median(cost[1, 5:-5, 5:-8]) < 20
    assert np.median(cost[0, 5:-5, 5:-8]) > 60


def test_enlarge_keeps_steps_sharp() -> None:
    small = np.where(np.arange(8) < 4, 0.5, 1.0).astype(np.float32)[None].repeat(4, 0)
    large = np.empty((8, 16), np.float32)
    enlarge(small, np.array([0.5, 0.5]), 0.05, large)
    assert set(np.unique(large)) == {np.float32(0.5), np.float32(1.0)}
    slope = np.linspace(1.0, 1.1, 8, dtype=np.float32)[None].repeat(4, 0)
    enlarge(slope, np.array([0.5, 0.5]), 0.05, large)
    assert (np.diff(large[:, 1:-1], axis=1) > 0).all()


def test_neighbors_stand_well_apart(truth: Truth) -> None:
    """The nearest frames have too little parallax: the choice goes past them."""
    rig = Rig.of(posed_views(truth, range(20, 50)))
    chosen = choose_neighbors(rig, 4)
    for i, mates in enumerate(chosen):
        assert len(mates) == len(set(mates)) == 4
        assert i not in mates
    assert {abs(j - 15) for j in chosen[15]}.isdisjoint({1, 2})
    assert any(j < 15 for j in chosen[15])
    assert any(j > 15 for j in chosen[15])
