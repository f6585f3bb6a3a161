"""One training run of a stage: rounds, checkpoints and progress reports."""

from __future__ import annotations

import math
import time
from collections.abc import Callable, Generator
from contextlib import contextmanager
from typing import Any

import numpy as np
import torch

from pipeline.contract import Points, Splats, Stage, Views
from pipeline.contract.recording import STATE
from pipeline.errors import OutputError
from stages._gaussians.quality import Quality
from stages.splat._checkpoint import key_of, read, write
from stages.splat._contract import RenderBackend
from stages.splat._frozen import Paged
from stages.splat._grown import Grown
from stages.splat._memory import fits
from stages.splat._options import TrainingOptions
from stages.splat._start import planned_steps, reach_of, start
from stages.splat._train import Trainer

__all__ = ["Session"]

CHECKPOINT = f"{STATE}/splat.checkpoint"
CHECKPOINT_EVERY_S = 20.0
REPORT_EVERY_S = 2.0
RISES_DB = 0.1
"""With `until_best`, training ends when a round improves PSNR by less."""
ROUND_FROM = 0.45
"""Share at which later rounds begin: full resolution, and growth nearly over."""
SOME = 4
"""Number of held-out views that are measured while the training goes on."""
POOR_DB, OVERFIT_DB = 16.0, 5.0
"""Held-out PSNR below which splats are reported, if that of the trained views is this much higher.
Measured: photos of a street 11 and 20 dB, which is fog; a drive 23 and 27, the fox 26 and 30."""
PAUSE_S = 10.0
"""Time without training from which the curve shows a pause."""


class Session:
    """Trains the Gaussians of one state of a place; a file has only one.

    Args:
        stage: Stage with the options, which reports the progress.
        backend: Rendering backend.
        views: Posed keyframes.
        points: Surface, if there is one.
        grown: The Gaussians after the state before, if the place has grown.
        clock: Measures the training time, s.
    """

    def __init__(
        self,
        stage: Stage[Any],
        backend: RenderBackend,
        views: Views,
        points: Points | None,
        grown: Grown | None = None,
        clock: Callable[[], float] = time.perf_counter,
    ) -> None:
        self._stage, self._views, self._before = stage, views, grown
        self._began = clock() if grown is None else grown.began
        self._before_s = clock() - self._began if grown else 0.0
        """Time since the place began to grow, s; 0 for a file."""
        self._cpu_s = time.process_time() - (0.0 if grown is None else grown.cpu_s)
        """CPU time of the process when the place began to grow, if it had only trained since, s."""
        self._options: TrainingOptions = stage.config
        self.trainer = start(stage, backend, views, points, grown, clock)
        folder = None if views.growing else stage.context.folder
        scene = [views.images, views.intrinsics, views.T_world_camera, views.points]
        scene += [] if points is None else [points.xyz]
        scene += [] if views.masks is None else [views.masks]
        self._path = None if folder is None else folder / CHECKPOINT
        self._key = "" if folder is None else key_of(self._options, stage.context.seed, scene)
        self._reported_at = self._checkpointed_at = time.monotonic()
        self._loss, self._psnr = math.nan, ""
        self._last_psnr = None if grown is None else grown.last_psnr
        self._best: tuple[Quality, dict[str, torch.Tensor], dict[str, Any]] | None = None

    def run(self) -> Splats:
        """Train, from a checkpoint if there is one, and return the Gaussians."""
        with self._beside_training():
            self.trainer.warm_up()
        if self._path is not None:
            state, why = read(self._path, self._key)
            if state is not None:
                self._restore(state)
            elif why:
                self._stage.warn(f"a checkpoint was found but {why}: training starts from scratch")
        if self._last_psnr is not None and self._before_s > self._last_psnr[0] + PAUSE_S:
            self._stage.measure("growing_psnr_db", self._last_psnr[1], at_s=self._before_s)
        quality = self._rounds()
        self._report_metrics(quality)
        if self._path is not None:
            self._path.unlink(missing_ok=True)
        improving = self._views.growing and self._repeated < planned_steps(self._views)
        return _message_of(self.trainer, self._views, improving=improving)

    @property
    def _repeated(self) -> int:
        """Number of training steps on this state, after its first moment."""
        before = self._before
        return before.repeated + self.trainer.step if before and before.is_of(self._views) else 0

    @contextmanager
    def _beside_training(self) -> Generator[None]:
        """Leave some work out of the CPU time of the training."""
        began = time.process_time()
        yield
        self._cpu_s += time.process_time() - began

    def grown(self) -> Grown:
        """Return what the session of the next state begins with."""
        views, trainer = self._views, self.trainer
        before = self._before
        drawn = dict(zip(views.index.tolist(), trainer.training_views.drawn.tolist(), strict=True))
        gaussians = trainer.with_squares()
        return Grown(
            gaussians=Paged(gaussians, self._stage.context.scratch)
            if trainer.frozen
            else gaussians,
            index=views.index,
            T_world_camera=views.T_world_camera,
            reach=reach_of(views, trainer.scale),
            drawn=drawn,
            steps=trainer.step + (0 if before is None else before.steps),
            cpu_s=time.process_time() - self._cpu_s,
            began=self._began,
            has_frozen=bool(trainer.frozen),
            repeated=self._repeated,
            last_steps=trainer.step,
            last_psnr=self._last_psnr,
        )

    def _rounds(self) -> Quality | None:
        """Train once, or until a round of twice the steps adds too little; return the quality."""
        trainer = self.trainer
        held_out = trainer.training_views.held_out
        if len(held_out) == 0:
            self._stage.warn(
                f"with {len(trainer.training_views.trained)} views none is held out, so the "
                "quality of the splats is not measured"
            )
        while True:
            trainer.run(self._on_step)
            trainer.thaw()
            quality = self._quality(_some(held_out) if self._views.growing else held_out)
            spent = trainer.budget.elapsed_s >= trainer.budget.seconds
            if not self._options.until_best or quality is None or self._views.growing:
                break
            if not self._improved(quality) or spent:
                quality = self._restore_best()
                break
            trainer.begin_round(ROUND_FROM)
        if trainer.budget.cut_short:
            self._stage.warn(
                f"the time limit was reached after {trainer.step} steps; a larger splat.seconds "
                "gives better splats, and the same on every computer"
            )
        return quality

    def _report_metrics(self, quality: Quality | None) -> None:
        trainer, measure = self.trainer, self._stage.measure
        if trainer.count == 0:
            self._stage.warn("no splats are left: the images are entirely black")
        measure("gaussians", trainer.count)
        self._add_to_curve(quality)
        if quality is not None:
            measure("held_out_psnr_db", quality[0])
            measure("held_out_ssim", quality[1])
        if not self._views.growing:
            trained = trainer.training_views.trained
            usual = self._quality(trained[:: max(1, len(trained) // 8)])
            if usual is not None:
                measure("train_psnr_db", usual[0])
                if quality is not None and quality[0] < min(POOR_DB, usual[0] - OVERFIT_DB):
                    self._stage.warn(
                        f"the splats only fit the views they were trained on ({usual[0]:.1f} dB), "
                        f"not those between them ({quality[0]:.1f} dB): the images are too far "
                        "apart or differ in exposure, or their poses are wrong; record more densely"
                    )
            if self._before is not None:
                measure("growing_cpu_s", self._before.cpu_s)
                measure("cpu_s", time.process_time() - self._cpu_s)
        measure("steps", trainer.step)
        measure("seconds", trainer.budget.elapsed_s)

    def _on_step(self, p: float) -> None:
        """Report progress and write a checkpoint after a step, if due."""
        trainer, now = self.trainer, time.monotonic()
        first = math.isnan(self._loss)
        self._loss = trainer.loss if first else 0.98 * self._loss + 0.02 * trainer.loss
        if now - self._reported_at > REPORT_EVERY_S:
            note = f"{trainer.count} splats, loss {self._loss:.4f}{self._psnr}"
            self._stage.progress(p, 1.0, note)
            self._reported_at = now
        if now - self._checkpointed_at > CHECKPOINT_EVERY_S:
            quality = self._quality(_some(trainer.training_views.held_out))
            self._psnr = "" if quality is None else f", {quality[0]:.1f} dB"
            self._add_to_curve(quality)
            self._write_checkpoint()
            self._checkpointed_at = time.monotonic()

    def _add_to_curve(self, quality: Quality | None) -> None:
        if quality is not None:
            name = "growing_psnr_db" if self._views.growing else "held_out_psnr_db"
            at_s = self._before_s + self.trainer.budget.elapsed_s
            self._stage.measure(name, quality[0], at_s=at_s)
            self._last_psnr = at_s, quality[0]

    def _write_checkpoint(self) -> None:
        if self._path is None:
            return
        try:
            write(self._path, self._key, {"trainer": self.trainer.state(), "best": self._best})
        except OutputError as error:
            self._stage.warn(f"no checkpoint could be written ({error}); training continues")
            self._path = None

    def _quality(self, numbers: np.ndarray[Any, Any]) -> Quality | None:
        """Return the quality over some views; None if there are none or memory runs out."""
        if len(numbers) == 0:
            return None
        found: list[Quality] = []
        with self._beside_training():
            measured = fits(lambda: found.append(self.trainer.measure(numbers)))
        if measured:
            # NaN if the views are completely masked.
            return found[0] if math.isfinite(found[0][0]) else None
        self._stage.warn("memory ran out while measuring the splats: a metric is left out")
        return None

    def _restore(self, state: dict[str, Any]) -> None:
        self.trainer.restore(state["trainer"])
        best = state["best"]
        self._best = None if best is None else (tuple(best[0]), best[1], best[2])

    def _improved(self, quality: Quality) -> bool:
        """Return whether a round improved the quality enough, and store the best state."""
        before = self._best
        if before is None or quality[0] > before[0][0]:
            values = {name: p.detach().clone() for name, p in self.trainer.gaussians.items()}
            self._best = (quality, values, self.trainer.corrections.state())
        return before is None or quality[0] > before[0][0] + RISES_DB

    def _restore_best(self) -> Quality:
        assert self._best is not None
        # A checkpoint is read into the CPU's memory.
        device = self.trainer.backend.device
        for name, value in self._best[1].items():
            self.trainer.gaussians[name] = torch.nn.Parameter(value.to(device))
        self.trainer.corrections.restore(self._best[2])
        return self._best[0]


def _some(numbers: np.ndarray[Any, Any]) -> np.ndarray[Any, Any]:
    """Return a few of the views, evenly spread."""
    return numbers[np.linspace(0, len(numbers) - 1, min(len(numbers), SOME)).round().astype(int)]


def _message_of(trainer: Trainer, views: Views, *, improving: bool) -> Splats:
    """Return the trained Gaussians, without those that are not finite."""
    arrays = {name: p.detach().cpu().numpy() for name, p in trainer.gaussians.items()}
    whole = np.ones(trainer.count, np.bool_)
    for array in arrays.values():
        whole &= np.isfinite(array).all(axis=tuple(range(1, array.ndim)))
    quats = arrays["quats"][whole]
    length = np.linalg.norm(quats, axis=1, keepdims=True)
    height, width = views.images.shape[1:3]
    return Splats(
        means=arrays["means"][whole],
        quats=quats / np.maximum(length, np.float32(1e-12)),
        log_scales=arrays["scales"][whole],
        opacity_logits=arrays["opacities"][whole],
        sh=np.concatenate([arrays["sh0"], arrays["shN"]], axis=1)[whole],
        intrinsics=views.intrinsics,
        T_world_camera=trainer.poses(views),
        exposure=trainer.corrections.exposures(),
        held_out=trainer.training_views.held_out.astype(np.int32),
        size=(width, height),
        antialiased=trainer.options.antialiased,
        improving=improving,
    )
