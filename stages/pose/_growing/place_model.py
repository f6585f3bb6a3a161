"""One model of a stream, and what is known about its lens while it grows."""

from __future__ import annotations

from collections.abc import Callable
from copy import copy
from dataclasses import dataclass, field, replace
from typing import Any

import numpy as np

from pipeline.contract import Array
from pipeline.errors import later
from stages._geometry.transforms import invert
from stages.pose._calibration.principal_point import better_camera, has_turned
from stages.pose._calibration.right_angles import assume_right_angle, assume_usual_lens
from stages.pose._calibration.submodels import submodel
from stages.pose._mapping.adjustment import (
    CONVERGED,
    ROUGHLY_CONVERGED,
    STEADY,
    solve,
    solve_quickly,
)
from stages.pose._mapping.background_adjustment import BackgroundAdjustment
from stages.pose._mapping.cameras import clear_distortion, distortion_of
from stages.pose._mapping.focal_length import (
    determines_focal_length,
    focal_share,
    has_diverged,
    has_turned_enough,
    needs_long_steps,
)
from stages.pose._mapping.mapper import MAX_DISTORTION
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._mapping.near_points import remove_near_points
from stages.pose._mapping.robust_loss import LOSS_SCALE_PX, loss_scale_px

pycolmap = later("pycolmap")

__all__ = ["ENOUGH", "PlaceModel"]

BENT = 1.001
"""Factor on the loss from which a lens has distortion. Measured on a rendered arc, 9 to 27 images:
1.0002 without, 1.002 to 1.01 with a coefficient of 0.02 or more."""
ENOUGH = 12
"""Number of images that decide it."""
LEAST_BENT, MOST_PINCUSHION = 0.012, 0.1
"""Smallest magnitude and largest value of a coefficient that fewer images are believed. Measured on
rendered films without distortion: up to 0.009, and once 0.19, with a focal length 20 % too long."""
EVER_BENT = 0.004
"""Smallest magnitude with `ENOUGH` images. Measured on a compressed film without distortion: up to
0.003, with a focal length 0.4 % too short."""
CENTERED = 16
"""Number of images from which an examination of the principal point is the last."""
SETTLING = 7
"""Maximum number of iterations after each of the first keyframes."""


@dataclass
class PlaceModel:
    """A model; image id i + 1 is keyframe i."""

    model: pycolmap.Reconstruction
    refined_at: int
    """Number of images when all of them were refined together."""
    converged_at: int = 0
    """Number of images when it was refined until it converged."""
    loop: bool = False
    """Whether a loop was closed since it was refined."""
    bent: bool = False
    """Whether the lens has distortion."""
    judged_at: int = 0
    """Number of images that decided it."""
    centered_at: int = 0
    """Number of images when the principal point was last examined."""
    off_center_px: float = 0.0
    """Distance of its estimate from the one in use."""
    turned: bool = False
    """Whether the camera has turned on the spot, so that there are points with little parallax."""
    remapped: int = 0
    """Total number of images of the attempts to map it again."""
    assumed: int = 0
    """Id of the camera whose focal length is assumed, and so held; 0 if none is."""
    loss_scale_px: float = LOSS_SCALE_PX[1]
    """Scale of the robust loss that suits the errors of the observations."""
    refined: dict[int, Array] = field(default_factory=dict[int, Array])
    """Keypoints whose position was refined, by image."""
    adjustment: BackgroundAdjustment | None = None
    """Adjustment of the images up to `refined_at` that has not been applied yet."""

    def __post_init__(self) -> None:
        """Hold an assumed focal length in a model that was made from poses."""
        self._assume(self.assumed if self.assumed in self.model.cameras else 0)

    @property
    def rows(self) -> Array:
        """Keyframes with a pose, ascending."""
        return np.array(sorted(self.model.reg_image_ids()), np.int64) - 1

    @property
    def T_camera_world(self) -> Array:
        """Their poses, float64 [V, 4, 4]."""
        return poses_of(map(self.model.image, sorted(self.model.reg_image_ids())))

    def snapshot(self) -> list[Any]:
        """Return `rows`, `T_camera_world` and the plain fields after `model`."""
        return [
            *(self.rows, self.T_camera_world),
            # An adjustment that was not applied is repeated.
            self.refined_at if self.adjustment is None else 0,
            *(self.converged_at, self.loop, self.bent, self.judged_at),
            *(self.centered_at, self.off_center_px, self.turned, self.remapped, self.assumed),
            self.loss_scale_px,
        ]

    def move_to(self, T_world_camera: Array) -> None:
        """Move the model to the world in which its cameras have these poses [V, 4, 4]."""
        now = invert(self.T_camera_world)
        # Not a fit of the centers, which may lie on a line.
        R = T_world_camera[0, :3, :3] @ now[0, :3, :3].T
        centers = now[:, :3, 3], T_world_camera[:, :3, 3]
        apart = [np.linalg.norm(some - some[0], axis=1).max() for some in centers]
        scale = apart[1] / apart[0]
        t = T_world_camera[0, :3, 3] - scale * R @ now[0, :3, 3]
        self.model.transform(pycolmap.Sim3d(scale, pycolmap.Rotation3d(R), t))

    def renumbered(self, rows: Array) -> PlaceModel:
        """Return a copy whose keyframes have other `rows`, ascending, int64 [V].

        Its points stay. Measured on 67 places of walks with outages: with points that were
        triangulated again, the errors of the refined poses were 15 % larger.
        """
        arrays = ModelArrays.of(self.model)
        model = submodel(self.model, arrays, np.arange(len(arrays.points)), new_ids=rows + 1)
        ids = dict(zip(arrays.image_id.tolist(), (rows + 1).tolist(), strict=True))
        refined = {ids[old]: kept.copy() for old, kept in self.refined.items() if old in ids}
        return replace(self, model=model, refined=refined, adjustment=None)

    def take_out(self, rows: list[int]) -> None:
        """Remove some keyframes, so that they can be added with other cameras."""
        # A pending adjustment would restore their poses.
        self.adjustment = None
        for row in rows:
            self.model.deregister_frame(row + 1)
            self.refined.pop(row + 1, None)
        self.model.tear_down()

    def settle(self, *, refine_intrinsics: bool) -> None:
        """Adjust all images for a few iterations."""
        determined = determines_focal_length(self.model)
        solver = solve_quickly if determined else solve
        stalls = refine_intrinsics and not determined and needs_long_steps(self.model)
        self._adjust(
            lambda refines: solver(
                self.model,
                self.loss_scale_px,
                steps=SETTLING,
                refine_intrinsics=refine_intrinsics and refines,
                refine_distortion=self.bent,
                damped=not stalls,
            )
        )

    def converge(
        self,
        converged: float,
        *,
        refine_intrinsics: bool,
        stabilized: bool = False,
        quickly: bool = False,
    ) -> None:
        """Finish what the mapper's few iterations leave: wrong focal length and depth.

        A lens counts as free of distortion unless the images contradict it: few images hardly
        determine both distortion and focal length. Where they hardly determine the focal length
        itself, it is taken from a right angle in the scene, and held until the next call. A
        `stabilized` camera then gives no estimate at all, and begins with a usual lens.
        `quickly` allows `solve_quickly`, for a model that will be adjusted again.

        Where damped steps would end the adjustment early, so would a rough limit; see
        `needs_long_steps`.
        """
        held_px = self.model.cameras[self.assumed].focal_length if self.assumed else 0.0
        self._assume(0)
        guessed = assume_usual_lens(self.model, held_px) if stabilized and refine_intrinsics else 0
        self._assume(guessed)
        count = self.converged_at = self.model.num_reg_images()
        self.model.update_point_3d_errors()
        self.loss_scale_px = loss_scale_px(self.model)
        undecided = not self.bent and 2 * self.judged_at <= count and self.judged_at < ENOUGH
        determined = determines_focal_length(self.model)
        # The test for distortion compares losses that differ by less.
        quickly = quickly and not undecided and determined
        stalls = refine_intrinsics and not determined and needs_long_steps(self.model)
        converged = min(converged, CONVERGED) if stalls else converged

        def solved(
            model: pycolmap.Reconstruction, converged: float, *, bent: bool, refines: bool = True
        ) -> float:
            return (solve_quickly if quickly else solve)(
                model,
                self.loss_scale_px,
                refine_intrinsics=refine_intrinsics and refines,
                refine_distortion=bent,
                converged=converged,
                steady=STEADY,
                damped=not stalls,
            )

        loss = self._adjust(
            lambda refines: solved(self.model, converged, bent=self.bent, refines=refines)
        )
        if undecided:
            other = copy(self.model)
            better = loss > BENT * solved(other, ROUGHLY_CONVERGED, bent=True)
            self.judged_at = count
            if better and (_exceeds(other, EVER_BENT) if count >= ENOUGH else _credible(other)):
                solved(other, converged, bent=True)
                if _possible(other) and not has_diverged(focal_share(self.model), other):
                    self.model, self.bent = other, True
        if refine_intrinsics:
            self._assume(0)
            found = assume_right_angle(self.model, 0 if guessed else held_px, stabilized=stabilized)
            self._assume(found or guessed)
            if found:
                solved(self.model, ROUGHLY_CONVERGED, bent=self.bent)
        self.loss_scale_px = loss_scale_px(self.model)

    def center(self, image_id: int, *, given: bool) -> bool:
        """Examine the principal point, if the camera has turned; return whether it was corrected.

        That is repeated once a small model has doubled. A `given` one stays.
        """
        count = self.model.num_reg_images()
        due = self.centered_at < CENTERED and 2 * self.centered_at <= count
        if not due or not has_turned(self.model, image_id):
            return False
        self.centered_at = count
        camera, self.off_center_px = better_camera(self.model, image_id, self.loss_scale_px)
        if given or camera is None:
            return False
        self.off_center_px = 0.0
        # A pending adjustment would undo the correction.
        self.adjustment = None
        self.model.cameras[camera.camera_id].params = camera.params
        self.bent, self.judged_at = True, max(count, ENOUGH)
        if not _exceeds(self.model, EVER_BENT):
            self._clear_distortion()
        solve(self.model, steps=SETTLING, refine_intrinsics=False, converged=ROUGHLY_CONVERGED)
        self.converge(ROUGHLY_CONVERGED, refine_intrinsics=True)
        return True

    def _adjust(self, adjust: Callable[[bool], float]) -> float:
        """Return the loss after an adjustment, which is repeated if it leads to no possible lens.

        The mapper adds no image of such a lens, and later places would begin with it. It is also
        repeated if a distortion that the first few images suggested has become negligible, and
        with fixed intrinsics if the focal length diverges.

        Args:
            adjust: Adjusts `model`, given whether its intrinsics may change.
        """
        remove_near_points(self.model)
        before = None if has_turned_enough(self.model) else copy(self.model)
        loss = adjust(True)
        unconfirmed = self.judged_at < ENOUGH and not _exceeds(self.model, LEAST_BENT)
        if self.bent and (unconfirmed or not _possible(self.model)):
            self._clear_distortion()
            loss = adjust(True)
        if before is not None and has_diverged(focal_share(before), self.model):
            if not self.bent:
                clear_distortion(before)
            self.model = before
            loss = adjust(False)
        return loss

    def _assume(self, camera_id: int) -> None:
        """Release the focal length that is held, and hold that of a camera; 0: of none."""
        for one in {self.assumed, camera_id} & set(self.model.cameras):
            self.model.cameras[one].has_prior_focal_length = one == camera_id
        self.assumed = camera_id

    def _clear_distortion(self) -> None:
        clear_distortion(self.model)
        self.bent = False


def _possible(model: pycolmap.Reconstruction) -> bool:
    """Return whether the distortion is one that lenses have."""
    return all(abs(k) <= MAX_DISTORTION for k in distortion_of(model))


def _exceeds(model: pycolmap.Reconstruction, least: float) -> bool:
    """Return whether any distortion coefficient has at least this magnitude."""
    return any(abs(k) >= least for k in distortion_of(model))


def _credible(model: pycolmap.Reconstruction) -> bool:
    """Return whether the distortion of a model of few images is likely to be real."""
    return any(abs(k) >= LEAST_BENT and k <= MOST_PINCUSHION for k in distortion_of(model))
