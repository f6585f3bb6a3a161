"""Closes the loops that a complete model has left open.

COLMAP's mapper has no pose graph. Where the camera returns after much drift, its path jumps, and
the model is mapped again from neighbors alone (`_structure.py`): the place then appears twice.
"""

from __future__ import annotations

from copy import copy

import numpy as np

from pipeline.contract import Keyframes
from pipeline.errors import later
from stages.pose._mapping.mapper import fill_cache, fill_database, triangulate
from stages.pose._mapping.model_arrays import poses_of
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair
from stages.pose._places.loops import (
    LOOP,
    RECENT,
    drifted_loop,
    early_end,
    end_times,
    plausible,
    returns_to,
    too_short,
)
from stages.pose._places.pose_graph import close_loop

pycolmap = later("pycolmap")

__all__ = ["close_open_loops"]


def close_open_loops(
    model: pycolmap.Reconstruction,
    keyframes: Keyframes,
    features: list[Features],
    pairs: list[Pair],
    *,
    overlap: int,
    seed: int,
) -> tuple[pycolmap.Reconstruction, tuple[int, int] | None]:
    """Close the loops that drift explains and the images confirm.

    Args:
        model: Model whose image id i + 1 is keyframe i; it is not modified.
        keyframes: Its keyframes.
        features: Features of each keyframe.
        pairs: All verified matches, including those that the model was mapped without.
        overlap: Number of neighbors that each keyframe was matched to.
        seed: Seed of the random choices.

    Returns:
        The same model if no loop was closed, else a new one that is not adjusted yet; and the times
        of the first two keyframes that look the same but are too far apart for a loop, ns.
    """
    rows = np.array(sorted(model.reg_image_ids()), np.int64) - 1
    posed = set(rows.tolist())
    pairs = [pair for pair in pairs if pair.i in posed and pair.j in posed]
    # Keyframes that the model does not know have no matches here: any camera will do.
    ids = [i if model.exists_image(i) else int(rows[0]) + 1 for i in range(1, len(features) + 1)]
    cameras = [copy(model.image(i).camera) for i in ids]
    twins, closed_at = None, -RECENT
    for row in sorted({pair.j for pair in pairs if pair.j - pair.i > LOOP}):
        if row < closed_at + RECENT:
            continue
        loop = drifted_loop(model, keyframes, row, pairs, features[row].xy, cameras[row], seed=seed)
        if loop is None or too_short(loop, row):
            continue
        possible = plausible(model, loop)
        if twins and not possible:
            continue
        early, matches = early_end(model, loop, row, pairs, overlap)
        cache = fill_cache(features, cameras, matches)
        if not returns_to(early, cache, keyframes, row, seed=seed, refine_intrinsics=False):
            continue
        if not possible:
            twins = end_times(loop, keyframes, row)
            continue
        model, closed_at = copy(model), row
        close_loop(model, loop)
        poses = poses_of(map(model.image, (rows + 1).tolist()))
        model = triangulate(fill_database(features, cameras, pairs), poses, seed=seed, rows=rows)
    return model, twins
