"""Points and observations of a COLMAP model as arrays.

pycolmap returns one point or observation at a time, which takes 2 µs each. Writing the model in
COLMAP's binary format and reading that takes a third of the time or less.
"""

from __future__ import annotations

import errno
import os
import struct
from collections.abc import Iterable
from dataclasses import dataclass, replace
from pathlib import Path
from tempfile import TemporaryDirectory, gettempdir
from typing import Self

import numpy as np
from numpy.lib.stride_tricks import sliding_window_view

from pipeline.atomic import disk_errors
from pipeline.contract import Array
from pipeline.errors import later

pycolmap = later("pycolmap")

__all__ = ["ModelArrays", "observations_of", "poses_of"]

_COUNT = struct.Struct("<Q")
_IMAGE = struct.Struct("<I7dI")
"""Id, pose and camera, followed by the name and the keypoints."""
_KEYPOINT = np.dtype([("xy", "<f8", 2), ("point", "<i8")])
_POINT = np.dtype(
    [("id", "<i8"), ("xyz", "<f8", 3), ("rgb", "u1", 3), ("error", "<f8"), ("observations", "<i8")]
)
"""Followed by its observations."""
_OBSERVATION_BYTES = 8
FEW, LARGE = 3, 50
"""Number of images up to which their points are read one by one, and number of images of a model
from which that is faster: 6 ms an image with 400 points, against 25 ms for a model of 120."""


@dataclass(frozen=True, kw_only=True, slots=True)
class ModelArrays:
    """Registered images and points of a model, by ascending id."""

    image_id: Array
    """int64 [V]."""
    xy: list[Array]
    """float64 [N, 2] px for each image: all its keypoints."""
    point: list[Array]
    """int64 [N] for each image: row of `points` that each keypoint observes, or -1."""
    point_id: Array
    """int64 [P]."""
    points: Array
    """float64 [P, 3], world coordinates."""
    error_px: Array
    """float64 [P]: mean reprojection errors."""

    @classmethod
    def of(cls, model: pycolmap.Reconstruction) -> Self:
        """Read a model.

        Raises:
            OutputError: The folder for temporary files is full or not writable.
        """
        with disk_errors(Path(gettempdir())), TemporaryDirectory() as folder:
            model.write_binary(folder)
            images, points = (
                (Path(folder) / name).read_bytes() for name in ("images.bin", "points3D.bin")
            )
            try:
                keypoints = dict(sorted(_keypoints(images)))
                known = _points(points, [some["point"] for some in keypoints.values()])
            except (IndexError, ValueError, struct.error) as error:
                # COLMAP does not report incomplete files.
                raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)) from error
        # A keypoint without a point has the id -1, which is the last entry.
        row = np.full(int(known["id"].max(initial=0)) + 2, -1)
        row[known["id"]] = np.arange(len(known))
        return cls(
            image_id=np.array(list(keypoints), np.int64),
            xy=[np.ascontiguousarray(some["xy"]) for some in keypoints.values()],
            point=[row[some["point"]] for some in keypoints.values()],
            point_id=np.ascontiguousarray(known["id"]),
            points=np.ascontiguousarray(known["xyz"]),
            error_px=np.ascontiguousarray(known["error"]),
        )

    def of_images(self, image_ids: Array) -> Self:
        """Return some of the images, by ascending id, with all points."""
        views = np.searchsorted(self.image_id, image_ids).tolist()
        xy, point = ([some[view] for view in views] for some in (self.xy, self.point))
        return replace(self, image_id=image_ids, xy=xy, point=point)

    def newest(self, count: int) -> Self:
        """Return the last images, with all points."""
        return self.of_images(self.image_id[-count:])

    def observations(self) -> tuple[Array, Array, Array, Array]:
        """Return every observation, image by image.

        Returns:
            Its point, image and keypoint, int64 [O] each, and its position, float64 [O, 2] px.
        """
        keypoint = [np.flatnonzero(point >= 0) for point in self.point]
        point, xy = [], []
        for v, some in enumerate(keypoint):
            point.append(self.point[v][some])
            xy.append(self.xy[v].take(some, axis=0))
        view = np.repeat(np.arange(len(point)), [len(some) for some in point])
        return np.concatenate(point), view, np.concatenate(keypoint), np.concatenate(xy)

    def baselines(self, centers: Array) -> Array:
        """Return the diagonal [P] of the box around the cameras [V, 3] that observe each point."""
        seen = [point[point >= 0] for point in self.point]
        point, at = np.concatenate(seen), np.repeat(centers.T, [*map(len, seen)], axis=1)
        low, high = (np.full((3, len(self.points)), limit) for limit in (np.inf, -np.inf))
        for axis in range(3):
            np.minimum.at(low[axis], point, at[axis])
            np.maximum.at(high[axis], point, at[axis])
        return np.linalg.norm(high - low, axis=0)


def poses_of(images: Iterable[pycolmap.Image]) -> Array:
    """Return the poses of images, world to camera, float64 [V, 4, 4]."""
    matrices = [image.cam_from_world().matrix() for image in images]
    poses = np.tile(np.eye(4), (len(matrices), 1, 1))
    poses[:, :3] = matrices
    return poses


def observations_of(
    model: pycolmap.Reconstruction, image_ids: list[int]
) -> tuple[Array, Array, Array, Array]:
    """Return all observations of the points that some images observe.

    Returns:
        The points, float64 [P, 3], by ascending id, and the point, image id and keypoint of each
        observation, int64 [O] each, by image and keypoint.
    """
    if len(image_ids) > FEW or model.num_reg_images() < LARGE:
        arrays = ModelArrays.of(model)
        point, view, keypoint, _ = arrays.observations()
        image = arrays.image_id[view]
        wanted = np.zeros(len(arrays.points), np.bool_)
        wanted[point[np.isin(image, image_ids)]] = True
        rows = wanted[point]
        point = (np.cumsum(wanted) - 1)[point[rows]]
        return arrays.points[wanted], point, image[rows], keypoint[rows]
    ids = {
        image.point2D(keypoint).point3D_id
        for image in map(model.image, image_ids)
        for keypoint in image.get_observation_point2D_idxs()
    }
    points = [model.point3D(point_id) for point_id in sorted(ids)]
    tracks = [point.track.elements for point in points]
    seen = [(one.image_id, one.point2D_idx) for track in tracks for one in track]
    image, keypoint = np.array(seen, np.int64).reshape(-1, 2).T
    point = np.repeat(np.arange(len(tracks)), [len(track) for track in tracks])
    order = np.lexsort((keypoint, image))
    xyz = np.array([point.xyz for point in points]).reshape(-1, 3)
    return xyz, point[order], image[order], keypoint[order]


def _keypoints(data: bytes) -> list[tuple[int, Array]]:
    """Return the id and the keypoints [N] of each image."""
    found, at = [], _COUNT.size
    for _ in range(*_COUNT.unpack_from(data)):
        (image_id, *_) = _IMAGE.unpack_from(data, at)
        at = data.index(b"\0", at + _IMAGE.size) + 1
        (count,) = _COUNT.unpack_from(data, at)
        found.append((image_id, np.frombuffer(data, _KEYPOINT, count, at + _COUNT.size)))
        at += _COUNT.size + count * _KEYPOINT.itemsize
    return found


def _points(data: bytes, seen: list[Array]) -> Array:
    """Return the points [P], each without what follows it.

    They are written by ascending id. How long each is follows from how often it was `seen`, the ids
    that the keypoints of each image have: reading that one by one takes ten times as long.
    """
    observations = np.bincount(np.concatenate([ids[ids >= 0] for ids in seen]))
    ids = np.flatnonzero(observations)
    size = _POINT.itemsize + _OBSERVATION_BYTES * observations[ids]
    starts = _COUNT.size + np.cumsum(size) - size
    # Padded, so that a file without points has a window as well.
    padded = np.frombuffer(data.ljust(_POINT.itemsize), np.uint8)
    points = sliding_window_view(padded, _POINT.itemsize)[starts].view(_POINT).ravel()
    if len(ids) != _COUNT.unpack_from(data)[0] or (points["id"] != ids).any():
        raise ValueError("the points are not those of the images")
    return points
