"""Fuses depth maps into one surface: a truncated signed distance field over sparse voxel blocks.

Curless and Levoy 1996. The surface is that of Open3D's `VoxelBlockGrid`, with which a test compares
it; here views can also be taken back, and only what has changed is extracted again.
"""

from __future__ import annotations

from typing import ClassVar

import numpy as np
from pydantic import Field

from pipeline.contract import Context, DepthMaps, Options, Points, Resources, Stage, Views
from pipeline.errors import PartNotMade
from stages._geometry.advance import advance
from stages._kernels.textured_plane import textured_plane
from stages.fuse._grid import Grid
from stages.fuse._volume import BLOCK_BYTES, Volume

MAX_BLOCKS = 80_000
"""Limit of 0.5 GB of voxels; the mesh is additional."""
STRIDE, GROWING_STRIDE = 4, 16
"""Spacing in px of the depths that give the scale of the scene."""
GROWING = 2.0
"""Factor on the size of the voxels while a place grows. Measured on 50 views at 640x360 in 23
states: an F-score of .78 at 5 cm; with 1.6, .79 in two thirds more time."""
RESIZED = 2.0
"""Factor by which the scale of a growing place may change before its voxels follow."""
MAX_DEPTH, GROWING_MAX_DEPTH = 4.0, 3.0
"""Maximum depth, as a multiple of the median depth. What is farther is off by more voxels, and few
views have confirmed it yet; most of it comes closer later. Measured on a walk through four rooms:
with 2, an F-score at 5 cm that is .02 higher, but a thirtieth of the surface seconds later."""
GROWING_NEAR = 2.0
"""Depth up to which pixels decide the size of the voxels of a growing place, in the same unit."""
MIN_VIEWS, GROWING_MIN_VIEWS = 3.0, 1.0
"""Number of views that must have seen a surface. That of a growing place need not wait for a second
depth map: each is already confirmed by the views beside it."""
GROWN_MIN_VIEWS = 2.0
"""The same once it is finished. Measured on nine films: a fifth fewer surfaces are missing than
with 3. With 1, three times as many points are more than 20 cm off."""
FAST = 0.3
"""`advance` of a grown place from which what is near is in a single depth map. Measured: a walk
through rooms 0.16, drives at 5 and 12 m/s 0.47 and 0.84."""
FAST_COARSER = 1.5
"""Factor on the voxels of such a place, which would be sized for the road before the camera."""


class Config(Options):
    """Options of `fuse/tsdf`."""

    voxel: float | None = Field(
        None, gt=0, description="voxel size in world units; unset: from the scene's scale"
    )
    pixels: float = Field(
        2.0, ge=0.25, le=32, description="voxel size in pixels at a typical depth"
    )
    max_depth: float | None = Field(
        None,
        ge=1,
        le=100,
        description="maximum depth, as a multiple of the median depth; unset: "
        f"{MAX_DEPTH:g}, or {GROWING_MAX_DEPTH:g} while a place grows",
    )
    min_views: float | None = Field(
        None,
        ge=1,
        le=100,
        description="leave out surface seen in fewer views; unset: "
        f"{MIN_VIEWS:g}; {GROWING_MIN_VIEWS:g} while a place grows, then {GROWN_MIN_VIEWS:g} "
        "unless it was a fast drive",
    )
    min_component: int = Field(
        200, ge=0, description="leave out pieces of the mesh with fewer triangles"
    )


class Model(Stage[Config]):
    """Hashed blocks of voxels on the CPU."""

    version: ClassVar[int] = 7

    @classmethod
    def compile_kernels(cls) -> None:
        """Compile the kernels on a small scene."""
        views, _ = textured_plane()
        model = cls(Config(min_component=0, min_views=1))
        model.open(Context())
        model.process(views, DepthMaps(depth=np.ones(views.images.shape[:3], np.float32)))

    @property
    def resources(self) -> Resources:
        """Resources of one worker."""
        return Resources(cpus=1, memory_bytes=3 * MAX_BLOCKS * BLOCK_BYTES)

    def open(self, context: Context) -> None:
        """Start without a surface."""
        super().open(context)
        self._grown: Grid | None = None
        self._voxel = 1.0
        """Size of the voxels that were wanted for it; it may have larger ones."""

    def process(self, views: Views, depth: DepthMaps) -> Points:
        """Return the surface that the views agree on.

        Raises:
            PartNotMade: No depth is known, or no surface was seen in enough views.
        """
        stride = GROWING_STRIDE if views.growing else STRIDE
        known = depth.depth[:, ::stride, ::stride]
        rests = True if views.masks is None else ~views.masks[:, ::stride, ::stride]
        known = known[np.isfinite(known) & (known > 0) & rests]
        if known.size == 0:
            raise PartNotMade(
                f"fusion needs depth, but none is known in any of the {len(depth.depth)} views; "
                "more views with more parallax and texture are needed"
            )
        median = float(np.median(known))
        focal = float(np.median(views.intrinsics[:, 0, 0]))
        unset = GROWING_MAX_DEPTH if views.incremental else MAX_DEPTH
        farthest = min((self.config.max_depth or unset) * median, float(known.max()))
        # The area of a pixel grows with the square of its depth: with the root mean square, a map
        # fills as many surface voxels as it has pixels, divided by `pixels` squared.
        near = min(farthest, GROWING_NEAR * median) if views.incremental else farthest
        typical = float(np.sqrt(np.mean(np.square(known[known <= near], dtype=np.float64))))
        coarser = GROWING if views.incremental else 1.0
        fast = self.context.grows and advance(views.T_world_camera, known) > FAST
        coarser *= FAST_COARSER if fast else 1.0
        voxel = self.config.voxel or coarser * self.config.pixels * typical / focal
        fits = 1 / RESIZED < voxel / self._voxel < RESIZED
        grid = self._grown if views.incremental and fits else None
        if grid is None or not self._update(grid, views, depth, farthest):
            # A growing place sees surfaces from afar first; closer views are to correct them.
            reliable = median if views.incremental or fast else np.inf
            grid, self._voxel = self._integrate(views, depth, voxel, farthest, reliable), voxel
        self._grown = grid if views.growing else None
        count = len(views.images)
        finished = GROWN_MIN_VIEWS if self.context.grows else MIN_VIEWS
        unset = GROWING_MIN_VIEWS if views.incremental or fast else finished
        least = min(self.config.min_views or unset, float(count))
        points = self._points(grid, least)
        self.progress(count + 1, count + 1)
        self.measure("points", len(points.xyz))
        self.measure("voxel_world_units", points.voxel_size)
        return points

    def _update(self, grid: Grid, views: Views, depth: DepthMaps, farthest: float) -> bool:
        steps, late = len(views.images) + 1, self.context.late
        return grid.update(
            views, depth, farthest, lambda done: self.progress(done, steps), late=late
        )

    def _integrate(
        self, views: Views, depth: DepthMaps, voxel: float, farthest: float, reliable: float
    ) -> Grid:
        """Integrate all maps; start again with larger voxels if there are too many blocks."""
        # New memory takes as long as the integration.
        volume = Volume(voxel, MAX_BLOCKS) if self._grown is None else self._grown.volume
        while True:
            volume.reset(voxel)
            grid = Grid(volume, reliable)
            if self._update(grid, views, depth, farthest):
                return grid
            self.warn(
                f"the scene does not fit into {MAX_BLOCKS} blocks with voxels of {voxel:.4g}; "
                f"using {voxel * 1.5:.4g}",
                lasting=True,
            )
            voxel *= 1.5

    def _points(self, grid: Grid, least: float) -> Points:
        xyz, normals, rgb, triangles = grid.mesh.update(least, self.config.min_component)
        if not len(xyz):
            raise PartNotMade(
                f"fusion found no surface of {self.config.min_component} triangles that {least:g} "
                "views agree on; lower fuse.min_views or give more views"
            )
        return Points(
            xyz=xyz,
            rgb=rgb,
            normals=normals,
            voxel_size=grid.volume.voxel,
            vertices=xyz,
            vertices_rgb=rgb,
            vertices_normals=normals,
            triangles=triangles,
        )
