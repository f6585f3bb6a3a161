"""Vectors in kernels against numpy and OpenCV, at every length of a row."""

import cv2
import numpy as np
import pytest
from numba.core.errors import TypingError

from stages._kernels.simd import (
    LANES,
    SHORT_LANES,
    bilinear,
    gather,
    kernel,
    load,
    ramp,
    smallest,
    store,
    where,
)


@kernel()
def _formula(values, out):
    for x in range(0, values.shape[1], LANES):
        value = load(values, 0, x)
        chosen = (value > -1) & (value <= 1)
        store(where(chosen, np.sqrt(abs(value)) / 3, np.floor(2 - value) * ramp(x)), out, 0, x)


@kernel()
def _largest(values):
    most = load(values, 0, 0)
    for x in range(0, values.shape[1], SHORT_LANES):
        most = max(most, load(values, 0, x))
    return -smallest(0 - most)


@kernel()
def _sampled(image, xy, out):
    for n in range(0, xy.shape[1], LANES):
        x, y = load(xy, 0, n), load(xy, 1, n)
        for k, value in enumerate(bilinear(image, x, y)):
            store(value, out, k, n)
        store(gather(image, x, y), out, 3, n)


@pytest.mark.parametrize("length", [1, 7, 8, 9, 16, 37])
def test_vectors_end_with_their_row(length: int) -> None:
    rng = np.random.default_rng(length)
    values, out = rng.normal(size=(2, length)).astype(np.float32), np.ones((2, length), np.float32)
    _formula(values, out)
    row = values[0]
    expected = np.where(abs(row) < 1, np.sqrt(abs(row)) / 3, np.floor(2 - row) * np.arange(length))
    assert out[0] == pytest.approx(expected, rel=1e-5)
    assert (out[1] == 1).all()
    levels = np.stack([rng.integers(200, size=length), np.full(length, 255)]).astype(np.uint8)
    assert _largest(levels) == levels[0].max()


def sampled(image: np.ndarray, xy: np.ndarray) -> np.ndarray:
    out = np.empty((4, xy.shape[1]), np.float32)
    _sampled(image, xy.astype(np.float32), out)
    return out


def test_images_are_sampled_as_by_opencv() -> None:
    rng = np.random.default_rng(0)
    image = rng.random((9, 13), np.float32)
    xy = rng.integers(-8, 60, (2, 301)).astype(np.float32) / 4
    value, by_x, by_y, pixel = sampled(image, xy)
    expected = cv2.remap(image, xy[:1], xy[1:], cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    assert value == pytest.approx(expected[0], abs=1e-5)
    column, row = np.clip(xy, 0, [[12], [8]]).astype(int)
    assert np.array_equal(pixel, image[row, column])
    inside = ((xy >= 0) & (xy < [[12], [8]])).all(axis=0)
    for step, slope in zip(np.eye(2)[..., None] / 8, (by_x, by_y), strict=True):
        difference = 8 * (sampled(image, xy + step)[0] - value)
        assert slope[inside] == pytest.approx(difference[inside], abs=1e-4)


def test_no_position_reads_outside_the_image() -> None:
    image = np.array([[1, 2], [3, 4]], np.float32)
    found = sampled(
        image, np.array([[np.nan, np.inf, -np.inf, 1e30], [np.nan, -1e30, 3e9, np.inf]])
    )
    assert found[0].tolist() == found[3].tolist() == [1, 2, 3, 4]


def test_arrays_with_gaps_are_refused() -> None:
    with pytest.raises(TypingError):
        _largest(np.zeros((2, 64), np.uint8)[:, ::2])
