"""The surface inside blocks of a volume, by marching cubes (Lorensen and Cline 1987).

A vertex lies on the edge from a voxel to the next one along an axis. Edges are numbered through the
whole volume: by block, voxel and axis. Triangles refer to vertices by these numbers, so the surface
of one block can be replaced while that of the others stays.
"""

from __future__ import annotations

from functools import cache
from itertools import pairwise, product
from pathlib import Path
from typing import NamedTuple

import numpy as np

from pipeline.contract import Array
from stages._kernels.compiling import kernel_decorator
from stages.fuse._volume import BLOCK, COLOR_UNIT, DISTANCE, RED, SURFACE, VIEWS, Blocks, Volume

__all__ = ["BlockSurfaces", "extract"]

kernel = kernel_decorator([Path(__file__).with_name("_volume.py")])

SIDE = BLOCK + 3
"""Voxels along a block with its margins: cubes reach one further, and normals one more each way."""
STEP = (1, SIDE, SIDE**2)
"""Offset of the next voxel along each axis there."""
MOST_TRIANGLES = 5
"""Of one cube."""
AT_ONCE = 128
"""Number of blocks for whose largest possible surface memory is reserved."""


class BlockSurfaces(NamedTuple):
    """The surface in some blocks, one block after the other."""

    vertices: Array
    """Position, unit normal and color (0 to 255), float32 [V, 9]."""
    edges: Array
    """Edge of each vertex, ascending, uint32 [V]."""
    triangles: Array
    """Edges of their vertices, counterclockwise from the front, uint32 [F, 3]."""
    counts: Array
    """Number of vertices and of triangles in each block, int64 [B, 2]."""


def extract(volume: Volume, blocks: Blocks, least: float) -> BlockSurfaces:
    """Return the surface in some blocks, between voxels that at least so many views have seen."""
    cubes = AT_ONCE * BLOCK**3
    vertices, edges = np.empty((3 * cubes, 9), np.float32), np.empty(3 * cubes, np.uint32)
    triangles = np.empty((MOST_TRIANGLES * cubes, 3), np.uint32)
    grid = volume.voxels, volume.position, float(volume.voxel), float(least)
    parts = []
    for start in range(0, max(len(blocks), 1), AT_ONCE):
        around = volume.around(blocks[start : start + AT_ONCE])
        ends = _march(*grid, around, _cases(), vertices, edges, triangles)
        (v, f), counts = ends[-1], np.diff(ends, axis=0)
        parts.append((vertices[:v].copy(), edges[:v].copy(), triangles[:f].copy(), counts))
    return BlockSurfaces(*map(np.concatenate, zip(*parts, strict=True)))


@cache
def _cases() -> Array:
    """Return the triangles of a cube for each set of corners that are behind the surface.

    Bit a of the number of a corner is its coordinate on axis a. On each face, the surface cuts off
    the corners behind it. Both cubes at a face do so alike, which leaves no holes. The cuts form
    closed polygons.

    Returns:
        int64 [256, MOST_TRIANGLES, 3, 2]: for each vertex the offset of the voxel where its edge
        begins, and the axis; -1 after the last triangle.
    """
    faces = []
    for axis, side in product(range(3), range(2)):
        u, v = 1 << (axis + 1) % 3, 1 << (axis + 2) % 3
        # Counterclockwise from outside.
        faces.append([side << axis | corner for corner in (0, u, u | v, v)][:: 1 if side else -1])
    cases = np.full((256, MOST_TRIANGLES, 3, 2), -1)
    for case in range(256):
        following = {}
        for corners in faces:
            sides = pairwise([*corners, corners[0]])
            crossed = [(a, b) for a, b in sides if (case >> a ^ case >> b) & 1]
            for enters, leaves in pairwise(crossed + crossed[:1]):
                if case >> enters[1] & 1:
                    following[_edge(*enters)] = _edge(*leaves)
        count = 0
        while following:
            first, second = following.popitem()
            while (third := following.pop(second)) != first:
                cases[case, count] = first, second, third
                second, count = third, count + 1
    return cases


def _edge(a: int, b: int) -> tuple[int, int]:
    return sum(STEP[axis] for axis in range(3) if (a & b) >> axis & 1), (a ^ b) >> 1


@kernel()
def _march(voxels, position, size, least, around, cases, vertices, edges, triangles):
    """Fill the last three arrays; return how many rows the first n blocks have, [B + 1, 2]."""
    ends = np.zeros((len(around) + 1, 2), np.int64)
    distance, number = np.empty(SIDE**3, np.float32), np.empty(SIDE**3, np.uint32)
    known, behind = np.empty(SIDE**2, np.int64), np.empty(SIDE**2, np.int64)
    v = f = 0
    for n in range(len(around)):
        _with_margins(voxels, around[n], least, distance, number, known, behind)
        origin = position[around[n, 1, 1, 1]]
        for z in range(1, BLOCK + 1):
            for row in range(z * SIDE + 1, z * SIDE + BLOCK + 1):
                # Bit x stands for the voxel, or the cube that begins there.
                a, b = behind[row], behind[row + 1]
                c, d = behind[row + SIDE], behind[row + SIDE + 1]
                along_x = known[row] & known[row] >> 1
                along_y, along_z = known[row] & known[row + 1], known[row] & known[row + SIDE]
                crossed = (a ^ a >> 1) & along_x, (a ^ b) & along_y, (a ^ c) & along_z
                whole = along_y & along_z & known[row + SIDE + 1]
                some, every = a | b | c | d, a & b & c & d
                cut = whole & whole >> 1 & (some | some >> 1) & ~(every & every >> 1)
                wanted = cut | crossed[0] | crossed[1] | crossed[2]
                for x in range(1, BLOCK + 1 if wanted else 0):
                    if not wanted >> x & 1:
                        continue
                    at = row * SIDE + x
                    for axis in range(3):
                        if crossed[axis] >> x & 1:
                            _vertex(voxels, origin, size, distance, number, at, axis, vertices, v)
                            edges[v] = 3 * number[at] + axis
                            v += 1
                    if cut >> x & 1:
                        case = (
                            a >> x & 3 | (b >> x & 3) << 2 | (c >> x & 3) << 4 | (d >> x & 3) << 6
                        )
                        for t in range(MOST_TRIANGLES):
                            if cases[case, t, 0, 0] < 0:
                                break
                            for k in range(3):
                                offset, axis = cases[case, t, k, 0], cases[case, t, k, 1]
                                triangles[f, k] = 3 * number[at + offset] + axis
                            f += 1
        ends[n + 1, 0], ends[n + 1, 1] = v, f
    return ends


@kernel()
def _with_margins(voxels, around, least, distance, number, known, behind):
    """Read a block and its margins.

    Fills `distance`, 0 where no view saw it, and the `number` of each voxel in the volume, [SIDE³];
    and for each row [SIDE²] the bits of the voxels that are `known` and `behind` the surface.
    """
    for row in range(SIDE**2):
        z, y = row // SIDE + BLOCK - 1, row % SIDE + BLOCK - 1
        start = (z % BLOCK * BLOCK + y % BLOCK) * BLOCK
        blocks = (
            around[z // BLOCK, y // BLOCK, 0],
            around[z // BLOCK, y // BLOCK, 1],
            around[z // BLOCK, y // BLOCK, 2],
        )
        seen = negative = 0
        for x in range(SIDE):
            block, at = blocks[(x + BLOCK - 1) // BLOCK], start + (x + BLOCK - 1) % BLOCK
            views = voxels[max(block, 0), VIEWS, at] * (block >= 0)
            value = voxels[max(block, 0), DISTANCE, at]
            distance[row * SIDE + x] = (value - SURFACE) * (views > 0)
            number[row * SIDE + x] = block * BLOCK**3 + at
            seen |= (views >= least) << x
            negative |= (value < SURFACE) << x
        known[row], behind[row] = seen, negative


@kernel()
def _vertex(voxels, origin, size, distance, number, at, axis, vertices, v):
    """Fill row v with the vertex on the edge from a voxel along an axis."""
    to = at + STEP[axis]
    share = distance[at] / (distance[at] - distance[to])
    square = 0.0
    for k in range(3):
        step = STEP[k]
        vertices[v, k] = size * (BLOCK * origin[k] + at // step % SIDE - 1 + share * (k == axis))
        a, b = distance[at + step] - distance[at - step], distance[to + step] - distance[to - step]
        vertices[v, 3 + k] = a + share * (b - a)
        square += vertices[v, 3 + k] ** 2
        a = np.float32(voxels[number[at] // BLOCK**3, RED + k, number[at] % BLOCK**3])
        b = np.float32(voxels[number[to] // BLOCK**3, RED + k, number[to] % BLOCK**3])
        vertices[v, 6 + k] = (a + share * (b - a)) / COLOR_UNIT
    for k in range(3, 6):
        vertices[v, k] /= max(np.sqrt(square), 1e-12)
