"""The triangle mesh of a volume, extracted again only where the volume has changed."""

from __future__ import annotations

from typing import NamedTuple

import numpy as np

from pipeline.contract import Array
from stages._kernels.compiling import kernel_decorator
from stages.fuse._marching_cubes import BlockSurfaces, extract
from stages.fuse._volume import Blocks, Volume

__all__ = ["GrowingMesh", "Mesh", "in_large_pieces"]

kernel = kernel_decorator()


class Mesh(NamedTuple):
    """Vertices and triangles."""

    xyz: Array
    """float32 [V, 3]."""
    normals: Array
    """float32 [V, 3]."""
    rgb: Array
    """uint8 [V, 3]."""
    triangles: Array
    """int32 [F, 3]."""


class GrowingMesh:
    """The mesh of a volume into which views are integrated one after the other."""

    def __init__(self, volume: Volume) -> None:
        """Start without a surface."""
        self._volume = volume
        self._surface = extract(volume, np.zeros(0, np.int64), 1)
        self._changed = np.zeros(len(volume.position), np.bool_)
        self._least_views = 0.0

    def changed(self, blocks: Blocks) -> None:
        """Record blocks whose voxels have changed."""
        self._changed[blocks] = True

    def update(self, least_views: float, least_triangles: int) -> Mesh:
        """Return the surface that enough views have seen, in pieces of enough triangles."""
        volume = self._volume
        if least_views != self._least_views:
            self._changed[: volume.count], self._least_views = True, least_views
        # Cubes and normals reach into the next blocks.
        beside = volume.around(np.flatnonzero(self._changed))
        self._changed[beside[beside >= 0]] = True
        again = np.flatnonzero(self._changed)
        self._changed[:] = False
        self._surface = _replaced(self._surface, extract(volume, again, least_views), again)
        vertices, edges, triangles, _ = self._surface
        triangles = _vertices_of(edges, triangles.reshape(-1)).reshape(-1, 3)
        kept = in_large_pieces(len(vertices), triangles, least_triangles)
        return Mesh(*_select(vertices, triangles, kept))


def _replaced(old: BlockSurfaces, new: BlockSurfaces, blocks: Blocks) -> BlockSurfaces:
    """Return the surface of all blocks, with a new one in some of them."""
    more = max(blocks.max(initial=-1) + 1 - len(old.counts), 0)
    counts = np.pad(old.counts, ((0, more), (0, 0)))
    starts = np.cumsum(counts, axis=0) - counts
    starts[blocks] = counts.sum(axis=0) + np.cumsum(new.counts, axis=0) - new.counts
    counts[blocks] = new.counts

    def merged(one: Array, other: Array, column: int, width: int) -> Array:
        words = (values.reshape(-1).view(np.uint32) for values in (one, other))
        spans = _spans(*words, width * starts[:, column], width * counts[:, column])
        return spans.view(one.dtype).reshape(-1, *one.shape[1:])

    return BlockSurfaces(
        vertices=merged(old.vertices, new.vertices, 0, 9),
        edges=merged(old.edges, new.edges, 0, 1),
        triangles=merged(old.triangles, new.triangles, 1, 3),
        counts=counts,
    )


@kernel()
def _spans(one, other, starts, counts):
    """Concatenate spans of two arrays; positions in the `other` follow those in the first."""
    out, done = np.empty(counts.sum(), np.uint32), 0
    for n, start in enumerate(starts):
        if counts[n]:
            source = one[start:] if start < len(one) else other[start - len(one) :]
            target = out[done:]
            for k in range(counts[n]):
                target[k] = source[k]
            done += counts[n]
    return out


@kernel()
def _vertices_of(edges, corners):
    """Return the rows of some edges [N] in the ascending `edges`.

    One bit for each edge and a count for every 32 of them fit into the cache; a table does not.
    """
    words = edges[-1] // 32 + 1 if len(edges) else 0
    bits, first = np.zeros(words, np.uint32), np.empty(words, np.uint32)
    for row in range(len(edges) - 1, -1, -1):
        bits[edges[row] // 32] |= 1 << edges[row] % 32
        first[edges[row] // 32] = row
    rows = np.empty(len(corners), np.uint32)
    for n in range(len(corners)):
        edge = corners[n]
        # The number of bits before it (Warren, Hacker's Delight, 5-1).
        before = bits[edge // 32] & (1 << edge % 32) - 1
        before -= before >> 1 & 0x55555555
        before = (before & 0x33333333) + (before >> 2 & 0x33333333)
        before = (before + (before >> 4) & 0x0F0F0F0F) * 0x01010101 >> 24 & 0xFF
        rows[n] = first[edge // 32] + before
    return rows


@kernel()
def in_large_pieces(count, triangles, least):
    """Return which vertices [count] are in a connected piece of at least so many triangles [F, 3].

    Vertices without a triangle never are. Union-find, with the lowest vertex as the root.
    """
    parent, size = np.empty(count, np.uint32), np.zeros(count, np.int32)
    for vertex in range(count):
        parent[vertex] = vertex
    for f in range(len(triangles)):
        for k in (1, 2):
            # Rem's algorithm (Patwary, Blair and Manne 2010).
            a, b = triangles[f, 0], triangles[f, k]
            while parent[a] != parent[b]:
                if parent[a] < parent[b]:
                    a, b = b, a
                parent[a], a = parent[b], parent[a]
    for vertex in range(count):
        parent[vertex] = parent[parent[vertex]]
    for f in range(len(triangles)):
        size[parent[triangles[f, 0]]] += 1
    kept = np.empty(count, np.bool_)
    for vertex in range(count):
        kept[vertex] = size[parent[vertex]] >= max(least, 1)
    return kept


@kernel()
def _select(vertices, triangles, kept):
    """Return the arrays of the `Mesh` of some pieces, given by their vertices."""
    xyz, normals = np.empty((len(kept), 3), np.float32), np.empty((len(kept), 3), np.float32)
    rgb, faces = np.empty((len(kept), 3), np.uint8), np.empty(triangles.shape, np.int32)
    number = np.empty(len(kept), np.int32)
    v = f = 0
    for row in range(len(kept)):
        number[row] = v
        for k in range(3):
            xyz[v, k], normals[v, k] = vertices[row, k], vertices[row, 3 + k]
            rgb[v, k] = vertices[row, 6 + k] + 0.5
        v += kept[row]
    for row in range(len(triangles)):
        for k in range(3):
            faces[f, k] = number[triangles[row, k]]
        f += kept[triangles[row, 0]]
    return xyz[:v], normals[:v], rgb[:v], faces[:f]
