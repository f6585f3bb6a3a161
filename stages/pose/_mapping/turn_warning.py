"""Finds turns on the spot in a trajectory, across which its scale is uncertain.

The images need not contradict such a model. Measured in rendered rooms with noise, a rolling
shutter and a lens that the model lacks: with a turn of 20 to 35 cm radius, trajectories are 0.8 to
1.8 % off; loops through the same kind of rooms 0.1 to 0.2 %.
"""

from __future__ import annotations

import numpy as np

from pipeline.contract import Views

__all__ = ["turn_warning"]

TURN = 0.8
"""Rotation after which little of what was seen stays in view, as a share of the field of view."""
RADIUS = 0.15
"""Radius of a turn, as a share of the median distance of the scene, below which it is reported."""
SAMPLES = 2000
"""Number of observations that give this distance."""
LONGEST = 60
"""Maximum number of keyframes of such a rotation."""


def turn_warning(views: Views) -> str:
    """Return the warning about the first wide turn on the spot; empty if there is none."""
    if not len(views.observed_point):
        return ""
    centers, axes = views.T_world_camera[:, :3, 3], views.T_world_camera[:, :3, 2]
    some = slice(None, None, 1 + len(views.observed_point) // SAMPLES)
    rays = views.points[views.observed_point[some]] - centers[views.observed_view[some]]
    radius = RADIUS * np.median(np.linalg.norm(rays, axis=1))
    least = TURN * 2 * np.arctan(views.images.shape[2] / 2 / np.median(views.intrinsics[:, 0, 0]))
    way = np.cumsum(np.linalg.norm(np.diff(centers, axis=0, prepend=centers[:1]), axis=1))
    # Row j, column k: the stretch from view j - k to view j.
    start = np.maximum(np.arange(len(axes))[:, None] - np.arange(LONGEST), 0)
    angle = np.arccos(np.clip(np.einsum("jki,ji->jk", axes[start], axes), -1, 1))
    cuts = np.cumsum(angle[:, 1] >= least)
    on_the_spot = (way[:, None] - way[start] < radius * angle) & (cuts[:, None] == cuts[start])
    ends = np.flatnonzero((on_the_spot & (angle >= least)).any(axis=1))
    if not len(ends):
        return ""
    return (
        f"the camera turns on the spot at {views.pts_ns[ends[0]] / 1e9:.1f} s: what it sees only "
        "from there may lack depth, and lengths before and after may not agree; take a step "
        "sideways while turning"
    )
