"""`sparse/text/*.txt`: the COLMAP model of `export/colmap` in COLMAP's text format."""

from __future__ import annotations

from collections.abc import Iterable
from typing import Any, ClassVar, Literal

import numpy as np
from pydantic import Field

from pipeline.contract import Options, Stage, Views
from stages._geometry.transforms import invert, quaternion_wxyz
from stages.export._colmap_tracks import ColmapTracks, shared_cameras
from stages.export._images import ImageFormat, finite_views, image_name
from stages.export._publish import publish_folder

__all__ = ["Config", "Model"]


class Config(Options):
    """Format of the images that the model refers to."""

    image_format: ImageFormat = Field("jpg", description="format of images/, whose names it holds")


class Model(Stage[Config]):
    """Writes `cameras.txt`, `images.txt` and `points3D.txt` with the ids of the binary model."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, views: Views) -> None:
        """Write the model, once the place is complete."""
        if views.growing:
            return
        kept = finite_views(views)
        cameras, camera_of_view = shared_cameras(views, kept)
        tracks = ColmapTracks(views, kept)
        height, width = views.images.shape[1:3]
        poses = invert(views.T_world_camera)
        with publish_folder(self, "sparse/text", "COLMAP model") as folder:
            with (folder / "cameras.txt").open("w", encoding="ascii") as file:
                file.write("# CAMERA_ID MODEL WIDTH HEIGHT fx fy cx cy\n")
                for number, values in enumerate(cameras, 1):
                    file.write(f"{number} PINHOLE {width} {height} {_row(values)}\n")
            with (folder / "images.txt").open("w", encoding="ascii") as file:
                file.write("# IMAGE_ID QW QX QY QZ TX TY TZ CAMERA_ID NAME, then X Y POINT3D_ID\n")
                for k in kept:
                    pose = (*quaternion_wxyz(poses[k, :3, :3]), *poses[k, :3, 3])
                    name = image_name(int(views.index[k]), self.config.image_format)
                    file.write(f"{k + 1} {_row(pose)} {camera_of_view[k]} {name}\n")
                    rows = tracks.rows_of_view.get(k, np.empty(0, np.int64))
                    seen = zip(views.observed_xy[rows], views.observed_point[rows], strict=True)
                    file.write(" ".join(f"{_row(xy)} {point + 1}" for xy, point in seen) + "\n")
            with (folder / "points3D.txt").open("w", encoding="ascii") as file:
                file.write("# POINT3D_ID X Y Z R G B ERROR TRACK[] as (IMAGE_ID, POINT2D_IDX)\n")
                error = np.nan_to_num(views.points_error_px, nan=-1.0, posinf=-1.0)
                for number, p in enumerate(tracks.points):
                    color = " ".join(str(value) for value in views.points_rgb[p])
                    track = " ".join(str(value) for value in tracks.of_point(number).ravel())
                    file.write(f"{p + 1} {_row(views.points[p])} {color} {error[p]:g} {track}\n")


def _row(values: Iterable[Any]) -> str:
    """Return numbers that are read back exactly."""
    return " ".join(repr(float(value)) for value in values)
