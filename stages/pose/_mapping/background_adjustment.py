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
from stages._geometry.transforms import align_sim3
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._mapping.model_arrays import ModelArrays

pycolmap = later("pycolmap")

__all__ = ["BackgroundAdjustment"]

LEAST_POINTS = 10
"""Minimum number of adjusted points that tell how the surroundings of an image have moved."""
OUTLIER = 3.0
"""Residual from which a point has not moved with the others, in medians of the residuals."""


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
        """Wait for the result, and move the model there, which may have grown meanwhile."""
        self._done.result()
        adjusted = self._adjusted
        now, then = ModelArrays.of(model), ModelArrays.of(adjusted)
        known = np.isin(now.point_id, then.point_id)
        xyz = now.points.copy()
        xyz[known] = then.points[np.searchsorted(then.point_id, now.point_id[known])]
        point, view, _, _ = now.observations()
        # A new point moves as the others do in the last image that observes it.
        last = np.zeros(len(xyz), np.int64)
        np.maximum.at(last, point, view)
        new = ~np.isin(now.image_id, then.image_id)
        moved = 1.0, np.eye(3), np.zeros(3)
        for v, image_id in enumerate(now.image_id.tolist()):
            seen = now.point[v][now.point[v] >= 0]
            if len(old := seen[known[seen]]) >= LEAST_POINTS:
                moved = _common_motion(now.points[old], xyz[old])
            scale, R, t = moved
            own = seen[~known[seen] & (last[seen] == v)]
            xyz[own] = scale * now.points[own] @ R.T + t
            frame = model.image(image_id).frame
            if new[v]:
                to_adjusted = pycolmap.Sim3d(scale, pycolmap.Rotation3d(R), t)
                frame.rig_from_world = to_adjusted.transform_camera_world(frame.rig_from_world)
            else:
                frame.rig_from_world = adjusted.image(image_id).cam_from_world()
        for point_id, position in zip(now.point_id.tolist(), xyz, strict=True):
            model.point3D(point_id).xyz = position
        for number in {adjusted.image(i).camera_id for i in adjusted.reg_image_ids()}:
            model.cameras[number].params = adjusted.cameras[number].params


def _common_motion(before: Array, after: Array) -> tuple[float, Array, Array]:
    """Return scale, rotation [3, 3] and translation [3] by which most points [N, 3] have moved.

    Points with little parallax slide far along their rays. Measured after a turn on the spot: a fit
    to all points moved a camera by 30 cm.
    """
    shift = after - before
    residual = np.linalg.norm(shift - np.median(shift, axis=0), axis=1)
    inliers = residual <= OUTLIER * np.median(residual)
    return align_sim3(before[inliers], after[inliers])
