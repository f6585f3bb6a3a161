"""Separate reconstructions of all places that the keyframes of a stream show.

A cut, lost tracking or a dark passage splits a video into parts. The largest part that can be
reconstructed is the first place; what is left is tried again, together at first, then part by part.
The parts are also tried if the whole fails: short shots are each too small a share of it.
What still fails is reported with its times, or with the names of its files. Blank images and a
covered lens are no place.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator
from typing import Protocol, TypeVar

import cv2
import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.contract.places import MOST_PLACES
from pipeline.errors import PartNotMade
from stages.pose._matching.selection import select

__all__ = ["FEWEST", "PosedPart", "join_places", "reconstruct_places", "with_largest"]

FEWEST = 5
"""Minimum number of keyframes of each place after the first."""
BLANK, FAINT = 1.0, 3.0
"""`_detail` below which an image shows nothing, and below which a few images are taken for a
covered lens. Measured: sensor noise 0.6, something blurred 0.7, a cloth on the lens 2.5; rooms and
streets 11 to 23, and an eighth of that where they are that much darker."""
MOST_MISSING = 0.5
"""Share of a shot's keyframes without a pose above which the whole shot counts as missing."""
NEARLY_WHOLE = 0.8
"""Share of all keyframes from which a part fails like the whole. Another try may take minutes."""


class PosedPart(Protocol):
    """A reconstruction of some of the keyframes."""

    @property
    def index(self) -> Array:
        """Source indices of the posed keyframes, int64 [N]."""
        ...


P = TypeVar("P", bound=PosedPart)


def reconstruct_places(
    keyframes: Keyframes,
    reconstruct: Callable[[Keyframes, int], P],
    lost: Callable[[Array, str], None],
) -> list[P]:
    """Reconstruct one place after the other until nothing is left.

    Args:
        keyframes: Keyframes of the whole stream.
        reconstruct: Returns the largest place that the given keyframes show; also receives its
            number, from 0.
        lost: Called with keyframes that could not be reconstructed, bool [K], and the reason.

    Returns:
        The places, in the order in which they were found.

    Raises:
        PartNotMade: There is none; the reason is that for all keyframes together.
    """
    detail = np.array([_detail(image) for image in keyframes.images])
    try:
        places = [reconstruct(keyframes, 0)]
    except PartNotMade as error:
        places, parts = list[P](), _parts(keyframes, detail >= BLANK)
        failed = [(part, str(error)) for part in parts if part.mean() >= NEARLY_WHOLE]
        todo = [[part] for part in reversed(parts) if part.mean() < NEARLY_WHOLE]
        failed += _add_places(places, todo, keyframes, reconstruct)
        if not places:
            raise
    else:
        todo = [_parts(keyframes, (detail >= BLANK) & ~np.isin(keyframes.index, places[0].index))]
        failed = _add_places(places, todo, keyframes, reconstruct)
    for rows, why in failed:
        if rows.sum() >= FEWEST or detail[rows].max() >= FAINT:
            lost(rows, why)
    return places


def _add_places(
    places: list[P],
    todo: list[list[Array]],
    keyframes: Keyframes,
    reconstruct: Callable[[Keyframes, int], P],
) -> list[tuple[Array, str]]:
    """Add the places in some groups of `_parts`, from the last; return what failed, and why."""
    failed: list[tuple[Array, str]] = []
    while todo:
        parts = todo.pop()
        if not parts:
            continue
        rows = np.any(parts, axis=0)
        if len(places) == MOST_PLACES:
            failed.append((rows, f"at most {MOST_PLACES} places of a source are made"))
            continue
        try:
            found = _further(select(keyframes, rows), len(places), reconstruct)
        except PartNotMade as error:
            if len(parts) > 1:
                todo += [[part] for part in reversed(parts)]
            else:
                failed.append((rows, str(error)))
            continue
        places.append(found)
        todo.append(_parts(keyframes, rows & ~np.isin(keyframes.index, found.index)))
    return failed


def join_places(places: list[P], pairs: Array, join: Callable[[P, P], P | None]) -> list[P]:
    """Replace pairs of places that are one by their joint reconstruction.

    Args:
        places: All places.
        pairs: Source indices of the pairs of keyframes that match, int64 [M, 2].
        join: Returns the joint reconstruction of two places; None if they are two.
    """
    joined, apart = list(places), list[P]()
    while joined:
        one = joined.pop(0)
        for n, other in enumerate(joined):
            linked = np.isin(pairs, one.index).any(axis=1) & np.isin(pairs, other.index).any(axis=1)
            both = join(one, other) if linked.any() else None
            if both is not None:
                # The larger place may now reach one that it did not reach before.
                joined[n] = both
                joined += apart
                apart = []
                break
        else:
            apart.append(one)
    return apart


def with_largest(places: list[Array], count: int) -> Array:
    """Return the keyframes of the largest place, and those without a place that follow them.

    Those before all places belong to the first.

    Args:
        places: Which keyframes each place holds, bool [K]. Very small ones do not count.
        count: Number of keyframes, K.

    Returns:
        bool [K]; all keyframes if there is no place.
    """
    places = [rows for rows in places if rows.sum() >= FEWEST]
    if not places:
        return np.ones(count, np.bool_)
    posed = np.flatnonzero(np.any(places, axis=0))
    before = np.maximum(np.searchsorted(posed, np.arange(count), side="right") - 1, 0)
    return max(places, key=np.count_nonzero)[posed[before]]


def _detail(image: Array) -> float:
    """Return the local contrast of an RGB image in gray levels, without noise and shading."""
    gray = cv2.cvtColor(image, cv2.COLOR_RGB2GRAY)
    small = cv2.resize(gray, (80, 45), interpolation=cv2.INTER_AREA).astype(np.float32)
    return float(np.std(small - cv2.blur(small, (5, 5))))


def _further(keyframes: Keyframes, number: int, reconstruct: Callable[[Keyframes, int], P]) -> P:
    """Reconstruct a further place; a very small one is rejected, since it is probably wrong."""
    count = len(keyframes.index)
    if count >= FEWEST:
        found = reconstruct(keyframes, number)
        count = len(found.index)
        if count >= FEWEST:
            return found
    shown = "1 keyframe shows" if count == 1 else f"{count} keyframes show"
    raise PartNotMade(f"only {shown} it")


def _parts(keyframes: Keyframes, missing: Array) -> list[Array]:
    """Return the parts of a stream among its missing keyframes that may be a place, each bool [K].

    A part is a shot, or what is missing of it in one piece. The order of photographs means nothing.
    """
    if keyframes.names and len(np.unique(keyframes.shot)) == 1:
        return [missing] if missing.sum() >= FEWEST else []
    return list(_parts_of_shots(keyframes.shot, missing))


def _parts_of_shots(shot: Array, missing: Array) -> Iterator[Array]:
    for number in np.unique(shot[missing]):
        rows = missing & (shot == number)
        if rows.sum() >= MOST_MISSING * np.sum(shot == number):
            yield rows
            continue
        run = np.cumsum(~rows)
        for start in np.unique(run[rows]):
            piece = rows & (run == start)
            if piece.sum() >= FEWEST:
                yield piece
