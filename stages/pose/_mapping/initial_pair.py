"""Candidates for the initial pair of a small model, in the order in which COLMAP would try them.

COLMAP relaxes its constraints four times, and estimates every pair again each time. A camera that
moves slowly or straight ahead only meets the last ones; the search then takes most of the time of
its first model. Here each pair is estimated once.
"""

from __future__ import annotations

from collections.abc import Iterator
from functools import cache

import numpy as np

from pipeline.errors import later

pycolmap = later("pycolmap")

__all__ = ["initial_pairs"]

RELAXATIONS = (1, 1), (2, 1), (2, 2), (4, 2), (4, 4)
"""Divisors of the minimum number of inliers and of the minimum triangulation angle."""
LEAST_TRIALS = 30
"""Of RANSAC, as in COLMAP's mapper."""


def initial_pairs(
    database: pycolmap.Database, *, inliers: int, angle_deg: float, seed: int, widest: bool = False
) -> Iterator[tuple[tuple[int, int], float]]:
    """Yield each pair that meets the constraints, then those that meet relaxed ones.

    Args:
        database: Images, cameras and verified matches.
        inliers: Minimum number of matches that fit the relative pose.
        angle_deg: Minimum of their median triangulation angle.
        seed: Seed of RANSAC.
        widest: Whether pairs far apart in time come first, at any angle that is allowed. A wrong
            relative pose may have a larger angle than the right one.

    Yields:
        The ids of its images, and the minimum angle that it meets, in degrees.
    """
    options = pycolmap.TwoViewGeometryOptions(compute_relative_pose=True)
    options.ransac.min_num_trials, options.ransac.random_seed = LEAST_TRIALS, seed

    @cache
    def geometry(one: int, other: int) -> pycolmap.TwoViewGeometry:
        cameras = [database.read_camera(database.read_image(i).camera_id) for i in (one, other)]
        xy = [database.read_keypoints(i)[:, :2].astype(np.float64) for i in (one, other)]
        matches = database.read_two_view_geometry(one, other).inlier_matches
        matches = matches[np.argsort(matches[:, 0])]
        return pycolmap.estimate_two_view_geometry(
            cameras[0], xy[0], cameras[1], xy[1], matches, options
        )

    counts, tried = _match_counts(database), set[tuple[tuple[int, int], float]]()
    if widest:
        counts = dict(sorted(counts.items(), key=lambda item: min(item[0]) - max(item[0])))
    for fewer, narrower in RELAXATIONS:
        least = inliers // fewer
        least_deg = angle_deg / (RELAXATIONS[-1][1] if widest else narrower)
        for pair, count in counts.items():
            if count < least or (pair, least_deg) in tried:
                continue
            found = geometry(*pair)
            if len(found.inlier_matches) >= least and np.degrees(found.tri_angle) > least_deg:
                tried.add((pair, least_deg))
                yield pair, least_deg


def _match_counts(database: pycolmap.Database) -> dict[tuple[int, int], int]:
    """Return those of the pairs, sorted by all matches of their first image, then by their own."""
    shared: dict[int, dict[int, int]] = {}
    for pair_id, count in zip(*database.read_two_view_geometry_num_inliers(), strict=True):
        one, other = pycolmap.pair_id_to_image_pair(pair_id)
        shared.setdefault(one, {})[other] = shared.setdefault(other, {})[one] = count
    counts: dict[tuple[int, int], int] = {}
    for one in sorted(shared, key=lambda one: -sum(shared[one].values())):
        for other, count in sorted(shared[one].items(), key=lambda item: -item[1]):
            if (other, one) not in counts:
                counts[one, other] = count
    return counts
