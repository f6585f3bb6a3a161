"""PSNR and SSIM of a rendering, for the training's metrics and the exported held-out views."""

from __future__ import annotations

import math

import numpy as np

from pipeline.contract import Array
from stages._gaussians.ssim import ssim

__all__ = ["Quality", "quality"]

Quality = tuple[float, float]
"""PSNR in dB and SSIM."""

LEAST_ERROR = 1e-10
"""Mean squared error at which PSNR is capped, at 100 dB."""


def quality(image: Array, target: Array, mask: Array | None = None) -> Quality | None:
    """Return the PSNR and SSIM of the pixels that are not masked; None if there are none.

    Args:
        image: Rendering, float32 [H, W, 3] in 0..1.
        target: Photograph, likewise.
        mask: Pixels to leave out, such as of moving objects, bool [H, W].
    """
    share = 1.0
    if mask is not None:
        image, share = np.where(mask[..., None], target, image), 1 - float(mask.mean())
    if share == 0:
        return None
    # Masked pixels are now equal, and must not raise the scores.
    error = float(np.mean((image - target) ** 2, dtype=np.float64)) / share
    return -10 * math.log10(max(error, LEAST_ERROR)), 1 - (1 - ssim(image, target)) / share
