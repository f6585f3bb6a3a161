"""The place of a run as nodes of a viser scene, kept up to date with the files of its folder."""

from __future__ import annotations

from dataclasses import replace
from pathlib import Path
from typing import Any

import cv2
import numpy as np
import numpy.typing as npt
import viser

from pipeline.contract import Splats
from pipeline.errors import UsageError
from stages._formats.gaussian_encoding import opacity_bytes, take, to_bytes
from stages._formats.gaussian_ply_reader import read_splats
from stages._formats.ply_reader import read_ply
from stages._gaussians.spherical_harmonics import SH0
from stages._gaussians.turned_splats import moved_splats
from stages._geometry.transforms import quaternion_wxyz, rotation_from_wxyz
from stages._rendering.camera_path import solid_points
from stages._rendering.overview import FIELD_OF_VIEW, Overview, overview
from stages._rendering.point_renderer import FRUSTUM_RGB, PATH_RGB, spaced_size
from stages._rendering.run_cameras import RunCameras
from stages._rendering.scene import Cameras, read_trajectory
from stages._rendering.splat_scene import SPLATS, first_view
from stages.view._alignment import WorldAlignment, aligned
from stages.view._changes import Changes

__all__ = ["RunScene"]

Array = npt.NDArray[Any]

CAMERAS, TRAJECTORY = "transforms.json", "trajectory.tum"
SURFACES = ("points.ply", "mesh.ply")
"""In order of preference."""

FRUSTA = 64
"""Largest number of cameras that are drawn with their images."""
THUMBNAIL_PX = 160

BEHIND = (-0.5, -0.5)
"""First view of splats from the cameras: down and ahead, as shares of the distance. Nearer, frusta
are in the way; farther, there are gaps between splats (chosen by eye)."""

HALF_MAX = 6e4
"""Just below the largest 16-bit float, the type in which viser sends covariances."""


class RunScene:
    """Surface, splats and cameras; each is replaced when its file is.

    Args:
        server: Shows the scene.
        folder: A run folder, which may still be written or not exist yet; its content is untrusted.
        most_points: Larger clouds are thinned to this number of points.
        most_splats: Of more splats, the largest and most opaque are shown.
        beside: Another run of the same source, in whose coordinates this one is shown; its names
            begin with `/compared`.
    """

    def __init__(
        self,
        server: viser.ViserServer,
        folder: Path,
        *,
        most_points: int,
        most_splats: int,
        beside: RunScene | None = None,
    ) -> None:
        self._beside, self._root = beside, "" if beside is None else "/compared"
        self._fit: WorldAlignment | None = None
        self._server = server
        self.folder = folder
        self._most_points = most_points
        self._most_splats = most_splats
        self._changes = Changes(folder)
        self._xyz = np.empty((0, 3), np.float32)
        self._splats_xyz = self._xyz
        self._view: Overview | None = None
        self._framed_splats = False
        self._frusta: dict[int, viser.CameraFrustumHandle] = {}
        self._without_image: dict[int, Path] = {}
        self.cameras: RunCameras | None = None
        """Posed keyframes of the run, if there are any."""
        self._way = np.empty((0, 3))
        """Positions of the trajectory; a joined way has no other cameras."""
        self.last_pose_s: float | None = None
        """Time of the last pose in the source, s."""
        self.problems: dict[str, str] = {}
        """Files that could not be read, with the reason; their former content stays visible."""
        self.layers = {
            name: server.scene.add_frame(f"{self._root}/{name}", show_axes=False)
            for name in ("cloud", "splats", "cameras")
        }
        """Nodes above those of each kind, to hide them together."""

    @property
    def view(self) -> Overview | None:
        """First view of the place; None if there is none yet."""
        return self._view

    def show_layer(self, name: str, shown: bool) -> None:
        """Show or hide surface (`cloud`), `splats` or `cameras`."""
        self.layers[name].visible = shown

    def look_from(self, row: int) -> None:
        """Move everyone who is watching to the position of a camera."""
        if self.cameras is None:
            return
        T = self.cameras.T_world_camera[row]
        away = 1.0 if self._view is None else self._view.radius
        for client in self._server.get_clients().values():
            with client.atomic():
                client.camera.fov = _field_of_view(self.cameras)
                client.camera.up_direction = -T[:3, 1]
                client.camera.position = T[:3, 3]
                client.camera.look_at = T[:3, 3] + away * T[:3, 2]

    @property
    def posed_count(self) -> int:
        """Number of keyframes with a pose."""
        return len(self._way) if self.cameras is None else len(self.cameras.index)

    @property
    def has_splats(self) -> bool:
        """Whether there are splats to see."""
        return len(self._splats_xyz) > 0

    def update(self) -> None:
        """Read what has changed since the last call."""
        changed = False
        for names, read in (
            ((CAMERAS, TRAJECTORY), self._read_cameras),
            (SURFACES, self._show_surface),
            ((SPLATS,), self._show_splats),
        ):
            if self._changes.of(*names):
                changed = True
                self.problems.pop(names[0], None)
                try:
                    read()
                except UsageError as error:
                    self.problems[names[0]] = str(error)
        if changed:
            # The run that it is compared with chooses the view.
            if self._beside is None:
                self._frame()
            else:
                self._view = self._beside.view
            self._show_cameras()
        self._show_images()

    def _read_cameras(self) -> None:
        there, path = (self.folder / CAMERAS).is_file(), self.folder / TRAJECTORY
        self.cameras = RunCameras.read(self.folder) if there else None
        times_s, poses = read_trajectory(path) if path.is_file() else ((), np.empty((0, 4, 4)))
        self._way = poses[:, :3, 3]
        self.last_pose_s = float(times_s[-1]) if len(times_s) else None
        if self._beside is None or self.cameras is None:
            return
        other = self._beside.cameras
        self._fit = None if other is None else aligned(self.cameras, other)
        if self._fit is None:
            self.problems["alignment"] = (
                "The runs share no frames, or their cameras take different ways: they are shown in "
                "coordinates of their own"
            )
            return
        poses = self._fit.poses(self.cameras.T_world_camera)
        self.cameras = replace(self.cameras, T_world_camera=poses)

    def _show_surface(self) -> None:
        scene = self._server.scene
        found = [self.folder / name for name in SURFACES if (self.folder / name).is_file()]
        surface = read_ply(found[0]) if found else None
        if surface is None or len(surface.xyz) == 0:
            self._xyz = np.empty((0, 3), np.float32)
            scene.remove_by_name(f"{self._root}/cloud/points")
            return
        rows = _spread(len(surface.xyz), self._most_points)
        self._xyz = surface.xyz[rows]
        if self._fit is not None:
            self._xyz = self._fit.points(self._xyz).astype(np.float32)
        radius = overview(self._xyz, self._posed()).radius
        scene.add_point_cloud(
            f"{self._root}/cloud/points",
            self._xyz,
            surface.rgb[rows],
            point_size=spaced_size(self._xyz, radius),
            point_shape="circle",
            point_shading="flat",
            precision="float32",
        )

    def _show_splats(self) -> None:
        path = self.folder / SPLATS
        splats = read_splats(path) if path.is_file() else None
        if splats is None or len(splats.means) == 0:
            self._splats_xyz = np.empty((0, 3), np.float32)
            self._server.scene.remove_by_name(f"{self._root}/splats/gaussians")
            return
        splats = _most_important(splats, self._most_splats)
        if self._fit is not None:
            splats = moved_splats(splats, self._fit.scale, self._fit.R, self._fit.t)
        self._splats_xyz = solid_points(splats).astype(np.float32)
        # In other units, since 16-bit floats cannot hold the variances of small splats.
        deviation = np.exp(np.clip(splats.log_scales.astype(np.float64), -30, 30))
        unit = float(deviation.max()) / np.sqrt(HALF_MAX)
        axes = rotation_from_wxyz(splats.quats) * (deviation / unit)[:, None, :]
        self._server.scene.add_gaussian_splats(
            f"{self._root}/splats/gaussians",
            centers=splats.means / unit,
            covariances=axes @ np.swapaxes(axes, 1, 2),
            rgbs=to_bytes(255 * (0.5 + SH0 * splats.sh[:, 0])),
            opacities=opacity_bytes(splats)[:, None],
            scale=unit,
        )

    def _posed(self) -> Cameras | None:
        if self.cameras is None:
            return None
        width, height = self.cameras.size
        K = self.cameras.usual
        field = (width / K[0, 0] / 2, height / K[1, 1] / 2)
        return Cameras(self.cameras.index.astype(np.float64), self.cameras.T_world_camera, field)

    def _frame(self) -> None:
        """Choose the first view of the place; again if its extent or its content has changed."""
        posed = self._posed()
        xyz = self._xyz if len(self._xyz) else self._splats_xyz
        if posed is None and len(xyz) == 0:
            return
        view, former = overview(xyz, posed), self._view
        elsewhere = former is None or not (
            np.linalg.norm(view.center - former.center) < former.radius
            and former.radius / 2 < view.radius < former.radius * 2
        )
        if not elsewhere and self.has_splats == self._framed_splats:
            return
        self._view, self._framed_splats = view, self.has_splats
        eye, focus, fov = view.eye, view.center, FIELD_OF_VIEW
        if self.has_splats and self.cameras is not None:
            pose, focus = first_view(self._splats_xyz.astype(np.float64), self.cameras)
            away = float(np.linalg.norm(focus - pose[:3, 3]))
            eye = pose[:3, 3] + away * (BEHIND[0] * pose[:3, 1] + BEHIND[1] * pose[:3, 2])
            fov = _field_of_view(self.cameras)
        scene, start = self._server.scene, self._server.initial_camera
        scene.set_up_direction(view.up)
        start.up, start.position, start.look_at, start.fov = view.up, eye, focus, fov
        start.near, start.far = view.radius / 100, view.radius * 1000
        if not elsewhere:
            return
        # Also for those who are watching: the place has appeared, or is in other coordinates now.
        for client in self._server.get_clients().values():
            camera = client.camera
            with client.atomic():
                camera.fov, camera.near, camera.far = fov, start.near, start.far
                camera.up_direction, camera.position = view.up, eye
                camera.look_at = focus

    def _show_cameras(self) -> None:
        """Draw the path, and cameras that are evenly spread over it."""
        scene, cameras = self._server.scene, self.cameras
        shown = {} if cameras is None else _chosen(cameras)
        for index in self._frusta.keys() - shown.keys():
            self._frusta.pop(index).remove()
            self._without_image.pop(index, None)
        if not self.posed_count or self._view is None:
            scene.remove_by_name(f"{self._root}/cameras/path")
            return
        size = 0.04 * self._view.radius
        centers = self._way if cameras is None else cameras.T_world_camera[:, :3, 3]
        cuts = [] if cameras is None else np.searchsorted(cameras.index, cameras.shots)
        joined = np.setdiff1d(np.arange(1, len(centers)), cuts)
        path = np.stack([centers[joined - 1], centers[joined]], axis=1)
        scene.add_line_segments(f"{self._root}/cameras/path", path, PATH_RGB, thickness=size / 12)
        if cameras is None:
            return
        rotations = quaternion_wxyz(cameras.T_world_camera[:, :3, :3])
        width, height = cameras.size
        fov = _field_of_view(cameras)
        for index, row in shown.items():
            pose = {"wxyz": rotations[row], "position": centers[row]}
            if index in self._frusta:
                frustum = self._frusta[index]
                frustum.wxyz, frustum.position = pose["wxyz"], pose["position"]
                frustum.scale, frustum.fov, frustum.aspect = size, fov, width / height
                continue
            self._frusta[index] = scene.add_camera_frustum(
                f"{self._root}/cameras/{index}",
                fov=fov,
                aspect=width / height,
                scale=size,
                thickness=size / 25,
                color=FRUSTUM_RGB,
                **pose,
            )
            self._without_image[index] = Path(cameras.files[row])

    def _show_images(self) -> None:
        """Add the images of cameras; `images/` may be written after the cameras."""
        for index, path in list(self._without_image.items()):
            # The path comes from a file that may be anyone's.
            if path.is_absolute() or ".." in path.parts:
                del self._without_image[index]
                continue
            # It may be absent for a moment, while `images/` is replaced.
            image = cv2.imread(str(self.folder / path)) if (self.folder / path).is_file() else None
            if image is not None:
                height, width = image.shape[:2]
                small = (THUMBNAIL_PX, max(1, round(THUMBNAIL_PX * height / width)))
                image = cv2.resize(image, small, interpolation=cv2.INTER_AREA)
                self._frusta[index].image = image[..., ::-1]
                del self._without_image[index]


def _spread(count: int, most: int) -> slice | Array:
    """Return at most `most` rows, chosen at random, since files are ordered by position."""
    if count <= most:
        return slice(None)
    return np.sort(np.random.default_rng(0).choice(count, most, replace=False))


def _most_important(splats: Splats, most: int) -> Splats:
    if len(splats.means) <= most:
        return splats
    area = np.sort(splats.log_scales, axis=1)[:, 1:].sum(axis=1, dtype=np.float64)
    importance = area - np.logaddexp(0, -splats.opacity_logits.astype(np.float64))
    return take(splats, np.argpartition(-importance, most)[:most])


def _chosen(cameras: RunCameras) -> dict[int, int]:
    """Return frame number and row of the cameras to draw, the last one included.

    The spacing is a power of two, so that most of them stay when there are more cameras.
    """
    count = len(cameras.index)
    step = 1
    while count > FRUSTA * step:
        step *= 2
    return {int(cameras.index[row]): row for row in {*range(0, count, step), count - 1}}


def _field_of_view(cameras: RunCameras) -> float:
    """Return the vertical field of view in radians."""
    return 2 * float(np.arctan(cameras.size[1] / 2 / cameras.usual[1, 1]))
