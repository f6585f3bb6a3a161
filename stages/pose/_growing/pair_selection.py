"""The verified pairs that one step of a growing model uses.

Pairs with later keyframes are left out, so that no step depends on how many arrived together.
"""

from __future__ import annotations

from stages.pose._matching.pairs import Pair

__all__ = ["RETRIED", "pairs_around", "pairs_until", "partners"]

RETRIED = 10
"""Number of earlier keyframes that a new one may bring into the model."""


def partners(pairs: list[Pair], row: int) -> list[int]:
    """Return the earlier keyframes that match one."""
    return [pair.i for pair in pairs if pair.j == row]


def pairs_until(pairs: list[Pair], row: int) -> list[Pair]:
    """Return the pairs among the keyframes up to one."""
    return [pair for pair in pairs if pair.j <= row]


def pairs_around(pairs: list[Pair], row: int, last: int) -> list[Pair]:
    """Return the pairs up to `last` that locate a keyframe; others would only cost time."""
    near = {*partners(pairs, row), *range(row - RETRIED, last + 1)}
    return [pair for pair in pairs_until(pairs, last) if pair.i in near or pair.j in near]
