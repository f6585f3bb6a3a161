"""Poses that came with the source, and sparse points triangulated from them.

For recordings with known cameras, from the device or an earlier run: `transforms.json`
(nerfstudio), a COLMAP model, KITTI's `poses.txt`, 7-Scenes' `*.pose.txt`. Poses and intrinsics are
not refined; keyframes without a pose are left out.

Poses that disagree with the images are rejected, with the convention of their matrices that would
agree (`_readings.py`); it is applied only if `reading` or `scale` selects it.

Points, meshes and splats are float32, which has steps of 0.5 m at UTM coordinates. If the scene is
that far from the origin, a round offset is subtracted and reported, as CloudCompare's global shift.
"""

from __future__ import annotations

from dataclasses import replace

import numpy as np
from pydantic import Field

from pipeline.contract import Array, Keyframes, Options, Views
from pipeline.errors import PartNotMade, later
from stages._geometry.transforms import invert
from stages.pose._mapping.cameras import cameras_for
from stages.pose._mapping.colmap_stage import ColmapStage
from stages.pose._mapping.mapper import fill_database, triangulate
from stages.pose._mapping.views import observed_depths, views_from
from stages.pose._matching.epipolar import ViewMatches, matches_of
from stages.pose._matching.failure_reasons import listed
from stages.pose._matching.front_end import SiftFrontEnd
from stages.pose._matching.pairs import choose_pairs, verify
from stages.pose._matching.selection import select
from stages.pose._readings import READINGS, Reading, agreeing_share, focal_factor

pycolmap = later("pycolmap")

__all__ = ["Config", "Model"]

AGREEING = 0.8
"""Minimum share of the matches that must fit the given poses. Measured: rendered rooms 0.99 to
1.00, real recordings 0.93 (phone photos, COLMAP's poses), 0.96 (a car, GPS) and 0.99 (a depth
camera); poses in another convention at most 0.77."""
BETTER = 0.05
"""Minimum gain in that share for another reading; without rotation all readings fit equally."""
LEAST_DEPTHS = 30
"""Minimum number of sparse points with measured depth needed to determine the unit."""
SAME_UNIT = 1.2
"""Maximum factor between the sparse points' depth and the sensor's for both to have one unit."""
ROUNDING_PX = 0.1
"""Maximum step of float32 at the cameras' coordinates, in px at the median depth."""
MEANINGS: dict[Reading, str] = {
    "documented": "they are read as their format defines them",
    "inverse": "they are read as world-to-camera matrices",
    "flipped": "the camera's y and z axes are flipped (OpenCV in place of OpenGL, or the reverse)",
    "inverse_flipped": "they are read as world-to-camera matrices with flipped y and z axes",
}


class Config(Options):
    """Options for the sparse points."""

    features: int = Field(
        1500, ge=100, le=20_000, description="strongest SIFT features per keyframe"
    )
    overlap: int = Field(4, ge=1, le=50, description="neighbors each keyframe is matched to")
    reading: Reading = Field(
        "documented",
        description="how the pose matrices are read: as their format defines them, inverse (they "
        "are world-to-camera), flipped (y and z axes of the camera), or both",
    )
    scale: float | None = Field(
        None,
        gt=0,
        description="factor on the positions of the cameras, to give them in meters; 1: they are "
        "in meters, although their format does not say so",
    )


class Model(ColmapStage[Config]):
    """Uses the poses of the source."""

    version = 4
    needs_given = "poses"

    def process(self, keyframes: Keyframes) -> Views:
        """Triangulate sparse points between the given poses.

        Raises:
            PartNotMade: The source gave no poses or no intrinsics, or poses that disagree with the
                images.
        """
        posed = _with_poses(keyframes)
        assert posed.T_world_camera is not None
        poses = READINGS[self.config.reading](posed.T_world_camera).copy()
        poses[:, :3, 3] *= self.config.scale or 1
        missing = ~np.isin(keyframes.index, posed.index)
        if missing.any():
            self.warn(
                f"{len(posed.index)} of {len(keyframes.index)} keyframes have a pose; left out: "
                f"{', '.join(listed(keyframes, missing))}"
            )
        count = len(posed.index)
        cameras = cameras_for(posed)
        front_end = SiftFrontEnd()
        features = front_end.describe(
            posed, self.config.features, lambda i: self.progress(i, 2 * count)
        )
        wanted = choose_pairs(
            features, posed.shot, overlap=self.config.overlap, exhaustive=count <= 12
        )
        features, matched = front_end.match(posed, features, wanted)
        pairs = verify(matched, features, tick=lambda: None)
        self.progress(2 * count - 1, 2 * count)
        self._check(matches_of(pairs, features, cameras), posed.T_world_camera)
        database = fill_database(features, cameras, pairs)
        metric = keyframes.metric or self.config.scale is not None

        def triangulated(poses: Array) -> tuple[pycolmap.Reconstruction, Views]:
            model = triangulate(database, invert(poses), seed=self.context.seed)
            return model, views_from(
                model,
                posed,
                scale="metric" if metric else "arbitrary",
                normalize=False,
                candidates=len(keyframes.index),
            )

        # Whether the origin is too far depends on the depth, which only the points show.
        model, views = triangulated(poses)
        if (origin := _nearer_origin(views)).any():
            self._report_origin(origin)
            poses[:, :3, 3] -= origin
            model, views = triangulated(poses)
        views = self._in_units_of_depth(views)
        if not len(views.points):
            self.warn(
                f"no sparse points: {len(pairs)} of {len(wanted)} pairs of keyframes match, too "
                "few with parallax to compare the given poses with the images"
            )
        self.measure("registered_share", len(views.index) / views.candidates)
        self.measure("points_count", len(views.points))
        if len(views.points):
            self.measure("reprojection_error_px", model.compute_mean_reprojection_error())
            self.measure("track_length_views", model.compute_mean_track_length())
        return views

    def _check(self, pairs: list[ViewMatches], T_world_camera: Array) -> None:
        """Compare the poses with the matches, which are independent of them.

        Raises:
            PartNotMade: They disagree; the message names what would agree.
        """
        if not pairs:
            return
        shares = {r: agreeing_share(pairs, read(T_world_camera)) for r, read in READINGS.items()}
        share = shares[self.config.reading]
        if np.isnan(share):
            return
        self.measure("matches_agreeing_share", share)
        best = max(shares, key=lambda reading: np.nan_to_num(shares[reading]))
        better = shares[best] >= max(AGREEING, share + BETTER)
        if share >= AGREEING and not better:
            return
        found = (
            f"the given poses disagree with the images: {100 * share:.0f} % of the matches between "
            f"{len(pairs)} pairs of keyframes fit them"
        )
        if better:
            raise PartNotMade(
                f"{found}, {100 * shares[best]:.0f} % if {MEANINGS[best]}: set pose.reading={best}"
            )
        factor, fitting = focal_factor(pairs, READINGS[self.config.reading](T_world_camera))
        if fitting >= AGREEING:
            raise PartNotMade(
                f"{found}, {100 * fitting:.0f} % with {factor:.2f} times the given focal length: "
                "correct the intrinsics, or use pose.model=colmap to estimate them"
            )
        raise PartNotMade(
            f"{found}, and no reading of their matrices fits better: they may belong to other "
            "images or be in another order; use pose.model=colmap to estimate them"
        )

    def _report_origin(self, origin: Array) -> None:
        for axis, value in zip("xyz", origin, strict=True):
            self.measure(f"origin_{axis}_world_units", value)
        offset = ", ".join(f"{value:.12g}" for value in origin)
        self.warn(
            "the given positions are too far from their origin for the 32-bit floats of clouds and "
            f"splats, so all results are shifted: add ({offset}) to get the given coordinates"
        )

    def _in_units_of_depth(self, views: Views) -> Views:
        """Return the views, not marked as metric if the sensor's depth has another unit."""
        if views.scale != "metric" or views.depth is None:
            return views
        z = _depths_of(views)
        column, row = views.observed_xy.astype(np.int64).T
        height, width = views.depth.shape[1:]
        inside = (column >= 0) & (column < width) & (row >= 0) & (row < height)
        measured = np.full(len(z), np.nan)
        measured[inside] = views.depth[views.observed_view[inside], row[inside], column[inside]]
        known = np.isfinite(measured) & (measured > 0) & (z > 0)
        if known.sum() < LEAST_DEPTHS:
            return views
        times = float(np.median(z[known] / measured[known]))
        self.measure("units_per_m", times)
        if abs(np.log(times)) < np.log(SAME_UNIT):
            return views
        self.lost(
            "poses in meters",
            f"the given positions are {times:.3g} times as large as the sensor's depth says "
            f"({known.sum()} points): set pose.scale={(self.config.scale or 1) / times:.3g}, or "
            "correct decode.depth_per_m",
        )
        return replace(views, scale="arbitrary")


def _depths_of(views: Views) -> Array:
    return observed_depths(
        views.T_world_camera, views.points, views.observed_point, views.observed_view
    )


def _nearer_origin(views: Views) -> Array:
    """Return a round position [3] near the cameras if float32 needs one, or zeros."""
    centers = views.T_world_camera[:, :3, 3]
    extent = float(np.ptp(centers, axis=0).max())
    z = np.abs(_depths_of(views))
    depth = float(np.median(z)) if len(z) else max(extent, 1.0)
    step = float(np.spacing(np.float32(np.abs(centers).max())))
    if step * views.intrinsics[0, 0, 0] <= ROUNDING_PX * depth:
        return np.zeros(3)
    digits = -int(np.ceil(np.log10(max(extent, depth))))
    # Adding 0 turns -0 into 0.
    return np.round(centers.mean(axis=0), digits) + 0.0


def _with_poses(keyframes: Keyframes) -> Keyframes:
    poses = keyframes.T_world_camera
    count = len(keyframes.index)
    finite = np.zeros((count, 1)) if poses is None else np.isfinite(poses).reshape(count, 16)
    known: Array = np.all(finite, axis=1)
    if poses is None or not known.any():
        raise PartNotMade(
            "no poses came with the source; pose/given reads them from transforms.json, a COLMAP "
            "model (sparse/0), KITTI's poses.txt or 7-Scenes' *.pose.txt beside the images; use "
            "pose/colmap to estimate them"
        )
    if keyframes.intrinsics is None or not np.isfinite(keyframes.intrinsics[known]).all():
        raise PartNotMade(
            "poses came with the source but no focal length; pose/given reads intrinsics from "
            "transforms.json, cameras.bin or KITTI's calib.txt; write fx fy cx cy (px) or the 3x3 "
            "camera matrix into K.txt beside the images, or use pose/colmap to estimate both"
        )
    return select(keyframes, known)
