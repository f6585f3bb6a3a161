"""`splats.glb`: the Gaussians as glTF 2.0 with KHR_gaussian_splatting, for 3D engines and the web.

github.com/KhronosGroup/glTF/tree/main/extensions/2.0/Khronos/KHR_gaussian_splatting. Its harmonics
are those of 3DGS; y points up. Viewers that do not know the extension draw colored points.
"""

from __future__ import annotations

from typing import Any, ClassVar, Literal

import numpy as np
import numpy.typing as npt

from pipeline.contract import Options, Splats, Stage, Views
from stages._formats.gaussian_encoding import (
    not_empty,
    opacities,
    scales,
    take,
    unit_quaternions,
    warn_of_blur,
    writable,
)
from stages._formats.glb_writer import ARRAY, GlbWriter, linear_rgba
from stages._gaussians.spherical_harmonics import SH0
from stages._gaussians.turned_splats import turned_splats
from stages._geometry.transforms import y_up
from stages.export._place_folders import publish_splats

__all__ = ["Config", "Model"]

NAME = "splats.glb"
EXTENSION = "KHR_gaussian_splatting"
POINTS = 0


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Writes one binary glTF with all numbers as float32: nothing is compressed."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, splats: Splats, views: Views | None = None) -> None:
        """Write the scene.

        Raises:
            PartNotMade: There are no Gaussians, or more than the format can hold.
        """
        kept = not_empty(writable(self, splats, NAME), NAME)
        warn_of_blur(self, splats, NAME)
        R = y_up(splats.T_world_camera)
        ends = np.stack([kept.means.min(axis=0), kept.means.max(axis=0)]) @ R.T
        glb = GlbWriter(NAME)
        attributes = glb.table(
            len(kept.means),
            lambda rows: _attributes(turned_splats(take(kept, rows), R)),
            {"POSITION": np.sort(ends, axis=0)},
            ARRAY,
        )
        # The material is that of the points: what is less than half opaque is left out.
        material = glb.add("materials", alphaMode="MASK", extensions={"KHR_materials_unlit": {}})
        splatting = {
            "kernel": "ellipse",
            "colorSpace": "srgb_rec709_display",
            "projection": "perspective",
            "sortingMethod": "cameraDistance",
        }
        primitive = {
            "attributes": attributes,
            "mode": POINTS,
            "material": material,
            "extensions": {EXTENSION: splatting},
        }
        mesh = glb.add("meshes", name="splats", primitives=[primitive])
        node = glb.add("nodes", name="splats", mesh=mesh)
        glb.content |= {
            "extensionsUsed": [EXTENSION, "KHR_materials_unlit"],
            "scenes": [{"nodes": [node]}],
            "scene": 0,
        }
        publish_splats(self, NAME, views, glb.write)


def _attributes(splats: Splats) -> dict[str, npt.NDArray[Any]]:
    opacity, xyzw = opacities(splats), np.roll(unit_quaternions(splats.quats), -1, axis=1)
    degree = int(np.sqrt(splats.sh.shape[1])) - 1
    names = [f"SH_DEGREE_{d}_COEF_{n}" for d in range(degree + 1) for n in range(2 * d + 1)]
    return {
        "POSITION": splats.means,
        "COLOR_0": linear_rgba(0.5 + SH0 * splats.sh[:, 0], opacity),
        f"{EXTENSION}:ROTATION": xyzw.astype(np.float32),
        f"{EXTENSION}:SCALE": scales(splats),
        f"{EXTENSION}:OPACITY": opacity.astype(np.float32),
        **{f"{EXTENSION}:{name}": splats.sh[:, k] for k, name in enumerate(names)},
    }
