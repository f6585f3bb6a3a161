"""Large planes of the scene, which continue where single views cannot measure them.

Floors, walls and tables are often faintly textured, and their parts near the image border appear in
few views. Where depth is uncertain next to a part of such a plane, the plane is a better guess than
what matching found there; the images then decide (Xu and Tao 2020 use planes as a prior likewise).
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass

import cv2
import numpy as np
import numpy.typing as npt

from stages._kernels.simd import kernel
from stages.depth._matching.rig import Rig

__all__ = ["Plane", "continued", "find_planes"]

Map = npt.NDArray[np.float32]
Mask = npt.NDArray[np.bool_]
Floats = npt.NDArray[np.float64]

MOST_PLANES = 10
LEAST_SHARE = 0.01
"""Minimum share of the sampled points on a plane."""
TOLERANCE = 0.01
"""Maximum distance from a plane, as a share of the depth."""
PARALLEL = 0.9
"""Minimum cosine between the normals of a plane and of its points."""
STRIDE, SPAN = 4, 4
"""Spacing of the sampled points, and reach of the differences that give their normals, px."""
TRIES = 150
"""Hypotheses per plane, each a point and its normal: a plane with 2 % of the points is tried with a
probability of 95 %."""
REACH = 0.2
"""Maximum distance over which a plane is continued, as a share of the image's width."""


@dataclass(frozen=True, slots=True)
class Plane:
    """All x with `normal @ x == offset`."""

    normal: Floats
    """[3], of unit length."""
    offset: float

    def holds(self, xyz: Floats, normals: Floats, reach: Floats) -> Mask:
        """Return which points [N, 3] are within their `reach` [N] of it, and parallel to it."""
        close = np.abs(xyz @ self.normal - self.offset) < reach
        return close & (np.abs(normals @ self.normal) > PARALLEL)

    def seen_from(self, rig: Rig, i: int, scale: float) -> Floats:
        """Return [3] whose product with a pixel (u, v, 1) of view i is its inverse depth there."""
        T = rig.T_camera_world[i]
        normal = T[:3, :3] @ self.normal
        return normal @ rig.K_inverse[i] / (scale, scale, 1) / (self.offset + normal @ T[:3, 3])


def find_planes(
    rig: Rig, views: Sequence[int], near: Map, sure: Mask, scale: float, most: int = 15_000
) -> list[Plane]:
    """Return the largest planes among the `sure` pixels of some views, inverse depths [R, H, W].

    RANSAC with normals on up to `most` points (Schnabel et al. 2007), each plane then fitted to
    its points.
    """
    parts = [_points(rig, i, near[n], sure[n], scale) for n, i in enumerate(views)]
    xyz, normals, reach = (np.concatenate(part) for part in zip(*parts, strict=True))
    random = np.random.default_rng(0)
    chosen = random.permutation(len(xyz))[:most]
    xyz, normals, reach = xyz[chosen], normals[chosen], TOLERANCE * reach[chosen]
    least = max(LEAST_SHARE * len(xyz), 50)
    planes = list[Plane]()
    while len(planes) < MOST_PLANES and len(xyz) >= least:
        tried = random.integers(len(xyz), size=TRIES)
        best = tried[np.argmax(_support(np.vstack([xyz.T, normals.T, reach]).copy(), tried))]
        mine = Plane(normals[best], xyz[best] @ normals[best]).holds(xyz, normals, reach)
        if np.count_nonzero(mine) < least:
            break
        for _ in range(4):
            plane = _fit(xyz[mine], reach[mine])
            mine = plane.holds(xyz, normals, reach)
            if np.count_nonzero(mine) < least:
                return planes
        planes.append(plane)
        xyz, normals, reach = xyz[~mine], normals[~mine], reach[~mine]
    return planes


def continued(rig: Rig, i: int, planes: list[Plane], near: Map, sure: Mask, scale: float) -> Map:
    """Return the inverse depth [H, W] of the plane that continues into each pixel; 0 for none.

    That is the plane of the nearest `sure` pixel, if this one is on a plane and not too far away.
    """
    out = np.zeros_like(near)
    if not planes or not sure.any():
        return out
    distance, nearest = cv2.distanceTransformWithLabels(
        (~sure).astype(np.uint8), cv2.DIST_L2, 3, labelType=cv2.DIST_LABEL_PIXEL
    )
    of_label = np.zeros(nearest.max() + 1, np.int64)
    of_label[nearest[sure]] = np.flatnonzero(sure)
    source = np.where(~sure & (distance < REACH * near.shape[1]), of_label[nearest], -1)
    _continue(np.stack([plane.seen_from(rig, i, scale) for plane in planes]), near, source, out)
    return out


@kernel()
def _continue(planes, near, source, out):
    """Give each pixel the plane [P, 3] of the pixel whose number is its `source`; -1 for none."""
    rows, columns = near.shape
    for y in range(rows):
        for x in range(columns):
            if source[y, x] < 0:
                continue
            row, column = divmod(source[y, x], columns)
            least = TOLERANCE * near[row, column]
            for k in range(len(planes)):
                a, b, c = planes[k, 0], planes[k, 1], planes[k, 2]
                off = abs(a * (column + 0.5) + b * (row + 0.5) + c - near[row, column])
                if off < least:
                    least, out[y, x] = off, max(a * (x + 0.5) + b * (y + 0.5) + c, 0)


@kernel()
def _support(points, tried):
    """Return how many points the plane through each `tried` one holds.

    `points` [7, N] are position, normal and reach.
    """
    counts = np.zeros(len(tried), np.int64)
    for k, i in enumerate(tried):
        a, b, c = points[3, i], points[4, i], points[5, i]
        offset, count = a * points[0, i] + b * points[1, i] + c * points[2, i], 0
        for n in range(points.shape[1]):
            off = a * points[0, n] + b * points[1, n] + c * points[2, n] - offset
            cosine = a * points[3, n] + b * points[4, n] + c * points[5, n]
            count += (abs(off) < points[6, n]) & (abs(cosine) > PARALLEL)
        counts[k] = count
    return counts


def _matrix(rig: Rig, i: int, scale: float) -> Floats:
    return np.diag([scale, scale, 1.0]) @ rig.K[i]


def _points(rig: Rig, i: int, near: Map, sure: Mask, scale: float) -> tuple[Floats, Floats, Floats]:
    """Return sampled points [N, 3] of a map in the world, their normals [N, 3] and depths [N]."""
    rows, columns = near.shape
    row, column = (
        n.ravel() for n in np.mgrid[SPAN : rows - SPAN : STRIDE, SPAN : columns - SPAN : STRIDE]
    )
    around = ((0, 0), (0, SPAN), (0, -SPAN), (SPAN, 0), (-SPAN, 0))
    known = np.logical_and.reduce([sure[row + v, column + u] for v, u in around])
    row, column = row[known], column[known]
    rays = np.linalg.inv(_matrix(rig, i, scale)).T

    def at(v: int, u: int) -> Floats:
        pixels = np.stack([column + u + 0.5, row + v + 0.5, np.ones(len(row))], axis=1)
        return pixels @ rays / near[row + v, column + u, None]

    middle, right, left, below, above = (at(v, u) for v, u in around)
    normals = np.cross(right - left, below - above)
    normals /= np.maximum(np.linalg.norm(normals, axis=1, keepdims=True), 1e-30)
    T = rig.T_world_camera[i]
    return middle @ T[:3, :3].T + T[:3, 3], normals @ T[:3, :3].T, middle[:, 2]


def _fit(xyz: Floats, reach: Floats) -> Plane:
    """Return the least-squares plane of points whose errors are proportional to `reach`."""
    weight = 1 / np.square(reach)
    middle = weight @ xyz / weight.sum()
    centered = xyz - middle
    normal = np.linalg.eigh((centered * weight[:, None]).T @ centered)[1][:, 0]
    return Plane(normal, float(normal @ middle))
