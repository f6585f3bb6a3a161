"""Selection of keyframe pairs that overlap, and geometric verification of their matches."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import Any

import cv2
import numpy as np

from pipeline.contract import Array, Keyframes
from stages.pose._matching.adaptive_features import add_features
from stages.pose._matching.features import Features, match
from stages.pose._matching.front_end import FrontEnd, PairMatches, strongest
from stages.pose._matching.retrieval import most_similar
from stages.pose._matching.selection import select

__all__ = [
    "EPIPOLAR_PX",
    "MIN_INLIERS",
    "Pair",
    "choose_pairs",
    "match_new",
    "pack_matches",
    "pairs_with_earlier",
    "renumbered",
    "unpack_matches",
    "verify",
]

COARSE_MATCHES = 10
"""Coarse matches that indicate overlap (measured: unrelated images have 0 to 4)."""
LOOPS = 2
"""Number of best distant partners per image."""
MOST_COMPARED = 32
"""Largest number of distant keyframes that each new one of a growing place is compared with."""
RETRIEVED, BEHIND = 8, 16
"""Number of those that are retrieved in a larger place, and of the newest keyframes that are not:
these look alike without being a loop."""
MIN_INLIERS = 15
"""COLMAP's default: fewer verified matches of a pair are considered chance."""
EPIPOLAR_PX = 2.0
"""Largest distance of a match from its epipolar line."""
CONFIDENCE, QUICK_CONFIDENCE = 0.9999, 0.99
"""Of RANSAC, and of USAC, which also refines its models. Measured on 300 rendered pairs: with the
second, USAC finds as many inliers in 0.7 of the time."""
TRIALS = 1500
"""Ample for 50 % inliers; pairs that need more cost the most and contribute little."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Pair:
    """Two overlapping images."""

    i: int
    j: int
    inliers: Array
    """int [M, 2]: indices of the matching features, geometrically verified."""


def choose_pairs(
    features: list[Features], shot: Array, *, overlap: int, exhaustive: bool, sure: int = 2
) -> list[tuple[int, int]]:
    """Return the pairs worth matching in full, nearest first.

    Candidates are neighbors up to `overlap` apart, then gaps of powers of two, then for each image
    its best distant partners (a loop, another shot of the same place). They are filtered by a
    quick match of the strongest features, except neighbors up to `sure` apart within a shot.
    `exhaustive` considers all pairs.
    """
    count = len(features)
    few = strongest(features)
    gaps = set(range(1, overlap + 1)) | {2**k for k in range(12)}
    always, maybe = [], []
    score = np.zeros((count, count), np.int32)
    for i in range(count):
        for j in range(i + 1, count):
            if j - i <= sure and shot[i] == shot[j]:
                always.append((i, j))
            # In a long video, distant pairs are tested for every other image only.
            elif count <= 120 or j - i <= 40 or (i % 2 == 0 and j % 2 == 0):
                score[i, j] = score[j, i] = len(match(few[i], few[j]))
                if score[i, j] >= COARSE_MATCHES and (exhaustive or j - i in gaps):
                    maybe.append((i, j))
    chosen = set(always) | set(maybe)
    for i in range(count):
        far = np.abs(np.arange(count) - i) > overlap
        for j in np.argsort(-score[i] * far, kind="stable")[:LOOPS]:
            if far[j] and score[i, j] >= COARSE_MATCHES:
                chosen.add((min(i, int(j)), max(i, int(j))))
    return sorted(chosen, key=lambda pair: (pair[1] - pair[0], pair[0]))


def match_new(
    front_end: FrontEnd,
    keyframes: Keyframes,
    features: list[Features],
    new: Array,
    *,
    most: int,
    overlap: int,
    adaptive: bool = False,
) -> list[Pair]:
    """Set the `features` of `new` rows, `most` each; return their pairs with earlier keyframes.

    If `adaptive`, those that need more features get them; see `add_features`.
    """
    chosen = select(keyframes, np.isin(np.arange(len(keyframes.index)), new))
    found = front_end.describe(chosen, most, lambda _: None)
    for row, some in zip(new.tolist(), found, strict=True):
        features[row] = some
        follows = row > 0 and keyframes.shot[row - 1] == keyframes.shot[row]
        if adaptive and follows:
            add_features(keyframes, features, row, most)
    pairs = pairs_with_earlier(features, new.tolist(), overlap=overlap)
    _, matched = front_end.match(keyframes, features, pairs)
    return verify(matched, features, tick=lambda: None, quick=True)


def pairs_with_earlier(
    features: list[Features], rows: list[int], *, overlap: int
) -> list[tuple[int, int]]:
    """Return the pairs of new keyframes as `choose_pairs` does, with few comparisons for each."""
    few, pairs = strongest(features), []
    for row in rows:
        first = max(row - overlap, 0)
        far = _distant_candidates(features, row, first)
        alike = {i: len(match(few[i], few[row])) for i in far}
        best = sorted(alike, key=lambda i: -alike[i])[:LOOPS]
        gaps = {row - 2**k for k in range(12)} & set(far)
        distant = [i for i in gaps.union(best) if alike[i] >= COARSE_MATCHES]
        pairs += [(i, row) for i in (*range(first, row), *distant)]
    return pairs


def _distant_candidates(features: list[Features], row: int, end: int) -> list[int]:
    """Return the keyframes before `end` that are worth a quick match with a new one."""
    # Neighbors look alike, so not all of them need to be compared.
    spread = range(0, end, max(2, -(-end // MOST_COMPARED)))
    if spread.step == 2:
        return list(spread)
    older = [one.words for one in features[: min(row - BEHIND, end)]]
    retrieved = most_similar(features[row].words, older, RETRIEVED)
    return retrieved + [i for i in spread if i >= len(older)]


def verify(
    matched: Iterable[PairMatches],
    features: list[Features],
    *,
    tick: Callable[[], None],
    quick: bool = False,
) -> list[Pair]:
    """Return the pairs whose matches fit an epipolar geometry.

    It is a fundamental matrix even where intrinsics are given: wrong ones then reject no matches.
    `quick` takes a third of the time, but may fit the motion of large unmasked objects instead of
    that of the camera.
    """
    found = []
    for one in matched:
        tick()
        if len(one.matches) < MIN_INLIERS:
            continue
        p, q = (features[k].xy[one.matches[:, side]] for side, k in enumerate((one.i, one.j)))
        inliers = one.matches[_fitting(p, q, quick=quick)]
        if len(inliers) >= MIN_INLIERS:
            found.append(Pair(i=one.i, j=one.j, inliers=inliers))
    return found


def _fitting(p: Array, q: Array, *, quick: bool) -> Array:
    """Return which matches, px [M, 2] each, fit an epipolar geometry, bool [M]."""
    fits: Array | None = None
    if quick:
        # It fails an assertion on some pairs (measured: 1 of 200).
        with suppress(cv2.error):
            _, fits = cv2.findFundamentalMat(
                p, q, cv2.USAC_FAST, EPIPOLAR_PX, QUICK_CONFIDENCE, TRIALS
            )
    if fits is None:
        _, fits = cv2.findFundamentalMat(p, q, cv2.FM_RANSAC, EPIPOLAR_PX, CONFIDENCE, TRIALS)
    return np.zeros(len(p), np.bool_) if fits is None else fits.ravel() > 0


def renumbered(
    features: list[Features], pairs: list[Pair], rows: list[int], count: int
) -> tuple[list[Features], list[Pair]]:
    """Return those of `count` keyframes, given the new row of each earlier one, or -1."""
    moved = [Features.none()] * count
    for some, row in zip(features, rows, strict=True):
        if row >= 0:
            moved[row] = some
    left = [pair for pair in pairs if min(rows[pair.i], rows[pair.j]) >= 0]
    return moved, [replace(pair, i=rows[pair.i], j=rows[pair.j]) for pair in left]


def pack_matches(features: list[Features], pairs: list[Pair]) -> dict[str, Any]:
    """Return features and their matches as plain data.

    Small arrays are joined: saved one by one, they took 6 % of the time of the poses.
    """
    return {
        "xy": _concatenated([some.xy for some in features], np.float32),
        "descriptors": [some.descriptors for some in features],
        "tracked": [some.tracked for some in features],
        "pairs": np.array([(pair.i, pair.j) for pair in pairs], np.int64),
        "inliers": _concatenated([pair.inliers for pair in pairs], np.int32),
    }


def unpack_matches(state: dict[str, Any]) -> tuple[list[Features], list[Pair]]:
    """Return the arguments of `pack_matches`."""
    features = zip(_split(*state["xy"]), state["descriptors"], state["tracked"], strict=True)
    pairs = zip(state["pairs"].tolist(), _split(*state["inliers"]), strict=True)
    return (
        [Features(xy=xy, descriptors=some, tracked=tracked) for xy, some, tracked in features],
        [Pair(i=i, j=j, inliers=some.astype(np.int64)) for (i, j), some in pairs],
    )


def _concatenated(arrays: list[Array], dtype: type) -> tuple[Array, Array]:
    """Return arrays [N, 2] as one, and where each of them ends."""
    ends = np.cumsum([len(one) for one in arrays], dtype=np.int64)
    return np.concatenate([np.zeros((0, 2), dtype), *arrays], dtype=dtype), ends


def _split(whole: Array, ends: Array) -> list[Array]:
    return np.split(whole, ends)[:-1]
