"""Films through an equidistant fisheye, resampled from those of a wider pinhole camera."""

from collections.abc import Sequence
from dataclasses import replace

import cv2
import numpy as np

from tests.support.scenes.films import film
from tests.support.scenes.paths import Segment
from tests.support.scenes.truth import Truth


def fisheye_film(
    segments: Sequence[Segment], seed: int, *, fov_deg: float, width: int = 640, fps: float = 4.0
) -> tuple[np.ndarray, Truth]:
    """Return images uint8 [T, H, W, 3] of 16:9, and the pinhole film with the same poses.

    Their focal length is `width` over the field of view in radians.
    """
    height = round(width * 9 / 16)
    xy = np.stack(np.meshgrid(np.arange(width), np.arange(height)), axis=-1) + 0.5
    xy = (xy - (width / 2, height / 2)) * np.radians(fov_deg) / width
    angle = np.linalg.norm(xy, axis=-1, keepdims=True)
    rays = xy * np.tan(angle) / angle
    half = 1.01 * rays[..., 0].max()
    truth = film(segments, seed, width=2 * width, height=2 * height, fps=fps)
    truth = replace(truth, path=replace(truth.path, focal_px=np.full(len(truth), width / half)))
    source = (rays * width / half + (width - 0.5, height - 0.5)).astype(np.float32)
    images = [
        cv2.remap(cv2.GaussianBlur(image, (0, 0), 0.6), source, None, cv2.INTER_CUBIC)
        for image in truth.images
    ]
    return np.stack(images), truth
