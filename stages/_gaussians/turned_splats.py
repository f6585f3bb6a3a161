"""Rotation of whole scenes of splats, for formats and worlds with other axes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np
import numpy.typing as npt

from pipeline.contract import Splats
from stages._gaussians.turned_harmonics import turned_harmonics
from stages._geometry.transforms import quaternion_wxyz

__all__ = ["moved_splats", "turned_splats"]


def turned_splats(splats: Splats, R: npt.NDArray[Any]) -> Splats:
    """Return the Gaussians after a rotation `R` [3, 3] of their world; cameras stay as they are."""
    w, x, y, z = quaternion_wxyz(R)
    # Quaternion product with R on the left.
    left = np.array([[w, -x, -y, -z], [x, w, -z, y], [y, z, w, -x], [z, -y, x, w]])
    rest = turned_harmonics(splats.sh[:, 1:], R)
    return replace(
        splats,
        means=(splats.means @ R.T).astype(np.float32),
        quats=(splats.quats @ left.T).astype(np.float32),
        sh=np.concatenate([splats.sh[:, :1], rest], axis=1),
    )


def moved_splats(splats: Splats, scale: float, R: npt.NDArray[Any], t: npt.NDArray[Any]) -> Splats:
    """Return the Gaussians in the world `scale R x + t`; cameras stay as they are."""
    turned = turned_splats(splats, R)
    return replace(
        turned,
        means=(scale * turned.means + t).astype(np.float32),
        log_scales=splats.log_scales + np.float32(np.log(scale)),
    )
