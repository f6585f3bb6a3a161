"""Explicit SIMD for kernels: vectors of neighboring elements of a row.

LLVM vectorizes a loop only if it can tell that its arrays do not overlap, and never one that reads
an image at computed positions. With these functions, such a loop is written once, for `LANES`
pixels at a time. They compile to LLVM's vector types, so to AVX, SSE or NEON as the CPU allows::

    for x in range(0, columns, LANES):
        store(max(load(image, y, x) - 1, 0), out, y, x)

Vectors support `+ - * / < <= > >= &`, `min`, `max`, `abs`, `np.floor` and `np.sqrt`. A scalar
operand is converted to the type of the vector. `min` and `max` return their second argument if one
is NaN. Arrays must be C-contiguous, and indices must not be negative.

The functions exist only inside kernels; `simd_lowering.py` implements them.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any

from stages._kernels.compiling import kernel_decorator

__all__ = [
    "LANES",
    "SHORT_LANES",
    "bilinear",
    "full",
    "gather",
    "kernel",
    "load",
    "ramp",
    "smallest",
    "store",
    "where",
]

LANES, SHORT_LANES = 8, 16
"""Number of elements of a vector of float32, and of int16."""

kernel = kernel_decorator(
    [Path(__file__), Path(__file__).with_name("simd_lowering.py")],
    overloads="stages._kernels.simd_lowering",
)
"""Decorator of kernels that may use vectors."""

_OUTSIDE = "vectors exist only inside kernels"


def load(array: Any, *index: int) -> Any:
    """Return the elements from an index on, along the last axis; 0 beyond its end.

    Arrays of float32 and uint16 give a vector of float32, those of int16 and uint8 one of int16.
    """
    raise TypeError(_OUTSIDE)


def store(vector: Any, array: Any, *index: int) -> None:
    """Write a vector from an index on, along the last axis; nothing beyond its end.

    Floats are truncated if the array holds integers.
    """
    raise TypeError(_OUTSIDE)


def full(value: Any) -> Any:
    """Return a vector of equal elements: int16 for an int16, else float32."""
    raise TypeError(_OUTSIDE)


def ramp(start: float) -> Any:
    """Return start, start + 1, and so on, float32."""
    raise TypeError(_OUTSIDE)


def where(condition: Any, chosen: Any, otherwise: Any) -> Any:
    """Choose each element, as `np.where` does; float32 if both choices are scalars."""
    raise TypeError(_OUTSIDE)


def smallest(vector: Any) -> Any:
    """Return the smallest element."""
    raise TypeError(_OUTSIDE)


def gather(image: Any, x: Any, y: Any) -> Any:
    """Return the pixels of an image, float32 [H, W], at positions that are rounded down.

    Positions are limited to the image; NaN counts as 0.
    """
    raise TypeError(_OUTSIDE)


def bilinear(image: Any, x: Any, y: Any) -> tuple[Any, Any, Any]:
    """Interpolate an image, float32 [H, W] of at least 2x2, whose pixel centers are at integers.

    Positions are limited to the image; NaN counts as 0.

    Returns:
        The values, and their derivatives by x and by y.
    """
    raise TypeError(_OUTSIDE)
