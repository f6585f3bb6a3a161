"""Decides whether and how two places are joined.

Where walls look the same, the matches between two places suggest several similarities, and most
may suggest a wrong one. So the images decide, and must be clearer where matches contradict them.
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._mapping.agreement import EXPLAINED_PX, point_distances_px, posed_features
from stages.pose._matching.pairs import Pair
from stages.pose._places.same_place import common_surroundings, confirms, is_refuted

pycolmap = later("pycolmap")

__all__ = ["ConfirmedJoin", "confirmed_join", "without_refuted_join"]

FOUND_IN_JOIN = 0.5
"""Share of the surroundings that the images must confirm, also after the join. Measured on walks
with outages: at least 0.55 for all right joins but one, less than 0.5 for most wrong ones."""
CONTESTED = 0.2
"""Share of the matches between two places that may contradict their join. Measured on walks with
outages: most wrong joins are contradicted by more."""
CLEARLY_FOUND = 0.75
"""Share of the surroundings that the images must confirm if more do. Measured on growing places: up
to 0.7 for wrong joins, and once 0.78. Right ones have 0.6 to 1, so some are put off as well."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ConfirmedJoin:
    """Keyframes of two places in one model, which their images confirm."""

    link: pycolmap.Reconstruction
    pairs: list[Pair]
    """All matches, except those that contradict a contested join."""
    contested: bool
    cells: int
    """Size of the surroundings that were compared; see `Surroundings`."""


def confirmed_join(
    link_of: Callable[[list[Pair]], pycolmap.Reconstruction | None],
    keyframes: Keyframes,
    pairs: list[Pair],
    second: Array,
    *,
    tolerated: float = CONTESTED,
) -> ConfirmedJoin | None:
    """Return the join of two places; None unless their images show one place.

    Args:
        link_of: Returns an adjusted model of keyframes of both places, as some matches suggest it;
            None if they suggest none. Image id i + 1 is keyframe i.
        keyframes: Keyframes of both places.
        pairs: Verified matches.
        second: Whether a keyframe belongs to the second place, bool [K].
        tolerated: Share of the matches between both above which a join is contested.
    """
    suggesting = pairs
    # The second similarity comes from the matches that the first leaves over.
    for least in (FOUND_IN_JOIN, CLEARLY_FOUND):
        link = link_of(suggesting)
        if link is None:
            return None
        verdicts = _verdicts(link, pairs, second)
        known = np.concatenate(verdicts)
        contested = bool(np.sum(known < 0) > tolerated * np.count_nonzero(known))
        found = common_surroundings(link, keyframes, second)
        if confirms(found, CLEARLY_FOUND if contested else least):
            kept = _selected(pairs, [one >= 0 for one in verdicts]) if contested else pairs
            return ConfirmedJoin(link=link, pairs=kept, contested=contested, cells=found.predicted)
        if not contested:
            return None
        suggesting = _selected(pairs, [one <= 0 for one in verdicts])
    return None


def without_refuted_join(
    model: pycolmap.Reconstruction, keyframes: Keyframes, pairs: list[Pair], second: Array
) -> list[Pair] | None:
    """Return the matches without those that support a join, if the images contradict it; else None.

    The first images after a cut may show little more than a wall that has a twin. Later ones show
    what is beside it. The arguments are those of `confirmed_join`, with the model of both places.
    """
    if not is_refuted(model, keyframes, second, FOUND_IN_JOIN):
        return None
    return _selected(pairs, [one <= 0 for one in _verdicts(model, pairs, second)])


def _verdicts(link: pycolmap.Reconstruction, pairs: list[Pair], second: Array) -> list[Array]:
    """Return what a model of two places says about the matches of each pair, int8 [M].

    1 if it explains a match between both, -1 if it contradicts one, and 0 for all others.
    """
    posed = posed_features(link)
    view = {row: v for v, row in enumerate(posed.keyframe.tolist())}
    verdicts = [np.zeros(len(pair.inliers), np.int8) for pair in pairs]
    for pair, verdict in zip(pairs, verdicts, strict=True):
        if pair.i in view and pair.j in view and second[pair.i] != second[pair.j]:
            off_px = point_distances_px(posed, view[pair.i], view[pair.j], pair.inliers)
            verdict[off_px <= EXPLAINED_PX], verdict[off_px > EXPLAINED_PX] = 1, -1
    return verdicts


def _selected(pairs: list[Pair], matches: list[Array]) -> list[Pair]:
    """Return the pairs with some of their matches, bool [M] for each."""
    some = zip(pairs, matches, strict=True)
    return [replace(pair, inliers=pair.inliers[kept]) for pair, kept in some if kept.any()]
