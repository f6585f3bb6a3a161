"""Subsets of keyframes."""

from __future__ import annotations

from dataclasses import fields
from typing import Any

import numpy as np

from pipeline.contract import Array, Keyframes

__all__ = ["select"]


def select(keyframes: Keyframes, rows: Array) -> Keyframes:
    """Return the selected keyframes; `rows` is bool [K]."""
    if rows.all():
        return keyframes
    values: dict[str, Any] = {}
    for field in fields(keyframes):
        value = getattr(keyframes, field.name)
        values[field.name] = value[rows] if isinstance(value, np.ndarray) else value
    if keyframes.names:
        values["names"] = tuple(keyframes.names[row] for row in np.flatnonzero(rows))
    return Keyframes(**values)
