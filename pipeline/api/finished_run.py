"""A finished run as Python objects, loaded lazily from its folder."""

from __future__ import annotations

import json
import logging
import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from datetime import datetime
from functools import cached_property
from pathlib import Path
from typing import TYPE_CHECKING, Any, NamedTuple

import numpy as np
import numpy.typing as npt

from pipeline.api.arrays import CameraArrays, SplatArrays
from pipeline.api.export import export
from pipeline.config import exporters
from pipeline.contract import Context, DepthMaps, Event, Objects, Splats, Views, Warn
from pipeline.contract.places import (
    earlier_places,
    folder_of_place,
    further_places,
    run_of_place,
    with_names,
)
from pipeline.contract.read_back import PosedCameras, read_back
from pipeline.contract.stage import options_of
from pipeline.contract.viewer import VIEW, find_viewer
from pipeline.errors import PartNotMade, Reel3dError, UsageError, require
from pipeline.storage import RunFolder

if TYPE_CHECKING:
    import open3d as o3d
    import pyarrow as pa

__all__ = ["Run", "RunLoss", "RunWarning", "open"]

log = logging.getLogger(__name__)


class RunLoss(NamedTuple):
    """A part of the result, or a piece of the source, that is missing."""

    stage: str
    """Stage that reported the loss, such as `pose/colmap`."""
    what: str
    """What is missing."""
    why: str
    """Reason, as the report gives it."""


class RunWarning(NamedTuple):
    """A warning of a stage about a fallback or a doubtful result."""

    stage: str
    """Stage that warned, such as `flow/raft`."""
    text: str
    """Text of the warning."""


class _Part(NamedTuple):
    file: str
    """Path of the part in the run folder, or in the folder of a place."""
    what: str
    """Name of the part for users."""
    export: str
    """Exporter that writes the part."""


PARTS = {
    "events": _Part("events.jsonl", "events", "events"),
    "frames": _Part("frames.parquet", "frame table", "frames"),
    "cameras": _Part("transforms.json", "cameras", "transforms"),
    "points": _Part("points.ply", "point cloud", "points"),
    "mesh": _Part("mesh.ply", "mesh", "mesh"),
    "objects": _Part("objects.json", "objects", "objects"),
    "splats": _Part("splats.ply", "splats", "splats"),
}
"""Attributes of a `Run` that may be missing."""

UTC = ("start_utc", "end_utc")
"""Wall-clock times of an event of a live source."""

OF_STREAM = ("events", "frames")
"""Parts about the whole source; all others concern a single place."""


@dataclass(frozen=True, eq=False)
class Run:
    """A finished run. Each part is read from the folder on first access.

    Accessing a missing part raises an exception: `PartNotMade` with the run's own reason if it
    failed (no parallax, for example), `UsageError` if the options left it out. `parts` lists the
    available ones. Tables are Arrow; `.to_pandas()` converts them to DataFrames and needs `pip
    install pandas`.
    """

    folder: Path
    """The run folder."""
    manifest: dict[str, Any] = field(repr=False)
    """Content of `manifest.json`: source, options, stages, versions, artifacts with hashes."""
    did_nothing: bool = field(default=False, repr=False)
    """Whether `resume` found nothing to do."""
    place: int | str = field(default=0, repr=False)
    """Number of the place in `folder` (see `places`), or the name of one of `earlier_places`."""
    running: bool = field(default=False, repr=False)
    """Whether the run was still being written when it was opened: `manifest` is empty then."""
    interrupted: bool = field(default=False, repr=False)
    """Whether it is the run of a camera that was killed or aborted: `manifest` is empty as well."""
    _whole: Run | None = field(default=None, repr=False)
    """The run of which this is a place. They share the table of frames, which may be large."""

    def __repr__(self) -> str:
        parts = ", ".join(self.parts) or "nothing"
        state = "running" if self.running else "interrupted"
        state = f"exit_code={self.exit_code}" if self.finished else state
        return f"Run('{self.folder}', {state}, parts: {parts})"

    @property
    def finished(self) -> bool:
        """Whether the run has a `manifest`: it is neither `running` nor `interrupted`."""
        return not (self.running or self.interrupted)

    @property
    def exit_code(self) -> int:
        """0 if everything succeeded; 4 if any part is missing, see `losses`."""
        return self._entry("exit_code")

    @property
    def parts(self) -> tuple[str, ...]:
        """Names of the available parts, of events, frames, cameras, points, ..."""
        return tuple(name for name in PARTS if self._file(name).is_file())

    @property
    def places(self) -> tuple[Run, ...]:
        """The places that the source shows, the largest first: this run, then one `Run` each.

        A video with cuts may show several that never appear together. Each has its own cameras,
        points, mesh and splats, in its own world coordinates; events and frames are those of the
        whole video.
        """
        return (self, *(_place(self, folder) for folder in further_places(self.folder)))

    @property
    def earlier_places(self) -> tuple[Run, ...]:
        """The places that a camera has left, and the earlier stretches of a long way.

        Each is a `Run` like those of `places`, in its own world coordinates, but as it had grown,
        without the final checks, and without depth maps.
        """
        return tuple(_place(self, folder) for folder in earlier_places(self.folder))

    @property
    def losses(self) -> list[RunLoss]:
        """Missing parts, with the reasons."""
        return [
            RunLoss(_name(stage), loss["what"], loss["why"])
            for stage in self._entry("stages")
            for loss in stage["losses"]
        ]

    @property
    def warnings(self) -> list[RunWarning]:
        """Warnings of the stages."""
        return [
            RunWarning(_name(stage), text)
            for stage in self._entry("stages")
            for text in stage["warnings"]
        ]

    @cached_property
    def metrics(self) -> dict[str, dict[str, float]]:
        """Metrics of each stage by its name, such as `metrics["pose/colmap"]["registered_share"]`.

        Every stage has `items` and `seconds`; the names of all others end in their unit.
        """
        rows = _lines(self._root / "metrics.jsonl")
        return {row.pop("stage"): row for row in rows}

    @cached_property
    def events(self) -> pa.Table:  # pyright: ignore[reportUnknownParameterType]: pyarrow has no types
        """The detected events: a `pyarrow.Table` with one row per event, ordered by start.

        Columns: start_s, end_s (float64, seconds of the source), label, kind (`shot`, `camera`,
        `object`, `action`), score (float64 in 0..1, or null), model; for tracked objects also track
        (int64, from 1), start_box and end_box (4 float64: left, top, right, bottom, px), else null;
        for live sources also start_utc and end_utc (timestamps, wall-clock time), else null.
        """
        import pyarrow as pa

        box = pa.list_(pa.float64(), 4)
        columns = {
            **{"start_s": pa.float64(), "end_s": pa.float64(), "label": pa.string()},
            **{"kind": pa.string(), "score": pa.float64(), "model": pa.string()},
            **{"track": pa.int64(), "start_box": box, "end_box": box},
            **dict.fromkeys(UTC, pa.timestamp("ms", tz="UTC")),
        }
        path = self._path("events")
        try:
            rows = [_with_times(row) for row in _lines(path)]
            return pa.Table.from_pylist(rows, schema=pa.schema(list(columns.items())))
        except (pa.ArrowException, AttributeError, TypeError, ValueError) as error:
            raise UsageError(f"{path} is broken: {error}; run it again with --resume") from error

    @cached_property
    def frames(self) -> pa.Table:  # pyright: ignore[reportUnknownParameterType]: pyarrow has no types
        """The sampled frames: a `pyarrow.Table` with one row per frame, in chronological order.

        Columns: index (int64, number in the source), pts_s (float64, seconds), clip, shot (int32),
        sharpness (float32), motion_px (float32, median flow to the next frame, or null), keyframe
        (bool); for live sources also utc (timestamp, wall-clock time).
        """
        import pyarrow as pa
        import pyarrow.parquet as pq

        if self._whole is not None:
            return self._whole.frames
        path = self._path("frames")
        try:
            return pq.read_table(path)
        except (OSError, pa.ArrowException) as error:
            raise UsageError(f"{path} is broken: {error}; run it again with --resume") from error

    @cached_property
    def cameras(self) -> CameraArrays:
        """The posed keyframes: `T_world_camera` [N, 4, 4], `K` [N, 3, 3], `pts_ns`, `names`, ...

        `cameras.pycolmap()` returns them with the sparse points as a `pycolmap.Reconstruction`.
        """
        self._path("cameras")
        cameras = read_back("transforms", PosedCameras, self.folder)
        pts_ns = None
        if "frames" in self.parts:
            index = self.frames["index"].to_numpy()
            rows = np.searchsorted(index, cameras.index)
            listed = index[np.minimum(rows, len(index) - 1)] == cameras.index
            if not self.finished:
                # The two files are renewed one after the other.
                cameras, rows = _chosen(cameras, np.flatnonzero(listed)), rows[listed]
            elif not listed.all():
                raise UsageError(
                    f"{self.folder}: transforms.json and frames.parquet are not of one run; run it "
                    "again with --resume"
                )
            pts_ns = np.rint(self.frames["pts_s"].to_numpy()[rows] * 1e9).astype(np.int64)
        return CameraArrays.of(cameras, pts_ns, self.folder)

    @property
    def points(self) -> o3d.geometry.PointCloud:
        """The point cloud with colors and normals: an `open3d.geometry.PointCloud`.

        In world coordinates; y points down. It is read again on each access, since Open3D changes
        its geometries in place.
        """
        return self._open3d("points", "read_point_cloud")

    @property
    def mesh(self) -> o3d.geometry.TriangleMesh:
        """The surface with colors and normals: an `open3d.geometry.TriangleMesh`.

        In world coordinates; y points down. It is read again on each access, since Open3D changes
        its geometries in place.
        """
        return self._open3d("mesh", "read_triangle_mesh")

    @cached_property
    def objects(self) -> Objects:
        """Labeled static objects: `label`, boxes as `T_world_box` [N, 4, 4] and `size` [N, 3], ...

        The points of each are in `points.ply`, by its property `label`.
        """
        self._path("objects")
        return read_back("objects", Objects, self.folder)

    @cached_property
    def splats(self) -> SplatArrays:
        """The Gaussians in gsplat's format: `means`, `scales`, `quats`, `opacities`, `sh`."""
        self._path("splats")
        return SplatArrays.of(read_back("splats", Splats, self.folder))

    def depth(self, i: int) -> npt.NDArray[np.float32]:
        """Return the depth map of camera i, a row of `cameras`.

        Returns:
            float32 [H, W]: depth along the camera's z axis in world units, NaN where unknown; of
            the size of the camera's image.

        Raises:
            IndexError: There is no camera i.
            UsageError: The run computed no depth, or did not save it.
        """
        index = int(self.cameras.index[i])
        if isinstance(self.place, str):
            raise UsageError(f"{self.folder} holds no depth: only finished places keep theirs")
        maps, frames = self._kept_depth
        if maps is not None and frames is not None:
            return maps[int(np.flatnonzero(frames == index)[0])]
        return self._depth_image(index)

    def view(
        self,
        screenshot: str | Path | None = None,
        *,
        cloud: bool = False,
        report: Callable[[Event], None] | None = None,
    ) -> Path | None:
        """Show the place in a window until it is closed, or write an image of it.

        Args:
            screenshot: A .png file to write instead of opening a window.
            cloud: Show the point cloud (or mesh) even if there are splats.
            report: Called with the viewer's warnings; by default they are logged.

        Returns:
            The image file; without `screenshot`, `report.html` if there is no display for a window;
            None after a window.

        Raises:
            UsageError: There is nothing in 3D, or it cannot be shown here.
        """
        display = os.environ.get("DISPLAY") or os.environ.get("WAYLAND_DISPLAY")
        page = self._root / "report.html"
        if not display and screenshot is None and page.is_file():
            return page
        config = options_of(VIEW, "open3d").model_validate({"cloud": cloud})
        out = None if screenshot is None else Path(screenshot)
        find_viewer("open3d")(config, Context(report=report or _log)).show(self.folder, out)
        return out

    def export(self, *formats: str, **options: Mapping[str, Any]) -> list[Path]:
        """Write further formats of the whole run into its folder; return the new files.

        `run.export("spz", "gltf", spz=dict(sh1_bits=8))` needs neither the source nor computation.

        Args:
            formats: Names of exporters; `reel3d options export` lists them.
            **options: Options by format.

        Raises:
            UsageError: A format or option is invalid, or the run has not saved what they need.
            PartNotMade: No format can hold the result. If only some fail, warnings are logged.
        """
        done = export(self._root, exporters(formats, options=options), _log)
        for loss in done.losses:
            log.warning("%s", loss)
        return done.files

    @property
    def _root(self) -> Path:
        """The folder of the whole run."""
        return self.folder.parents[1] if self.place else self.folder

    def _entry(self, name: str) -> Any:
        """Return an entry of the manifest.

        Raises:
            UsageError: The run had not ended when it was opened.
        """
        if self.running:
            raise UsageError(
                f"{self.folder} was still being written when it was opened, so that its result is "
                "not known; open it again at the end"
            )
        if self.interrupted:
            raise UsageError(
                f"{self.folder} was interrupted; errors.jsonl has its losses until then"
            )
        return self.manifest[name]

    def _file(self, name: str) -> Path:
        return (self._root if name in OF_STREAM else self.folder) / PARTS[name].file

    def _path(self, name: str) -> Path:
        """Return the file of a part.

        Raises:
            PartNotMade: The run failed to create it.
            UsageError: The options of the run left it out, or it was deleted.
        """
        path = self._file(name)
        if not path.is_file():
            raise self._missing(PARTS[name])
        return path

    def _missing(self, part: _Part) -> Reel3dError:
        lacks = f"{self.folder} holds no {part.what} (there is no {part.file})"
        of_stream = part.export in OF_STREAM
        if isinstance(self.place, str) and not of_stream:
            return PartNotMade(f"{lacks}: it had none when the camera left it")
        if self.running:
            return UsageError(f"{lacks} yet: it is still being written")
        if self.interrupted:
            return PartNotMade(f"{lacks}: the run was interrupted")
        path = Path(folder_of_place(0 if of_stream else self.place), part.file).as_posix()
        if path in [artifact["path"] for artifact in self.manifest["artifacts"]]:
            return UsageError(f"{lacks}: it was deleted; `reel3d run … --resume` makes it again")
        name = f"export/{part.export}"
        if name not in [_name(stage) for stage in self.manifest["stages"]]:
            why = self.manifest.get("left_out", {}).get(name, f"export.{part.export} is off")
            return UsageError(
                f"{lacks}: {why}; `reel3d run … --resume` with the steps that it needs and "
                f"export.{part.export}=on makes it"
            )
        if not self.losses:
            return PartNotMade(f"{lacks}: the source gave nothing to write into it")
        why = "; ".join(f"{loss.what}: {loss.why}" for loss in self.losses)
        return PartNotMade(f"{lacks}: {why}")

    def _open3d(self, name: str, reader: str) -> Any:
        path = self._path(name)
        library: Any = require("open3d")
        # Open3D warns about empty clouds, which are valid for a run with few views.
        with library.utility.VerbosityContextManager(library.utility.VerbosityLevel.Error):
            return getattr(library.io, reader)(str(path))

    @cached_property
    def _kept_depth(self) -> tuple[npt.NDArray[np.float32] | None, npt.NDArray[np.int64] | None]:
        """Depth maps [K, H, W] and frame numbers [K], as saved for `--resume`."""
        folder = RunFolder.finished(self._root, or_running=True)
        depth = folder.kept_arrays(DepthMaps, "depth", place=int(self.place))
        views = folder.kept_arrays(Views, "index", place=int(self.place))
        if depth is None or views is None:
            return None, None
        depth["depth"].flags.writeable = False
        return depth["depth"], views["index"]

    def _depth_image(self, index: int) -> npt.NDArray[np.float32]:
        """Read a 16-bit depth image written by `export.depth_png`."""
        path = self.folder / "depth" / f"{index:06d}.png"
        if not path.is_file():
            raise UsageError(
                f"{self.folder} holds no depth of frame {index}; `reel3d run … --resume` with the "
                "step depth and export.depth_png=on writes it"
            )
        import cv2

        steps = cv2.imread(str(path), cv2.IMREAD_UNCHANGED)
        try:
            scale = json.loads((path.parent / "scale.json").read_text(encoding="utf-8"))
            step = np.float32(scale["unit_per_step"])
        except (OSError, ValueError, KeyError, TypeError) as error:
            raise UsageError(f"{path.parent}/scale.json is broken: {error}") from error
        if steps is None or steps.dtype != np.uint16 or steps.ndim != 2:
            raise UsageError(f"{path} is not a 16-bit depth image; run it again with --resume")
        return np.where(steps > 0, steps * step, np.float32(np.nan))


def open(folder: str | Path, *, or_running: bool = False) -> Run:
    """Open the run folder of a finished run.

    Args:
        folder: Folder printed by `reel3d run`, such as `runs/holiday`, or a place in it, such as
            `runs/holiday/places/1`.
        or_running: Whether to also open a run that is still being written, such as that of a
            camera, and one of a camera that was interrupted. The `Run` gives what there is at the
            first access to each part.

    Raises:
        UsageError: There is no such folder, or its run is incomplete and `or_running` does not
            cover it.
    """
    path = Path(folder)
    if (root := run_of_place(path)) != path and path.is_dir():
        run, path = open(root, or_running=or_running), with_names(path)
        return run if path.name == "0" else _place(run, path)
    opened = RunFolder.finished(path, or_running=or_running)
    interrupted, manifest = opened.interrupted, opened.manifest()
    assert manifest is not None or or_running, "a finished run has a manifest"
    running = manifest is None and not interrupted
    return Run(path, manifest or {}, running=running, interrupted=interrupted)


def _place(run: Run, folder: Path) -> Run:
    """Return the place in a folder of a run."""
    name = folder.name
    return replace(run, folder=folder, place=int(name) if name.isdecimal() else name, _whole=run)


def _chosen(cameras: PosedCameras, rows: npt.NDArray[np.int64]) -> PosedCameras:
    return replace(
        cameras,
        index=cameras.index[rows],
        T_world_camera=cameras.T_world_camera[rows],
        intrinsics=cameras.intrinsics[rows],
        files=tuple(cameras.files[row] for row in rows.tolist()),
    )


def _name(stage: dict[str, Any]) -> str:
    return f"{stage['step']}/{stage['model']}"


def _lines(path: Path) -> list[dict[str, Any]]:
    try:
        return [json.loads(line) for line in path.read_text(encoding="utf-8").splitlines()]
    except (OSError, ValueError) as error:
        raise UsageError(f"{path} cannot be read: {error}; run it again with --resume") from error


def _with_times(event: dict[str, Any]) -> dict[str, Any]:
    times = {name: datetime.fromisoformat(event[name]) for name in UTC if name in event}
    return {**event, **times}


def _log(event: Event) -> None:
    if isinstance(event, Warn):
        log.warning("%s", event.text)
