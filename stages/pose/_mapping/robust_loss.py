"""The scale of the Cauchy loss, with which adjustments weigh observations."""

from __future__ import annotations

import numpy as np

from pipeline.errors import later

pycolmap = later("pycolmap")

__all__ = ["LOSS_SCALE_PX", "MEDIANS", "loss_scale_px"]

LOSS_SCALE_PX = (0.1, 1.0)
"""Range of the error at which the Cauchy loss departs from the squared one. Refined observations
have errors of 0.1 px in rendered video, and of 0.5 px with real lenses and shutters."""
MEDIANS = 2.0
"""Scale of the loss in medians of the errors: 95 % efficiency on Gaussian noise (Huber, Robust
Statistics: 2.385 deviations)."""


def loss_scale_px(model: pycolmap.Reconstruction) -> float:
    """Return the scale of the robust loss that suits the errors of a model."""
    median_px = np.median([point.error for point in model.points3D.values()] or [np.inf])
    return float(np.clip(MEDIANS * median_px, *LOSS_SCALE_PX))
