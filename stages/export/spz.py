"""`splats.spz`: Niantic's compressed splats, a tenth of the PLY (github.com/nianticlabs/spz).

The attributes follow one another, quantized: in version 4 of the format each as a stream of its
own, compressed with Zstandard; in version 3 all together with gzip. Its axes are right-up-back
(OpenGL), ours right-down-forward.
"""

from __future__ import annotations

import gzip
import struct
from collections.abc import Callable, Iterator
from pathlib import Path
from typing import Any, ClassVar, Literal

import numpy as np
import numpy.typing as npt
import pyarrow as pa
from pydantic import Field

from pipeline.contract import Options, Splats, Stage, Views
from pipeline.errors import PartNotMade
from stages._formats.gaussian_encoding import (
    not_empty,
    opacity_bytes,
    smallest_three,
    take,
    to_bytes,
    writable,
)
from stages.export._place_folders import publish_splats

__all__ = ["Config", "Model"]

Array = npt.NDArray[Any]
Bytes = npt.NDArray[np.uint8]

NAME = "splats.spz"
MAGIC, ANTIALIASED = 0x5053474E, 1
HEADER_BYTES = 32
"""Of version 4."""
LEVEL = 12
"""Compression of Zstandard, as in Niantic's library."""
MOST = 10_000_000
"""Maximum number of Gaussians that readers of version 3 accept."""
FIXED = (1 << 23) - 1
"""Largest signed 24-bit integer."""
MOST_BITS = 20
"""Maximum number of fractional bits of a coordinate: a step of a millionth of a unit. Measured on
200,000 Gaussians: 20 bits cost 6 % over 12."""
LOG_SCALES = (-10.0, 255 / 16 - 10)
"""Minimum and maximum logarithm of a scale, in steps of 1/16."""
FEW = 0.01
"""Maximum share of Gaussians whose size may be clamped without altering the scene."""
BLOCK = 1 << 16
"""Number of Gaussians packed at a time, to limit memory."""

FLIP = np.array([1, -1, -1], np.float32)
"""Rotation by 180 degrees about x: right-down-forward to right-up-back."""
FLIP_SH = np.array([-1, -1, 1, -1, 1, 1, -1, 1, -1, 1, -1, -1, 1, -1, 1], np.float32)
"""Sign of each harmonic of degrees 1 to 3 under that rotation: the parity in y and z of its
polynomial, see `_harmonics` of the splat step."""


class Config(Options):
    """Version of the format, and precision of view-dependent colors.

    Measured on a scene with strong harmonics: 37 dB relative to the PLY with the format's usual 5
    and 4 bits, 42 dB with 6 and 5 (a sixth larger), 49 dB with 8 and 8 (half as large again).
    """

    version: Literal[3, 4] = Field(
        4, description="3 for viewers that do not know the current version of the format"
    )
    sh1_bits: int = Field(
        5, ge=1, le=8, description="bits of a spherical harmonic of degree 1: truer but larger"
    )
    sh_rest_bits: int = Field(
        4, ge=1, le=8, description="bits of one of degree 2 or 3: truer but larger"
    )


class Model(Stage[Config]):
    """Writes SPZ."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, splats: Splats, views: Views | None = None) -> None:
        """Write the scene.

        Raises:
            PartNotMade: It has no Gaussians, or exceeds the format: too many of them, or too wide a
                range of sizes and distances.
        """
        kept = not_empty(writable(self, splats, NAME), NAME)
        if self.config.version == 3 and len(kept.means) > MOST:
            raise PartNotMade(
                f"{NAME} holds {MOST} Gaussians at most in version 3, the scene has "
                f"{len(kept.means)}; use version 4, or splats.ply"
            )
        bits = fractional_bits(kept)
        clamped = clamped_scales(kept)
        if clamped:
            self.warn(
                f"{NAME} changes the size of {clamped} Gaussians: "
                f"it knows {_sizes()} world units alone; splats.ply has them all"
            )
        publish_splats(self, NAME, views, lambda path: write_spz(path, kept, bits, self.config))


def fractional_bits(splats: Splats) -> int:
    """Return the number of fractional bits of the 24-bit coordinates: as many as fit.

    Raises:
        PartNotMade: The steps would be coarser than the Gaussians.
    """
    extent = float(np.abs(splats.means).max())
    bits = MOST_BITS
    while bits >= 0 and extent * 2.0**bits > FIXED:
        bits -= 1
    typical = float(np.exp(np.median(splats.log_scales.mean(axis=1, dtype=np.float64))))
    if bits < 0 or 2.0**-bits > typical:
        raise PartNotMade(
            f"{NAME} cannot hold this scene: the farthest Gaussian lies {extent:.3g} world units "
            f"from the origin, so that places would be {2.0**-bits:.3g} apart, and half of the "
            f"Gaussians are smaller than {typical:.3g}; use splats.ply"
        )
    return bits


def clamped_scales(splats: Splats) -> int:
    """Return the number of Gaussians whose size the format visibly changes.

    Only the longest axis counts: a flat Gaussian may be thinner than the format can represent.

    Raises:
        PartNotMade: There are more than a few.
    """
    longest = splats.log_scales.max(axis=1)
    low, high = LOG_SCALES
    clamped = int(((longest < low - 1 / 32) | (longest > high + 1 / 32)).sum())
    if clamped > FEW * len(longest):
        raise PartNotMade(
            f"{NAME} cannot hold this scene: it knows Gaussians of {_sizes()} world units, and "
            f"{clamped} of {len(longest)} are smaller or larger; use splats.ply"
        )
    return clamped


def _sizes() -> str:
    return " to ".join(f"{np.exp(s):.2g}" for s in LOG_SCALES)


def write_spz(path: Path, splats: Splats, bits: int, config: Config) -> None:
    """Write the file; equal scenes give identical bytes."""
    degree = int(np.sqrt(splats.sh.shape[1])) - 1
    flags = ANTIALIASED if splats.antialiased else 0
    fields = (MAGIC, config.version, len(splats.means), degree, bits, flags)
    attributes: list[Callable[[Splats], Bytes]] = [
        lambda part: pack_positions(part.means, bits),
        opacity_bytes,
        lambda part: to_bytes((0.15 * part.sh[:, 0] + 0.5) * 255),
        lambda part: to_bytes((part.log_scales - LOG_SCALES[0]) * 16),
        lambda part: pack_rotations(part.quats),
    ]
    if degree:
        attributes.append(
            lambda part: pack_harmonics(part.sh[:, 1:], config.sh1_bits, config.sh_rest_bits)
        )
    streams = [_blocks(splats, attribute) for attribute in attributes]
    with path.open("wb") as file:
        if config.version == 3:
            with gzip.GzipFile("", "wb", compresslevel=6, fileobj=file, mtime=0) as packed:
                packed.write(struct.pack("<IIIBBBB", *fields, 0))
                for blocks in streams:
                    for block in blocks:
                        packed.write(block.data)
            return
        file.write(struct.pack("<IIIBBBBI12x", *fields, len(streams), HEADER_BYTES))
        file.write(bytes(16 * len(streams)))
        codec = pa.Codec("zstd", compression_level=LEVEL)
        sizes: list[int] = []
        for blocks in streams:
            whole = np.concatenate([block.reshape(-1) for block in blocks])
            sizes += [file.write(codec.compress(whole)), len(whole)]
        file.seek(HEADER_BYTES)
        file.write(struct.pack(f"<{len(sizes)}Q", *sizes))


def _blocks(splats: Splats, attribute: Callable[[Splats], Bytes]) -> Iterator[Bytes]:
    for first in range(0, len(splats.means), BLOCK):
        yield np.ascontiguousarray(attribute(take(splats, slice(first, first + BLOCK))))


def pack_positions(means: Array, bits: int) -> Bytes:
    """Return the coordinates as three little-endian 24-bit integers, uint8 [N, 3, 3]."""
    fixed = np.rint((means * FLIP).astype(np.float64) * 2.0**bits).astype("<i4")
    return fixed.view(np.uint8).reshape(len(means), 3, 4)[..., :3]


def pack_rotations(quats: Array) -> Bytes:
    """Return the quaternions in smallest-three encoding, uint8 [N, 4].

    Two bits give the index of the largest of x, y, z, w. The others follow in that order, each as a
    sign and 9 bits.
    """
    xyzw = np.roll(quats, -1, axis=1)
    xyzw[:, :3] *= FLIP
    largest, others = smallest_three(xyzw)
    word = largest.astype("<u4")
    for share in others.T:
        size = np.rint(511 * np.abs(share)).clip(0, 511).astype(np.uint32)
        word = (word << 10 | (share < 0).astype(np.uint32) << 9 | size).astype("<u4")
    return word.view(np.uint8).reshape(-1, 4)


def pack_harmonics(rest: Array, sh1_bits: int, sh_rest_bits: int) -> Bytes:
    """Return the harmonics [N, S, 3] of degrees 1 to 3 as bytes: 128 (1 + c), c in -1..1.

    Fewer bits give the same byte on a coarser grid, which gzip compresses better.
    """
    count = rest.shape[1]
    flipped = rest * FLIP_SH[:count, None]
    bits = np.where(np.arange(count) < 3, sh1_bits, sh_rest_bits)
    grid = (1 << (8 - bits))[:, None]
    return to_bytes(np.rint(128 * (1 + flipped) / grid) * grid)
