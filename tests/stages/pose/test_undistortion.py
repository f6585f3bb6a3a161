"""Undistorted keyframes of a growing place: right in every state, and resampled once."""

from dataclasses import replace

import cv2
import numpy as np
import pycolmap
import pytest

from stages.pose._mapping.undistortion import UndistortedKeyframes, Undistortion
from tests.stages.pose.test_pose import keyframes


def camera(radial: float) -> pycolmap.Camera:
    params = [60, 32, 24, radial]
    return pycolmap.Camera(camera_id=1, model="SIMPLE_RADIAL", width=64, height=48, params=params)


def test_only_what_changed_is_resampled(monkeypatch: pytest.MonkeyPatch) -> None:
    images = np.random.default_rng(0).integers(255, size=(8, 48, 64, 3), dtype=np.uint8)
    masks = images[..., 0] > 250
    calls, remap = [], cv2.remap
    monkeypatch.setattr(cv2, "remap", lambda *a, **k: calls.append(1) or remap(*a, **k))
    undistorted = UndistortedKeyframes()

    def resampled(rows: list[int], radial: float, like: float) -> int:
        calls.clear()
        given = replace(keyframes(images), masks=masks.copy())
        found = undistorted.of(given, rows, [camera(radial)] * len(rows))
        count, lens = len(calls), Undistortion(camera(like)).resampling
        assert np.array_equal(found["images"], [lens.image(images[row]) for row in rows])
        assert np.array_equal(found["masks"], [lens.mask(masks[row]) for row in rows])
        return count

    assert resampled([0, 1, 3], -0.2, like=-0.2) == 6
    assert resampled([0, 1, 3, 4], -0.201, like=-0.2) == 2
    masks[1, :9] = True
    assert resampled([0, 1, 3, 4], -0.2, like=-0.2) <= 4
    assert resampled([0, 1, 3, 4], -0.1, like=-0.1) == 8
    resampled([0, 1, 2, 3, 4], -0.1, like=-0.1)
