"""Both depth models against rendered truth, and what they refuse."""

import dataclasses
from collections.abc import Sequence

import numpy as np
import pytest

from pipeline.contract import Context, DepthMaps, Metric, Progress, Views
from pipeline.contract.stage import find, options_of, ports
from pipeline.errors import PartNotMade
from stages.depth import multiview
from stages.depth._growing import growing_depth, kept_views
from stages.depth._growing.growing_depth import GrowingDepth, select_views
from stages.depth._matching.photometric_depth import Estimates, _Matcher
from tests.support.posed import posed_views
from tests.support.scenes import DepthError, Truth, alone, depth_error

MODELS = ("multiview", "plane_sweep")
ABS_REL = {"multiview": 0.006, "plane_sweep": 0.015}
"""Measured for `multiview`: 0.0050, with its last digit depending on the processor."""


def made(model: str, views: Views, threads: int = 2, **options: object) -> tuple[DepthMaps, list]:
    events: list[object] = []
    stage = find("depth", model)(options_of("depth", model)(**options))
    stage.open(Context(threads=threads, report=events.append))
    try:
        return stage.process(views=views), events
    finally:
        stage.close()


def compared(depth: np.ndarray, views: Views, truth: Truth) -> DepthError:
    """Over all views at once; what moves at some time does not count."""
    frames = [int(i) for i in views.index]
    true = np.stack([truth.depth(i) for i in frames])
    return depth_error(depth, true, ~np.stack([truth.ball(i) for i in frames]))


def part(views: Views, rows: list[int], **changes: object) -> Views:
    return dataclasses.replace(select_views(views, rows), **changes)


@pytest.fixture(scope="module")
def truck() -> Truth:
    return alone("truck-right", seed=1)


@pytest.fixture(scope="module")
def views(truck: Truth) -> Views:
    return posed_views(truck, range(0, 60, 6))


@pytest.mark.parametrize("model", MODELS)
def test_close_to_truth(model: str, views: Views, truck: Truth) -> None:
    depth, events = made(model, views)
    error = compared(depth.depth, views, truck)
    assert error.abs_rel < ABS_REL[model]
    assert error.complete > 0.65
    assert error.good > 0.9 * error.complete
    known = np.isfinite(depth.depth)
    assert (depth.depth[known] > 0).all()
    assert not np.isinf(depth.depth).any()
    figures = {e.name: e.value for e in events if isinstance(e, Metric)}
    assert figures["depth_known_share"] == pytest.approx(known.mean())
    assert 0.5 < figures["depth_confirmed_share"] <= 1
    steps = [e for e in events if isinstance(e, Progress)]
    assert steps[-1].done == steps[-1].total
    assert [e.done for e in steps] == list(range(1, len(steps) + 1))
    assert len(steps) > len(views.images)


@pytest.mark.parametrize("model", MODELS)
def test_threads_change_nothing(model: str, views: Views) -> None:
    few = part(views, [0, 1, 2, 3, 4])
    one, two = (made(model, few, threads=n)[0].depth for n in (1, 2))
    assert np.array_equal(one, two, equal_nan=True)


@pytest.mark.parametrize("model", MODELS)
def test_units_are_those_of_the_views(model: str, views: Views, truck: Truth) -> None:
    """A world ten times as large has depths ten times as large: nothing is in meters."""
    few = part(views, [0, 1, 2, 3, 4])
    poses = few.T_world_camera.copy()
    poses[:, :3, 3] *= 10
    large = dataclasses.replace(few, T_world_camera=poses, points=few.points * np.float32(10))
    error = compared(made(model, large)[0].depth / 10, few, truck)
    assert error.abs_rel < 0.02
    assert error.complete > 0.4


@pytest.mark.parametrize("model", MODELS)
def test_large_steps(model: str, views: Views, truck: Truth) -> None:
    """Neighbors move far more than the 30 px that flow follows by itself."""
    far = part(views, [0, 4, 9])
    moved = np.linalg.norm(truck.flow(int(far.index[0]), int(far.index[1])), axis=-1)
    assert np.median(moved) > 30
    error = compared(made(model, far)[0].depth, far, truck)
    assert error.abs_rel < 0.03
    assert error.complete > 0.3


def test_what_moves_is_left_out(views: Views, truck: Truth) -> None:
    """A patch with a motion of its own, across the epipolar lines, gets no wrong depth."""
    images = views.images.copy()
    texture = np.random.default_rng(3).integers(0, 255, (12, 12, 3), np.uint8)
    texture = np.kron(texture, np.ones((4, 4, 1), np.uint8))
    mine = np.zeros(images.shape[:3], np.bool_)
    for n in range(len(images)):
        window = np.s_[20 + 9 * n : 68 + 9 * n, 120:168]
        images[n][window], mine[n][window] = texture, True
    depth = made("multiview", dataclasses.replace(views, images=images))[0].depth
    true = np.stack([truck.depth(int(i)) for i in views.index])
    with np.errstate(invalid="ignore"):
        wrong = np.abs(depth / true - 1) > 0.1
    assert wrong[mine].mean() < 0.05
    assert np.isfinite(depth[~mine]).mean() > 0.5


@pytest.mark.parametrize("model", MODELS)
def test_without_sparse_points(model: str, truck: Truth) -> None:
    """The depth range is then taken from the poses alone."""
    views = posed_views(truck, range(0, 24, 3), points=False)
    error = compared(made(model, views)[0].depth, views, truck)
    assert error.abs_rel < 0.03
    assert error.complete > 0.4


@pytest.mark.parametrize("model", MODELS)
def test_two_views_are_enough(model: str, views: Views, truck: Truth) -> None:
    pair = part(views, [0, 2])
    error = compared(made(model, pair)[0].depth, pair, truck)
    assert error.abs_rel < 0.03
    assert error.complete > 0.3


@pytest.mark.parametrize("model", MODELS)
def test_one_view_is_refused(model: str, views: Views) -> None:
    with pytest.raises(PartNotMade) as refused:
        made(model, part(views, [0]))
    assert str(refused.value) == (
        "depth needs at least 2 posed views, got 1; "
        "sample more frames or move the camera more slowly"
    )


@pytest.mark.parametrize("model", MODELS)
def test_tiny_pictures_are_refused(model: str, views: Views) -> None:
    tiny = dataclasses.replace(views, images=views.images[:, :15, :40])
    with pytest.raises(PartNotMade) as refused:
        made(model, tiny)
    assert str(refused.value) == "depth needs images of at least 16 px per side, got 40x15"
    small = dataclasses.replace(views, images=np.ascontiguousarray(views.images[:, :16, :40]))
    assert made(model, small)[0].depth.shape == (10, 16, 40)


@pytest.mark.parametrize("points", [True, False])
@pytest.mark.parametrize("model", MODELS)
def test_views_from_one_place_are_refused(model: str, points: bool, truck: Truth) -> None:
    still = posed_views(truck, [0, 1, 2], points=points)
    still = dataclasses.replace(still, T_world_camera=np.repeat(still.T_world_camera[:1], 3, 0))
    with pytest.raises(PartNotMade) as refused:
        made(model, still)
    assert str(refused.value) == (
        "depth needs views of the same scene from different positions, but no two of the 3 views "
        "have parallax; move the camera sideways"
    )


@pytest.mark.parametrize("model", MODELS)
def test_blank_pictures_give_nothing(model: str, views: Views) -> None:
    """Nothing is invented where there is nothing to match."""
    gray = dataclasses.replace(views, images=np.full_like(views.images, 128))
    assert np.isfinite(made(model, gray)[0].depth).mean() < 0.02


@pytest.mark.parametrize("model", MODELS)
def test_wiring(model: str) -> None:
    wired = ports(find("depth", model))
    assert wired.required == {"views": Views}
    assert wired.makes == (DepthMaps,)


def test_depth_of_a_growing_place_is_that_of_the_whole(views: Views) -> None:
    model = multiview.Model(multiview.Config())
    model.open(Context(threads=2))
    for end in (6, 8, 10):
        growing = part(views, list(range(end)), growing=end < 10, incremental=True)
        depth = model.process(growing).depth
        assert depth.shape[0] == end
    whole = model.process(views).depth
    both = np.isfinite(depth) & np.isfinite(whole)
    assert both.mean() > 0.8 * np.isfinite(whole).mean()
    assert np.mean(np.abs(depth / whole - 1)[both] < 0.02) > 0.95


def test_a_plane_ends_where_the_images_contradict_it(
    views: Views, truck: Truth, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Whole windows still match on a plane that is 3 % off; stripes of it cannot be realigned."""

    def too_near(rig: object, i: int, planes: object, near: np.ndarray, *_: object) -> np.ndarray:
        return near * np.float32(1.03) * (np.arange(near.shape[1]) % 80 < 40)

    monkeypatch.setattr("stages.depth._matching.photometric_depth.continued", too_near)
    depth, _ = made("multiview", dataclasses.replace(views, incremental=True))
    assert compared(depth.depth, views, truck).abs_rel < 0.008


def test_a_quality_that_has_no_effect_is_reported(views: Views) -> None:
    _, events = made("multiview", part(views, [0, 1, 2], incremental=True), quality="high")
    assert "depth.quality has no effect" in str(events)


class Counter:
    """Estimator that fills each map with the number of the call."""

    def __init__(self) -> None:
        self.asked: list[list[int]] = []

    def depth_of(self, some: Views, rows: Sequence[int], known: dict[int, Estimates]) -> np.ndarray:
        self.asked.append(some.index[list(rows)].tolist())
        maps = np.full((len(rows), *some.images.shape[1:3]), len(self.asked), np.float32)
        known.update({row: Estimates(depth) for row, depth in zip(rows, maps, strict=True)})
        return maps


def without_observations(views: Views) -> Views:
    """Return views whose maps stay as the `Counter` made them."""
    names = "observed_view", "observed_point", "observed_xy"
    return dataclasses.replace(views, **{name: getattr(views, name)[:0] for name in names})


def test_only_what_is_new_or_has_moved_is_estimated_again(views: Views) -> None:
    views = without_observations(views)
    estimator = Counter()
    asked, growing = estimator.asked, GrowingDepth(estimator)
    index = views.index.tolist()
    maps = growing.update(part(views, list(range(3)), growing=True))
    # The newest waits for a view after it, or for the end.
    assert asked == [index[:2]]
    assert np.isnan(maps[2]).all()
    maps = growing.update(views)
    assert asked[1:] == [index[2:]]
    assert maps[:, 0, 0].tolist() == [1] * 2 + [2] * 8
    poses = views.T_world_camera.copy()
    poses[0, 0, 3] += 0.1
    for _ in range(2):
        maps = growing.update(dataclasses.replace(views, T_world_camera=poses))
        # The first two have another baseline now.
        assert asked[2:] == [index[:2]]
        assert maps[:, 0, 0].tolist() == [3] * 2 + [2] * 8


def test_an_old_view_is_confirmed_by_the_maps_beside_it(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growing_depth, "KEPT", 1)
    model = multiview.Model(multiview.Config())
    model.open(Context())
    before = model.process(dataclasses.replace(views, incremental=True)).depth.copy()
    model._growing._cameras[int(views.index[3])] = growing_depth.UNKNOWN
    monkeypatch.setattr(_Matcher, "rough", lambda *_: pytest.fail("a neighbor is matched again"))
    after = model.process(dataclasses.replace(views, incremental=True)).depth
    assert not np.array_equal(after[3], before[3], equal_nan=True)
    assert np.mean(np.abs(after[3] / before[3] - 1) < 0.02) > 0.9 * np.isfinite(before[3]).mean()


@pytest.mark.parametrize("last", [range(4), range(8)], ids=["returns", "joined"])
def test_a_place_that_was_left_keeps_its_depth(views: Views, last: range) -> None:
    views = without_observations(views)
    growing = GrowingDepth(Counter())
    for rows in (range(3), range(5, 8), last):
        maps = growing.update(part(views, list(rows), growing=True))
    assert maps[:2, 0, 0].tolist() == [1] * 2


def test_the_depth_of_places_that_were_left_takes_bounded_memory(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(kept_views, "LEFT_BYTES", 2 * 4 * views.images[0, :, :, 0].size)
    growing = GrowingDepth(Counter())
    for rows in (range(2), range(2, 5), range(5, 8)):
        growing.update(part(views, list(rows), growing=True))
    # The larger of the first two fits.
    assert [sorted(place) for place in growing._left._places] == [views.index[2:4].tolist()]


def long_way(views: Views, frames: range, dropped_before: int = 0) -> Views:
    """Return a state of a camera that moves steadily."""
    some = part(without_observations(views), [0] * len(frames), growing=True)
    poses = some.T_world_camera.copy()
    poses[:, 0, 3] = 0.1 * np.array(frames)
    index = np.array(frames)
    return dataclasses.replace(
        some, index=index, T_world_camera=poses, dropped_before=dropped_before
    )


def maps_on_return(views: Views, *states: tuple[range, int]) -> tuple[list[int], list[int]]:
    """Return the frames of the last state, which is late, whose maps were kept, and made for it."""
    estimator = Counter()
    growing = GrowingDepth(estimator)
    for state in states[:-1]:
        growing.update(dataclasses.replace(long_way(views, *state), archived=True))
    before, last = len(estimator.asked), long_way(views, *states[-1])
    call = growing.update(last, late=True)[:, 0, 0]
    return last.index[call <= before].tolist(), last.index[call > before].tolist()


@pytest.fixture
def ten_maps(views: Views, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(kept_views, "LEFT_BYTES", 10 * 4 * views.images[0, :, :, 0].size)


@pytest.mark.usefixtures("ten_maps")
def test_of_a_place_that_is_too_large_evenly_spaced_maps_are_kept(views: Views) -> None:
    kept, _ = maps_on_return(views, (range(19), 0), (range(30, 33), 0), (range(19), 0))
    assert kept == [*range(0, 19, 2)]


@pytest.mark.usefixtures("ten_maps")
def test_a_place_whose_keyframes_are_gone_takes_no_memory(views: Views) -> None:
    states = (range(9), 0), (range(20, 25), 0), (range(40, 43), 20), (range(20, 25), 20)
    assert maps_on_return(views, *states)[0] == [*range(20, 25)]


def test_a_joined_place_without_maps_gets_every_other_one_at_once(views: Views) -> None:
    assert maps_on_return(views, (range(20, 24), 0), (range(24), 0))[1] == [*range(1, 16, 2)]


def test_of_many_new_views_every_other_one_is_estimated_first(views: Views) -> None:
    estimator = Counter()
    growing = GrowingDepth(estimator)
    for count in (6, 7, 8, 9):
        growing.update(part(views, list(range(count)), growing=True))
    assert estimator.asked == [
        views.index[rows].tolist() for rows in ([0, 2, 4], [1, 3, 5], [6], [7])
    ]


def test_all_views_of_an_archived_state_are_estimated_in_batches(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growing_depth, "BATCH", 6)
    estimator = Counter()
    GrowingDepth(estimator).update(dataclasses.replace(views, growing=True, archived=True))
    assert estimator.asked == views.index.reshape(2, 5).tolist()


def test_the_maps_of_a_rare_state_are_not_kept_twice(
    views: Views, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(growing_depth, "LEAP", 6)
    growing = GrowingDepth(Counter())
    archived = dataclasses.replace(views, growing=True, archived=True)
    rare, usual, again = (growing.update(archived) for _ in range(3))
    np.testing.assert_array_equal(rare, usual)
    assert not np.shares_memory(rare, usual)
    assert np.shares_memory(usual, again)


def test_a_late_place_estimates_every_other_new_view(views: Views) -> None:
    estimator = Counter()
    growing = GrowingDepth(estimator)
    index = views.index.tolist()
    growing.update(part(views, list(range(3)), growing=True))
    poses = views.T_world_camera[:5].copy()
    poses[0, 0, 3] += 0.1
    moved = part(views, list(range(5)), growing=True, T_world_camera=poses)
    growing.update(moved, late=True)
    assert estimator.asked[1:] == [index[3:4]]
    # Two with each state: first what was left out, then what moved.
    for _ in range(4):
        growing.update(moved)
    assert estimator.asked[2:] == [index[1:3], index[:1]]


def test_a_place_keeps_its_depth_while_the_camera_stays_on_the_spot(views: Views) -> None:
    rows = [0, 1, 2, *[3] * 8]
    stays = part(views, rows, index=np.arange(len(rows)), incremental=True)
    model = multiview.Model(multiview.Config())
    model.open(Context())
    for count in range(4, len(rows)):
        model.process(part(stays, list(range(count)), growing=True))
    depth = model.process(stays).depth
    assert np.isfinite(depth[:3]).mean() > 0.5
    assert np.isnan(depth[-1]).all()


def test_what_the_two_newest_views_alone_see_has_depth(views: Views) -> None:
    """It is in the map of the one before the newest, which confirms it without a map of its own."""

    def known(count: int, *, growing: bool) -> np.ndarray:
        model = multiview.Model(multiview.Config())
        model.open(Context())
        some = part(views, list(range(count)), growing=growing, incremental=True)
        return np.isfinite(model.process(some).depth[5])

    without, rough, exact = known(6, growing=False), known(7, growing=True), known(7, growing=False)
    new = exact & ~without
    assert new.mean() > 0.03
    assert rough[new].mean() > 0.8
