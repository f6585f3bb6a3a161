"""Conversion of color images to gray that keeps the contrast of the scene.

Luma weighs the colors as the eye does. On surfaces that vary in hue rather than in lightness it has
little texture, where another mix of the same three channels has much.
"""

from __future__ import annotations

import cv2
import numpy as np
import numpy.typing as npt

__all__ = ["gray_with_contrast"]

LUMA = (0.299, 0.587, 0.114)
WINDOW_PX = 7
NOISE = 4.0
"""Variance of a pixel's noise, in gray levels squared: fainter variations hardly count."""
SAMPLED_VIEWS = 4


def gray_with_contrast(colors: list[npt.NDArray[np.uint8]]) -> list[npt.NDArray[np.float32]]:
    """Return the RGB images [H, W, 3] as gray [H, W], one mix of the channels for all.

    It is the first principal component of local variations, each divided by its strength, so that
    a few strong edges do not decide alone. Noise is as strong as in luma.
    """
    spread = np.zeros((3, 3))
    for image in colors[:: -(-len(colors) // SAMPLED_VIEWS)]:
        values = image.astype(np.float32)
        values -= cv2.blur(values, (WINDOW_PX, WINDOW_PX))
        red, green, blue = cv2.split(values * values)
        strength = cv2.blur(red + green + blue, (WINDOW_PX, WINDOW_PX)) + NOISE
        values = (values / cv2.merge([np.sqrt(strength)] * 3)).reshape(-1, 3)
        spread += values.T @ values
    mix = np.linalg.eigh(spread)[1][:, 2]
    mix *= np.linalg.norm(LUMA) * (1 if mix.sum() >= 0 else -1)
    return [
        cv2.transform(image.astype(np.float32), mix[None].astype(np.float32)) for image in colors
    ]
