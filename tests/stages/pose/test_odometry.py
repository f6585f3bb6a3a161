"""Poses of keyframes that arrive while the video runs, against rendered truth."""

from dataclasses import replace

import numpy as np
import pytest

from pipeline.contract import Context, Event, Keyframes, Loss, Progress, Views
from pipeline.errors import PartNotMade
from stages._geometry.static_camera import static_share
from stages._geometry.transforms import invert
from stages.pose import odometry
from stages.pose._growing.coverage import Coverage
from stages.pose._matching.selection import select
from tests.stages.pose.test_pose import keyframes as keyframes_with
from tests.stages.pose.test_pose import keyframes_of
from tests.support.scenes import Truth, arc, trajectory_error

VIEWS = 16


@pytest.fixture(scope="module")
def film() -> Truth:
    return arc(31, views=VIEWS, sweep_rad=1.2, width=320, height=180)


@pytest.fixture(scope="module")
def keyframes(film: Truth) -> Keyframes:
    return keyframes_of(film, 1)


def opened(*, refine: bool = False) -> odometry.Model:
    model = odometry.Model(odometry.Config(features=800, growth=1, refine=refine))
    model.open(Context())
    return model


def so_far(keyframes: Keyframes, count: int) -> Keyframes:
    return replace(select(keyframes, np.arange(len(keyframes.index)) < count), growing=True)


def error_percent(views: Views, film: Truth) -> float:
    return trajectory_error(views.T_world_camera, film.T_world_camera[views.index]).percent


@pytest.mark.slow
def test_a_place_grows_in_one_world(film: Truth, keyframes: Keyframes) -> None:
    """Measured: 0.10 to 0.36 % of the path while it grows, 0.03 % once refined."""
    model = opened()
    assert model.process(so_far(keyframes, 4)) is None
    before = None
    for count in (5, 9, 12, VIEWS):
        views = model.process(so_far(keyframes, count))
        assert isinstance(views, Views)
        assert views.growing
        assert len(views.index) == count
        assert error_percent(views, film) < 1
        if before is not None:
            apart = views.T_world_camera[: len(before)] - before
            # The unit is the median depth.
            assert np.abs(apart).max() < 0.02
        before = views.T_world_camera
    final = model.process(keyframes)
    assert isinstance(final, Views)
    assert not final.growing
    assert final.incremental
    assert error_percent(final, film) < 0.3
    refining = opened(refine=True)
    refining.process(so_far(keyframes, 12))
    refined = refining.process(keyframes)
    assert isinstance(refined, Views)
    assert not refined.incremental
    assert error_percent(refined, film) < 0.05


@pytest.mark.slow
def test_a_place_that_was_thinned_goes_on_growing(keyframes: Keyframes) -> None:
    model = opened()
    assert model.process(so_far(keyframes, 13)) is not None
    for newest in (13, 14):
        left = [*range(0, 13, 2), *range(13, newest + 1)]
        thinned = select(keyframes, np.isin(np.arange(VIEWS), left))
        views = model.process(replace(thinned, growing=True))
        assert isinstance(views, Views)
        assert views.index.tolist() == left


@pytest.mark.slow
def test_other_keyframes_begin_a_new_place(film: Truth, keyframes: Keyframes) -> None:
    model = opened()
    assert model.process(so_far(keyframes, 10)) is not None
    other = select(keyframes, np.arange(VIEWS) > 2)
    views = model.process(replace(other, growing=True))
    assert isinstance(views, Views)
    assert views.index.tolist() == other.index.tolist()
    assert error_percent(views, film) < 1


@pytest.mark.slow
@pytest.mark.parametrize("refine", [False, True])
def test_where_the_camera_is_lost_another_place_grows(
    film: Truth, keyframes: Keyframes, refine: bool
) -> None:
    other = arc(7, views=22, sweep_rad=1.6, width=320, height=180)
    images = np.concatenate([keyframes.images, np.stack([other.images[i] for i in range(22)])])
    both = keyframes_with(images)
    model = opened(refine=refine)
    found = [model.process(so_far(both, count)) for count in (VIEWS, VIEWS + 4, VIEWS + 22)]
    assert found[1] is None, "nothing new is known"
    first, _, second = found
    assert isinstance(first, Views)
    assert isinstance(second, Views)
    assert first.index.tolist() == list(range(VIEWS))
    assert second.index.min() >= VIEWS
    assert len(second.index) >= 20
    error = trajectory_error(second.T_world_camera, other.T_world_camera[second.index - VIEWS])
    assert error.percent < 1
    mapped: list[Event] = []
    model.context = Context(report=mapped.append)
    places = model.process(both)
    assert isinstance(places, tuple)
    assert [one.index.tolist() for one in places] == [second.index.tolist(), first.index.tolist()]
    assert error_percent(places[1], film) < 0.05
    assert not [event for event in mapped if isinstance(event, Progress)], "it was mapped again"


@pytest.mark.slow
def test_a_camera_that_rested_for_most_keyframes_keeps_its_place(film: Truth) -> None:
    """As when people pass before it is picked up."""
    rows = np.array([0] * 40 + [*range(1, 7)])
    noisy = film.images[:7][rows] + np.random.default_rng(0).normal(0, 2, (len(rows), 180, 320, 1))
    keyframes = keyframes_with(noisy.clip(0, 255).astype(np.uint8))
    model = odometry.Model(odometry.Config(features=400, growth=1, refine=True))
    model.open(Context())
    views = model.process(keyframes)
    assert isinstance(views, Views)
    assert len(views.index) == len(rows)
    true = film.T_world_camera[rows]
    assert trajectory_error(views.T_world_camera, true).percent < 0.3


def test_a_camera_at_rest_has_no_place(film: Truth) -> None:
    still = keyframes_with(np.repeat(np.array(film.images[:1]), 12, axis=0))
    model = opened()
    assert model.process(replace(still, growing=True)) is None
    with pytest.raises(PartNotMade, match="the camera stands still"):
        model.process(still)


def test_a_camera_that_comes_back_again_and_again_is_not_at_rest(film: Truth) -> None:
    there = list(range(0, VIEWS, 2))
    rows = (there + there[-2:0:-1]) * 2
    assert static_share(np.stack([film.images[i] for i in rows]), np.zeros(len(rows))) < 0.03


@pytest.mark.slow
def test_what_will_be_dropped_is_passed_on_whole_or_reported(keyframes: Keyframes) -> None:
    """A room, six blank keyframes, and another room; neither has doubled when it is due."""
    other = arc(7, views=22, sweep_rad=1.6, width=320, height=180)
    parts = keyframes.images, 0 * keyframes.images[:6], [other.images[i] for i in range(22)]
    both, events = keyframes_with(np.concatenate(parts)), list[Event]()
    model, restarted = (odometry.Model(odometry.Config(features=800)) for _ in range(2))
    model.open(Context())
    states = so_far(both, 13), so_far(both, 38), so_far(both, 39), so_far(both, 41)
    found = [model.process(replace(state, full=state is states[-1])) for state in states]
    ends = [(one.index[-1], one.archived) for one in found if isinstance(one, Views)]
    assert ends == [(12, False), (15, True), (38, False), (40, True)]
    restarted.open(Context(report=events.append))
    restarted.restore(model.snapshot())
    last = restarted.process(select(both, both.index >= 28))
    assert isinstance(last, Views)
    assert last.dropped_before == 28
    start_s, end_s = both.pts_ns[[16, 21]] / 1e9
    lost = [event.what for event in events if isinstance(event, Loss)]
    assert lost == [f"the place at {start_s:.1f}-{end_s:.1f} s"]
    # The last two images of the first room have their poses in the stretch before.
    events.clear()
    restarted.restore(model.snapshot())
    named = replace(both, names=tuple(map(str, both.index)))
    restarted.process(select(named, named.index >= 14))
    lost = [event.what for event in events if isinstance(event, Loss)]
    assert lost == [f"image {blank}" for blank in range(16, 22)]


@pytest.mark.parametrize("first", [9, 13])
def test_keyframes_that_never_arrive_are_a_gap(keyframes: Keyframes, first: int) -> None:
    coverage = Coverage()
    coverage.update(so_far(keyframes, 10))
    coverage.cover(keyframes.pts_ns[:10])
    coverage.update(select(keyframes, keyframes.index >= first))
    start_s, end_s = keyframes.pts_ns[[9, first]] / 1e9
    assert coverage.gaps == (f"{start_s:.1f}-{end_s:.1f} s" if first > 9 else "")


def test_a_gap_after_a_state_of_few_keyframes_is_found(keyframes: Keyframes) -> None:
    coverage = Coverage()
    coverage.update(so_far(keyframes, 2))
    coverage.update(select(keyframes, keyframes.index >= 13))
    assert coverage.gaps.endswith(f"-{keyframes.pts_ns[13] / 1e9:.1f} s")


def test_a_dropped_image_without_a_pose_is_named(keyframes: Keyframes) -> None:
    named = replace(keyframes, names=tuple(f"{n}.png" for n in range(VIEWS)))
    before, coverage = Coverage(), Coverage()
    before.update(named)
    before.cover(np.delete(named.pts_ns, [3, 12]))
    coverage.restore(before.snapshot())
    coverage.update(select(named, named.index >= 8))
    assert (coverage.left_out, coverage.gaps) == (["3.png"], "")


@pytest.mark.slow
def test_a_wrong_beginning_is_mapped_again(
    film: Truth, keyframes: Keyframes, monkeypatch: pytest.MonkeyPatch
) -> None:
    stage, some = odometry.Model(odometry.Config(features=800)), so_far(keyframes, 11)
    stage.open(Context())
    stage.process(some)
    models = stage._models
    place = models._places[0]
    for image in map(place.model.image, (1, 2, 3)):
        pose = image.cam_from_world()
        pose.translation = pose.translation + np.array([0, 0.1, 0])
        image.frame.rig_from_world = pose
    truth = film.T_world_camera[place.rows]
    assert trajectory_error(invert(place.T_camera_world), truth).percent > 1
    # As in a local minimum, which no adjustment leaves.
    monkeypatch.setattr(models, "_refine", lambda *_: None)
    monkeypatch.setattr(place, "converge", lambda *_, **__: None)
    models.refined(place.model, some)
    assert trajectory_error(invert(place.T_camera_world), truth).percent < 0.3
