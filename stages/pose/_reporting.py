"""What structure from motion reports about a place: metrics, warnings, and what it left out."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import TypeVar

import numpy as np

from pipeline.contract import Array, Keyframes, Views
from pipeline.errors import later
from stages.pose._attempts import Reconstruction
from stages.pose._calibration.focal_prior import prior_warning
from stages.pose._calibration.lenses import zoom_warning
from stages.pose._calibration.pixel_aspect import aspect_warning
from stages.pose._growing.doubts import open_focal_warning
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._mapping.colmap_stage import ColmapStage
from stages.pose._mapping.focal_length import (
    unusual_lens_warning,
)
from stages.pose._mapping.options import MappingOptions
from stages.pose._mapping.turn_warning import turn_warning
from stages.pose._mapping.views import views_from
from stages.pose._matching.failure_reasons import (
    left_out,
)
from stages.pose._places.loops import twins_warning
from stages.pose._places.weak_joins import weak_join_warning

pycolmap = later("pycolmap")

__all__ = ["ReportingStage"]

C = TypeVar("C", bound=MappingOptions)


class ReportingStage(ColmapStage[C]):
    """Turns reconstructions into `Views`, and reports how far they can be trusted."""

    def _name_left_out(self, keyframes: Keyframes, posed: Array, named: Array) -> None:
        """Report keyframes without a pose: those of a video by time, files that are not yet named.

        A video has other frames beside them; each file was given on purpose.
        """
        if not keyframes.names:
            if text := left_out(keyframes, keyframes.index[posed]):
                self.warn(text)
            return
        self._report_unposed([keyframes.names[row] for row in np.flatnonzero(~posed & ~named)])

    def _report_unposed(self, names: list[str]) -> None:
        for name in names:
            self.lost(f"image {name}", "no pose: too few matches with the others")

    def _views(self, place: Reconstruction) -> Views:
        """Return the posed keyframes of a place, and report how good they are."""
        verdict = place.verdict
        if place.unmasked:
            self.warn(
                "what is left of the pictures without the things that move is too little for the "
                "poses: they come from the whole pictures"
            )
        if place.twins:
            self.warn(twins_warning(place.twins))
        if verdict.doubtful:
            self.lost("reliable poses", verdict.reason(place.keyframes.pts_ns))
        views = views_from(place.model, place.keyframes, scale="arbitrary", normalize=True)
        self._warn_of_camera(place.model, views, place.keyframes, place.grown)
        self._warn_of_prior(place.model, place.keyframes)
        self._measure(place.model, views)
        if place.grown:
            self._measure_readouts(place.grown)
        self.measure("unexplained_by_turn_share", place.matched.evidence.unexplained)
        self.measure("contradicted_matches_share", verdict.contradicted)
        self.measure("held_out_matches_off_share", verdict.held_out_off)
        self.measure("common_residual_px", verdict.bent_px)
        self.measure("median_residual_px", verdict.error_px)
        return views

    def _warn_of_camera(
        self,
        model: pycolmap.Reconstruction,
        views: Views,
        keyframes: Keyframes,
        grown: GrowingModels | None,
        *,
        pixels: bool = True,
    ) -> None:
        """Report an unknown focal length; in a video, zooms, turns, joins, squeezed `pixels`."""
        estimated = keyframes.intrinsics is None and self.config.fov_deg is None
        if text := open_focal_warning(model, grown) or (estimated and unusual_lens_warning(model)):
            # It does not last: a camera that still runs may turn later.
            self.warn(text)
        if keyframes.names:
            return
        self._check("zoom", partial(zoom_warning, model, keyframes.shot))
        self._check("turn", partial(turn_warning, views))
        if text := weak_join_warning(views, keyframes):
            self.warn(text)
        if pixels and keyframes.intrinsics is None:
            self._check("pixels", partial(aspect_warning, model))

    def _warn_of_prior(self, model: pycolmap.Reconstruction, keyframes: Keyframes) -> None:
        """Report a field of view that a finished model contradicts; `adjust` tests intrinsics."""
        if keyframes.intrinsics is None and (text := prior_warning(model)):
            self.warn(text)

    def _check(self, topic: str, warning: Callable[[], str]) -> bool:
        """Give the warning on a topic, unless it is empty; return whether it was given."""
        if text := warning():
            self.warn(text, lasting=True)
        return bool(text)

    def _measure(self, model: pycolmap.Reconstruction, views: Views) -> None:
        self.measure("reprojection_error_px", model.compute_mean_reprojection_error())
        self.measure("points_count", len(views.points))
        self.measure("track_length_views", model.compute_mean_track_length())

        self.measure("focal_length_px", float(np.median(views.intrinsics[:, 0, 0])))

    def _measure_readouts(self, models: GrowingModels) -> None:
        if rolling := [one.seconds for one in models.readouts.values() if one.seconds]:
            self.measure("readout_ms", 1000 * abs(rolling[-1]))
        if offset_px := models.offset_px:
            self.measure("stabilizer_px", offset_px)
