"""Monocular depth networks, in the scale of the poses.

Depth Anything, DPT (MiDaS), ZoeDepth, DepthPro, Prompt Depth Anything and GLPN, through
transformers. Each view is aligned to the sparse points that it observes, smoothly over time; by
default the depth of `multiview` is kept where it is known, and the network fills its holes.
"""

from __future__ import annotations

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import ClassVar, Literal

import cv2
import numpy as np
import numpy.typing as npt
from pydantic import Field

from pipeline.contract import Context, DepthMaps, Views
from pipeline.errors import PartNotMade, UsageError
from pipeline.weights import Known
from stages._networks.batching import Batches
from stages._networks.checkpoints import (
    LearnedOptions,
    check_task,
    configuration,
    load,
    processor,
)
from stages._networks.learned_stage import LearnedStage
from stages.depth._alignment.align import LEAST_POINTS, Alignment, Anchors, Kind, align, anchors_of
from stages.depth._growing.growing_depth import QUICK, QUICK_NEIGHBORS, GrowingDepth, select_views
from stages.depth._growing.kept_views import ImageMaps, LeftPlaces
from stages.depth._matching.photometric_depth import (
    Effort,
    Estimates,
    PhotometricDepth,
    PhotometricOptions,
)
from stages.depth._prediction.fill import filled
from stages.depth._prediction.networks import Network, network_of
from stages.depth._prediction.prompt import prompt_of

__all__ = ["Config", "Model"]

Map = npt.NDArray[np.float32]

TASK = "depth estimation"
GPU_BATCH = 8
DOUBTFUL = 0.15
"""Residual that triggers a warning; good networks match sparse points to about five percent."""
GRID = 24
"""Pixels along each side at which measured depth serves views with too few sparse points."""
KNOWN = (
    Known(
        name="depth-anything/Depth-Anything-V2-Small-hf",
        license="apache-2.0",
        nbytes=99_200_000,
        about="relative, 25 M parameters",
    ),
    Known(
        name="LiheYoung/depth-anything-small-hf",
        license="apache-2.0",
        nbytes=99_200_000,
        about="relative, version 1",
    ),
    Known(
        name="Intel/dpt-large",
        license="apache-2.0",
        nbytes=1_370_000_000,
        about="relative, MiDaS 3.0",
    ),
    Known(
        name="Intel/zoedepth-nyu-kitti",
        license="mit",
        nbytes=1_380_000_000,
        about="metric, indoors and out",
    ),
    Known(
        name="depth-anything/prompt-depth-anything-vits-hf",
        license="apache-2.0",
        nbytes=0,
        about="takes the sparse points as a prompt",
    ),
)
"""Checkpoints known by name, with the licenses given on their hub pages."""


class Config(LearnedOptions):
    """Options of `depth/transformer`."""

    checkpoint: str = Field(
        KNOWN[0].name,
        description="network: hub name (owner/name) or a folder written by save_pretrained",
    )
    fuse: Literal["multiview", "none"] = Field(
        "multiview",
        description="multiview: keep measured depth where it is known, fill the holes; "
        "none: use the network everywhere",
    )
    predicts: Literal["auto", "inverse", "metric"] = Field(
        "auto", description="what the network predicts; auto: from its configuration"
    )
    shift: bool = Field(
        False, description="also fit a shift, not only a scale, for a network that predicts depth"
    )
    drift: float = Field(
        0.01,
        ge=0,
        le=1,
        description="expected drift of the network's scale from view to view (a share): less is "
        "smoother",
    )
    mirror: bool = Field(
        False, description="ZoeDepth: average with the prediction for the mirrored image"
    )


@dataclass(frozen=True, kw_only=True, slots=True)
class _Quality:
    """How the depth of a view was obtained."""

    finite: bool
    """Whether all of the prediction is."""
    aligned: bool
    residual: float
    borrowed: bool
    """These two are as in `Alignment`."""
    known_share: float
    measured_share: float
    map_bytes: int
    """Size of the depth map, so that both are kept equally long."""


class Model(LearnedStage[Config]):
    """A network of transformers, aligned and fused."""

    version: ClassVar[int] = 5

    task = TASK
    known = KNOWN
    instead = "depth.model=multiview"
    option = "depth.checkpoint"

    def fetch(self) -> None:
        """Download the checkpoint and check first that it is for depth.

        Raises:
            UsageError: It is not, or it is not available.
        """
        super().fetch()
        weights = self.weights[0]
        check_task("AutoModelForDepthEstimation", weights, TASK)
        self._family_and_kind()

    def _family_and_kind(self) -> tuple[Network, Kind]:
        """Return the family of the network, and how its predictions are aligned.

        Raises:
            UsageError: An option does not fit it.
        """
        config, settings = self.config, configuration(self.weights[0])
        family = network_of(settings, config.checkpoint)
        if config.mirror and not family.mirrors:
            raise UsageError(
                f"depth.mirror=on is only for zoedepth, and {config.checkpoint} is a "
                f"{settings['model_type']}; leave it off"
            )
        predicts = family.predicts(settings) if config.predicts == "auto" else config.predicts
        if config.shift and predicts == "inverse":
            raise UsageError(
                "depth.shift=on is for networks that predict depth; the shift of inverse depth is "
                "always fitted: leave it off"
            )
        return family, "inverse" if predicts == "inverse" else "affine" if config.shift else "scale"

    def open(self, context: Context) -> None:
        """Load the network.

        Raises:
            UsageError: The device does not exist, or the checkpoint is damaged or for another task.
        """
        super().open(context)
        cv2.setNumThreads(context.threads)
        config, weights = self.config, self.weights[0]
        network = load("AutoModelForDepthEstimation", weights, config, step="depth", task=TASK)
        self._family, self._kind = self._family_and_kind()
        from stages.depth._prediction.predict import Predictor

        self._predictor = Predictor(
            network,
            processor("AutoImageProcessor", weights),
            self._family,
            device=self.device,
            precision=config.precision,
            mirror=config.mirror,
            threads=context.threads,
            batches=Batches(
                config.batch or (GPU_BATCH if self.device == "cuda" else 1),
                "images",
                "use a smaller depth.checkpoint, or depth.precision=float16",
                self.warn,
            ),
        )
        self._growing, self._predictions = GrowingDepth(self), ImageMaps()
        self._quality: dict[int, _Quality] = {}
        """By the number of the frame."""
        self._left = LeftPlaces[_Quality](lambda one: one.map_bytes)

    def process(self, views: Views) -> DepthMaps:
        """Return the depth of each view, NaN where unknown.

        Raises:
            PartNotMade: The images are too small, or no view has measured points to align to.
        """
        count, rows, columns = views.images.shape[:3]
        least = self._family.least_side_px
        if min(rows, columns) < least:
            raise PartNotMade(
                f"depth needs images of at least {least} px per side, got {columns}x{rows}"
            )
        self._quality = self._left.exchange(self._quality, views)
        if views.incremental:
            self._predictions.follow(views)
            depth = self._growing.update(views, late=self.context.late)
        else:
            geometry = self._geometry(views) if self.config.fuse == "multiview" else None
            anchors = _measured(views, geometry)
            depth = self._predicted(views, anchors, geometry)
            made = self._aligned(depth, anchors, needed=geometry is None)
            self._fuse(views, depth, geometry, made, range(count))
        if self._quality:
            self._report(list(self._quality.values()))
        return DepthMaps(depth=depth)

    def depth_of(self, views: Views, rows: Sequence[int], known: dict[int, Estimates]) -> Map:
        """Return the depth of some views of a growing place; see `PhotometricDepth.depth_of`."""
        geometry = None
        if self.config.fuse == "multiview":
            quick = self._estimator(PhotometricOptions(neighbors=QUICK_NEIGHBORS), QUICK)
            # A turn on the spot is a hole like any other.
            with suppress(PartNotMade):
                geometry = quick.depth_of(views, rows, known)
        some = select_views(views, rows)
        own = _measured(some, geometry)

        def predict(new: list[int]) -> Map:
            measured = None if geometry is None else geometry[new]
            return self._predicted(select_views(some, new), [own[n] for n in new], measured)

        depth = np.stack([one.values for one in self._predictions.of(some, predict)])
        # The views beside them make their fits more certain.
        index = views.index.tolist()
        around = [row for row, i in enumerate(index) if i in self._predictions]
        anchors, at = anchors_of(views, around), [around.index(row) for row in rows]
        for k, points in zip(at, own, strict=True):
            anchors[k] = points
        predicted = [self._predictions[index[row]].values for row in around]
        made = self._aligned(predicted, anchors, needed=geometry is None and not self._quality)
        self._fuse(some, depth, geometry, made, at)
        return depth

    def _aligned(
        self, predicted: Map | list[Map], anchors: list[Anchors], *, needed: bool
    ) -> Alignment | None:
        """Fit predictions to the anchors; if none fits, that is an error only where `needed`."""
        drift, seed = self.config.drift, self.context.seed
        try:
            return align(predicted, anchors, self._kind, drift=drift, seed=seed)
        except PartNotMade:
            if needed:
                raise
            return None

    def _fuse(
        self,
        views: Views,
        maps: Map,
        geometry: Map | None,
        made: Alignment | None,
        rows: Sequence[int],
    ) -> None:
        """Replace the predictions `maps` by depth; `rows` are those of the views in `made`."""
        for n, (depth, k) in enumerate(zip(maps, rows, strict=True)):
            finite = bool(np.isfinite(depth).all())
            depth[:] = np.nan if made is None else made.depth(k, depth)
            if geometry is not None:
                depth[:] = filled(geometry[n], depth)
            if views.masks is not None:
                depth[views.masks[n]] = np.nan
            self._quality[int(views.index[n])] = _Quality(
                finite=finite,
                aligned=made is not None,
                residual=np.nan if made is None else float(made.residual[k]),
                borrowed=made is not None and bool(made.borrowed[k]),
                known_share=float(np.isfinite(depth).mean()),
                measured_share=0.0 if geometry is None else float(np.isfinite(geometry[n]).mean()),
                map_bytes=depth.nbytes,
            )

    def _estimator(self, options: PhotometricOptions, effort: Effort) -> PhotometricDepth:
        return PhotometricDepth(
            options,
            effort,
            threads=self.context.threads,
            progress=lambda done, total: self.progress(done, 2 * total, "views"),
            measure=lambda name, value: self.measure(f"multiview_{name}", value),
        )

    def _geometry(self, views: Views) -> Map | None:
        """Return the depth of `multiview`, float32 [K, H, W], or None if impossible."""
        try:
            return self._estimator(PhotometricOptions(), Effort()).depth(views)
        except PartNotMade as reason:
            self.warn(f"depth comes from the network alone, because multiview failed: {reason}")
            return None

    def _predicted(self, views: Views, anchors: list[Anchors], geometry: Map | None) -> Map:
        """Return the network's predictions, float32 [K, H, W], NaN where they are not finite."""
        count = len(views.images)
        prompts = None
        if self._family.prompted:
            prompts = self._prompts(views, anchors, geometry)
        predicted = np.empty(views.images.shape[:3], np.float32)
        before = 0 if geometry is None else count
        for k, said in enumerate(self._predictor.maps(views.images, prompts)):
            predicted[k] = np.where(np.isfinite(said), said, np.float32(np.nan))
            self.progress(before + k + 1, before + count, "network")
        return predicted

    def _prompts(self, views: Views, anchors: list[Anchors], geometry: Map | None) -> list[Map]:
        lacking = [k for k, some in enumerate(anchors) if not len(some.z)]
        every = np.concatenate([some.z for some in anchors])
        if not len(every):
            raise PartNotMade(
                f"{self.config.checkpoint} needs measured depth as a prompt, but no view has "
                "sparse points; use another depth.checkpoint"
            )
        if lacking:
            self.warn(
                f"{len(lacking)} of {len(anchors)} views have no sparse points to prompt "
                f"{self.config.checkpoint}; a wall at the median depth is used instead"
            )
        size = views.images.shape[1], views.images.shape[2]
        usual = Anchors(np.array([[size[1] / 2, size[0] / 2]]), np.median(every, keepdims=True))
        return [
            prompt_of(some if len(some.z) else usual, size, None if geometry is None else there)
            for some, there in zip(
                anchors, geometry if geometry is not None else [None] * len(anchors), strict=True
            )
        ]

    def _report(self, views: list[_Quality]) -> None:
        count, known = len(views), np.mean([one.known_share for one in views])
        self.measure("depth_known_share", known)
        if measured := np.mean([one.measured_share for one in views]):
            self.measure("depth_filled_share", known - measured)
        if spoiled := sum(not one.finite for one in views):
            self.warn(
                f"{self.config.checkpoint} predicts non-finite values (NaN or infinity) in "
                f"{spoiled} of {count} views; their depth stays unknown there"
                + ("" if self.config.precision == "float32" else "; try depth.precision=float32")
            )
        if unused := sum(not one.aligned for one in views):
            self.warn(
                f"{self.config.checkpoint} is not used in {unused} of {count} views, whose sparse "
                "points are too few or contradict it; try another depth.checkpoint"
            )
        if borrowed := sum(one.borrowed for one in views):
            self.warn(
                f"{borrowed} of {count} views have fewer than {LEAST_POINTS} points "
                "suitable to scale their depth; they use the scale of their neighbors"
            )
        residuals = [one.residual for one in views if not np.isnan(one.residual)]
        if not residuals:
            return
        residual = float(np.median(residuals))
        if residual > DOUBTFUL:
            self.warn(
                f"{self.config.checkpoint} matches the sparse points only to within "
                f"{100 * residual:.0f} % (median), so what it fills in is a guess; use another "
                "depth.checkpoint, or depth.model=multiview"
            )
        self.measure("alignment_residual_share", residual)
        self.measure("alignment_worst_residual_share", max(residuals))


def _measured(views: Views, geometry: Map | None) -> list[Anchors]:
    """Return the sparse points of each view, or measured depth if it has too few."""
    anchors = anchors_of(views)
    if geometry is None:
        return anchors
    rows, columns = views.images.shape[1:3]
    row = ((np.arange(GRID) + 0.5) * rows / GRID).astype(int)
    column = ((np.arange(GRID) + 0.5) * columns / GRID).astype(int)
    xy = np.stack(np.meshgrid(column + 0.5, row + 0.5), axis=-1).reshape(-1, 2)
    for k, some in enumerate(anchors):
        if len(some.z) < LEAST_POINTS:
            z = geometry[k][np.ix_(row, column)].ravel().astype(np.float64)
            known = np.isfinite(z)
            anchors[k] = Anchors(xy[known], z[known])
    return anchors
