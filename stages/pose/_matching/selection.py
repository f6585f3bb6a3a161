"""Subsets of keyframes."""

from __future__ import annotations

from dataclasses import replace

import numpy as np

from pipeline.contract import Array, Keyframes

__all__ = ["select"]


def select(keyframes: Keyframes, rows: Array) -> Keyframes:
    """Return the selected keyframes; `rows` is bool [K]."""
    if rows.all():
        return keyframes
    values = keyframes.of_images(rows)
    if keyframes.names:
        values["names"] = tuple(keyframes.names[row] for row in np.flatnonzero(rows))
    return replace(keyframes, **values)
