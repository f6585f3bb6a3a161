"""Finds where a long way returns to what it showed before, in reconstructions that are finished.

The features of each view get their depth from the surface. A late view is located among those of
an early one that looks like it, and both images must confirm the surroundings that this predicts.
Loops must also agree with each other (Mangelson et al., "Pairwise Consistent Measurement Set
Maximization for Robust Multi-Robot Map Merging", ICRA 2018).
"""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass, replace
from typing import Self

import cv2
import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import align_sim3, invert, rotation_angle_deg, without_scale
from stages._rendering.point_renderer import LARGEST_DISC_PX, splat
from stages.pose._mapping.cameras import given_camera
from stages.pose._matching.fast_sift import fast_sift
from stages.pose._matching.features import Features, match
from stages.pose._matching.front_end import LARGE_PX
from stages.pose._matching.patch_alignment import smoothed
from stages.pose._matching.retrieval import most_similar
from stages.pose._places.loops import MOST_DRIFT, MOST_DRIFT_DEG, agree, fitted
from stages.pose._places.posed_images import PosedImages
from stages.pose._places.same_place import FOUND_IN_ONE, is_confirmed

pycolmap = later("pycolmap")

__all__ = [
    "LEAST_VIEWS",
    "OrientedPoints",
    "Overlap",
    "Revisit",
    "SurfaceView",
    "find_overlaps",
    "find_revisits",
    "has_drifted",
    "may_return",
]

FEATURES, RETRIEVED = 700, 3
"""Number of features of a view, and of the early views that a late one is matched with."""
NEAR, ALIGNED_DEG = MOST_DRIFT + 0.2, MOST_DRIFT_DEG + 45
"""Largest distance of two views that are compared, as a share of the way between them, and largest
angle between their axes."""
SHORTEST = 2.0
"""Shortest way around a loop, as a multiple of the depth. A camera that moves less keeps its points
in sight. Measured on two such real clips: focal lengths that differ by 1 and 3 % then make loops
less exact than the poses."""
SHRUNK = 2
"""Ratio of the size of an image to that of its depth map."""
STEEPEST = 0.15
"""Smallest cosine between a ray and the normal of the surface that gives its depth."""
SLACK, SLACK_DEG = 0.05, 3.0
"""Difference between two loops at the same place, as a share of the depth, and in rotation."""
SUPPORT = 2
"""Number of views before and after that of a loop, of which one must close a loop too."""
LEAST_VIEWS = 2
"""Number of views of each of two ways that must agree on their overlap."""
AMBIGUOUS = 0.5
"""Share of these views from which it is in doubt, if they are also found more than their depth
away, as in equal rooms."""


@dataclass(frozen=True, kw_only=True, eq=False)
class OrientedPoints:
    """N points of a surface in the world."""

    xyz: Array
    """float32 [N, 3]."""
    normals: Array
    """float [N, 3], unit length."""
    spacing: float
    """Distance between neighboring points."""

    def behind(self, xy: Array, K: Array, T_world_camera: Array, size: tuple[int, int]) -> Array:
        """Return what pixels [M, 2] show in the frame of their camera, [M, 3]; NaN if unknown."""
        T = invert(T_world_camera)
        # Several times as fast as `project`, for a million points.
        seen = cv2.transform(self.xyz[None], K @ T[:3])[0]
        z = seen[:, 2].copy()
        with np.errstate(divide="ignore", invalid="ignore"):
            uv = seen[:, :2] / (SHRUNK * z[:, None])
            radius = np.clip(np.float32(self.spacing * K[0, 0] / SHRUNK) / z, 0, LARGEST_DISC_PX)
        shape = size[1] // SHRUNK + 1, size[0] // SHRUNK + 1
        index = np.full(shape, -1, np.int32)
        splat(uv, z, radius, np.full(shape, np.inf, np.float32), index)
        column, row = (xy // SHRUNK).astype(np.int64).T
        hit = index[row, column]
        point, normal = self.xyz[hit] @ T[:3, :3].T + T[:3, 3], self.normals[hit] @ T[:3, :3].T
        rays = np.column_stack([xy, np.ones(len(xy))]) @ np.linalg.inv(K).T
        slope = np.sum(rays * normal, axis=1)
        known = (hit >= 0) & (slope < -STEEPEST * np.linalg.norm(rays, axis=1))
        return rays * (np.sum(point * normal, axis=1) / np.where(known, slope, np.nan))[:, None]


@dataclass(frozen=True, kw_only=True, eq=False)
class SurfaceView:
    """An image with a pose, and its N features that lie on a known surface."""

    T_world_camera: Array
    """float64 [4, 4]."""
    K: Array
    """float64 [3, 3] px."""
    image: Callable[[], Array]
    """Reads the image again, RGB uint8 [H, W, 3]."""
    size: tuple[int, int]
    """(width, height) px."""
    features: Features
    xyz: Array
    """float64 [N, 3], in the frame of the camera."""

    @property
    def depth(self) -> float:
        """Median depth of the features; infinite without any."""
        return float(np.median(self.xyz[:, 2])) if len(self.xyz) else np.inf

    @classmethod
    def of(
        cls, image: Callable[[], Array], K: Array, T_world_camera: Array, surface: OrientedPoints
    ) -> Self:
        """Describe an image that shows a surface."""
        gray = cv2.cvtColor(image(), cv2.COLOR_RGB2GRAY)
        size = gray.shape[1], gray.shape[0]
        found = fast_sift(gray, most=FEATURES, doubled=max(size) < LARGE_PX)
        xyz = surface.behind(found.xy, K, T_world_camera, size)
        known = np.isfinite(xyz[:, 2])
        features = Features(xy=found.xy[known], descriptors=found.descriptors[known])
        return cls(
            T_world_camera=T_world_camera,
            K=K,
            image=image,
            size=size,
            features=features,
            xyz=xyz[known],
        )


@dataclass(frozen=True, kw_only=True, eq=False)
class Revisit:
    """A late view that shows the same place as an early one."""

    early: int
    late: int
    T_early_late: Array
    """float64 [4, 4]: pose of the late camera in the frame of the early one."""
    scale: float
    """Size of a thing in the early view relative to the late one."""
    points: int
    """Number of matches that fit."""
    drift: float
    """Distance from there to its former pose, as a share of the way between both views."""
    fitted_before: bool
    """Whether the former pose shows these matches at their keypoints too."""

    @property
    def S_early_late(self) -> Array:
        """`T_early_late` with the `scale`, float64 [4, 4]."""
        return self.T_early_late @ np.diag([self.scale] * 3 + [1.0])


@dataclass(frozen=True, kw_only=True, eq=False)
class Overlap:
    """Two ways with worlds of their own that show the same place."""

    target: int
    source: int
    """Numbers of a view of each that shows it."""
    S_target_source: Array
    """float64 [4, 4]: similarity from the world of the second to that of the first."""
    views: int
    """Number of views that agree with it, in the way that has fewer."""

    def inverse(self) -> Self:
        """Return it with both ways exchanged."""
        S = np.linalg.inv(self.S_target_source)
        return replace(self, target=self.source, source=self.target, S_target_source=S)


def may_return(T_world_camera: Array) -> Array:
    """Return whether camera j could show what i did, for poses [V, 4, 4] in order: bool [V, V]."""
    centers, axes = T_world_camera[:, :3, 3], T_world_camera[:, :3, 2]
    way = _way_lengths(T_world_camera)
    near = np.linalg.norm(centers - centers[:, None], axis=2) < NEAR * (way - way[:, None])
    return near & (axes @ axes.T > np.cos(np.radians(ALIGNED_DEG)))


def find_revisits(
    views: dict[int, SurfaceView], compared: Array, T_world_camera: Array
) -> tuple[list[Revisit], list[Revisit]]:
    """Return the loops of a way, and those that the images confirm but drift does not explain.

    Args:
        views: Some of V views, by their number.
        compared: bool [V, V]: whether view j is looked for in view i.
        T_world_camera: Poses [V, 4, 4] of all, in order.
    """
    found, way = list[Revisit](), _way_lengths(T_world_camera)
    for late in sorted(views):
        far = way[late] - way > SHORTEST * views[late].depth
        earlier = [i for i in np.flatnonzero(compared[:, late] & far).tolist() if i in views]
        words = [views[i].features.words for i in earlier]
        for n in most_similar(views[late].features.words, words, RETRIEVED):
            early = earlier[n]
            found += filter(None, [_located(views, early, late, way[late] - way[early])])
    kept = _supported(_consistent(found, views, way))
    closed = {one.late for one in kept}
    return kept, _supported([one for one in found if one.late not in closed])


def find_overlaps(views: list[SurfaceView], owner: Array, compared: Array) -> list[Overlap]:
    """Return where ways show the same place; up to one overlap for each ordered pair of them.

    Args:
        views: V views of W ways, each in the world of its way.
        owner: The way of each, int64 [V].
        compared: bool [W, W]: whether the views of way j are looked for in way i.
    """
    numbered, found = dict(enumerate(views)), dict[tuple[int, int], list[Revisit]]()
    for late, view in enumerate(views):
        others = np.flatnonzero(compared[owner, owner[late]]).tolist()
        words = [views[i].features.words for i in others]
        for n in most_similar(view.features.words, words, RETRIEVED):
            if one := _located(numbered, others[n], late, np.inf):
                found.setdefault((owner[one.early], owner[late]), []).append(one)
    overlaps = {ways: _overlap(some, views) for ways, some in found.items()}
    # A place that one way has twice is only ambiguous for the views of the other.
    ambiguous = {frozenset(ways) for ways, (_, unique) in overlaps.items() if not unique}
    return [
        one
        for ways, (one, _) in overlaps.items()
        if one.views >= LEAST_VIEWS and frozenset(ways) not in ambiguous
    ]


def has_drifted(loops: list[Revisit]) -> bool:
    """Return whether the poses contradict some loops; otherwise, closing them only adds noise."""
    return bool(_supported([one for one in loops if not one.fitted_before]))


def _overlap(found: list[Revisit], views: list[SurfaceView]) -> tuple[Overlap, bool]:
    """Return what most revisits between two ways agree on, and whether it is unambiguous."""
    late = np.array([one.late for one in found])
    T_source = np.stack([views[one.late].T_world_camera for one in found])
    S_target = np.stack([views[one.early].T_world_camera @ one.S_early_late for one in found])
    S = S_target @ invert(T_source)
    # Row i is where the similarity of revisit i puts the cameras of the others.
    apart = invert(without_scale(S_target)) @ without_scale(S[:, None] @ T_source)
    depth = np.array([views[one.early].depth for one in found])
    away = np.linalg.norm(apart[..., :3, 3], axis=-1) / depth
    agrees = (away <= SLACK) & (rotation_angle_deg(apart[..., :3, :3]) <= SLACK_DEG)
    best = max(range(len(found)), key=lambda i: len(set(late[agrees[i]])))
    rows, agreeing = np.flatnonzero(agrees[best]), set(late[agrees[best]])
    # Cameras may lie on a line; the points that they show do not.
    source, target = (
        np.concatenate([views[late[i]].xyz @ T[i, :3, :3].T + T[i, :3, 3] for i in rows])
        for T in (T_source, S_target)
    )
    scale, R, t = align_sim3(source, target)
    overlap = Overlap(
        target=found[best].early,
        source=found[best].late,
        S_target_source=np.vstack([np.column_stack([scale * R, t]), [0, 0, 0, 1]]),
        views=min(len(agreeing), len({found[i].early for i in rows})),
    )
    return overlap, len(agreeing & set(late[away[best] > 1])) < AMBIGUOUS * len(agreeing)


def _located(views: dict[int, SurfaceView], early: int, late: int, length: float) -> Revisit | None:
    """Return the loop between two views a way of this length apart, if their images confirm one."""
    a, b = views[early], views[late]
    in_a, in_b = match(a.features, b.features).T
    cameras = [given_camera(1, one.K.ravel(), one.size) for one in (a, b)]
    xy = b.features.xy.astype(np.float64)
    pose = fitted(in_b, a.xyz[in_a], [[]] * len(in_a), xy, cameras[1], seed=0)
    if pose is None:
        return None
    scale = float(np.median((pose.pose * pose.xyz)[:, 2] / b.xyz[pose.keypoint, 2]))
    T = pose.T_world_camera
    counts = [len(a.xyz), len(b.xyz)]
    posed = PosedImages(
        keyframe=np.array([early, late]),
        images=[smoothed(a.image()), smoothed(b.image())],
        masks=None,
        cameras=cameras,
        focal_px=np.array([camera.mean_focal_length() for camera in cameras]),
        T_camera_world=np.stack([np.eye(4), invert(T)])[:, :3],
        points=np.concatenate([a.xyz, scale * b.xyz @ T[:3, :3].T + T[:3, 3]]),
        point=np.arange(sum(counts)),
        view=np.repeat([0, 1], counts),
        xy=np.concatenate([a.features.xy, xy]),
    )
    if not is_confirmed(posed, np.array([False, True]), FOUND_IN_ONE):
        return None
    moved = np.linalg.norm((a.T_world_camera @ T - b.T_world_camera)[:3, 3])
    former = pycolmap.Rigid3d((invert(b.T_world_camera) @ a.T_world_camera)[:3])
    return Revisit(
        early=early,
        late=late,
        T_early_late=T,
        scale=scale,
        points=len(pose.keypoint),
        drift=float(moved / length),
        fitted_before=agree(former, pose.xyz, xy[pose.keypoint], cameras[1]),
    )


def _consistent(found: list[Revisit], views: dict[int, SurfaceView], way: Array) -> list[Revisit]:
    """Return the loops that drift explains and that agree, preferring those with less drift."""
    kept: list[Revisit] = []
    # The first entry stands for the way without any loop.
    corrections = [np.eye(4)]
    for one in sorted(found, key=lambda one: one.drift):
        early, T_world_late = views[one.early], views[one.late].T_world_camera
        located, ends = early.T_world_camera @ one.T_early_late, way[[one.early, one.late]]
        # Two loops form a circle, along which drift may accumulate.
        circles = (np.abs(way[[other.early, other.late]] - ends).sum() for other in kept)
        around = np.array([ends[1] - ends[0], *circles])
        apart = invert(located) @ without_scale(np.stack(corrections) @ T_world_late)
        slack = SLACK * early.depth
        near = np.linalg.norm(apart[:, :3, 3], axis=1) <= MOST_DRIFT * around + slack
        most_deg = MOST_DRIFT_DEG * np.minimum(around / around[0], 1) + SLACK_DEG
        if np.all(near & (rotation_angle_deg(apart[:, :3, :3]) <= most_deg)):
            kept.append(one)
            corrections.append(early.T_world_camera @ one.S_early_late @ invert(T_world_late))
    return kept


def _way_lengths(T_world_camera: Array) -> Array:
    """Return the length of the way from the first of some cameras [V, 4, 4] to each, [V]."""
    centers = T_world_camera[:, :3, 3]
    return np.cumsum(np.linalg.norm(np.diff(centers, axis=0, prepend=centers[:1]), axis=1))


def _supported(loops: list[Revisit]) -> list[Revisit]:
    """Return the loops whose late view is not the only one nearby that has any."""
    late = {one.late for one in loops}
    return [one for one in loops if any(0 < abs(one.late - other) <= SUPPORT for other in late)]
