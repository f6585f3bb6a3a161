"""The training loop: from images and points to Gaussians, on any backend."""

from __future__ import annotations

import math
from collections.abc import Callable, Mapping
from typing import Any

import numpy as np
import torch
from torch import Tensor
from torch.nn import Parameter

from pipeline.contract import Views
from pipeline.errors import PartNotMade
from stages._gaussians.quality import Quality, quality
from stages._geometry.transforms import invert
from stages.splat._contract import RenderBackend, Rendering
from stages.splat._corrections import Corrections
from stages.splat._growth import Growth, growth
from stages.splat._memory import fits
from stages.splat._options import TrainingOptions
from stages.splat._schedule import Budget, Schedule
from stages.splat._training_views import TrainingView, TrainingViews

__all__ = ["RATES", "SQUARES", "Trainer"]

RATES = {
    "means": 5.5e-4,
    "scales": 2e-2,
    "quats": 4e-3,
    "opacities": 5e-2,
    "sh0": 3.5e-3,
    "shN": 1.75e-4,
}
"""Learning rates. Budgets are short, so those of the shape are four times 3DGS's. The rate of the
means is multiplied by the scene's scale, which here comes from the pixels' footprint."""
BETAS = (0.75, 0.999)
"""Adam's decay rates. With 3DGS's 0.9, a Gaussian needs ten views to change its direction, of the
few hundred that it is seen in: 0.3 to 0.5 dB less."""
EPS = 0.012
"""Adam's epsilon, divided by the number of Gaussians as their gradients are. With 3DGS's 1e-15, a
Gaussian that the views barely show moves as fast as any other, and at these rates swells into fog
in other views: 1 dB less in four rooms."""
EPS_OF_MEANS = 50
"""Factor on it for the means, whose gradients are per unit of the scene's scale."""
SQUARES = "squares"
"""Name of a tensor that Gaussians may have besides their parameters, [N, 6]: the mean of Adam's
second moment for each of `RATES`. Adam has no bias correction here, so without it, the first step
of a Gaussian is 8 times the rate, however well it is trained and however little a view shows it."""

WARM_UP_HALVINGS = 4
MOST_OFTEN = 4
"""How many times a view that lags behind is trained on while the others are once."""
LEAST = 100
"""Number of Gaussians below which running out of memory is an error."""

Tensors = dict[str, dict[str, Tensor]]
"""Parameters (`value`) and both moments of their optimizers (`exp_avg`, `exp_avg_sq`), by name."""


class Trainer:
    """Trains Gaussians, one image per step.

    Args:
        backend: Rendering backend.
        training_views: Target images.
        gaussians: Initial Gaussians; modified in place, growth replaces the tensors.
        options: Training options.
        scale: Scale of the scene in world units.
        budget: Steps and seconds to train.
        most: Number of Gaussians to grow to.
        limit: Maximum number of Gaussians, also in further rounds.
        seed: Seed of every random choice.
        warn: Called with warnings.
    """

    def __init__(
        self,
        backend: RenderBackend,
        training_views: TrainingViews,
        gaussians: dict[str, Parameter],
        options: TrainingOptions,
        *,
        scale: float,
        budget: Budget,
        most: int,
        limit: int,
        seed: int,
        warn: Callable[[str], None],
    ) -> None:
        self.backend, self.training_views, self.gaussians = backend, training_views, gaussians
        self.options, self.budget, self.warn = options, budget, warn
        self.schedule = Schedule(degree=options.degree)
        self.rates = {**RATES, "means": RATES["means"] * scale}
        eps = dict.fromkeys(RATES, EPS / max(most, 1))
        eps["means"] *= EPS_OF_MEANS / scale
        self.optimizers = {
            name: backend.optimizer(parameter, self.rates[name], BETAS, eps[name])
            for name, parameter in gaussians.items()
        }
        self.scale = scale
        self.growth = self._strategy()
        self.corrections = Corrections(
            training_views.count,
            poses=options.refine_poses,
            exposure=options.exposure,
            scale=scale,
            device=backend.device,
        )
        self.first, self.most, self.limit = len(gaussians["means"]), most, limit
        self.room = most
        """Number of Gaussians up to which `add` drops none."""
        self.step, self.refined, self.loss = 0, 0, math.nan
        self.background = torch.zeros(3, device=backend.device)
        torch.manual_seed(seed)
        self._order = np.random.default_rng([seed, 12])
        self._queue: list[int] = []
        self.frozen: Mapping[str, Tensor] = {}
        """Gaussians that are neither trained nor rendered until `thaw`."""

    def _strategy(self) -> Growth:
        return growth(self.options.strategy, self.gaussians, self.optimizers, self.scale)

    @property
    def count(self) -> int:
        """Number of Gaussians."""
        return len(self.gaussians["means"])

    def run(self, each: Callable[[float], None] | None = None) -> None:
        """Train until the budget is used up; `each` is called with its share after every step.

        Raises:
            PartNotMade: Even a few Gaussians do not fit into memory.
        """
        while (p := self.budget.progress(self.step)) < 1:
            trained = fits(lambda p=p: self._train(p))
            self.step += 1
            if trained:
                self._grow(p)
            else:
                self._shrink()
            if each is not None:
                each(p)

    def warm_up(self) -> None:
        """Run a step that changes nothing, so that kernels compile before the clock starts."""
        view = self.training_views.get(int(self.training_views.trained[0]), WARM_UP_HALVINGS)
        rendering = self.render(view, 0)
        self._backward(view, rendering)
        self.backend.step(self.optimizers.values(), torch.zeros_like(rendering.seen))
        self._forget()
        self.budget.start()

    def _forget(self) -> None:
        for parameter in self.gaussians.values():
            parameter.grad = None
        self.corrections.forget()

    def begin_round(self, p: float) -> None:
        """Begin another round at share `p`, with twice the steps and 1.5 times the Gaussians."""
        self.budget.extend(self.step, p)
        self.most = min(round(1.5 * self.most), self.limit)
        self.begin_at(p)

    def begin_at(self, p: float) -> None:
        """Begin the schedule at share `p`, with the present Gaussians."""
        self.budget.begin, self.first = p, self.count
        self.refined = self.schedule.refinement(p)

    def _train(self, p: float) -> None:
        while (view := self._next_view(p)).number in self.training_views.held_out:
            self._backward(view, self.render(view, self.schedule.harmonics(p)))
            self.corrections.step(p)
            self._forget()
        self.training_views.drawn[view.number] += 1
        rendering = self.render(view, self.schedule.harmonics(p))
        self.growth.before(rendering)
        self.loss = self._backward(view, rendering)
        self._set_rates(p)
        self.backend.step(self.optimizers.values(), rendering.seen)
        self.corrections.step(p)
        self._forget()
        lr = self.optimizers["means"].param_groups[0]["lr"]
        self.growth.after(rendering, lr, p < self.schedule.grow_until)

    def _next_view(self, p: float) -> TrainingView:
        if not self._queue:
            self._queue = self._order.permutation(self._epoch()).tolist()
        return self.training_views.get(self._queue.pop(), self.schedule.halvings(p))

    def _backward(self, view: TrainingView, rendering: Rendering) -> float:
        """Compute the gradients for a rendering of a view, and return its loss."""
        image = self.corrections.apply_exposure(view.number, rendering.image)
        loss = self.backend.loss(_with_masked_pixels(image, view), view.target, self.options.dssim)
        penalty = self.corrections.penalty(view.number)
        (loss if penalty is None else loss + penalty).backward()
        return float(loss.detach())

    def _epoch(self) -> np.ndarray[Any, Any]:
        """Return every trained view once, and those that lag behind the others several times.

        New keyframes of a growing place thereby catch up, and old ones are never left out.
        Held-out views are included if they have corrections to optimize.
        """
        trained = self.training_views.trained
        drawn = self.training_views.drawn[trained]
        times = np.clip((drawn.mean() + 1) // (drawn + 1), 1, MOST_OFTEN).astype(int)
        epoch = np.repeat(trained, times)
        # Frozen Gaussians are not rendered, and would be missing from held-out views.
        if self.corrections.values and not self.frozen:
            return np.concatenate([epoch, self.training_views.held_out])
        return epoch

    def render(self, view: TrainingView, degree: int, *, depth: bool = False) -> Rendering:
        """Render the Gaussians from a view's camera, with their depth if asked."""
        return self.backend.render(
            self.gaussians,
            self.corrections.view(view.number, view.viewmat),
            view.K,
            view.size,
            degree=degree,
            background=self.background,
            antialiased=self.options.antialiased,
            depth=depth,
        )

    def _set_rates(self, p: float) -> None:
        factor, p = self.options.learning_rate, self.budget.for_rates(p)
        others, means = self.schedule.rate(p), self.schedule.rate_of_means(p)
        for name, optimizer in self.optimizers.items():
            share = means if name == "means" else others
            optimizer.param_groups[0]["lr"] = self.rates[name] * factor * share

    def _grow(self, p: float) -> None:
        """Refine if it is due; if memory runs out, stop growing and continue."""
        due = self.schedule.refinement(p)
        if due <= self.refined:
            return
        self.refined = due
        wanted = min(self.schedule.planned(p, self.first, self.most), self.most)
        before = self.tensors()
        if not fits(lambda: self.growth.refine(wanted)):
            self.replace_tensors(before)
            self.limit = self.most = self.first = self.count
            self.warn(f"memory ran out at {self.count} splats: growth stops")

    def _shrink(self) -> None:
        """Keep the more opaque half of the Gaussians, after a step did not fit into memory."""
        keep = self.count // 2
        if keep < LEAST:
            raise PartNotMade(
                f"splats do not fit into memory, not even {self.count} at "
                f"{'x'.join(map(str, self.training_views.size))} px; lower splat.largest_px"
            )
        rows = torch.topk(self.gaussians["opacities"].detach(), keep).indices.sort().values
        self.warn(f"memory ran out with {self.count} splats: continuing with {keep} of them")
        tensors = self.tensors()
        for part in tensors.values():
            for name, tensor in part.items():
                part[name] = tensor[rows]
        self.replace_tensors(tensors)
        self.corrections.forget()
        self.limit = self.most = self.first = keep

    def replace(self, gaussians: Mapping[str, Tensor]) -> None:
        """Continue with other Gaussians; of their moments, at most `SQUARES` is known."""
        parts: Tensors = {"value": dict(gaussians), "exp_avg": {}, "exp_avg_sq": {}}
        if (squares := gaussians.get(SQUARES)) is not None:
            for name, column in zip(RATES, squares.T, strict=True):
                value = parts["value"][name]
                parts["exp_avg"][name] = zeros = torch.zeros_like(value)
                parts["exp_avg_sq"][name] = zeros + column.view(-1, *[1] * (value.ndim - 1))
        self.replace_tensors(parts)

    def with_squares(self) -> dict[str, Tensor]:
        """Return the parameters and `SQUARES`, for `replace`."""
        parts = self.tensors()
        squares = torch.zeros(self.count, len(RATES), device=self.backend.device)
        for name, column in zip(RATES, squares.T, strict=True):
            if (moment := parts["exp_avg_sq"].get(name)) is not None and moment.numel():
                column.copy_(moment.reshape(self.count, -1).mean(dim=1))
        return parts["value"] | {SQUARES: squares}

    def thaw(self) -> None:
        """Join the frozen Gaussians and the trained ones, after the last step."""
        if self.frozen:
            self.replace(
                {
                    name: torch.cat([self.frozen[name], trained.cpu()])
                    for name, trained in self.with_squares().items()
                }
            )

    def add(self, gaussians: Mapping[str, Tensor]) -> None:
        """Add Gaussians before the first step.

        Where the sum exceeds `room`, they take the place of others, which stay with a probability
        that rises with their opacity. The most transparent ones are often whole regions.
        """
        room = max(self.room - len(gaussians["means"]), 0)
        present = self.with_squares()
        means = gaussians["means"]
        added = {**gaussians, SQUARES: means.new_zeros(len(means), len(RATES))}
        if self.count > room:
            # Gumbel's top-k: sampling without replacement.
            noise = -torch.empty_like(present["opacities"]).exponential_().log()
            scores = torch.nn.functional.logsigmoid(present["opacities"]) + noise
            rows = torch.topk(scores, room).indices.sort().values
            present = {name: tensor[rows] for name, tensor in present.items()}
        self.replace({name: torch.cat([old, added[name]]) for name, old in present.items()})

    def tensors(self) -> Tensors:
        """Return the parameters and both moments of each."""
        parts: Tensors = {"value": {name: p.detach() for name, p in self.gaussians.items()}}
        for moment in ("exp_avg", "exp_avg_sq"):
            parts[moment] = {
                name: optimizer.state[self.gaussians[name]][moment]
                for name, optimizer in self.optimizers.items()
                if optimizer.state.get(self.gaussians[name])
            }
        return parts

    def replace_tensors(self, parts: Tensors) -> None:
        """Continue with the result of `tensors`."""
        for name, optimizer in self.optimizers.items():
            optimizer.state.clear()
            parameter = Parameter(parts["value"][name].detach().to(self.backend.device))
            self.gaussians[name] = parameter
            optimizer.param_groups[0]["params"] = [parameter]
            if name in parts["exp_avg"]:
                optimizer.state[parameter] = {
                    "step": torch.tensor(0.0),
                    "exp_avg": parts["exp_avg"][name].to(self.backend.device),
                    "exp_avg_sq": parts["exp_avg_sq"][name].to(self.backend.device),
                }
        self.growth = self._strategy()

    def state(self) -> dict[str, Any]:
        """Return the whole state, as tensors and plain values, for `restore`."""
        return {
            "tensors": self.tensors(),
            "growth": self.growth.state(),
            "corrections": self.corrections.state(),
            "numbers": [self.step, self.refined, self.first, self.most, self.limit],
            "budget": self.budget.state(),
            "queue": list(self._queue),
            "drawn": self.training_views.drawn.tolist(),
            "held_out": self.training_views.held_out.tolist(),
            "order": self._order.bit_generator.state,
            "torch": torch.get_rng_state(),
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Restore what `state` returned."""
        self.replace_tensors(state["tensors"])
        self.growth.restore(state["growth"])
        self.corrections.restore(state["corrections"])
        self.step, self.refined, self.first, self.most, self.limit = state["numbers"]
        self.budget.restore(state["budget"])
        self.training_views.drawn[:] = state["drawn"]
        self.training_views.hold_out(state["held_out"])
        self._queue = list(state["queue"])
        self._order.bit_generator.state = state["order"]
        torch.set_rng_state(state["torch"])

    @torch.no_grad()
    def measure(self, numbers: np.ndarray[Any, Any]) -> Quality:
        """Return the mean PSNR and SSIM over views at the training's full resolution."""
        found = []
        for number in numbers.tolist():
            view = self.training_views.get(number)
            image, target = self.draw(view).clamp(0, 1).cpu().numpy(), view.target.cpu().numpy()
            mask = None if view.mask is None else view.mask.cpu().numpy()
            if (one := quality(image, target, mask)) is not None:
                found.append(one)
        if not found:
            return math.nan, math.nan
        psnr, alike = np.mean(found, axis=0)
        return float(psnr), float(alike)

    @torch.no_grad()
    def poses(self, views: Views) -> np.ndarray[Any, Any]:
        """Return the camera poses, float64 [K, 4, 4], corrected if `refine_poses` is on."""
        moved = views.T_world_camera.copy()
        for number in range(len(moved)):
            step = self.corrections.step_of(number)
            if step is not None:
                moved[number] = moved[number] @ invert(step.double().cpu().numpy())
        return moved

    @torch.no_grad()
    def draw(self, view: TrainingView) -> Tensor:
        """Render the Gaussians from a view's camera [H, W, 3], with corrections."""
        rendering = self.render(view, self.options.degree)
        return self.corrections.apply_exposure(view.number, rendering.image)


def _with_masked_pixels(image: Tensor, view: TrainingView) -> Tensor:
    """Return a rendering [H, W, 3] with the image's own pixels where something moves.

    Masked pixels then have neither error nor gradient, whatever the backend's loss is.
    """
    if view.mask is None:
        return image
    return torch.where(view.mask[..., None], view.target, image)
