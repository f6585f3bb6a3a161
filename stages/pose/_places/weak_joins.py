"""Finds shots of a place that only a small, flat and distant surface holds together.

After a cut or an outage, that may be all that the camera sees again, as a wall through a door.
Tilting such a surface hardly changes its image, so a wrong join fits the images as well.
"""

from __future__ import annotations

import numpy as np

from pipeline.contract import Array, Keyframes, Views
from pipeline.errors import later
from stages.pose._places.joining import LEAST_POINTS

sparse = later("scipy.sparse")

__all__ = ["is_weak", "weak_join_warning"]

SMALL, FLAT = 0.125, 0.02
"""Largest and smallest RMS extent of the common points, as shares of their distance, below which a
join is weak. Measured on rendered walks with outages: such joins were up to 2.5 degrees off."""
NEAREST_SHARE = 0.9
"""Share of the common points that count, those nearest to their center: a few may be wrong."""
LEAST_VIEWS = 5
"""Number of views that either side of a join must have for it to be examined."""


def weak_join_warning(views: Views, keyframes: Keyframes) -> str:
    """Return the warning about weak joins between the shots of a place; empty if there is none."""
    shots = keyframes.shot[np.isin(keyframes.index, views.index)]
    _, first, shot = np.unique(shots, return_index=True, return_inverse=True)
    if len(first) < 2:
        return ""
    ones, size = np.ones(len(views.observed_view)), (len(first), len(views.points))
    seen = sparse.csr_array((ones, (shot[views.observed_view], views.observed_point)), size).sign()
    common = np.triu((seen @ seen.T).toarray(), 1)
    links = np.argwhere(common >= LEAST_POINTS)
    links = links[np.argsort(-common[*links.T], kind="stable")]
    start_s = views.pts_ns[first] / 1e9
    weak = [f"{start_s[a]:.1f} and {start_s[b]:.1f} s" for a, b in _weak_links(views, shot, links)]
    if not weak:
        return ""
    return (
        f"the shots from {', and those from '.join(weak)} share only a small, flat and "
        "distant surface: directions may differ between them by some degrees, and lengths by some "
        "percent; film the way from one to the other without an interruption"
    )


def _weak_links(views: Views, shot: Array, links: Array) -> list[tuple[int, int]]:
    """Merge the shots that their common points hold together; return the links between the groups.

    Of several links between two groups, the first is returned.

    Args:
        views: The place.
        shot: Shot of each view, numbered from 0, int64 [V].
        links: Pairs of shots with common points, int64 [L, 2].
    """
    group = np.arange(shot.max() + 1)
    model = views.points, views.observed_point, views.observed_view, views.T_world_camera[:, :3, 3]
    # Several weak links together may be strong, so each merge takes another pass.
    while True:
        before, weak = group.copy(), dict[frozenset[int], tuple[int, int]]()
        for a, b in links.tolist():
            ends = frozenset(group[[a, b]].tolist())
            if len(ends) == 1 or ends in weak:
                continue
            sides = group[shot] == group[[a, b], None]
            if sides.sum(axis=1).min() >= LEAST_VIEWS and is_weak(*model, sides):
                weak[ends] = a, b
            else:
                group[group == group[b]] = group[a]
        if np.array_equal(group, before):
            return list(weak.values())


def is_weak(points: Array, point: Array, view: Array, centers: Array, sides: Array) -> bool:
    """Return whether the common points of two groups of views are few, or small and flat.

    Args:
        points: Sparse points, [P, 3].
        point: Point of each observation, int [O].
        view: View of each observation, int [O].
        centers: Positions of the cameras, [V, 3].
        sides: The views of each group, bool [2, V].
    """
    common = np.all([np.bincount(point, side[view], len(points)) > 0 for side in sides], axis=0)
    xyz = points[common]
    if len(xyz) < LEAST_POINTS:
        return True
    center = np.median(xyz, axis=0)
    observers = np.unique(view[common[point]])
    away = np.linalg.norm(centers[observers] - center, axis=1)
    distance = max(away[side[observers]].min() for side in sides)
    radius = np.linalg.norm(xyz - center, axis=1)
    xyz = xyz[radius <= np.quantile(radius, NEAREST_SHARE)]
    extents = np.linalg.svd(xyz - xyz.mean(axis=0), compute_uv=False) / np.sqrt(len(xyz))
    return bool(extents[0] < SMALL * distance and extents[-1] < FLAT * distance)
