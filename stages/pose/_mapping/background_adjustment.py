"""Adjusts all images of a large model in a thread, while new ones are added to it.

As in ORB-SLAM2 (Mur-Artal and Tardós 2017, III-D): a copy is adjusted, and what was added meanwhile
follows its surroundings. The caller decides when the result is taken over, by counting images, so
that poses do not depend on the speed of the machine.
"""

from __future__ import annotations

from concurrent.futures import ThreadPoolExecutor
from copy import copy

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._mapping.model_arrays import ModelArrays

pycolmap = later("pycolmap")

__all__ = ["BackgroundAdjustment"]

LEAST_POINTS = 10
"""Minimum number of adjusted points that give pose and scale of an image. With fewer, it moves as
the image before."""


class BackgroundAdjustment:
    """A bundle adjustment that begins at once.

    Args:
        model: Model to adjust; it is not modified.
        options: Options of the adjustment.
    """

    def __init__(
        self, model: pycolmap.Reconstruction, options: pycolmap.BundleAdjustmentOptions
    ) -> None:
        self._adjusted = copy(model)
        pool = ThreadPoolExecutor(1, "adjustment")
        self._done = pool.submit(self._adjust, options)
        pool.shutdown(wait=False)

    def _adjust(self, options: pycolmap.BundleAdjustmentOptions) -> None:
        # pycolmap's only adjustment that releases the GIL; it resets the options of the log.
        try:
            pycolmap.bundle_adjustment(self._adjusted, options)
        finally:
            silence_colmap()

    def apply(self, model: pycolmap.Reconstruction) -> None:
        """Wait for the result, and move the model there, which may have grown meanwhile.

        A new image is located among the adjusted points, and a new point moves with the last image
        that observes it. A similarity of the points would not do: those with little parallax slide
        far along their rays. Measured after a turn on the spot: it moved cameras by 15 cm.
        """
        self._done.result()
        adjusted = self._adjusted
        for number in {adjusted.image(i).camera_id for i in adjusted.reg_image_ids()}:
            model.cameras[number].params = adjusted.cameras[number].params
        now, then = ModelArrays.of(model), ModelArrays.of(adjusted)
        known = np.isin(now.point_id, then.point_id)
        xyz = now.points.copy()
        xyz[known] = then.points[np.searchsorted(then.point_id, now.point_id[known])]
        point, view, _, _ = now.observations()
        last = np.zeros(len(xyz), np.int64)
        np.maximum.at(last, point, view)
        is_new, moved = ~np.isin(now.image_id, then.image_id), pycolmap.Sim3d()
        for v, image in enumerate(map(model.image, now.image_id.tolist())):
            seen, xy = now.point[v][now.point[v] >= 0], now.xy[v][now.point[v] >= 0]
            old, before, scale = seen[known[seen]], image.cam_from_world(), moved.scale
            if not is_new[v]:
                after = adjusted.image(image.image_id).cam_from_world()
            else:
                after = moved.transform_camera_world(before)
                if len(old) >= LEAST_POINTS:
                    after = _located(after, xy[known[seen]], xyz[old], image.camera)
            if len(old) >= LEAST_POINTS:
                scale = np.median((after * xyz[old])[:, 2] / (before * now.points[old])[:, 2])
            moved = _similarity(after).inverse() * _similarity(before, scale)
            own = seen[~known[seen] & (last[seen] == v)]
            xyz[own] = moved * now.points[own]
            image.frame.rig_from_world = after
        for point_id, position in zip(now.point_id.tolist(), xyz, strict=True):
            model.point3D(point_id).xyz = position


def _located(
    start: pycolmap.Rigid3d, xy: Array, xyz: Array, camera: pycolmap.Camera
) -> pycolmap.Rigid3d:
    """Return the pose near `start` that shows points [N, 3] at pixels [N, 2], world to camera."""
    found = pycolmap.refine_absolute_pose(start, xy, xyz, np.ones(len(xy), np.bool_), camera)
    return start if found is None else found["cam_from_world"]


def _similarity(pose: pycolmap.Rigid3d, scale: float = 1.0) -> pycolmap.Sim3d:
    """Return a pose, followed by a change of scale about the camera."""
    return pycolmap.Sim3d(scale, pose.rotation, scale * pose.translation)
