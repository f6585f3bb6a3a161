"""Splats of a place that grows: carried along, added where needed, and trained to the end."""

import itertools
import os
import time
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest
import torch
from scipy.spatial.transform import Rotation

from pipeline.contract import Context, Event, Metric, Points, Splats, Views, Warn
from pipeline.contract.places import BEGINNING
from pipeline.storage.snapshots import Snapshots
from stages.depth._growing.growing_depth import select_views
from stages.splat import _cells, _frozen, _start, cpu
from stages.splat._cpu import CpuBackend
from stages.splat._grown import Grown
from stages.splat._session import Session
from stages.splat._train import RATES, SQUARES
from stages.splat._training_views import TrainingViews
from tests.stages.splat.test_training import room, train
from tests.support import results, splatted
from tests.support.splat_scenes import cameras, pictures, psnr, scene

PARTS = {"means": "means", "quats": "quats", "scales": "log_scales", "opacities": "opacity_logits"}


def grown_of(splats: Splats, views: Views, reach: float) -> Grown:
    """Return splats as those of a growing place."""
    parts = {name: getattr(splats, field) for name, field in PARTS.items()}
    parts |= {"sh0": splats.sh[:, :1], "shN": splats.sh[:, 1:]}
    parts[SQUARES] = np.zeros((len(splats.means), len(RATES)), np.float32)
    return Grown(
        gaussians={name: torch.from_numpy(np.array(part)) for name, part in parts.items()},
        index=views.index,
        T_world_camera=views.T_world_camera,
        reach=reach,
        drawn={},
        steps=100,
        cpu_s=1.0,
        began=0.0,
    )


def carried(splats: Splats, before: Views, after: Views) -> Splats:
    """Return the splats of one state in another."""
    found = grown_of(splats, before, reach=4.5).carried(after)
    assert found is not None
    g = {name: tensor.numpy() for name, tensor in found.items()}
    sh = np.concatenate([g["sh0"], g["shN"]], axis=1)
    return replace(splats, **{field: g[name] for name, field in PARTS.items()}, sh=sh)


def surface_of(splats: Splats) -> Points:
    """Return the centers of splats as a surface."""
    rgb = np.uint8(255 * np.clip(0.5 + 0.282 * splats.sh[:, 0], 0, 1))
    return Points(xyz=splats.means, rgb=rgb, normals=np.zeros_like(splats.means), voxel_size=0.02)


def only(splats: Splats, rows: np.ndarray | slice) -> Splats:
    return replace(splats, **{f: getattr(splats, f)[rows] for f in (*PARTS.values(), "sh")})


def seen_from(poses: np.ndarray, *, growing: bool) -> Views:
    views, rows = splatted.room()[1], np.arange(len(poses))
    views = select_views(views, rows % len(views.index))
    return replace(views, index=rows, T_world_camera=poses, growing=growing)


def moved(turn: list[float], shift: list[float]) -> np.ndarray:
    T = np.eye(4)
    T[:3, :3], T[:3, 3] = Rotation.from_rotvec(turn).as_matrix(), shift
    return T


def test_splats_look_the_same_in_the_final_world() -> None:
    """Their colors depend strongly on the direction, so harmonics that did not turn would show."""
    splats, poses = scene(), np.stack(list(cameras()))
    world = moved([1.9, -0.7, 0.4], [5, -2, 1])
    after = world @ poses
    after[:, :3, 3] *= 0.3
    there = carried(splats, seen_from(poses, growing=True), seen_from(after, growing=False))
    # The same scene and cameras, three times as large, without the world's scale.
    large = replace(
        there, means=there.means / 0.3, log_scales=there.log_scales - np.float32(np.log(0.3))
    )
    assert psnr(pictures(splats), pictures(large, world)) > 60
    assert psnr(pictures(splats), pictures(replace(large, sh=splats.sh), world)) < 40


def test_splats_follow_the_cameras_that_see_them() -> None:
    """As when a loop is closed: one end of the path moves, the other stays."""
    splats, poses = scene(), np.stack(list(cameras()))
    away, moves = moved([0, 0, 0], [0, -40, 0]), moved([0.1, 0.2, -0.1], [2, 0.5, -1])
    twice = {f: np.concatenate([getattr(splats, f)] * 2) for f in (*PARTS.values(), "sh")}
    # Above, where the other cameras do not see it.
    twice["means"][len(splats.means) :, 1] -= 40
    both = replace(splats, **twice)
    before = np.concatenate([poses, away @ poses])
    after = np.concatenate([poses, moves @ away @ poses])
    there = carried(both, seen_from(before, growing=True), seen_from(after, growing=True))
    assert np.array_equal(pictures(splats), pictures(there))
    assert psnr(pictures(splats), pictures(there, moves @ away)) > 60


def test_splats_follow_a_loop_that_corrects_the_scale_of_its_end() -> None:
    splats, poses = scene(), np.stack(list(cameras()))
    path = np.stack([moved([0, 0, 0], [0.1 * k, 0, 0]) @ poses[0] for k in range(8)])
    above = replace(splats, means=splats.means - np.float32([0, 40, 0]))
    before = np.concatenate([moved([0, 0, 0], [0, y, 0]) @ path for y in (0, -20, -40)])
    after = before.copy()
    after[12:, :3, 3] *= 1.1
    states = [seen_from(one, growing=True) for one in (before, after)]
    assert np.array_equal(carried(splats, *states).means, splats.means)
    there = carried(above, *states)
    np.testing.assert_allclose(there.means, 1.1 * above.means, atol=1e-4)
    np.testing.assert_allclose(there.log_scales, above.log_scales + np.log(1.1), atol=1e-4)


def test_splats_that_only_dropped_keyframes_saw_go_with_them() -> None:
    splats, poses = scene(), np.stack(list(cameras()))[:2]
    twice = {f: np.concatenate([getattr(splats, f)] * 2) for f in (*PARTS.values(), "sh")}
    twice["means"][: len(splats.means), 1] -= 40
    both = replace(splats, **twice)
    above = [*(moved([0, 0, 0], [0, -40, 0]) @ poses)] * (BEGINNING // 2)
    before = seen_from(np.stack([*above, *poses]), growing=True)
    after = select_views(before, range(BEGINNING, BEGINNING + 2))
    there = carried(both, before, after)
    assert 0.9 * len(splats.means) <= len(there.means) <= len(splats.means)
    assert there.means[:, 1].min() > -20
    thinned = select_views(before, [0, BEGINNING, BEGINNING + 1])
    assert len(carried(both, before, thinned).means) == len(both.means)
    withdrawn = carried(both, before, select_views(before, range(BEGINNING)))
    assert withdrawn.means[:, 1].max() < -20
    short = select_views(before, range(BEGINNING - 2, BEGINNING + 2))
    assert len(carried(both, short, after).means) == len(both.means)
    dropped = replace(after, dropped_before=int(after.index[0]))
    assert len(carried(both, short, dropped).means) == len(there.means)
    # The state that withdrew them was skipped.
    goes_on = select_views(before, [*range(BEGINNING), 0])
    goes_on = replace(goes_on, index=np.append(goes_on.index[:-1], 10_000))
    assert carried(both, before, goes_on).means[:, 1].max() < -20


def test_a_distant_background_is_in_sight_if_the_view_has_points_there() -> None:
    views = results.views(2)
    ahead = views.T_world_camera[0, :3] @ np.array([[0, 0, z, 1] for z in (1, 4, 9)]).T
    seen = _frozen.within_sight(np.float32(ahead.T), views, np.array([0]), reach=0.5)
    assert seen.tolist() == [True, True, False], "the points are 3 away"


def test_a_splat_that_is_not_finite_is_not_carried() -> None:
    splats, views = scene(), seen_from(np.stack(list(cameras())), growing=True)
    means = splats.means.copy()
    means[0] = np.nan
    assert len(carried(replace(splats, means=means), views, views).means) == len(means) - 1


@pytest.mark.parametrize(
    ("states", "continued"),
    [
        pytest.param([(0, 30, 0), (40, 50, 0), (60, 63, 40), (40, 64, 40)], (40, 50), id="gone"),
        pytest.param([(0, 20, 0), (12, 21, 0), (12, 22, 0), (0, 12, 0)], (0, 20), id="undone"),
    ],
)
@pytest.mark.parametrize("restarts", [False, True])
def test_which_splats_are_kept_for_a_return(
    states: list[tuple[int, int, int]], continued: tuple[int, int], restarts: bool
) -> None:
    """States are ranges of frames, with the first frame that is not dropped."""
    stage = cpu.Model(cpu.Config())
    stage.open(Context(grows=True))
    for first, end, dropped_before in states:
        if restarts and (snapshot := stage.snapshot()):
            stage.close()
            stage.open(Context(grows=True))
            stage.restore(snapshot)
        views = results.views(end - first, index=np.arange(first, end), growing=True)
        stage._change_place(replace(views, dropped_before=dropped_before))
        chosen, stage._grown = stage._grown, grown_of(scene(count=10), views, reach=1)
    stage.close()
    assert chosen is not None
    assert chosen.index.tolist() == [*range(*continued)]


def test_another_place_begins_without_splats() -> None:
    _, views, splats = splatted.room()
    other = replace(views, index=views.index + 1000)
    assert grown_of(splats, views, reach=2.5).carried(other) is None


def test_splats_are_added_only_where_new_images_show_more(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(_cells, "CELLS", 1 / 32)
    _, views, splats = splatted.room()
    xyz, points = splats.means, surface_of(splats)
    stage, backend = cpu.Model(cpu.Config(gaussians=100_000, degree=0)), CpuBackend(1)

    def added(present: np.ndarray) -> np.ndarray:
        """Return the means of what is added to some of the splats."""
        before = grown_of(only(splats, present), views, reach=2.5)
        growing = replace(views, growing=True)
        trainer = _start.start(stage, backend, growing, points, before, time.perf_counter)
        return trainer.gaussians["means"].detach().numpy()[present.sum() :]

    left = xyz[:, 0] < np.median(xyz[:, 0])
    new = added(left)
    backend.close()
    assert len(new) > 1000
    assert (new[:, 0] > np.median(xyz[:, 0])).mean() > 0.85
    assert len(added(left | True)) < 0.25 * len(new)


def test_stray_sparse_points_do_not_veil_the_images() -> None:
    """Two views in three have one just in front of them, as early adjustments leave some."""
    _, views, splats = splatted.room()
    stage, backend = cpu.Model(cpu.Config(gaussians=6000, degree=0)), CpuBackend(1)
    ahead = np.delete(views.T_world_camera, np.s_[::3], axis=0)[:, :3] @ [0, 0, 0.3, 1]
    strays = {"points": np.float32(ahead), "points_rgb": np.zeros(ahead.shape, np.uint8)}
    strays["points_error_px"] = np.zeros(len(ahead), np.float32)

    def seeded_db(views: Views) -> float:
        growing = replace(views, growing=True)
        trainer = _start.start(stage, backend, growing, surface_of(splats), None, time.perf_counter)
        return trainer.measure(trainer.training_views.trained[::4])[0]

    assert seeded_db(replace(views, **strays)) > seeded_db(views) - 0.2
    backend.close()


def test_a_splat_that_the_views_barely_show_keeps_its_size() -> None:
    """Every tenth is nearly transparent."""
    _, views, splats = splatted.room()
    stage, backend = cpu.Model(cpu.Config(degree=0, steps=1)), CpuBackend(1)
    trainer = _start.start(stage, backend, views, surface_of(splats), None, time.perf_counter)
    present = trainer.tensors()["value"]
    present["opacities"][::10] = -5
    before = present["scales"].clone()
    trainer.run()
    backend.close()
    change = (trainer.gaussians["scales"].detach() - before).abs().amax(dim=1)
    assert change[::10].mean() < 0.2 * change[1::10].mean()


@pytest.mark.slow
@pytest.mark.parametrize("scale", [1, 100])
def test_the_next_state_does_not_disturb_trained_splats(
    monkeypatch: pytest.MonkeyPatch, scale: float
) -> None:
    """It has lost its first view, so it may be in another unit, as after a join."""
    stage, backend = cpu.Model(cpu.Config(gaussians=6000, largest_px=96)), CpuBackend(1)
    views = replace(room(), growing=True)
    monkeypatch.setattr(_start, "MOMENT_S", 150 / _start.FIRST_MOMENT)
    session = Session(stage, backend, views, None, None, itertools.count().__next__)
    session.run()
    grown = session.grown()
    later = select_views(views, range(1, 17))
    poses = later.T_world_camera.copy()
    poses[:, :3, 3] *= scale
    later = replace(later, T_world_camera=poses, points=scale * later.points)

    def first_step(grown: Grown) -> float:
        """Return how far the splats move, in units of their learning rate."""
        trainer = _start.start(stage, backend, later, None, grown, time.perf_counter)
        before = trainer.gaussians["means"].detach().clone()
        trainer._train(trainer.budget.begin)
        rate = trainer.optimizers["means"].param_groups[0]["lr"]
        return float((trainer.gaussians["means"].detach() - before).abs().mean()) / rate

    forgotten = {**grown.gaussians, SQUARES: torch.zeros_like(grown.gaussians[SQUARES])}
    assert 0.3 < first_step(grown) / first_step(replace(grown, gaussians=forgotten)) < 0.7
    backend.close()


def test_new_splats_do_not_take_the_place_of_a_whole_region() -> None:
    """The left half of the room is slightly more transparent, and half must give way."""
    _, views, splats = splatted.room()
    stage, backend = cpu.Model(cpu.Config(degree=0)), CpuBackend(1)
    trainer = _start.start(stage, backend, views, surface_of(splats), None, time.perf_counter)
    backend.close()
    present = trainer.tensors()["value"]
    middle = present["means"][:, 0].median()
    present["opacities"] -= 0.1 * (present["means"][:, 0] < middle)
    half = trainer.count // 2
    trainer.room = trainer.count
    trainer.replace(present | {SQUARES: torch.ones(trainer.count, len(RATES))})
    trainer.add({name: tensor[:half] for name, tensor in present.items()})
    assert trainer.count == trainer.room
    assert trainer.with_squares()[SQUARES][:, 0].sum() == trainer.count - half
    assert 0.4 < (trainer.gaussians["means"][:-half, 0] < middle).float().mean() < 0.55


def three_rooms() -> tuple[Views, Grown]:
    """Return rooms above each other, of 20 views and about 2000 splats each."""
    _, views, splats = splatted.room()
    views = select_views(views, np.arange(60) % len(views.index))
    poses = views.T_world_camera.copy()
    poses[:, 1, 3] += 100 * (np.arange(60) // 20)
    views = replace(views, index=np.arange(60), T_world_camera=poses, growing=True)
    few = slice(None, None, len(splats.means) // 2000)
    parts = {f: np.concatenate([getattr(splats, f)[few]] * 3) for f in (*PARTS.values(), "sh")}
    count = len(parts["means"]) // 3
    parts["means"][:, 1] += 100 * (np.arange(3 * count) // count)
    drawn = {frame: (frame % 8 > 0) * (2 if frame < 20 else 1) for frame in range(60)}
    return views, replace(grown_of(replace(splats, **parts), views, reach=2.5), drawn=drawn)


@pytest.mark.parametrize(
    ("large", "usual", "free_bytes", "warned"),
    [
        pytest.param(48, 10_000, 3_000_000, False, id="memory is short"),
        pytest.param(160, 4000, 10**10, False, id="thinned out"),
        pytest.param(48, 250, 10**10, True, id="too many"),
    ],
)
def test_frozen_splats_are_not_dropped_without_a_warning(
    monkeypatch: pytest.MonkeyPatch, large: int, usual: int, free_bytes: int, warned: bool
) -> None:
    views, grown = three_rooms()
    grown = replace(grown, has_frozen=True)
    monkeypatch.setattr(_start, "LARGE", large)
    monkeypatch.setattr(_start, "usual_count", lambda _: usual)
    monkeypatch.setattr(CpuBackend, "free_bytes", free_bytes)
    stage, events = cpu.Model(cpu.Config(degree=0, largest_px=64)), list[Event]()
    stage.open(Context(threads=1, report=events.append))
    trainer = _start.start(stage, stage._backend, views, None, grown, time.perf_counter)
    stage.close()
    assert (Warn(text=_start.TOO_MANY, lasting=True) in events) == warned
    assert trainer.frozen
    trainer.thaw()
    assert (trainer.count < len(grown.gaussians["means"])) == warned


@pytest.mark.slow
def test_a_room_far_behind_is_frozen_until_its_turn(
    monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    views, grown = three_rooms()
    count = len(grown.gaussians["means"]) // 3
    stage = cpu.Model(cpu.Config(degree=0, largest_px=64))
    stage.open(Context(threads=1, scratch=tmp_path))
    monkeypatch.setattr(_start, "MOMENT_S", 60)
    monkeypatch.setattr(_start, "LARGE", 48)
    first, unchanged = grown.gaussians["means"][:count].numpy(), []
    for _ in range(7):
        session = Session(stage, stage._backend, views, None, grown, itertools.count().__next__)
        if not unchanged:
            assert session.trainer.count <= 2 * count
        means, grown = session.run().means, session.grown()
        assert isinstance(grown.gaussians, _frozen.Paged)
        assert grown.has_frozen
        assert np.array_equal(grown.gaussians["means"].numpy(), means)
        unchanged.append(np.array_equal(means[means[:, 1] < 50], first))
    stage.close()
    assert unchanged[0]
    assert not unchanged[-1]


def test_views_once_held_out_are_never_trained_on() -> None:
    """Keyframes are added, and thinned twice; those of a file are every 8th."""
    _, views, _ = splatted.room()
    assert TrainingViews(select_views(views, range(10)), 64, "cpu").held_out.tolist() == [0, 8]
    drawn: dict[int, int] = {}
    frames = np.arange(3)
    for step in range(40):
        some = select_views(views, np.zeros(len(frames), int))
        some = replace(some, index=frames, growing=step < 39)
        counts = np.array([drawn.get(frame, 0) for frame in frames.tolist()])
        division = TrainingViews(some, 64, "cpu", counts)
        held_out = frames[division.held_out].tolist()
        assert not drawn.keys() & set(held_out)
        assert len(frames) / 12 < len(held_out) <= len(frames) / 8 + 1
        if step < 12:
            assert held_out == frames[::8].tolist()
        drawn |= dict.fromkeys(frames[division.trained].tolist(), 1)
        frames = np.append(frames, frames[-1] + np.arange(1, 4))
        frames = frames[::2] if step in (15, 25) else frames


def surface() -> Points:
    """Return the points of the room as a surface."""
    xyz = room().points
    return Points(xyz=xyz, rgb=room().points_rgb, normals=np.zeros_like(xyz), voxel_size=0.02)


def state(count: int) -> Views:
    """Return the first views of the room as a growing place."""
    return replace(select_views(room(), range(count)), growing=True)


@pytest.fixture
def grown(monkeypatch: pytest.MonkeyPatch) -> Any:
    """A stage that has trained a room in three states, what it reported, and its surface."""
    monkeypatch.setattr(_start, "MOMENT_S", 0.5)
    stage, events = cpu.Model(cpu.Config(steps=40, gaussians=6000)), list[Event]()
    stage.open(Context(threads=1, report=events.append))
    points = surface()
    for count in (5, 11, 17):
        splats = stage.process(state(count), points)
        assert splats is not None
        assert len(splats.T_world_camera) == count
    yield stage, events, points
    stage.close()


@pytest.mark.slow
def test_training_goes_on_after_the_stream(grown: Any) -> None:
    stage, events, points = grown
    assert os.getpriority(os.PRIO_PROCESS, 0) < 19, "only the training so far gives way"
    splats = stage.process(room(), points)
    assert splats.held_out.tolist() == [0, 8, 16]
    metrics = [event for event in events if isinstance(event, Metric)]
    last = {event.name: event.value for event in metrics if event.at_s is None}
    new = train(room(), points=points, steps=40)[1]
    assert last["held_out_psnr_db"] > new["held_out_psnr_db"] - 0.2
    assert 0 < last["growing_cpu_s"] < last["cpu_s"]
    curve = [event for event in metrics if event.at_s is not None]
    assert [event.name for event in curve] == ["growing_psnr_db"] * 3 + ["held_out_psnr_db"]
    times = [event.at_s for event in curve]
    assert times == sorted(times)
    assert times[0] > 0.15


@pytest.mark.slow
def test_the_splats_of_a_place_continue_when_the_camera_returns(grown: Any) -> None:
    stage, _, points = grown
    first = state(17)
    drawn = stage._grown.drawn
    other = select_views(first, range(5))
    stage.process(replace(other, index=other.index + 1000), points)
    # If the two were joined, the views of the first would need splats of their own.
    assert len(stage._grown.new_in(first)) == 17
    stage.process(first, points)
    assert stage._grown.is_of(first)
    assert all(stage._grown.drawn[frame] >= steps for frame, steps in drawn.items())
    assert stage._grown.repeated > 0, "it is the same state again"


@pytest.mark.slow
def test_what_has_no_points_is_not_left_black(monkeypatch: pytest.MonkeyPatch) -> None:
    """The splats have grown on all but the left of the room, where there is no surface.

    While the place grows, only new views are filled, and only if nothing is frozen.
    """
    _, views, splats = splatted.room()
    present = only(splats, splats.means[:, 0] > np.percentile(splats.means[:, 0], 15))
    before = grown_of(present, views, reach=2.5)
    before = replace(before, drawn=dict.fromkeys(np.delete(views.index, np.s_[::8]).tolist(), 1))
    points = surface_of(only(present, np.s_[::100]))
    # Black, so that the grown splats are better than new ones, and are kept.
    points = replace(points, rgb=np.zeros_like(points.rgb))
    stage, backend = cpu.Model(cpu.Config(gaussians=100_000, degree=0)), CpuBackend(1)

    def black_share(views: Views, before: Grown) -> float:
        """Return the share of the worst trained view that is missing."""
        trainer = _start.start(stage, backend, views, points, before, time.perf_counter)
        trained = map(trainer.training_views.get, trainer.training_views.trained.tolist())
        return max(float((trainer.render(view, 0).alpha < 0.5).float().mean()) for view in trained)

    growing, unseen = replace(views, growing=True), replace(before, drawn={})
    assert black_share(growing, before) > 0.1
    assert black_share(growing, unseen) < 0.02
    assert black_share(views, before) < 0.02
    monkeypatch.setattr(_start, "LARGE", 2)
    stage.config = cpu.Config(degree=0)
    assert black_share(growing, unseen) > 0.1
    backend.close()


@pytest.mark.slow
def test_splats_that_do_not_fit_the_final_poses_are_replaced(grown: Any) -> None:
    stage, _, points = grown
    stage.config = stage.config.model_copy(update={"steps": 0})
    other = replace(room(), T_world_camera=room().T_world_camera[::-1].copy())
    splats = stage.process(other, points)
    assert np.array_equal(splats.means, train(other, points=points, steps=0)[0].means)


@pytest.mark.parametrize(("steps_a_view", "halvings"), [(2, 1), (10, 0)])
def test_only_a_young_place_begins_at_half_resolution(steps_a_view: int, halvings: int) -> None:
    _, views, splats = splatted.room()
    earlier = select_views(views, range(len(views.index) - 1))
    before = grown_of(only(splats, np.s_[::20]), earlier, reach=2.5)
    before = replace(before, steps=steps_a_view * len(views.index))
    stage, backend = cpu.Model(cpu.Config(degree=0)), CpuBackend(1)
    growing = replace(views, growing=True)
    trainer = _start.start(stage, backend, growing, surface_of(splats), before, time.perf_counter)
    backend.close()
    assert trainer.schedule.halvings(trainer.budget.begin) == halvings
    assert trainer.schedule.halvings(trainer.budget.end) == 0


def test_a_moment_on_the_same_young_state_ends_at_full_resolution_and_low_rates() -> None:
    _, views, splats = splatted.room()
    before = replace(grown_of(only(splats, np.s_[::20]), views, reach=2.5), steps=9, last_steps=9)
    stage, backend = cpu.Model(cpu.Config(degree=0)), CpuBackend(1)
    growing = replace(views, growing=True)
    trainer = _start.start(stage, backend, growing, surface_of(splats), before, time.perf_counter)
    backend.close()
    assert trainer.schedule.halvings(trainer.budget.end) == 0
    for p, share in ((trainer.budget.begin, 1), (trainer.budget.end, 0.15)):
        trainer._set_rates(p)
        rate = trainer.optimizers["sh0"].param_groups[0]["lr"]
        assert rate == pytest.approx(share * RATES["sh0"], rel=0.05)


@pytest.mark.slow
def test_a_state_that_stays_is_trained_once_through_the_schedule(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(_start, "MOMENT_S", 20)
    monkeypatch.setattr(_start, "FIRST_MOMENT", 1)
    monkeypatch.setattr(_start, "STEPS_A_VIEW", 6)
    monkeypatch.setattr(_start, "WHILE_YOUNG", _start.MEANWHILE)
    stage, events = cpu.Model(cpu.Config(gaussians=6000, largest_px=96)), list[Event]()
    stage.open(Context(threads=1, report=events.append))
    views, ticks = state(11), itertools.count()

    def moment(views: Views, grown: Grown | None) -> tuple[bool, tuple[float, float], Grown]:
        session = Session(stage, stage._backend, views, None, grown, ticks.__next__)
        budget = session.trainer.budget
        return session.run().improving, (budget.begin, budget.end), session.grown()

    improving, part, grown = moment(views, None)
    assert part == _start.MEANWHILE
    first, parts = grown, []
    while improving and len(parts) < 10:
        improving, part, grown = moment(views, grown)
        parts.append(part)
    assert 66 <= grown.steps - first.steps < 66 + 20
    assert (parts[0][0], parts[-1][1]) == _start.MEANWHILE
    assert all(one[1] == pytest.approx(other[0]) for one, other in itertools.pairwise(parts))
    assert grown.last_psnr[1] > first.last_psnr[1] + 1

    # The next state begins the schedule again, and the curve stays level until it comes.
    later = next(itertools.islice(ticks, 100, None))
    more = state(12)
    assert moment(more, grown)[:2] == (True, _start.MEANWHILE)
    stage.close()
    level = [event for event in events if isinstance(event, Metric) and event.at_s is not None][-2]
    assert level.at_s > later
    assert level.value == grown.last_psnr[1]


@pytest.mark.slow
def test_another_process_continues_from_a_snapshot(grown: Any, tmp_path: Path) -> None:
    stage, _, points = grown
    Snapshots(tmp_path).save(1, stage.snapshot())
    assert stage.snapshot() is None, "not with every moment"
    other = cpu.Model(stage.config)
    other.open(Context(threads=1))
    other.restore(Snapshots(tmp_path).load(1)[0])
    assert other._grown.began == pytest.approx(stage._grown.began, abs=0.5)
    splats, expected = (one.process(room(), points) for one in (other, stage))
    other.close()
    assert np.array_equal(splats.means, expected.means)
    assert not np.array_equal(splats.means, train(room(), points=points, steps=40)[0].means)
