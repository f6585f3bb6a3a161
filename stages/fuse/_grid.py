"""A voxel block grid that grows: views are integrated into it, and taken back where they moved."""

from __future__ import annotations

from collections.abc import Callable
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from pipeline.contract import DepthMaps, Views
from pipeline.contract.places import keeps_beginning
from stages.fuse._meshes import GrowingMesh
from stages.fuse._volume import Blocks, DepthImage, Volume

__all__ = ["Grid"]

MOVED = 0.25
"""Number of voxels by which a view may move, or its depth change, until it is integrated again.
Measured on a walk through four rooms: a precision of .87 at 5 cm, with 0.5 .85."""
FAR, AGAIN = 1.0, 8
"""Number of voxels from which all views that moved are integrated again at once, and the number of
others with each state of a growing place: what is new must not wait for them."""
EVERY = 16
"""Pixel stride, in rows and columns, at which depth maps are compared with what was integrated."""
LEAST_NEW = 0.01
"""Share of the pixels of a view whose depth must have become known before it is integrated too."""

Map = npt.NDArray[np.float32]


@dataclass(frozen=True, slots=True)
class _Integrated:
    """A view that was integrated."""

    T_world_camera: npt.NDArray[np.float64]
    focal_px: float
    typical: float
    """Median of its depth."""
    some: Map
    """Some pixels of its depth map, which was perhaps estimated again since."""
    farthest: float
    """Depth up to which it was integrated."""
    known: npt.NDArray[np.uint8]
    """Which pixels [H, W] were integrated, 8 a byte."""
    blocks: Blocks
    """Where they were integrated."""

    def moved(self, views: Views, depth: DepthMaps, row: int) -> float:
        """Return by how much camera or depth have moved its surface since, in world units."""
        pose = np.abs(views.T_world_camera[row] - self.T_world_camera)[:3]
        # Halfway to the border of the image.
        zoom = abs(1 / views.intrinsics[row, 0, 0] - 1 / self.focal_px) * views.images.shape[2] / 4
        moved = max(pose[:, 3].max(), self.typical * max(pose[:, :3].max(), zoom))
        change = np.abs(_some(depth, row) - self.some)
        change = change[np.isfinite(change)]
        return max(float(moved), float(np.median(change)) if change.any() else 0.0)

    def lacks(self, depth: DepthMaps, row: int, farthest: float) -> bool:
        """Return whether many more pixels are known now, or are no longer too far."""
        known, before = (np.count_nonzero(np.isfinite(z)) for z in (_some(depth, row), self.some))
        reached = np.count_nonzero((self.some > self.farthest) & (self.some <= farthest))
        return bool(max(known - before, reached) > LEAST_NEW * self.some.size)

    def pixels(self, shape: tuple[int, ...]) -> npt.NDArray[np.bool_]:
        """Return which pixels were integrated, bool [H, W]."""
        count = int(np.prod(shape))
        return np.unpackbits(self.known, count=count).view(np.bool_).reshape(shape)


class Grid:
    """A truncated signed distance field over sparse blocks, and the mesh of its surface.

    Args:
        volume: An empty volume.
        reliable: See `DepthImage`.
    """

    def __init__(self, volume: Volume, reliable: float) -> None:
        self.volume, self._reliable = volume, reliable
        self.mesh = GrowingMesh(volume)
        self._integrated: dict[int, _Integrated] = {}
        """What was integrated, by the number of the frame."""
        self._inherited: dict[int, Blocks] = {}
        """Blocks of the views that were thinned out, by the nearest frame that is left."""

    def update(
        self,
        views: Views,
        depth: DepthMaps,
        farthest: float,
        progress: Callable[[int], None],
        *,
        late: bool = False,
    ) -> bool:
        """Integrate new views and those that moved; return False if another grid is needed.

        That is where most views moved far, the oldest are gone, or there are too many blocks.

        Args:
            views: All views so far. What was seen in others stays, unless a view moves there.
            depth: Their depth.
            farthest: Maximum depth.
            progress: Called with the number of views that are done.
            late: Whether the next state of a growing place waits already. Views that moved little
                are then left for a later one; measured on four rooms, an F-score at most .003
                lower.
        """
        if not self._follow(views, depth, farthest, 0 if late else AGAIN):
            return False
        for row, index in enumerate(views.index.tolist()):
            before = self._integrated.get(index)
            if before is not None and not before.lacks(depth, row, farthest):
                continue
            if views.provisional and np.isnan(_some(depth, row)).all():
                # Its map comes later, and a late place has many such views.
                continue
            z = _usable(views, depth, row, farthest)
            known = z > 0
            if before is not None:
                # What was known before stays as it is.
                earlier = before.pixels(z.shape)
                known |= earlier
                z[earlier] = 0
            if not z.any():
                continue
            view = self._view(views, row, z)
            blocks = self.volume.allocate(view)
            if blocks is None:
                return False
            self.volume.integrate(view, blocks)
            self.mesh.changed(blocks)
            if before is not None:
                blocks = np.union1d(before.blocks, blocks)
            # Copied, since a view of shared memory would keep all of it.
            self._integrated[index] = _Integrated(
                views.T_world_camera[row].copy(),
                float(views.intrinsics[row, 0, 0]),
                _typical(_some(depth, row), farthest),
                _some(depth, row).copy(),
                farthest,
                np.packbits(known),
                blocks,
            )
            progress(row + 1)
        return True

    def _follow(self, views: Views, depth: DepthMaps, farthest: float, again: int) -> bool:
        """Take back views that moved; while the place grows, `again` of them, or all far ones.

        Returns False if most moved far, or the oldest are gone.
        """
        there = {i: row for row, i in enumerate(views.index.tolist()) if i in self._integrated}
        if self._integrated and not keeps_beginning(self._integrated, there, views.dropped_before):
            return False
        if withdrawn := [i for i in self._integrated if i > views.index[-1]]:
            self._take_back(withdrawn, withdrawn, views, depth, farthest)
        # Older views that are missing were only thinned out, and their surface stays.
        for i in self._integrated.keys() - there.keys():
            nearest = min(there, key=lambda other, i=i: abs(other - i))
            blocks = [self._inherited.pop(one) for one in (i, nearest) if one in self._inherited]
            blocks.append(self._integrated.pop(i).blocks)
            self._inherited[nearest] = np.unique(np.concatenate(blocks))
        voxels = {
            i: one.moved(views, depth, there[i]) / self.volume.voxel
            for i, one in self._integrated.items()
        }
        moved = sorted((i for i in there if voxels[i] > MOVED), key=lambda i: -voxels[i])
        far = sum(voxels[i] > FAR for i in moved)
        if 2 * far > len(there):
            return False
        if views.provisional:
            moved = moved[: max(far, again)]
        if moved:
            self._take_back(moved, moved[:far], views, depth, farthest)
        return True

    def _take_back(
        self, moved: list[int], far: list[int], views: Views, depth: DepthMaps, farthest: float
    ) -> None:
        """Empty the blocks that some views reached, and integrate what the others saw there.

        Those of them that moved `far` take the surface of thinned-out views with them.
        """
        emptied = np.zeros(len(self.volume.voxels), np.bool_)
        for index in moved:
            emptied[self._integrated.pop(index).blocks] = True
        for index in self._inherited.keys() & far:
            emptied[self._inherited.pop(index)] = True
        self.volume.voxels[emptied] = 0
        self.mesh.changed(np.flatnonzero(emptied))
        for row, index in enumerate(views.index.tolist()):
            other = self._integrated.get(index)
            if other is not None and len(blocks := other.blocks[emptied[other.blocks]]):
                z = _usable(views, depth, row, farthest)
                z *= other.pixels(z.shape)
                self.volume.integrate(self._view(views, row, z), blocks)

    def _view(self, views: Views, row: int, z: Map) -> DepthImage:
        return DepthImage(
            depth=z,
            image=views.images[row],
            intrinsics=views.intrinsics[row],
            T_world_camera=views.T_world_camera[row],
            reliable=self._reliable,
        )


def _usable(views: Views, depth: DepthMaps, row: int, farthest: float) -> Map:
    """Return the depth [H, W] of a view that is integrated; 0 elsewhere."""
    z = np.fmax(depth.depth[row], np.float32(0), order="C")
    z[z > farthest] = 0
    if views.masks is not None:
        # Moving objects must not become part of the surface, whatever made the depth.
        z[views.masks[row]] = 0
    return z


def _some(depth: DepthMaps, row: int) -> Map:
    return depth.depth[row, ::EVERY, ::EVERY]


def _typical(depth: Map, farthest: float) -> float:
    """Return the median of the depths that are integrated; `farthest` if there are none."""
    near = depth[depth <= farthest]
    return float(np.median(near)) if near.size else farthest
