"""Subsets of keyframes."""

from __future__ import annotations

from dataclasses import replace
from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes

__all__ = ["select"]


def select(keyframes: Keyframes, rows: Array) -> Keyframes:
    """Return the selected keyframes; `rows` is bool [K]."""
    if rows.all():
        return keyframes
    values: dict[str, Any] = {
        name: getattr(keyframes, name)[rows]
        for name, spec in keyframes.SPEC.items()
        if spec.shape.startswith("K") and getattr(keyframes, name) is not None
    }
    if keyframes.names:
        values["names"] = tuple(keyframes.names[row] for row in np.flatnonzero(rows))
    return replace(keyframes, **values)
