"""Rotation of view-dependent colors together with their Gaussians."""

from __future__ import annotations

from typing import Any

import numpy as np
import numpy.typing as npt

from stages._gaussians.spherical_harmonics import basis

__all__ = ["turned_harmonics"]

Array = npt.NDArray[Any]


def turned_harmonics(shN: Array, R: Array) -> Array:
    """Return coefficients with which rotated Gaussians have the colors that they had before.

    Args:
        shN: [N, K, 3] with K 0, 3, 8 or 15: coefficients of degrees 1 and above.
        R: [3, 3]: rotation of the Gaussians.
    """
    count = shN.shape[1]
    if count == 0:
        return shN
    # The color in direction R d must be the one in direction d. Rotations do not mix degrees, so
    # that the coefficients are determined by any directions that are many enough.
    directions = _directions(4 * count)
    matrix = np.linalg.lstsq(_harmonics(directions @ R.T, count), _harmonics(directions, count))[0]
    return matrix.astype(shN.dtype) @ shN


def _harmonics(directions: Array, count: int) -> Array:
    """Return the first basis functions [M, count] above degree 0 for unit vectors [M, 3]."""
    found = np.zeros((15, len(directions)))
    basis.py_func(round(np.sqrt(count + 1)) - 1, *directions.T, found)
    return found[:count].T


def _directions(count: int) -> Array:
    """Return unit vectors [count, 3], evenly spread: a Fibonacci lattice."""
    n = np.arange(count) + 0.5
    z = 1 - 2 * n / count
    angle = np.pi * (1 + np.sqrt(5)) * n
    radius = np.sqrt(1 - z * z)
    return np.stack([radius * np.cos(angle), radius * np.sin(angle), z], axis=1)
