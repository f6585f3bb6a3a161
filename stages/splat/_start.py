"""What a training begins with: images, the number of Gaussians, and the first of them."""

from __future__ import annotations

import math
from collections.abc import Callable
from typing import Any

import numpy as np
from torch import Tensor

from pipeline.contract import Points, Stage, Views
from pipeline.errors import PartNotMade
from stages._gaussians.passes import NEAR
from stages._geometry.transforms import invert, project
from stages.splat._contract import RenderBackend
from stages.splat._frozen import LARGE, Paged, active_views, within_sight
from stages.splat._grown import Grown
from stages.splat._holes import fill_holes
from stages.splat._initial import initial_gaussians, scene_points
from stages.splat._memory import fits
from stages.splat._schedule import Budget
from stages.splat._seeding import add_unexplained, all_points
from stages.splat._train import SQUARES, Trainer
from stages.splat._training_views import TrainingViews

__all__ = ["planned_steps", "reach_of", "scene_scale", "start", "usual_count"]

BYTES_EACH = 1600
"""Memory of a Gaussian of degree 3 in training: 59 floats, their gradients and both moments, and
temporarily as much again when the number grows."""
A_PIXEL_OF_SIDE = 125
"""Default number of Gaussians per pixel of the image side (the root of its area). Measured at
320x180 and 640x360: half as many lose 1.2 and 0.6 dB, more only cost time."""
FEWEST, MOST = 10_000, 500_000
"""Bounds of the default number of Gaussians."""
MOST_TOO_NEAR = 0.05
"""Largest share of the points in an average view that may lie in front of the near plane."""

MOMENT_S = 3.0
"""Training time for each state of a growing place. The next state waits for it."""
FIRST_MOMENT = 1 / 3
"""Share of it for the first state, which has few views, and is out of date once torch is loaded."""
SCALE_POINTS = 5000
"""Number of points that give the scale of such a state."""
MEANWHILE = (0.4, 0.95)
"""Part of the schedule for such a state: from full resolution on."""
YOUNG, WHILE_YOUNG = 5, (0.05, 0.95)
"""Steps on the average view below which it begins at half resolution instead. Measured on three
films: up to 1.7 times the steps, and 0.2 to 0.6 dB more."""
STEPS_A_VIEW = 50
"""Training steps for a state that no other follows. Its moments then share one pass through that
part of the schedule. Measured on an arc after 20 moments: 29.3 dB; with a pass each, 28.1 dB at
best, and then less."""
RISE = 1.3
"""Largest factor on the number of Gaussians in such a state, besides those for new surface."""
RISE_FROM = 15
"""Steps on the average view from which the number rises, and after twice as many by the factor.
Earlier, more Gaussians only make fewer steps: a place trained for 7 s loses 0.8 dB."""
USUAL_VIEWS = 56
"""Number of views of a growing place above which it has more Gaussians than by default."""
MOST_ACTIVE, MOST_IN_ALL = 2, 8
"""Largest number of Gaussians of a large place that are trained at once, and of all with the frozen
ones, as multiples of the default number. Beyond, transparent ones are dropped first."""
TOO_MANY = (
    "the place has too many splats, so its older parts become blurred; a lower "
    "keyframe.max_keyframes divides a long way into stretches with splats of their own"
)

MOST_REPLACED = 0.35
"""Largest share of the final training's schedule that training in earlier states can replace."""
SQUARES_KEPT = 0.2
"""Factor on the second moments of grown Gaussians in the final training, where they have to follow
the final poses. With 1, a loop loses 0.15 dB; with 0, four rooms lose as much."""
BETTER_DB = 2.0
"""PSNR by which grown Gaussians must surpass new ones, before the final training, to be kept."""
COMPARED = 4
"""Number of views in which they are compared."""


def start(
    stage: Stage[Any],
    backend: RenderBackend,
    views: Views,
    points: Points | None,
    grown: Grown | None,
    clock: Callable[[], float],
) -> Trainer:
    """Return a trainer that is ready to run.

    It begins with the points of a complete place. A growing one begins with the Gaussians of its
    state before and those that its new views need, and its last state does if they fit it.

    Raises:
        PartNotMade: There are no points, or they are too near to be rendered.
    """
    options, seed = stage.config, stage.context.seed
    drawn = None if grown is None else grown.drawn_of(views)
    training_views = TrainingViews(views, options.largest_px, backend.device, drawn)
    most, limit = _most(stage, training_views, backend.free_bytes)
    if views.growing:
        xyz, rgb = (part[:: len(part) // SCALE_POINTS + 1] for part in all_points(views, points))
        begin, end = _part_of_schedule(grown, views)
        seconds = MOMENT_S * (FIRST_MOMENT if grown is None else 1)
        budget, begun = Budget(None, seconds, clock, begin=begin, end=end), 0
        # With the same seed, every state would draw the views in the same order.
        seed += 0 if grown is None else grown.steps
    else:
        xyz, rgb = scene_points(views, points, most, seed)
        share, begun = stage.context.share, len(xyz)
        steps = None if options.steps is None else round(share * options.steps)
        budget = Budget(steps, share * options.seconds, clock)
    trainer = Trainer(
        backend,
        training_views,
        initial_gaussians(xyz[:begun], rgb[:begun], options.degree, backend.device),
        options,
        scale=scene_scale(views, xyz),
        budget=budget,
        most=most,
        limit=limit,
        seed=seed,
        warn=stage.warn,
    )
    if views.growing:
        _grow(stage, trainer, grown, views, points)
    elif grown is not None:
        from_points = trainer.tensors()
        if not fits(lambda: _continue(trainer, grown, views, points)):
            trainer.replace_tensors(from_points)
    return trainer


def planned_steps(views: Views) -> int:
    """Return the number of steps after which the same state of a growing place is left alone."""
    return STEPS_A_VIEW * len(views.index)


def _part_of_schedule(grown: Grown | None, views: Views) -> tuple[float, float]:
    """Return the shares of the schedule at which a moment begins and ends."""
    if grown is None or not grown.is_of(views):
        young = grown is None or grown.steps < YOUNG * len(views.index)
        return WHILE_YOUNG if young else MEANWHILE
    # Even if it is young: a moment that ends at half resolution loses 2 dB.
    steps = grown.repeated, grown.repeated + grown.last_steps
    begin, end = np.interp(steps, (0, planned_steps(views)), MEANWHILE).tolist()
    return begin, end


def _grow(
    stage: Stage[Any], trainer: Trainer, grown: Grown | None, views: Views, points: Points | None
) -> None:
    """Begin a moment with the Gaussians so far, and those that new views need."""
    new = np.arange(len(views.index))
    if grown is not None and (carried := grown.carried(views)):
        new = grown.new_in(views)
        more = min(max(len(views.index) / USUAL_VIEWS, 1), MOST_ACTIVE)
        trainer.room = min(round(more * trainer.most), trainer.limit)
        # A place that had frozen parts may have been thinned out since.
        many = grown.has_frozen and len(carried["means"]) > trainer.room
        if (many or len(views.index) > LARGE) and not trainer.options.gaussians:
            carried = _freeze(stage, trainer, carried, grown, views)
        trainer.replace(carried)
    # Without memory for more, the training itself decides how many it can keep.
    fits(lambda: add_unexplained(trainer, new, views, points))
    if trainer.count == 0:
        raise PartNotMade("splats need points, but none is visible to a camera yet")
    training_views = trainer.training_views
    # Otherwise, what looks like a hole may be frozen.
    if not trainer.frozen:
        fits(lambda: fill_holes(trainer, np.intersect1d(new, training_views.trained)))
    steps = float(training_views.drawn[training_views.trained].mean())
    rise = (RISE - 1) * min(max(steps / RISE_FROM - 1, 0.0), 1.0)
    trainer.most = min(trainer.room, round((1 + rise) * trainer.count))
    trainer.begin_at(trainer.budget.begin)


def _freeze(
    stage: Stage[Any], trainer: Trainer, gaussians: dict[str, Tensor], grown: Grown, views: Views
) -> dict[str, Tensor]:
    """Restrict a moment to some of the views; return the Gaussians that are not frozen."""
    training_views = trainer.training_views
    active = active_views(training_views.trained, training_views.drawn, grown.new_in(views))
    training_views.trained = np.intersect1d(training_views.trained, active)
    seen = within_sight(gaussians["means"].numpy(), views, active, reach_of(views, trainer.scale))

    def most_opaque(chosen: np.ndarray[Any, Any], count: int) -> np.ndarray[Any, Any]:
        rows = np.flatnonzero(chosen)
        return np.sort(rows[np.argsort(-gaussians["opacities"].numpy()[rows])[:count]])

    trained, waiting = most_opaque(seen, trainer.room), ~seen
    if trainer.room == trainer.limit:
        # Memory may be short for a moment only, and what is dropped does not come back.
        waiting = ~np.isin(np.arange(len(seen)), trained)
    frozen = most_opaque(waiting, MOST_IN_ALL * usual_count(training_views) - trainer.room)
    if len(frozen) < np.count_nonzero(waiting):
        stage.warn(TOO_MANY, lasting=True)
    parts = {name: tensor[frozen] for name, tensor in gaussians.items()}
    trainer.frozen = Paged(parts, stage.context.scratch)
    return {name: tensor[trained] for name, tensor in gaussians.items()}


def _continue(trainer: Trainer, grown: Grown, views: Views, points: Points | None) -> None:
    """Replace the Gaussians of a complete place by those that have grown, if these are better."""
    carried = grown.carried(views)
    if carried is None:
        return
    trained = trainer.training_views.trained
    compared = trained[:: max(1, len(trained) // COMPARED)]
    from_points, quality = trainer.tensors(), trainer.measure(compared)[0]
    carried[SQUARES] *= SQUARES_KEPT
    trainer.replace(carried)
    # With its frozen parts, a large place has more.
    trainer.room = min(max(trainer.most, trainer.count), trainer.limit)
    add_unexplained(trainer, grown.new_in(views), views, points)
    if trainer.measure(compared)[0] < quality + BETTER_DB:
        trainer.replace_tensors(from_points)
        return
    fill_holes(trainer, trained)
    trainer.most = trainer.room
    planned = trainer.budget.steps
    share = MOST_REPLACED if planned is None else grown.steps / max(grown.steps + planned, 1)
    trainer.begin_at(min(share, MOST_REPLACED))


def _most(stage: Stage[Any], training_views: TrainingViews, free_bytes: int) -> tuple[int, int]:
    """Return the number of Gaussians to grow to, and its limit in further rounds."""
    wanted = stage.config.gaussians or usual_count(training_views)
    room = int(0.5 * free_bytes / BYTES_EACH)
    if wanted > room:
        stage.warn(f"{wanted} splats do not fit into memory: growing to at most {room}")
    return min(wanted, room), min(stage.config.gaussians or room, room)


def usual_count(training_views: TrainingViews) -> int:
    """Return the default number of Gaussians for images of this size."""
    width, height = training_views.size
    return min(max(round(A_PIXEL_OF_SIDE * math.sqrt(width * height)), FEWEST), MOST)


def reach_of(views: Views, scale: float) -> float:
    """Return the typical distance from a camera to what it sees, given the `scene_scale`."""
    return scale / 100 * views.intrinsics[0, 0, 0] * 320 / max(views.images.shape[1:3])


def scene_scale(views: Views, xyz: np.ndarray[Any, Any]) -> float:
    """Return the scene's scale in world units: the footprint of 100 px of a 320 px wide image.

    Raises:
        PartNotMade: Much of the scene is in front of the near plane.
    """
    footprints, too_near = [], []
    for K, T in zip(views.intrinsics[::4], views.T_world_camera[::4], strict=True):
        uv, z = project(xyz, K, invert(T))
        size = views.images.shape[2:0:-1]
        inside = (z > 0) & (uv >= 0).all(axis=1) & (uv < size).all(axis=1)
        if inside.any():
            # Independent of the resolution: footprints are those of an image 320 px wide.
            footprints.append(float(np.median(z[inside])) / K[0, 0] * max(size) / 320)
            too_near.append(np.mean(z[inside] < NEAR))
    if too_near and (share := float(np.mean(too_near))) > MOST_TOO_NEAR:
        raise PartNotMade(
            f"{100 * share:.0f} % of the scene is nearer to the cameras than {NEAR} world units, "
            "where splats are not rendered; enlarge the given poses, such as with pose.scale=1000"
        )
    return 100 * float(np.median(footprints)) if footprints else 1.0
