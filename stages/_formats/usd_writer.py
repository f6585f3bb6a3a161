"""Scenes as OpenUSD: y points up, and cameras look along -z."""

from __future__ import annotations

import errno
import os
from collections.abc import Generator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

from pipeline.contract import Splats
from pipeline.errors import require
from stages._formats.gaussian_encoding import opacities, scales, unit_quaternions
from stages._formats.linear_color import linear

__all__ = ["UsdWriter"]

Array = npt.NDArray[Any]

CAMERAS = "cameras"
"""Group of the cameras that do not move."""
TIME_CODES_PER_S = 24.0
APERTURE = 36.0
"""Width of the film of all cameras. Only its ratio to the focal length matters."""
SIGMAS = 3.0
"""Radius of a Gaussian in standard deviations, for the extent of the scene."""


class UsdWriter:
    """A stage under construction.

    Args:
        path: The file to create, `.usdc`.
        metric: Whether the unit of length is the meter; else it is arbitrary.
    """

    def __init__(self, path: Path, *, metric: bool) -> None:
        self._geom, self._shade = require("pxr.UsdGeom"), require("pxr.UsdShade")
        self._gf, self._vt, self._sdf = require("pxr.Gf"), require("pxr.Vt"), require("pxr.Sdf")
        with _disk_errors():
            self._stage = require("pxr.Usd").Stage.CreateNew(str(path))
        self._geom.SetStageUpAxis(self._stage, self._geom.Tokens.y)
        # Without any value, it would be the centimeter.
        self._geom.SetStageMetersPerUnit(self._stage, 1.0)
        self._stage.SetTimeCodesPerSecond(TIME_CODES_PER_S)
        self._stage.SetFramesPerSecond(TIME_CODES_PER_S)
        root = self._geom.Xform.Define(self._stage, "/scene").GetPrim()
        self._geom.Scope.Define(self._stage, f"/scene/{CAMERAS}")
        if not metric:
            root.SetDocumentation("The unit of length is arbitrary.")
        self._stage.SetDefaultPrim(root)
        self._material = self._photographed()

    def save(self) -> None:
        """Write the file."""
        with _disk_errors():
            self._stage.Save()

    def pack(self, path: Path) -> None:
        """Write a package, `.usdz`, that holds the file."""
        with _disk_errors():
            inside = self._stage.GetRootLayer().realPath
            require("pxr.UsdUtils").CreateNewUsdzPackage(inside, str(path), Path(inside).name)

    def close(self) -> None:
        """Release the file: on NFS and FUSE, the folder of an open file cannot be removed."""
        del self._stage

    def add_mesh(self, xyz: Array, normals: Array, rgb: Array, triangles: Array) -> None:
        """Add triangles: rows [F, 3] of vertices [N, 3] with unit normals and colors, uint8."""
        mesh = self._geom.Mesh.Define(self._stage, "/scene/mesh")
        mesh.CreatePointsAttr(self._vectors(xyz))
        mesh.CreateFaceVertexCountsAttr(self._ints(np.full(len(triangles), 3)))
        mesh.CreateFaceVertexIndicesAttr(self._ints(triangles.reshape(-1)))
        mesh.CreateSubdivisionSchemeAttr(self._geom.Tokens.none)
        self._finish(mesh, xyz, normals, rgb, 0)

    def add_points(self, xyz: Array, normals: Array, rgb: Array, width: float) -> None:
        """Add points [N, 3] that are so wide in world units."""
        points = self._geom.Points.Define(self._stage, "/scene/points")
        points.CreatePointsAttr(self._vectors(xyz))
        points.CreateWidthsAttr(self._vt.FloatArray([width]))
        points.SetWidthsInterpolation(self._geom.Tokens.constant)
        self._finish(points, xyz, normals, rgb, width / 2)

    def add_splats(self, splats: Splats) -> None:
        """Add Gaussians as a ParticleField3DGaussianSplat, which usd-core has from 26.3 on."""
        field = require("pxr.UsdVol").ParticleField3DGaussianSplat.Define(
            self._stage, "/scene/splats"
        )
        sigmas, opacity = scales(splats), opacities(splats).astype(np.float32)
        field.CreatePositionsAttr(self._vectors(splats.means))
        # In memory, the real part is the last.
        xyzw = np.roll(unit_quaternions(splats.quats), -1, axis=1).astype(np.float32)
        field.CreateOrientationsAttr(self._vt.QuatfArray.FromNumpy(xyzw))
        field.CreateScalesAttr(self._vectors(sigmas))
        field.CreateOpacitiesAttr(self._vt.FloatArray.FromNumpy(opacity))
        degree = int(np.sqrt(splats.sh.shape[1])) - 1
        field.CreateRadianceSphericalHarmonicsDegreeAttr(degree)
        field.CreateRadianceSphericalHarmonicsCoefficientsAttr(
            self._vectors(splats.sh.reshape(-1, 3))
        )
        self._extend(field, splats.means, SIGMAS * sigmas.max(axis=1, keepdims=True))

    def add_camera(
        self,
        name: str,
        T: Array,
        K: Array,
        size: tuple[int, int],
        clip: tuple[float, float],
        time_s: Array | None = None,
    ) -> None:
        """Add a camera.

        Args:
            name: Its name: letters, digits and underscores.
            T: Pose [4, 4], or [N, 4, 4] if it moves.
            K: Intrinsics [3, 3] in px, or [N, 3, 3].
            size: Width and height of its images, px.
            clip: Nearest and farthest distance that it sees.
            time_s: [N], seconds, if it moves.
        """
        group = "/scene" if time_s is not None else f"/scene/{CAMERAS}"
        camera = self._geom.Camera.Define(self._stage, f"{group}/{name}")
        camera.CreateClippingRangeAttr(self._gf.Vec2f(*clip))
        matrix = camera.AddTransformOp()
        if time_s is None:
            matrix.Set(self._gf.Matrix4d(T.T.tolist()))
            for attribute, value in self._lens(camera, K, size):
                attribute.Set(value)
            return
        codes = time_s * TIME_CODES_PER_S
        self._stage.SetStartTimeCode(float(np.floor(codes[0])))
        self._stage.SetEndTimeCode(float(np.ceil(codes[-1])))
        for code, pose, lens in zip(codes.tolist(), T, K, strict=True):
            matrix.Set(self._gf.Matrix4d(pose.T.tolist()), code)
            for attribute, value in self._lens(camera, lens, size):
                attribute.Set(value, code)

    def _lens(self, camera: Any, K: Array, size: tuple[int, int]) -> list[tuple[Any, float]]:
        """Return attributes and values: lengths on the film, in units of its width."""
        width, height = size
        focal = APERTURE * K[0, 0] / width
        across, down = focal / K[0, 0], focal / K[1, 1]
        return [
            (camera.CreateFocalLengthAttr(), focal),
            (camera.CreateHorizontalApertureAttr(), width * across),
            (camera.CreateVerticalApertureAttr(), height * down),
            (camera.CreateHorizontalApertureOffsetAttr(), (width / 2 - K[0, 2]) * across),
            (camera.CreateVerticalApertureOffsetAttr(), (K[1, 2] - height / 2) * down),
        ]

    def _finish(self, shape: Any, xyz: Array, normals: Array, rgb: Array, radius: float) -> None:
        shape.CreateNormalsAttr(self._vectors(normals))
        shape.SetNormalsInterpolation(self._geom.Tokens.vertex)
        color = shape.CreateDisplayColorPrimvar(self._geom.Tokens.vertex)
        color.Set(self._vectors(linear(rgb / 255)))
        self._shade.MaterialBindingAPI.Apply(shape.GetPrim()).Bind(self._material)
        self._extend(shape, xyz, radius)

    def _extend(self, shape: Any, xyz: Array, radius: Array | float) -> None:
        ends = [(xyz - radius).min(axis=0), (xyz + radius).max(axis=0)]
        shape.CreateExtentAttr(self._vectors(np.stack(ends)))

    def _photographed(self) -> Any:
        """Return a material that shows colors as they were photographed, without other light."""
        material = self._shade.Material.Define(self._stage, "/scene/photographed")
        reader = self._shade.Shader.Define(self._stage, "/scene/photographed/color")
        reader.CreateIdAttr("UsdPrimvarReader_float3")
        types = self._sdf.ValueTypeNames
        reader.CreateInput("varname", types.String).Set("displayColor")
        surface = self._shade.Shader.Define(self._stage, "/scene/photographed/surface")
        surface.CreateIdAttr("UsdPreviewSurface")
        surface.CreateInput("diffuseColor", types.Color3f).Set(self._gf.Vec3f(0))
        surface.CreateInput("roughness", types.Float).Set(1.0)
        surface.CreateInput("emissiveColor", types.Color3f).ConnectToSource(
            reader.CreateOutput("result", types.Float3)
        )
        material.CreateSurfaceOutput().ConnectToSource(surface.CreateOutput("surface", types.Token))
        return material

    def _vectors(self, rows: Array) -> Any:
        return self._vt.Vec3fArray.FromNumpy(np.ascontiguousarray(rows, np.float32))

    def _ints(self, numbers: Array) -> Any:
        return self._vt.IntArray.FromNumpy(np.ascontiguousarray(numbers, np.int32))


@contextmanager
def _disk_errors() -> Generator[None]:
    """Raise an `OSError` if the disk is full: OpenUSD reports it in words alone."""
    try:
        yield
    except RuntimeError as error:
        for code in (errno.ENOSPC, errno.EDQUOT, errno.EFBIG):
            if os.strerror(code) in str(error):
                raise OSError(code, os.strerror(code)) from error
        raise
