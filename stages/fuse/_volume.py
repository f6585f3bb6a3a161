"""A truncated signed distance field over hashed blocks of voxels (Niessner et al. 2013).

Voxel (i, j, k) lies at (i, j, k) times the voxel size. Distances are measured along the optical
axis, and are positive in front of the surface. All of this is as in Open3D's `VoxelBlockGrid`.
"""

from __future__ import annotations

import mmap
from dataclasses import dataclass

import numpy as np
import numpy.typing as npt

from pipeline.contract import Array
from stages._geometry.transforms import invert
from stages._kernels.simd import LANES, gather, kernel, load, ramp, smallest, store, where

__all__ = ["BLOCK", "BLOCK_BYTES", "Blocks", "DepthImage", "Volume"]

BLOCK = LANES
"""Voxels along the side of a block: a row is one vector."""
CHANNELS = DISTANCE, VIEWS, WEIGHT, RED, GREEN, BLUE = range(6)
"""What a voxel holds, each as uint16."""
BLOCK_BYTES = 2 * len(CHANNELS) * BLOCK**3
LARGEST = 65535
SURFACE, COLOR_UNIT, WEIGHT_UNIT = LARGEST / 2, 256, 256
"""Stored values of distance 0, of one color level, and of the weight of a view."""
TRUNCATION_VOXELS = 4.0
STRIDE, STEPS = 4, 4
"""Spacing in px of the rays that find blocks, and the number of samples on each."""
FARTHEST_BLOCK = 2.0**40
"""Limit on the coordinates of blocks; it also excludes NaN."""

Blocks = npt.NDArray[np.int64]
"""Numbers of blocks, [B]."""


@dataclass(frozen=True, kw_only=True, slots=True)
class DepthImage:
    """A view to integrate."""

    depth: Array
    """float32 [H, W] in world units, 0 where unknown."""
    image: Array
    """uint8 [H, W, 3]."""
    intrinsics: Array
    """float64 [3, 3] px, pixel centers at 0.5."""
    T_world_camera: Array
    """float64 [4, 4]."""
    reliable: float = np.inf
    """Depth beyond which the weight falls with its fourth power, as the precision of stereo."""


class Volume:
    """Blocks of voxels, numbered in the order in which views reach them.

    Args:
        voxel: Size of the voxels in world units.
        most: Maximum number of blocks; only those in use take memory.
    """

    def __init__(self, voxel: float, most: int) -> None:
        memory = mmap.mmap(-1, most * BLOCK_BYTES, access=mmap.ACCESS_COPY)
        self.voxels = np.frombuffer(memory, np.uint16).reshape(most, len(CHANNELS), BLOCK**3)
        """Channels of each block; x changes fastest, then y."""
        self.position = np.zeros((most, 3), np.int64)
        """Coordinates of each block in the grid of blocks."""
        self._table = np.empty(1 << (2 * most).bit_length(), np.int32)
        self.reset(voxel)

    def reset(self, voxel: float) -> None:
        """Remove all blocks, and continue with voxels of this size."""
        self.voxel, self.count = voxel, 0
        self._table[:] = -1

    def allocate(self, view: DepthImage) -> Blocks | None:
        """Return the blocks near the surface of a view; None if there is no room for them."""
        to_blocks = view.T_world_camera[:3] / (BLOCK * self.voxel)
        to_blocks[:, :3] = to_blocks[:, :3] @ np.linalg.inv(view.intrinsics)
        reached, known = np.zeros(len(self.position), np.bool_), self.count
        reach = TRUNCATION_VOXELS * self.voxel
        self.count, fits = _allocate(
            view.depth, to_blocks, reach, self._table, self.position, known, reached
        )
        self.voxels[known : self.count] = 0
        return np.flatnonzero(reached) if fits else None

    def integrate(self, view: DepthImage, blocks: Blocks) -> None:
        """Add a view to the running means of some blocks."""
        to_image = view.intrinsics @ invert(view.T_world_camera)[:3]
        to_image[:, :3] *= self.voxel
        image = np.ascontiguousarray(view.image).view()
        # Otherwise writable images would need a kernel of their own.
        image.flags.writeable = False
        limits = TRUNCATION_VOXELS * self.voxel, view.reliable
        _integrate(
            view.depth, _packed(image), to_image, *limits, blocks, self.position, self.voxels
        )

    def around(self, blocks: Blocks) -> npt.NDArray[np.int32]:
        """Return the blocks around some, by z, y and x, [B, 3, 3, 3]; -1 for none."""
        return _around(blocks, self._table, self.position)


@kernel()
def _slot(table, position, x, y, z):
    """Return where a block is in the hash table, or belongs (Teschner et al. 2003)."""
    slot = (x * 73856093 ^ y * 19349663 ^ z * 83492791) & (len(table) - 1)
    while table[slot] >= 0:
        block = table[slot]
        if (position[block, 0] == x) & (position[block, 1] == y) & (position[block, 2] == z):
            break
        slot = (slot + 1) & (len(table) - 1)
    return slot


@kernel()
def _around(blocks, table, position):
    out = np.empty((len(blocks), 3, 3, 3), np.int32)
    for n, block in enumerate(blocks):
        x, y, z = position[block, 0] - 1, position[block, 1] - 1, position[block, 2] - 1
        for k, j, i in np.ndindex(3, 3, 3):
            out[n, k, j, i] = table[_slot(table, position, x + i, y + j, z + k)]
    return out


@kernel()
def _allocate(depth, M, reach, table, position, count, reached):
    """Mark the blocks within `reach` of a depth map; return the count of all, and if they fit."""
    rows, columns = depth.shape
    for v in range(0, rows, STRIDE):
        for step in range(STEPS):
            offset, last = reach * (2 * step / (STEPS - 1) - 1), (np.inf, np.inf, np.inf)
            for u in range(0, columns, STRIDE):
                if depth[v, u] <= 0:
                    continue
                d = max(depth[v, u] + offset, 0.0)
                x = np.floor((M[0, 0] * u + M[0, 1] * v + M[0, 2]) * d + M[0, 3])
                y = np.floor((M[1, 0] * u + M[1, 1] * v + M[1, 2]) * d + M[1, 3])
                z = np.floor((M[2, 0] * u + M[2, 1] * v + M[2, 2]) * d + M[2, 3])
                if (x, y, z) == last or not abs(x) + abs(y) + abs(z) < FARTHEST_BLOCK:
                    continue
                last = x, y, z
                slot = _slot(table, position, int(x), int(y), int(z))
                if table[slot] < 0:
                    if count == len(position):
                        return count, False
                    position[count, 0], position[count, 1], position[count, 2] = last
                    table[slot] = count
                    count += 1
                reached[table[slot]] = True
    return count, True


@kernel()
def _packed(image):
    """Return each color [H, W, 3] as one number of 24 bits, which float32 holds exactly."""
    values = image.reshape(-1)
    out = np.empty(len(values) // 3, np.float32)
    for n in range(len(out)):
        out[n] = np.int32(values[3 * n] + 256 * values[3 * n + 1] + 65536 * values[3 * n + 2])
    return out.reshape(image.shape[:2])


@kernel()
def _integrate(depth, colors, P, reach, reliable, blocks, position, voxels):
    """Update the voxels of some blocks; P [3, 4] projects their coordinates to pixels."""
    rows, columns = depth.shape
    along_x, along_y, along_z = ramp(0) * P[0, 0], ramp(0) * P[1, 0], ramp(0) * P[2, 0]
    seen = np.empty((3, BLOCK**3), np.float32)
    for block in blocks:
        x = BLOCK * position[block, 0]
        for at in range(0, BLOCK**3, BLOCK):
            y = BLOCK * position[block, 1] + at // BLOCK % BLOCK
            z = BLOCK * position[block, 2] + at // BLOCK**2
            qz = along_z + (P[2, 0] * x + P[2, 1] * y + P[2, 2] * z + P[2, 3])
            u = (along_x + (P[0, 0] * x + P[0, 1] * y + P[0, 2] * z + P[0, 3])) / qz
            v = (along_y + (P[1, 0] * x + P[1, 1] * y + P[1, 2] * z + P[1, 3])) / qz
            inside = (qz > 0) & (u >= 0) & (v >= 0) & (u <= columns - 1) & (v <= rows - 1)
            measured = gather(depth, u, v)
            store(where(inside & (measured + reach >= qz), measured, 0), seen, 0, at)
            store(min((measured - qz) * (1 / reach), 1), seen, 1, at)
            store(gather(colors, u, v), seen, 2, at)
        for at in range(0, BLOCK**3, BLOCK):
            measured = load(seen, 0, at)
            if smallest(0 - measured) >= 0:
                continue
            nearness = min(reliable / measured, 1)
            nearness *= nearness
            weight = where(measured > 0, max(WEIGHT_UNIT * nearness * nearness, 1), 0)
            total = load(voxels, block, WEIGHT, at) + weight
            views = load(voxels, block, VIEWS, at) + min(weight, 1)
            store(min(total, LARGEST), voxels, block, WEIGHT, at)
            store(min(views, LARGEST), voxels, block, VIEWS, at)
            share = weight / max(total, 1)
            old, new = load(voxels, block, DISTANCE, at), SURFACE * (load(seen, 1, at) + 1)
            store(old + share * (max(new, 0) - old) + 0.5, voxels, block, DISTANCE, at)
            color = load(seen, 2, at)
            for channel in range(RED, BLUE + 1):
                rest = np.floor(color * (1 / 256))
                old, new = load(voxels, block, channel, at), COLOR_UNIT * (color - 256 * rest)
                store(old + share * (new - old) + 0.5, voxels, block, channel, at)
                color = rest
