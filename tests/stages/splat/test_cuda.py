"""`splat/cuda` against `splat/cpu`: whole trainings, checkpoints, growing places, full memory.

CUDA adds gradients in any order, so results are compared by their quality, not bit by bit.
"""

import itertools
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch

from pipeline.contract import Array, Context, Splats
from pipeline.storage.snapshots import Snapshots
from stages._gaussians.draw import draw
from stages.splat import _frozen, _session, _start
from stages.splat._session import Session
from stages.splat._train import Trainer
from tests.stages.splat.test_growing_splats import state, surface
from tests.stages.splat.test_session import Interrupted, interrupt
from tests.stages.splat.test_training import room, stage_of, train
from tests.support.splat_scenes import psnr

pytestmark = pytest.mark.gpu


def held_out_db(splats: Splats) -> float:
    """Return the PSNR of the held-out views as the CPU draws them, like `render` and the report."""
    found = []
    for k in splats.held_out.tolist():
        drawn = draw(splats, splats.intrinsics[k], splats.T_world_camera[k], splats.size).rgb
        found.append(psnr(drawn, room().images[k] / 255))
    return float(np.mean(found))


@pytest.mark.parametrize(
    "options",
    [
        {},
        {"strategy": "mcmc"},
        {"degree": 0},
        {"antialiased": True},
        {"refine_poses": True, "exposure": True},
    ],
    ids=str,
)
def test_a_training_is_as_good_as_on_the_cpu(options: dict[str, Any]) -> None:
    splats, metrics, warnings = train(room(), model="cuda", steps=250, **options)
    wanted = train(room(), steps=250, **options)[1]
    assert warnings == []
    assert metrics["held_out_psnr_db"] == pytest.approx(wanted["held_out_psnr_db"], abs=0.5)
    assert metrics["gaussians"] == pytest.approx(wanted["gaussians"], rel=0.02)
    if "exposure" not in options:
        assert held_out_db(splats) == pytest.approx(metrics["held_out_psnr_db"], abs=0.02)


def test_masked_pixels_are_not_learned() -> None:
    images, masks = room().images.copy(), np.zeros(room().images.shape[:3], np.bool_)
    masks[1::2, 30:60, 60:100] = True
    images[masks] = (255, 0, 255)
    splats = train(replace(room(), images=images, masks=masks), model="cuda", steps=250)[0]
    assert held_out_db(splats) > 31


@pytest.mark.parametrize("options", [{}, {"refine_poses": True, "exposure": True}], ids=str)
def test_an_interrupted_training_continues(
    options: dict[str, Any], tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = {"model": "cuda", "steps": 100, **options}
    whole = train(room(), **options)[1]
    with monkeypatch.context() as often:
        often.setattr(_session, "CHECKPOINT_EVERY_S", -1.0)
        often.setattr(_session, "REPORT_EVERY_S", -1.0)
        interrupt(tmp_path, 0.55, **options)
    shares = []
    monkeypatch.setattr(Session, "_on_step", lambda _, p: shares.append(p))
    _, metrics, warnings = train(room(), folder=tmp_path, **options)
    assert warnings == []
    assert 0.5 < shares[0] < 0.6
    assert metrics["held_out_psnr_db"] == pytest.approx(whole["held_out_psnr_db"], abs=0.5)


def test_the_best_round_may_be_that_of_a_checkpoint(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    options = {"model": "cuda", "steps": 10, "until_best": True}
    measure, on_step = Trainer.measure, Session._on_step

    def ever_worse(trainer: Trainer, numbers: Array) -> tuple[float, float]:
        return 40 - trainer.step, measure(trainer, numbers)[1]

    def until_second_round(session: Session, p: float) -> None:
        session._write_checkpoint()
        if session.trainer.step > 10:
            raise Interrupted

    monkeypatch.setattr(Trainer, "measure", ever_worse)
    monkeypatch.setattr(Session, "_on_step", until_second_round)
    with pytest.raises(Interrupted):
        train(room(), folder=tmp_path, **options)
    monkeypatch.setattr(Session, "_on_step", on_step)
    assert train(room(), folder=tmp_path, **options)[1]["held_out_psnr_db"] == 30


def test_a_place_grows_and_another_process_finishes_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(_start, "MOMENT_S", 1.0)
    first, second = (stage_of("cuda", steps=20) for _ in range(2))
    for stage in (first, second):
        stage.open(Context(threads=1, grows=True))
    for count in (5, 11, 17):
        assert len(first.process(state(count), surface()).T_world_camera) == count
    Snapshots(tmp_path).save(1, first.snapshot())
    first.close()
    second.restore(Snapshots(tmp_path).load(1)[0])
    finished = second.process(room(), surface())
    second.close()
    from_scratch = train(room(), model="cuda", points=surface(), steps=20)[0]
    assert held_out_db(finished) > held_out_db(from_scratch) + 2


def test_a_large_place_is_frozen_in_parts(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_start, "MOMENT_S", 150)
    monkeypatch.setattr(_start, "LARGE", 8)
    monkeypatch.setattr(_frozen, "NEWEST", 2)
    monkeypatch.setattr(_frozen, "OLD", 2)
    found = {}
    for model in ("cpu", "cuda"):
        stage, grown = stage_of(model, gaussians=0), None
        stage.open(Context(threads=2, scratch=tmp_path))
        for count in (7, 12, 17, 17):
            clock = itertools.count().__next__
            session = Session(stage, stage._backend, state(count), surface(), grown, clock)
            splats, grown = session.run(), session.grown()
        stage.close()
        assert isinstance(grown.gaussians, _frozen.Paged)
        found[model] = held_out_db(splats)
    assert found["cuda"] == pytest.approx(found["cpu"], abs=1)


def test_where_memory_runs_out_the_training_goes_on_with_fewer() -> None:
    torch.cuda.empty_cache()
    allowed_bytes = torch.cuda.memory_reserved() + 150e6
    torch.cuda.set_per_process_memory_fraction(allowed_bytes / torch.cuda.mem_get_info()[1])
    try:
        splats, metrics, warnings = train(room(), model="cuda", steps=100, gaussians=2_000_000)
    finally:
        torch.cuda.set_per_process_memory_fraction(1.0)
    assert any("memory ran out" in text for text in warnings)
    assert metrics["steps"] == 100
    assert len(splats.means) > 3000
