"""`splats.compressed.ply`: PlayCanvas's compressed PLY, a quarter of `splats.ply`.

Read by SuperSplat, the PlayCanvas engine and Spark. Layout as in github.com/playcanvas/engine,
src/scene/gsplat/gsplat-compressed-data.js: blocks of 256 neighbors, whose places, sizes and colors
are shares of the block's range, and a byte for each harmonic. Axes are those of `splats.ply`.
"""

from __future__ import annotations

from pathlib import Path
from typing import Any, ClassVar, Literal

import numpy as np
import numpy.typing as npt

from pipeline.contract import Options, Splats, Stage, Views
from stages._formats.gaussian_encoding import (
    not_empty,
    opacity_bytes,
    smallest_three,
    take,
    writable,
)
from stages._formats.morton_order import morton_order
from stages._gaussians.spherical_harmonics import SH0
from stages.export._place_folders import publish_splats

__all__ = ["Config", "Model"]

Array = npt.NDArray[Any]

NAME = "splats.compressed.ply"
CHUNK = 256
"""Gaussians that share a range."""
BLOCK = 256 * CHUNK
"""Gaussians packed at a time, to limit memory."""
RANGES = [
    f"{end}_{what}"
    for group in (("x", "y", "z"), ("scale_x", "scale_y", "scale_z"), ("r", "g", "b"))
    for end in ("min", "max")
    for what in group
]
PACKED = ("packed_position", "packed_rotation", "packed_scale", "packed_color")
LOG_SCALES = (-20.0, 20.0)
"""Range of logarithms that readers expect."""
HARMONICS = 4.0
"""Largest harmonic that the format knows."""


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Writes the Gaussians in the order of their places."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, splats: Splats, views: Views | None = None) -> None:
        """Write the scene.

        Raises:
            PartNotMade: There are no Gaussians.
        """
        kept = not_empty(writable(self, splats, NAME), NAME)
        publish_splats(self, NAME, views, lambda path: write_compressed_ply(path, kept))


def write_compressed_ply(path: Path, splats: Splats) -> None:
    """Write the file; equal scenes give identical bytes."""
    count, rest = len(splats.means), 3 * (splats.sh.shape[1] - 1)
    chunks = -(-count // CHUNK)
    header = [
        "ply",
        "format binary_little_endian 1.0",
        "comment Gaussian splats by reel3d",
        f"comment antialiased {int(splats.antialiased)}",
        f"element chunk {chunks}",
        *(f"property float {name}" for name in RANGES),
        f"element vertex {count}",
        *(f"property uint {name}" for name in PACKED),
    ]
    if rest:
        header += [f"element sh {count}", *(f"property uchar f_rest_{i}" for i in range(rest))]
    text = "\n".join([*header, "end_header", ""]).encode("ascii")
    order = morton_order(splats.means)
    with path.open("wb") as file:
        file.write(text)
        vertices = len(text) + chunks * 4 * len(RANGES)
        harmonics = vertices + count * 4 * len(PACKED)
        for first in range(0, count, BLOCK):
            part = take(splats, order[first : first + BLOCK])
            ranges, packed = pack(part)
            file.seek(len(text) + first // CHUNK * 4 * len(RANGES))
            file.write(ranges.data)
            file.seek(vertices + first * 4 * len(PACKED))
            file.write(packed.data)
            file.seek(harmonics + first * rest)
            file.write(pack_harmonics(part.sh[:, 1:]).data)


def pack(splats: Splats) -> tuple[Array, Array]:
    """Return the ranges of the chunks, float32 [C, 18], and the Gaussians, uint32 [G, 4]."""
    ranges: list[Array] = []
    shares: list[Array] = []
    for values in (
        splats.means,
        np.clip(splats.log_scales, *LOG_SCALES),
        0.5 + SH0 * splats.sh[:, 0],
    ):
        low, high, share = _shares(values)
        ranges += [low, high]
        shares.append(share)
    position, scale, color = shares
    packed = [
        _joined(position, (11, 10, 11)),
        pack_rotations(splats.quats),
        _joined(scale, (11, 10, 11)),
        _joined(color, (8, 8, 8)) << 8 | opacity_bytes(splats),
    ]
    return np.concatenate(ranges, axis=1, dtype="<f4"), np.stack(packed, axis=1).astype("<u4")


def _shares(values: Array) -> tuple[Array, Array, Array]:
    """Return minimum and maximum [C, 3] of the chunks, and where between them the values lie."""
    starts = np.arange(0, len(values), CHUNK)
    low, high = (end.reduceat(values, starts, axis=0) for end in (np.minimum, np.maximum))
    chunk = np.arange(len(values)) // CHUNK
    extent = np.maximum(high.astype(np.float64) - low, 1e-30)
    return low, high, (values - low[chunk]) / extent[chunk]


def _joined(shares: Array, bits: tuple[int, ...]) -> npt.NDArray[np.uint32]:
    """Return shares [G, N] in 0..1 as one number each, the first in the highest bits."""
    word = np.zeros(len(shares), np.uint32)
    for column, width in enumerate(bits):
        most = (1 << width) - 1
        word = word << width | np.rint(shares[:, column] * most).clip(0, most).astype(np.uint32)
    return word


def pack_rotations(quats: Array) -> npt.NDArray[np.uint32]:
    """Return quaternions [G, 4]: 2 bits for the largest of w, x, y, z, 10 for each other one."""
    largest, others = smallest_three(quats)
    return largest.astype(np.uint32) << 30 | _joined((others + 1) / 2, (10, 10, 10))


def pack_harmonics(rest: Array) -> npt.NDArray[np.uint8]:
    """Return harmonics [G, S, 3] as bytes [G, 3 S], all of red first: 256 steps from -4 to 4."""
    steps = np.floor((rest / (2 * HARMONICS) + 0.5) * 256).clip(0, 255)
    return np.ascontiguousarray(steps.transpose(0, 2, 1).reshape(len(rest), -1), np.uint8)
