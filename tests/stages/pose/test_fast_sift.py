"""The SIFT of growing places, against OpenCV's and against known transformations."""

import cv2
import numpy as np
import pytest

from stages.pose._matching.fast_sift import fast_sift
from stages.pose._matching.features import extract, match
from stages.pose._matching.front_end import SiftFrontEnd
from tests.stages.pose.test_pose import keyframes
from tests.support.scenes import arc

MOST = 400


@pytest.fixture(scope="module")
def image() -> np.ndarray:
    return np.array(arc(31, views=16, sweep_rad=1.2, width=320, height=180).images[0])


@pytest.fixture(scope="module")
def gray(image: np.ndarray) -> np.ndarray:
    return cv2.resize(cv2.cvtColor(image, cv2.COLOR_RGB2GRAY), None, fx=2, fy=2)


def test_parity_with_opencv(image: np.ndarray) -> None:
    (ours,) = SiftFrontEnd(fast=True).describe(keyframes(image[None]), MOST, lambda _: None)
    theirs = extract(cv2.cvtColor(image, cv2.COLOR_RGB2GRAY), most=MOST)
    a, b = match(ours, theirs).T
    assert len(ours) == MOST
    assert len(a) > 0.7 * MOST
    assert np.median(np.linalg.norm(ours.xy[a] - theirs.xy[b], axis=1)) < 0.1
    assert np.median(np.sum(ours.descriptors[a] * theirs.descriptors[b], axis=1)) > 0.98
    assert np.corrcoef(a, b)[0, 1] > 0.9, "the strongest come first"
    assert np.allclose(np.linalg.norm(ours.descriptors, axis=1), 1, atol=1e-5)


@pytest.mark.parametrize(("angle_deg", "scale"), [(25, 1.0), (180, 1.0), (-100, 0.7), (0, 1.5)])
def test_features_match_after_rotation_and_scaling(
    gray: np.ndarray, angle_deg: float, scale: float
) -> None:
    M = cv2.getRotationMatrix2D((320, 180), angle_deg, scale)
    warped = cv2.warpAffine(gray, M, (640, 360), borderMode=cv2.BORDER_REPLICATE)
    one, other = fast_sift(gray, most=MOST), fast_sift(warped // 2 + 30, most=MOST)
    a, b = match(one, other).T
    error_px = np.linalg.norm((one.xy[a] - 0.5) @ M[:, :2].T + M[:, 2] + 0.5 - other.xy[b], axis=1)
    assert np.sum(error_px < 1) > 0.2 * MOST
    assert np.median(error_px) < 0.25


@pytest.mark.parametrize("shape", [(1, 1), (15, 400), (16, 16), (17, 301), (203, 19), (90, 91)])
def test_any_size_and_content(shape: tuple[int, int]) -> None:
    assert len(fast_sift(np.full(shape, 200, np.uint8), most=MOST)) == 0
    y, x = np.indices(shape)
    for pattern in (np.random.default_rng(0).random(shape), (x // 5 + y // 5) % 2, x // 6 % 2):
        found = fast_sift((255 * pattern).astype(np.uint8), most=20)
        assert len(found) <= 20
        assert found.descriptors.shape == (len(found), 128)
        assert np.isfinite(found.descriptors).all()
        assert np.all((found.xy > 0) & (found.xy < shape[::-1]))
