"""`scene.usdz`: mesh, points, splats and cameras as OpenUSD, for Blender and other 3D programs.

y points up. The camera `path` follows the film, at 24 time codes a second.
"""

from __future__ import annotations

from contextlib import closing
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import ClassVar, Literal

import numpy as np
from pydantic import Field

from pipeline.atomic import WRITING
from pipeline.contract import Array, Options, Points, Splats, Stage, Views
from pipeline.errors import PartNotMade, require
from stages._formats.gaussian_encoding import warn_of_blur, writable
from stages._formats.usd_writer import UsdWriter
from stages._gaussians.turned_splats import turned_splats
from stages.export._publish import publish
from stages.export._scene import SceneCameras, scene_cameras, scene_surfaces

__all__ = ["Config", "Model"]

NAME = "scene.usdz"
LARGEST = (1 << 32) - (1 << 16)
"""Largest file that a package holds, in bytes."""


class Config(Options):
    """What to include."""

    points: bool = Field(True, description="the point cloud as well, where there is a mesh")
    splats: bool = Field(True, description="the splats, if there are any")


class Model(Stage[Config]):
    """Writes one package once the place is complete.

    Viewers open a package that do not open the file in it.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def fetch(self) -> None:
        """Check that OpenUSD is installed, before anything is computed."""
        super().fetch()
        require("pxr.Usd", extra="usd")

    def process(
        self, views: Views, points: Points | None = None, splats: Splats | None = None
    ) -> None:
        """Write the scene.

        Raises:
            PartNotMade: No view has a pose, or the scene is larger than the format can hold.
        """
        if views.growing:
            return
        cameras = scene_cameras(self, views, points, NAME)
        surfaces = scene_surfaces(self, NAME, points, cameras.R, cloud=self.config.points)
        metric = views.scale == "metric"
        with (
            publish(self, NAME, "scene") as path,
            TemporaryDirectory(prefix=WRITING, dir=path.parent) as folder,
            closing(UsdWriter(inside := Path(folder, "scene.usdc"), metric=metric)) as usd,
        ):
            add_cameras(usd, cameras)
            if "mesh" in surfaces:
                mesh = surfaces["mesh"]
                usd.add_mesh(mesh.xyz, mesh.normals, mesh.rgb, mesh.triangles)
            if "points" in surfaces and points is not None:
                cloud = surfaces["points"]
                usd.add_points(cloud.xyz, cloud.normals, cloud.rgb, points.voxel_size)
            if splats is not None and self.config.splats:
                self._add_splats(usd, splats, cameras.R)
            usd.save()
            size = inside.stat().st_size
            if size > LARGEST:
                raise PartNotMade(
                    f"{NAME} would have {size / 1e9:.1f} GB, and the format allows "
                    f"{LARGEST / 1e9:.1f} GB; leave out export.usd.splats or export.usd.points"
                )
            usd.pack(path)

    def _add_splats(self, usd: UsdWriter, splats: Splats, R: Array) -> None:
        if not hasattr(require("pxr.UsdVol"), "ParticleField3DGaussianSplat"):
            self.warn(
                f"{NAME} has no splats: the installed usd-core is older than 26.3; "
                "pip install --upgrade usd-core"
            )
            return
        kept = writable(self, splats, NAME)
        if len(kept.means):
            warn_of_blur(self, splats, NAME)
            usd.add_splats(turned_splats(kept, R))


def add_cameras(usd: UsdWriter, cameras: SceneCameras) -> None:
    """Add a camera for every view and one that follows them."""
    time_s, first = np.unique(cameras.time_s, return_index=True)
    size, clip = cameras.size, cameras.clip
    usd.add_camera("path", cameras.T[first], cameras.K[first], size, clip, time_s)
    for name, T, K in zip(cameras.names, cameras.T, cameras.K, strict=True):
        usd.add_camera(f"frame_{name}", T, K, size, clip)
