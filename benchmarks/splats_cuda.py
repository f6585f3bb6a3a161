"""`splat/cuda` against the default recipe of gsplat, on the cameras and clouds of finished runs.

    python -m benchmarks.splats_cuda RUN ... [--steps 1400 7000] [--peer 7000] [--set OPTION ...]

Both train on the same views, and are measured on the same held-out ones (every 8th). The peer has
the settings of gsplat's `examples/simple_trainer.py default` with `max_steps` as given, and our
loss in place of `fused_ssim`; it begins with the sparse points, as from COLMAP. `--set` takes
options of `splat/cuda`, such as `gaussians=200000`. Times are wall-clock times.
"""

from __future__ import annotations

import argparse
import time
from pathlib import Path
from typing import Any

import gsplat
import numpy as np
import torch

from benchmarks.splats import kept
from pipeline.contract import Context, Event, Metric, Points, Views
from stages._gaussians.quality import quality
from stages.splat import cuda
from stages.splat._cuda import CudaBackend
from stages.splat._initial import initial_gaussians
from stages.splat._training_views import TrainingView, TrainingViews

RATES = {
    "means": 1.6e-4,
    "scales": 5e-3,
    "quats": 1e-3,
    "opacities": 5e-2,
    "sh0": 2.5e-3,
    "shN": 2.5e-3 / 20,
}
"""Learning rates of the peer."""

Result = tuple[float, float, float, float]
"""Held-out PSNR in dB and SSIM, number of Gaussians, and seconds."""


def ours(views: Views, points: Points | None, **options: Any) -> Result:
    """Train with the stage."""
    stage, events = cuda.Model(cuda.Config(**options)), list[Event]()
    stage.open(Context(report=events.append))
    stage.process(views, points)
    stage.close()
    said = {event.name: event.value for event in events if isinstance(event, Metric)}
    return said["held_out_psnr_db"], said["held_out_ssim"], said["gaussians"], said["seconds"]


def peer(views: Views, steps: int) -> Result:
    """Train with gsplat's recipe."""
    backend, images = CudaBackend(), TrainingViews(views, cuda.Config().largest_px, "cuda")
    loaded = [images.get(number) for number in range(images.count)]
    centers = views.T_world_camera[:, :3, 3]
    scale = 1.1 * float(np.linalg.norm(centers - centers.mean(axis=0), axis=1).max())
    torch.manual_seed(0)
    gaussians = initial_gaussians(views.points, views.points_rgb, 3, "cuda")
    gaussians["opacities"].data[:] = torch.logit(torch.tensor(0.1))
    gaussians["quats"].data.uniform_()
    rates = {**RATES, "means": RATES["means"] * scale}
    adams = {k: torch.optim.Adam([v], rates[k], eps=1e-15) for k, v in gaussians.items()}
    decay = torch.optim.lr_scheduler.ExponentialLR(adams["means"], 0.01 ** (1 / steps))
    strategy, black = gsplat.DefaultStrategy(), torch.zeros(3, device="cuda")
    state = strategy.initialize_state(scene_scale=scale)

    def rendered(view: TrainingView, degree: int) -> Any:
        camera = view.viewmat, view.K, view.size
        return backend.render(gaussians, *camera, degree=degree, background=black)

    began = time.perf_counter()
    rng = np.random.default_rng(0)
    order = np.concatenate([rng.permutation(images.trained) for _ in range(steps)])
    for step, number in enumerate(order[:steps].tolist()):
        view = loaded[number]
        out = rendered(view, min(step // 1000, 3))
        strategy.step_pre_backward(gaussians, adams, state, step, out.info)
        image = out.image
        if view.mask is not None:
            image = torch.where(view.mask[..., None], view.target, image)
        backend.loss(image, view.target, 0.2).backward()
        for adam in adams.values():
            adam.step()
            adam.zero_grad()
        decay.step()
        # As there, the result is that before the last refinement.
        if step < steps - 1:
            strategy.step_post_backward(gaussians, adams, state, step, out.info, packed=False)
    torch.cuda.synchronize()
    seconds, found = time.perf_counter() - began, []
    for view in (loaded[number] for number in images.held_out):
        image = rendered(view, 3).image.detach().clamp(0, 1).cpu().numpy()
        mask = None if view.mask is None else view.mask.cpu().numpy()
        found.append(quality(image, view.target.cpu().numpy(), mask))
    psnr, ssim = np.mean(found, axis=0)
    return psnr, ssim, len(gaussians["means"]), seconds


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("runs", nargs="+", type=Path, metavar="RUN")
    parser.add_argument("--steps", nargs="*", type=int, default=[1400, 7000])
    parser.add_argument("--peer", nargs="*", type=int, default=[7000])
    parser.add_argument("--set", nargs="+", default=[], metavar="OPTION")
    options = parser.parse_args()
    words = options.set
    settings = dict(word.split("=", 1) for word in words)
    print("| run | trained by | steps | held-out dB | SSIM | splats | s |\n" + "|---" * 7 + "|")
    row = "| {} | {} | {} | {:.2f} | {:.3f} | {:.0f} | {:.1f} |"
    for run in options.runs:
        views, points = kept(run)
        ours(views, points, steps=10)
        for steps in options.steps:
            found = ours(views, points, steps=steps, **settings)
            print(row.format(run.name, " ".join(["reel3d", *words]), steps, *found), flush=True)
        for steps in options.peer:
            print(row.format(run.name, "gsplat", steps, *peer(views, steps)), flush=True)


if __name__ == "__main__":
    main()
