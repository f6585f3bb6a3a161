"""`scene.glb`: mesh, points and cameras as glTF 2.0, for Blender, 3D engines and the web.

y points up, and cameras look along -z. The camera "path" follows the film in its own time.
"""

from __future__ import annotations

from typing import Any, ClassVar, Literal

import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import Options, Points, Stage, Views
from stages._formats.glb_writer import ARRAY, INDICES, GlbWriter, linear_rgba
from stages._geometry.transforms import quaternion_wxyz
from stages.export._publish import publish
from stages.export._scene import SceneCameras, SceneSurface, scene_cameras, scene_surfaces

__all__ = ["Config", "Model"]

Array = npt.NDArray[Any]

NAME = "scene.glb"
POINTS, TRIANGLES = 0, 4
SHIFT_PX = 1.0
"""Distance of the principal point from the center of the image that is not mentioned."""
EXACT_S = 2.0**14
"""Time up to which float32, the only type of glTF for it, is exact to a millisecond."""


class Config(Options):
    """What to include."""

    points: bool = Field(True, description="the point cloud as well, where there is a mesh")


class Model(Stage[Config]):
    """Writes one binary glTF once the place is complete.

    Colors are those of the photographs, so that materials are unlit.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, views: Views, points: Points | None = None) -> None:
        """Write the scene.

        Raises:
            PartNotMade: No view has a pose, or the scene is larger than the format can hold.
        """
        if views.growing:
            return
        cameras = scene_cameras(self, views, points, NAME)
        self._warn_of_shift(cameras)
        glb = GlbWriter(NAME)
        glb.content |= {"extensionsUsed": ["KHR_materials_unlit"], "scene": 0}
        material = glb.add("materials", name="photographed", extensions={"KHR_materials_unlit": {}})
        nodes = add_cameras(glb, cameras)
        surfaces = scene_surfaces(self, NAME, points, cameras.R, cloud=self.config.points)
        for name, surface in surfaces.items():
            mesh = glb.add("meshes", name=name, primitives=[add_surface(glb, surface, material)])
            nodes.append(glb.add("nodes", name=name, mesh=mesh))
        glb.content["scenes"] = [{"nodes": nodes}]
        with publish(self, NAME, "scene") as path:
            glb.write(path)

    def _warn_of_shift(self, cameras: SceneCameras) -> None:
        middle = np.array(cameras.size) / 2
        shift = float(np.abs(cameras.K[:, :2, 2] - middle).max())
        if shift > SHIFT_PX:
            self.warn(
                f"{NAME} cannot say that the principal point of a camera is off the center of its "
                f"image: what it sees is up to {shift:.0f} px aside; transforms.json says it"
            )


def add_surface(glb: GlbWriter, surface: SceneSurface, material: int) -> dict[str, Any]:
    """Add the arrays of a surface and return its primitive."""
    attributes = glb.table(
        len(surface.xyz),
        lambda rows: {
            "POSITION": surface.xyz[rows],
            "NORMAL": surface.normals[rows],
            "COLOR_0": linear_rgba(surface.rgb[rows] / 255),
        },
        {"POSITION": np.stack([surface.xyz.min(axis=0), surface.xyz.max(axis=0)])},
        ARRAY,
    )
    primitive = {"attributes": attributes, "material": material, "mode": POINTS}
    if len(surface.triangles):
        indices = surface.triangles.reshape(-1).astype(np.uint32)
        column = glb.table(len(indices), lambda rows: {"indices": indices[rows]}, target=INDICES)
        primitive |= {"mode": TRIANGLES, **column}
    return primitive


def add_cameras(glb: GlbWriter, cameras: SceneCameras) -> list[int]:
    """Add a camera for every view and one that follows them; return their topmost nodes."""
    quats = np.roll(quaternion_wxyz(cameras.T[:, :3, :3]), -1, axis=1)
    lenses: dict[bytes, int] = {}
    for K in (np.median(cameras.K, axis=0), *cameras.K):
        if K.tobytes() not in lenses:
            perspective = _perspective(K, cameras)
            lenses[K.tobytes()] = glb.add("cameras", type="perspective", perspective=perspective)
    poses = [
        {"translation": T[:3, 3].tolist(), "rotation": quat.tolist()}
        for T, quat in zip(cameras.T, quats, strict=True)
    ]
    path = glb.add("nodes", name="path", camera=0, **poses[0])
    views = [
        glb.add("nodes", name=name, camera=lenses[K.tobytes()], **pose)
        for name, K, pose in zip(cameras.names, cameras.K, poses, strict=True)
    ]
    _animate(glb, path, cameras, quats)
    return [path, glb.add("nodes", name="cameras", children=views)]


def _perspective(K: Array, cameras: SceneCameras) -> dict[str, float]:
    width, height = cameras.size
    return {
        "yfov": float(2 * np.arctan(height / 2 / K[1, 1])),
        "aspectRatio": float(width / K[0, 0] * K[1, 1] / height),
        "znear": cameras.clip[0],
        "zfar": cameras.clip[1],
    }


def _animate(glb: GlbWriter, node: int, cameras: SceneCameras, quats: Array) -> None:
    """Move a node along the cameras, in the time of the film.

    After `EXACT_S`, it begins at 0 instead, and `extras.start_s` is the time of its first camera.
    """
    start_s = float(cameras.time_s.min()) if cameras.time_s.max() > EXACT_S else 0.0
    time_s, first = np.unique((cameras.time_s - start_s).astype(np.float32), return_index=True)
    if len(time_s) < 2:
        return
    quats = quats[first]
    # Between q and -q, which are the same rotation, some programs would turn all the way round.
    turns = np.where((quats[1:] * quats[:-1]).sum(axis=1) < 0, -1.0, 1.0)
    quats[1:] *= np.cumprod(turns)[:, None]
    keys = {
        "time": time_s,
        "translation": cameras.T[first, :3, 3].astype(np.float32),
        "rotation": quats.astype(np.float32),
    }
    columns = glb.table(
        len(time_s),
        lambda rows: {name: key[rows] for name, key in keys.items()},
        {"time": time_s[[0, -1]]},
    )
    samplers = [
        {"input": columns["time"], "output": columns[moved], "interpolation": "LINEAR"}
        for moved in ("translation", "rotation")
    ]
    channels = [
        {"sampler": n, "target": {"node": node, "path": moved}}
        for n, moved in enumerate(("translation", "rotation"))
    ]
    extras = {"extras": {"start_s": start_s}} if start_s else {}
    glb.add("animations", name="path", samplers=samplers, channels=channels, **extras)
