"""Splats from one camera as an image, or along a camera path as a video."""

from __future__ import annotations

import os
from dataclasses import replace
from pathlib import Path
from typing import ClassVar, Literal

import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.atomic import replacing
from pipeline.contract import Options, Splats, Viewer
from pipeline.contract.places import (
    EARLIER,
    earlier_places,
    further_places,
    other_places_note,
    overlaps_at,
)
from pipeline.contract.recording import newest_part, refuse_folder_of_runs
from pipeline.contract.wall_clock import is_live
from pipeline.errors import UsageError, did_you_mean
from stages._rendering.camera_path import (
    fit_intrinsics,
    orbit,
    solid_points,
    through,
    walk,
)
from stages._rendering.overview import FIELD_OF_VIEW, overview
from stages._rendering.panorama import PanoramaRenderer, leveled
from stages._rendering.path_file import SUFFIXES, read_path_file
from stages._rendering.run_cameras import RunCameras
from stages._rendering.splat_renderer import SplatRenderer, write_png
from stages._rendering.splat_scene import SPLATS, USUAL_SIZE, read_scene_of_splats

__all__ = ["Config", "Model"]

Array = npt.NDArray[np.float64]

PANORAMA_SIZE = (2048, 1024)
USUAL_S = 6.0
"""Length of a video whose path has no times."""


class Config(Options):
    """Cameras, size and length of the output."""

    at: int | None = Field(None, ge=0, description="draw the view of this source frame")
    path: str | None = Field(None, description="orbit, train, or a .json or .csv of cameras")
    width: int | None = Field(None, ge=16, le=8192, description="width of the image, px")
    height: int | None = Field(None, ge=16, le=8192, description="height of the image, px")
    fps: float = Field(30.0, ge=1, le=240, description="frames per second of the video")
    seconds: float | None = Field(
        None, ge=0.1, le=600, description="length of the video, s; unset: 6, or as a path says"
    )
    depth: bool = Field(False, description="draw depth, red near and blue far")
    projection: Literal["perspective", "equirectangular"] = Field(
        "perspective", description="equirectangular: all around the camera, for 360° viewers"
    )
    quality: int = Field(18, ge=0, le=51, description="x264 rate factor; lower is better")


class Model(Viewer[Config]):
    """`reel3d render`: renders splats from any camera."""

    writes: ClassVar[tuple[str, ...]] = (".png", ".mp4")

    def show(self, source: Path, out: Path | None = None) -> None:
        """Render the splats of a run folder, or of a .ply file, to a .png or .mp4 file.

        Raises:
            UsageError: There are no splats or no such camera, or the files are inconsistent.
        """
        if out is None:
            raise UsageError("splats are rendered to a file; name a .png or .mp4 file")
        suffix = out.suffix.lower()
        if suffix not in self.writes:
            raise UsageError(
                f"'{out.name}' is neither an image nor a video; name it .png (one camera) or "
                ".mp4 (a camera path)"
            )
        if out.is_dir():
            raise UsageError(f"{out} is a folder; name a file")
        if not next(p for p in out.absolute().parents if os.path.lexists(p)).is_dir():
            raise UsageError(f"{out} cannot be written: its folder is a file")
        if self.config.at is not None and suffix == ".mp4":
            raise UsageError("--at renders a single image: name it .png")
        place, elsewhere = self._place(newest_part(source))
        scene, keyframes = self._read(place)
        if keyframes is not None:
            # A cut between two places may have been missed: poses are not interpolated across it.
            keyframes = replace(keyframes, shots=tuple(sorted({*keyframes.shots, *elsewhere})))
        size = self._size(keyframes)
        K, T = self._cameras(scene, keyframes, size, still=suffix == ".png")
        if self._all_around:
            down = T[:, :3, 1] if keyframes is None else keyframes.T_world_camera[:, :3, 1]
            T = leveled(T, -down.mean(axis=0) / np.linalg.norm(down.mean(axis=0)))
        with self._renderer(scene, size) as renderer, replacing(out) as temporary:
            if suffix == ".png":
                write_png(temporary, renderer.render(K[0], T[0]))
                return
            renderer.video(
                temporary,
                K,
                T,
                fps=self.config.fps,
                quality=self.config.quality,
                progress=self.progress,
            )

    @property
    def _all_around(self) -> bool:
        return self.config.projection == "equirectangular"

    def _renderer(self, scene: Splats, size: tuple[int, int]) -> SplatRenderer:
        threads = self.context.threads
        if not self._all_around:
            return SplatRenderer(scene, size, depth=self.config.depth, threads=threads)
        if self.config.depth:
            raise UsageError("depth is drawn with --projection perspective only")
        if size[0] != 2 * size[1]:
            raise UsageError(
                f"an equirectangular image is twice as wide as high, such as 2048x1024, got "
                f"{size[0]}x{size[1]}"
            )
        return PanoramaRenderer(scene, size, threads=threads)

    def _place(self, source: Path) -> tuple[Path, list[int]]:
        """Return the folder of the place that is nearest to the wanted frame; else `source`.

        Also returns the keyframes of the places that are no stretch of the same way.
        """
        frame, others = self.config.at, [*further_places(source), *earlier_places(source)]
        if frame is None or not others:
            if note := other_places_note(source):
                self.warn(note)
            return source, []
        cameras: dict[Path, RunCameras] = {}
        for one in (source, *others):
            if (one / "transforms.json").is_file():
                try:
                    cameras[one] = RunCameras.read(one)
                except UsageError as error:
                    if one == source:
                        raise
                    self.warn(f"{one} is left out: {error}")
        place = _place_of(frame, cameras)
        if place is None:
            self.warn(f"the shot of frame {frame} has no place: rendering {source}")
            return source, []
        apart = _other_ways(cameras[place], cameras)
        rival = _rival(frame, cameras[place], apart)
        if rival is not None:
            self.warn(
                f"frame {frame} lies between two places without a cut: rendering the nearer one, "
                f"{place}, but it may show {rival}"
            )
        elif place != source and (place / SPLATS).is_file():
            self.warn(f"frame {frame} shows another place: rendering {place}")
        return place, [index for theirs in apart.values() for index in theirs.index.tolist()]

    def _read(self, source: Path) -> tuple[Splats, RunCameras | None]:
        if not source.exists():
            raise UsageError(f"there is no run folder or .ply file {source}")
        if not source.is_dir():
            return read_scene_of_splats(source, self.warn), None
        path = source / SPLATS
        if not path.is_file():
            refuse_folder_of_runs(source)
            advice = "; `reel3d view` shows its cloud"
            if (source / "manifest.json").is_file() and is_live(source):
                advice = "; see report.html there for why"
            elif (source / "manifest.json").is_file():
                advice = (
                    "; run `reel3d run … --resume` with the step splat, and see report.html there "
                    "for what failed"
                )
            raise UsageError(f"{source} has no splats (there is no {SPLATS}){advice}")
        scene = read_scene_of_splats(path, self.warn)
        if (source / "transforms.json").is_file() or not self._own_path:
            return scene, RunCameras.read(source)
        return scene, None

    @property
    def _own_path(self) -> bool:
        """Whether the path is a file, which needs none of the run's cameras."""
        return self.config.at is None and self.config.path not in (None, "orbit", "train")

    def _size(self, keyframes: RunCameras | None) -> tuple[int, int]:
        width, height = self.config.width, self.config.height
        if width and height:
            return width, height
        if self._all_around:
            return PANORAMA_SIZE
        return keyframes.size if keyframes else USUAL_SIZE

    def _cameras(
        self, scene: Splats, keyframes: RunCameras | None, size: tuple[int, int], *, still: bool
    ) -> tuple[Array, Array]:
        """Return intrinsics [N, 3, 3] for `size` and poses [N, 4, 4]."""
        if self.config.at is not None:
            if keyframes is None:
                raise UsageError("a .ply file has no frames; --at needs a run folder")
            T, K, said = keyframes.at(self.config.at)
            if said:
                self.warn(said)
            return fit_intrinsics(K, keyframes.size, size)[None], T[None]
        path = self.config.path
        if path not in (None, "orbit", "train"):
            return self._from_file(Path(path), keyframes, size, still=still)
        count = self._count(USUAL_S)
        if still and path is not None:
            raise UsageError(f"--path {path} makes a video: name it .mp4, or give --at FRAME")
        if keyframes is None:
            if path == "train":
                raise UsageError("a .ply file has no training cameras; --path train needs a run")
            return _turntable(scene, size, count)
        K = fit_intrinsics(keyframes.usual, keyframes.size, size)
        poses, xyz = keyframes.T_world_camera, solid_points(scene)
        if path == "train":
            T = walk(poses, keyframes.usual, keyframes.size, xyz, count)
        else:
            T = orbit(poses, keyframes.usual, keyframes.size, xyz, count)
        return np.repeat(K[None], len(T), axis=0), T

    def _count(self, usual_s: float) -> int:
        """Return the number of frames of the video."""
        return max(1, round(self.config.fps * (self.config.seconds or usual_s)))

    def _from_file(
        self, path: Path, keyframes: RunCameras | None, size: tuple[int, int], *, still: bool
    ) -> tuple[Array, Array]:
        if path.suffix.lower() not in SUFFIXES:
            hint = did_you_mean(str(path), ("orbit", "train"))
            raise UsageError(
                f"there is no camera path '{path}'; allowed are orbit, train, FILE.json and "
                f"FILE.csv{hint}"
            )
        focal = size[1] / 2 / np.tan(FIELD_OF_VIEW / 2)
        usual = np.array([[focal, 0, size[0] / 2], [0, focal, size[1] / 2], [0, 0, 1]])
        if keyframes is not None:
            usual = fit_intrinsics(keyframes.usual, keyframes.size, size)
        given = read_path_file(path, size, usual)
        poses, K, time_s = given.T_world_camera, given.K, given.time_s
        if still:
            if len(poses) > 1:
                raise UsageError(
                    f"{path} holds {len(poses)} cameras, which make a video: name it .mp4"
                )
            return K, poses
        # The scene's distance is unknown: assume the extent of the path.
        away = float(np.linalg.norm(np.ptp(poses[:, :3, 3], axis=0))) or 1.0
        lasts_s = USUAL_S if time_s is None or len(time_s) < 2 else float(time_s[-1] - time_s[0])
        T, stands = through(poses, self._count(lasts_s), away, time_s)
        before = np.minimum(stands.astype(int), max(len(K) - 2, 0))
        after = np.minimum(before + 1, len(K) - 1)
        share = (stands - before)[:, None, None]
        return (1 - share) * K[before] + share * K[after], T


def _turntable(scene: Splats, size: tuple[int, int], count: int) -> tuple[Array, Array]:
    """Return cameras on a circle around the center of splats without a run's cameras."""
    view = overview(solid_points(scene).astype(np.float32), None)
    return np.repeat(view.intrinsics(*size)[None], count, axis=0), view.turntable(count)


def _other_ways(own: RunCameras, cameras: dict[Path, RunCameras]) -> dict[Path, RunCameras]:
    """Return the places that no chain of stretches with common keyframes connects to one."""
    apart, way = dict(cameras), [own]
    for stretch in way:
        near = [one for one, theirs in apart.items() if np.isin(theirs.index, stretch.index).any()]
        way += map(apart.pop, near)
    return apart


def _rival(frame: int, own: RunCameras, apart: dict[Path, RunCameras]) -> Path | None:
    """Return the other place whose keyframe is next to a frame on one side, in the same shot."""
    for side in (-1, 1):
        steps = {
            place: step
            for place, cameras in [(None, own), *apart.items()]
            if (step := cameras.frames_to_next(frame, side)) is not None
        }
        if (place := min(steps, key=steps.__getitem__, default=None)) is not None:
            return place
    return None


def _place_of(frame: int, cameras: dict[Path, RunCameras]) -> Path | None:
    """Return the place with the nearest keyframe in the shot of a frame; None if there is none.

    Where stretches of a way overlap, one with splats goes first, and then a finished one.
    """
    rank = {one: (not (one / SPLATS).is_file(), one.name.startswith(EARLIER)) for one in cameras}
    distances = {
        one: own.distance(frame)
        for one, own in cameras.items()
        if not any(
            rank[other] < rank[one] and overlaps_at(theirs.index, own.index, frame)
            for other, theirs in cameras.items()
        )
    }
    in_shot = (one for one, (beyond_cut, _) in distances.items() if not beyond_cut)
    return min(in_shot, key=distances.__getitem__, default=None)
