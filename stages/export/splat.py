"""`splats.splat`: 32 bytes a Gaussian for viewers in the browser (antimatter15/splat)."""

from __future__ import annotations

from typing import ClassVar, Literal

import numpy as np

from pipeline.contract import Options, Splats, Stage, Views
from pipeline.errors import PartNotMade
from stages._formats.gaussian_encoding import (
    opacity_bytes,
    scales,
    take,
    to_bytes,
    unit_quaternions,
    warn_of_blur,
    writable,
)
from stages._gaussians.spherical_harmonics import SH0
from stages.export._place_folders import publish_splats

__all__ = ["Config", "Model"]

NAME = "splats.splat"

ROW = np.dtype(
    [
        ("position", "<f4", 3),
        ("scale", "<f4", 3),
        ("rgba", "u1", 4),
        ("rotation", "u1", 4),
    ]
)
"""Layout of a Gaussian: linear scales; color of degree 0 only; rotation as (wxyz + 1) * 128."""


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Writes the most important Gaussians first, for viewers that render while loading.

    The format has no header and no view-dependent color.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, splats: Splats, views: Views | None = None) -> None:
        """Write the scene.

        Raises:
            PartNotMade: No Gaussian is visible: readers could not interpret an empty file.
        """
        kept = writable(self, splats, NAME)
        # Opacity that rounds to 0 is invisible; Open3D would read it as half opaque.
        visible = take(kept, opacity_bytes(kept) > 0)
        if len(visible.means) == 0:
            raise PartNotMade(
                f"{NAME} has no header and cannot say that there are no Gaussians to see; "
                "export splats.ply"
            )
        warn_of_blur(self, splats, NAME)
        # `tofile` would not report a full disk.
        data = pack(visible).view(np.uint8).data
        publish_splats(self, NAME, views, lambda path: path.write_bytes(data))


def pack(splats: Splats) -> np.ndarray:
    """Return the rows of the file, the largest and most opaque Gaussians first."""
    logits = splats.opacity_logits.astype(np.float64)
    # Volume times opacity, as in other converters; in logarithms, since the product would overflow.
    importance = splats.log_scales.sum(axis=1, dtype=np.float64) - np.logaddexp(0, -logits)
    ordered = take(splats, np.argsort(-importance, kind="stable"))
    table = np.empty(len(ordered.means), ROW)
    table["position"] = ordered.means
    table["scale"] = scales(ordered)
    # Round to the nearest byte, as Open3D does; antimatter15's converter truncates, which darkens.
    table["rgba"][:, :3] = to_bytes(255 * (0.5 + SH0 * ordered.sh[:, 0]))
    table["rgba"][:, 3] = opacity_bytes(ordered)
    table["rotation"] = to_bytes(128 * unit_quaternions(ordered.quats) + 128)
    return table
