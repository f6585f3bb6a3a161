"""`recording.rrd`: cameras, images, depth, surface, splats, objects and events on one time line.

For the Rerun viewer (rerun.io), which shows the state of any moment.
"""

from __future__ import annotations

from types import ModuleType
from typing import Any, ClassVar, Literal

import cv2
import numpy as np
from pydantic import Field

from pipeline.contract import (
    Actions,
    Array,
    Context,
    DepthMaps,
    Options,
    Points,
    Splats,
    Stage,
    Tracks,
    Views,
)
from pipeline.errors import PartNotMade, require
from stages._formats.gaussian_encoding import opacity_bytes, scales, to_bytes, writable
from stages._gaussians.spherical_harmonics import SH0
from stages.export._images import finite_views
from stages.export._plain_messages import events_of, plain
from stages.export._publish import publish

__all__ = ["Config", "Model"]

NAME = "recording.rrd"
TIMELINE = "video"
OBJECTS = "world/camera/image/objects"
VIEW_DEPENDENT = 15
"""Number of harmonics of degrees 1 to 3."""


class Config(Options):
    """Content of the recording."""

    image_quality: int = Field(85, ge=1, le=100, description="JPEG quality")
    depth: bool = Field(True, description="include the depth maps, with half precision")


class Model(Stage[Config]):
    """Writes the latest message of each kind at the end of the stream."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def fetch(self) -> None:
        """Check that Rerun's SDK is installed."""
        require("rerun", extra="rerun")

    def open(self, context: Context) -> None:
        """Load Rerun's SDK."""
        super().open(context)
        self._rerun: ModuleType = require("rerun", extra="rerun")
        self._latest: dict[type, Any] = {}
        self._events: list[Actions] = []

    def process(
        self,
        views: Views | None = None,
        depth: DepthMaps | None = None,
        points: Points | None = None,
        splats: Splats | None = None,
        actions: Actions | None = None,
        tracks: Tracks | None = None,
    ) -> None:
        """Remember what is new."""
        if views is not None:
            # What belongs to an earlier state is in another world.
            self._latest = {}
        found = (views, depth, points, splats)
        self._latest |= {type(message): message for message in found if message is not None}
        self._events += [message for message in (actions, tracks) if message is not None]

    def snapshot(self) -> dict[str, Any]:
        """Return the events as plain data; all else arrives at the end of the stream."""
        return {"events": [plain(message) for message in self._events]}

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._events = [events_of(one) for one in state["events"]]

    def finish(self) -> None:
        """Write the file.

        Raises:
            PartNotMade: There is nothing to record.
        """
        if not self._latest and not self._events:
            raise PartNotMade(f"{NAME} would be empty: there are neither events nor a place")
        assert self.context.folder is not None, "exporters are opened with a run folder"
        with publish(self, NAME, "recording") as path:
            stream = self._rerun.RecordingStream(f"reel3d {self.context.folder.resolve().name}")
            # Only the time of the video counts, not that of writing.
            stream.set_log_time_enabled(False)
            stream.set_log_tick_enabled(False)
            stream.save(path)
            self._log_place(stream)
            self._log_events(stream)
            stream.flush()
            stream.disconnect()

    def _log_place(self, stream: Any) -> None:
        rerun = self._rerun
        # Right, down, forward: as reel3d.
        stream.log("world", rerun.ViewCoordinates.RDF, static=True)
        views, depth = self._latest.get(Views), self._latest.get(DepthMaps)
        if views is not None:
            self._log_cameras(stream, views, depth)
        points = self._latest.get(Points)
        if points is not None:
            cloud = rerun.Points3D(points.xyz, colors=points.rgb, radii=points.voxel_size / 2)
            stream.log("world/points", cloud, static=True)
            if points.vertices is not None and points.triangles is not None:
                mesh = rerun.Mesh3D(
                    vertex_positions=points.vertices,
                    triangle_indices=points.triangles,
                    vertex_normals=points.vertices_normals,
                    vertex_colors=points.vertices_rgb,
                )
                stream.log("world/mesh", mesh, static=True)
        splats = self._latest.get(Splats)
        if splats is not None:
            stream.log("world/splats", self._gaussians(splats), static=True)

    def _log_cameras(self, stream: Any, views: Views, depth: DepthMaps | None) -> None:
        rerun = self._rerun
        height, width = views.images.shape[1:3]
        rows = sorted(finite_views(views), key=lambda k: int(views.pts_ns[k]))
        path = rerun.LineStrips3D([views.T_world_camera[rows, :3, 3]])
        stream.log("world/path", path, static=True)
        for k in rows:
            stream.set_time(TIMELINE, duration=int(views.pts_ns[k]) / 1e9)
            T = views.T_world_camera[k]
            stream.log("world/camera", rerun.Transform3D(translation=T[:3, 3], mat3x3=T[:3, :3]))
            lens = rerun.Pinhole(
                image_from_camera=views.intrinsics[k],
                resolution=[width, height],
                camera_xyz=rerun.ViewCoordinates.RDF,
            )
            stream.log("world/camera", lens)
            bgr = cv2.cvtColor(views.images[k], cv2.COLOR_RGB2BGR)
            quality = [cv2.IMWRITE_JPEG_QUALITY, self.config.image_quality]
            jpeg = cv2.imencode(".jpg", bgr, quality)[1].tobytes()
            image = rerun.EncodedImage(contents=jpeg, media_type="image/jpeg")
            stream.log("world/camera/image", image)
            if depth is not None and self.config.depth:
                # 0 is unknown.
                known = np.nan_to_num(depth.depth[k], nan=0.0).astype(np.float16)
                stream.log("world/camera/depth", rerun.DepthImage(known, meter=1.0))

    def _gaussians(self, splats: Splats) -> Any:
        kept = writable(self, splats, NAME)
        base = to_bytes(255 * (0.5 + SH0 * kept.sh[:, 0]))
        rest = np.zeros((len(kept.means), VIEW_DEPENDENT, 3), np.float32)
        rest[:, : kept.sh.shape[1] - 1] = kept.sh[:, 1:]
        return self._rerun.GaussianSplats3D(
            kept.means,
            scales=scales(kept),
            quaternions=np.roll(kept.quats, -1, axis=1),
            colors=np.hstack([base, opacity_bytes(kept)[:, None]]),
            sh_coefficients=rest,
            spherical_harmonics_degree=int(np.sqrt(kept.sh.shape[1])) - 1,
        )

    def _log_events(self, stream: Any) -> None:
        rerun = self._rerun
        for message in self._events:
            spans = zip(message.start_ns.tolist(), message.end_ns.tolist(), strict=True)
            for (start_ns, end_ns), kind, label in zip(
                spans, message.kind, message.label, strict=True
            ):
                stream.set_time(TIMELINE, duration=start_ns / 1e9)
                text = rerun.TextLog(f"{label}, until {end_ns / 1e9:.1f} s")
                stream.log(f"events/{kind}", text)
        tracks = [message for message in self._events if isinstance(message, Tracks)]
        if tracks:
            self._log_objects(stream, Tracks.concat(tracks))

    def _log_objects(self, stream: Any, tracks: Tracks) -> None:
        """Log the boxes of every frame, and none after an object has left."""
        names = dict(zip(tracks.track.tolist(), tracks.label, strict=True))
        times_ns = np.unique(tracks.observed_ns)
        for at_ns in times_ns[self._shows_place(times_ns)].tolist():
            rows = np.flatnonzero(tracks.observed_ns == at_ns)
            stream.set_time(TIMELINE, duration=at_ns / 1e9)
            numbers = tracks.observed_track[rows].tolist()
            boxes = self._rerun.Boxes2D(
                array=tracks.observed_box[rows],
                array_format=self._rerun.Box2DFormat.XYXY,
                labels=[f"{names[number]} {number}" for number in numbers],
            )
            stream.log(OBJECTS, boxes)
        for end_ns in np.unique(tracks.end_ns).tolist():
            if not np.any((tracks.start_ns <= end_ns) & (end_ns < tracks.end_ns)):
                stream.set_time(TIMELINE, duration=end_ns / 1e9 + 0.001)
                stream.log(OBJECTS, self._rerun.Clear(recursive=False))

    def _shows_place(self, times_ns: Array) -> Array:
        """Return which times are in a shot with images of the place, bool [N]; all without one."""
        views = self._latest.get(Views)
        if views is None:
            return np.ones(len(times_ns), np.bool_)
        cuts_ns = sorted(
            start_ns
            for message in self._events
            for start_ns, kind in zip(message.start_ns.tolist(), message.kind, strict=True)
            if kind == "shot"
        )
        wanted, posed = (np.searchsorted(cuts_ns, ns, "right") for ns in (times_ns, views.pts_ns))
        return np.isin(wanted, posed)
