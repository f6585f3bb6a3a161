"""Gaussians at a guessed depth: around the images, and never in front of what is known."""

import time
from collections.abc import Iterator
from dataclasses import replace

import numpy as np
import pytest
import torch

from stages.splat import _start, cpu
from stages.splat._cpu import CpuBackend
from stages.splat._holes import fill_holes
from stages.splat._train import Trainer
from tests.stages.splat.test_growing_splats import grown_of, only, surface_of
from tests.support import splatted


@pytest.fixture
def trainer() -> Iterator[Trainer]:
    """A trainer with the splats of a room, which end at the borders of the images."""
    _, views, splats = splatted.room()
    stage, backend = cpu.Model(cpu.Config(gaussians=100_000, degree=0)), CpuBackend(1)
    points = surface_of(only(splats, np.s_[::100]))
    trainer = _start.start(stage, backend, views, points, None, time.perf_counter)
    trainer.replace(dict(grown_of(splats, views, reach=2.5).gaussians))
    with torch.no_grad():
        yield trainer
    backend.close()


def test_a_camera_that_turns_a_little_further_sees_no_black(trainer: Trainer) -> None:
    last = trainer.training_views.get(int(trainer.training_views.trained[-1]))
    K = last.K.clone()
    K[0, 2] -= last.size[0] / 10
    beyond = replace(last, K=K)
    assert (trainer.render(beyond, 0).alpha < 0.5).float().mean() > 0.05
    fill_holes(trainer, trainer.training_views.trained)
    assert (trainer.render(beyond, 0).alpha < 0.5).float().mean() < 0.005


@pytest.mark.slow
def test_guesses_hide_nothing_that_another_view_shows(trainer: Trainer) -> None:
    """Every other slice of the far half is missing, and near things are on the rims of the gaps."""
    views = [trainer.training_views.get(n) for n in trainer.training_views.trained.tolist()]
    present = trainer.tensors()["value"]
    middle = views[len(views) // 2].viewmat
    x, _, z = (present["means"] @ middle[:3, :3].T + middle[:3, 3]).T
    kept = (z < z.median()) | (x % 1 < 0.5)
    trainer.replace({name: tensor[kept] for name, tensor in present.items()})
    before = [trainer.render(view, 0, depth=True) for view in views]
    fill_holes(trainer, trainer.training_views.trained)
    assert trainer.count > kept.sum() + 1000
    hidden = []
    for view, was in zip(views, before, strict=True):
        now = trainer.render(view, 0, depth=True)
        assert now.depth is not None
        assert was.depth is not None
        hidden.append((now.depth < 0.9 * was.depth)[was.alpha > 0.95].float().mean())
    assert np.mean(hidden) < 0.0012, "0.0003 as measured, and 0.005 without the check"
