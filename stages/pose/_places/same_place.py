"""Separates places that one model joins by mistake.

Two rooms that hold the same thing, such as a poster or a box, fit into one model: all matches
between them lie on that thing, and agree. But the model then predicts that the images of one room
also show what surrounds the thing in the other, and they do not.

How compact the common points are does not tell: a nearby box fills more of an image than the
overlap of two shots that look into a room from different sides.
"""

from __future__ import annotations

from functools import partial

import numpy as np

from pipeline.contract import Array, Keyframes
from pipeline.errors import later
from stages.pose._places.posed_images import PosedImages, Surroundings

pycolmap = later("pycolmap")

__all__ = [
    "FOUND",
    "FOUND_IN_ONE",
    "common_surroundings",
    "confirms",
    "is_confirmed",
    "is_refuted",
    "keep_one_place",
    "places_of",
    "shows_another_place",
]

LINKED = 0.45
"""Share of common points from which neighboring views of a shot belong together without a test.
Measured in rendered walks: 0.5 to 0.7; across a cut to another room with the same thing: up to
0.4."""
FOUND = 0.25
"""Share of the surroundings that must be found in the images of the other group. Measured in
parts of rendered rooms: at least 0.45, of real clips: at least 0.67; in rooms that hold the same
thing: up to 0.08, though it was up to a third of the predicted surface."""
FOUND_IN_ONE = 0.4
"""The same for a single image after a cut or a loss. Measured: 0.5 to 1 in real and rendered videos
of one place, less than `FOUND` in 2 of 16 photos taken far apart; 0 to 0.35 in rooms that hold the
same thing. A refusal costs little: the next image is tried, and places are joined later."""
AROUND = 8
"""Number of views on either side of one that are taken to be free of drift relative to it."""
LEAST_CELLS = 8
"""Minimum size of the predicted surroundings, in cells, to tell two places apart."""


def keep_one_place(model: pycolmap.Reconstruction, keyframes: Keyframes) -> pycolmap.Reconstruction:
    """Remove all places but the largest from a model, whose image id i + 1 is keyframe i."""
    for place in places_of(model, keyframes)[1:]:
        for row in place.tolist():
            model.deregister_frame(model.image(row + 1).frame_id)
    return model


def common_surroundings(
    model: pycolmap.Reconstruction, keyframes: Keyframes, second: Array
) -> Surroundings:
    """Return how much of their surroundings the images of two groups have in common.

    Args:
        model: Model of all keyframes: image id i + 1 is keyframe i.
        keyframes: Keyframes of both groups.
        second: Whether a keyframe belongs to the second group, bool [K].
    """
    posed = PosedImages.of(model, keyframes)
    return _found(posed, ~second[posed.keyframe], second[posed.keyframe])


def confirms(found: Surroundings, least: float) -> bool:
    """Return whether enough was predicted to tell, and at least this share of it was found."""
    return found.predicted >= LEAST_CELLS and found.share >= least


def is_refuted(
    model: pycolmap.Reconstruction, keyframes: Keyframes, second: Array, least: float
) -> bool:
    """Return whether the images contradict the poses of some keyframes, bool [K], among the others.

    They are compared with the views around those that share points with them; other views may
    differ by drift. `least` is the share of the surroundings that must be found.
    """
    posed = PosedImages.of(model, keyframes)
    second = second[posed.keyframe]
    linked = np.flatnonzero(posed.common_points()[second].any(axis=0) & ~second)
    near = (np.abs(np.arange(len(second))[:, None] - linked) <= AROUND).any(axis=1) & ~second
    return bool(near.any()) and _contradicts(_found(posed, near, second), least)


def shows_another_place(model: pycolmap.Reconstruction, keyframes: Keyframes, row: int) -> bool:
    """Return whether the image of a keyframe with a pose lacks what the others predict for it."""
    posed = PosedImages.of(model, keyframes)
    # The image has points only where it matches, so its depth elsewhere is unknown.
    found = posed.found_around(posed.keyframe != row, posed.keyframe == row, occlusion=False)
    return _contradicts(found, FOUND_IN_ONE)


def is_confirmed(posed: PosedImages, second: Array, least: float) -> bool:
    """Return whether the images confirm that some views, bool [V], show the place of the others."""
    return confirms(_found(posed, ~second, second), least)


def places_of(model: pycolmap.Reconstruction, keyframes: Keyframes) -> list[Array]:
    """Return the keyframes of each place that a model holds, int64 [N], the largest first.

    Groups of views with common points are merged, those with the most first, unless their images
    contradict it.
    """
    posed = PosedImages.of(model, keyframes)
    common = posed.common_points()
    group = _unbroken(common, keyframes.shot[posed.keyframe])
    apart = np.zeros((len(group), len(group)), np.bool_)
    while True:
        member = group == np.arange(group.max() + 1)[:, None]
        links = np.triu(member.astype(np.int64) @ common @ member.T, 1)
        links[apart[: len(links), : len(links)]] = 0
        a, b = np.unravel_index(np.argmax(links), links.shape)
        if not links[a, b]:
            break
        if _contradicts(_found(posed, member[a], member[b])):
            apart[a, b] = True
        else:
            group[member[b]] = a
            # The merged group shows more: it is compared with the others again.
            apart[a] = apart[:, a] = False
    sizes = np.bincount(group)
    largest = np.argsort(-sizes, kind="stable")
    return [posed.keyframe[group == number] for number in largest if sizes[number]]


def _unbroken(common: Array, shot: Array) -> Array:
    """Number the parts of shots whose neighboring views have many points in common, int64 [V]."""
    own = np.diag(common)
    linked = np.diag(common, 1) >= LINKED * np.minimum(own[:-1], own[1:])
    return np.concatenate([[0], np.cumsum(~linked | (np.diff(shot) != 0))])


def _contradicts(found: Surroundings, least: float = FOUND) -> bool:
    return found.predicted >= LEAST_CELLS and found.share < least


def _found(posed: PosedImages, one: Array, other: Array) -> Surroundings:
    """Look for the surroundings that either group of views observes in the images of the other.

    Occlusion cannot hide a wrong surface in both directions: if one lies behind the other, that one
    lies in front of it.
    """
    look = partial(posed.found_around, occlusion=True)
    return look(one, other) + look(other, one)
