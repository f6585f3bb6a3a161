"""Models that grow by single keyframes, which may be thinned, interrupted and joined."""

from collections.abc import Callable, Sequence
from dataclasses import replace
from typing import Any

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Context, Keyframes, Views
from stages._geometry.transforms import invert
from stages.pose import colmap
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._growing.initialization import LONGEST_WAIT, PATIENCE, Attempts, InitialModel
from stages.pose._growing.place_model import PlaceModel
from stages.pose._matching.features import Features
from stages.pose._matching.pairs import Pair, match_new
from stages.pose._matching.selection import select
from tests.stages.pose.test_pose import keyframes as keyframes_with
from tests.support.scenes import Truth, arc, loop, trajectory_error
from tests.support.scenes.films import film as film_of
from tests.support.scenes.misleading import Scene
from tests.support.scenes.paths import Segment
from tests.support.scenes.rooms_in_a_row import rooms_in_a_row, walk
from tests.support.scenes.shading import shade
from tests.support.scenes.shared_things import HALF_M, film_with
from tests.support.scenes.staged import Staged, staged

VIEWS = 36


@pytest.fixture(autouse=True, scope="module")
def quiet() -> None:
    pycolmap.logging.minloglevel = 3
    cv2.setNumThreads(1)


@pytest.fixture(scope="module")
def film() -> Truth:
    """Walk around a room, and see the beginning again."""
    return loop(3, views=VIEWS, width=320, height=180)


@pytest.fixture(scope="module")
def keyframes(film: Truth) -> Keyframes:
    return keyframes_with(np.stack([film.images[i] for i in range(VIEWS)]))


def some_of(keyframes: Keyframes, rows: range | list[int]) -> Keyframes:
    return select(keyframes, np.isin(np.arange(VIEWS), rows))


def grown(*states: Keyframes) -> GrowingModels:
    models = GrowingModels(
        features=500, overlap=4, angle_deg=6, refine_intrinsics=True, exact=False, seed=0
    )
    for state in states:
        models.add(state)
    return models


def poses(models: GrowingModels) -> np.ndarray:
    assert models.here is not None
    ids = sorted(models.here.reg_image_ids())
    matrices = [models.here.image(i).cam_from_world().matrix() for i in ids]
    return invert(np.stack([np.vstack([m, [0, 0, 0, 1]]) for m in matrices]))


def test_the_result_does_not_depend_on_how_many_keyframes_arrive_together(
    keyframes: Keyframes,
) -> None:
    at_once = grown(some_of(keyframes, range(10)))
    one_by_one = grown(*(some_of(keyframes, range(end)) for end in (3, 7, 8, 10)))
    assert np.array_equal(poses(at_once), poses(one_by_one))


def test_thinned_keyframes_keep_the_world(film: Truth, keyframes: Keyframes) -> None:
    models = grown(some_of(keyframes, range(14)))
    before = poses(models)
    thinned = [*range(0, 12, 2), 12, 13]
    models.add(some_of(keyframes, thinned))
    assert np.abs(poses(models) - before[thinned]).max() < 1e-6
    more = [*thinned, 14, 15]
    models.add(some_of(keyframes, more))
    assert np.abs(poses(models)[:8] - before[thinned]).max() < 0.05
    assert trajectory_error(poses(models), film.T_world_camera[more]).percent < 0.5


@pytest.mark.slow
@pytest.mark.parametrize("left", [[*range(0, 12, 2), 12, 13], [*range(7, 14)]])
def test_refined_keypoints_do_not_pass_to_other_keyframes(
    film: Truth, keyframes: Keyframes, left: list[int]
) -> None:
    """Images have other numbers once keyframes are thinned out, or the oldest are dropped."""
    models = GrowingModels(
        features=5000, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(some_of(keyframes, range(14)))
    more = [*left, 14, 15]
    models.add(some_of(keyframes, more))
    models.refined(models.here, some_of(keyframes, more))
    assert trajectory_error(poses(models), film.T_world_camera[more]).percent < 0.3
    (place,) = models._places
    counts = {number: len(some.xy) for number, some in enumerate(models.features, 1)}
    assert {number: len(flags) for number, flags in place.refined.items()} == counts


def test_inserted_keyframes_begin_again(keyframes: Keyframes) -> None:
    every_other = some_of(keyframes, range(0, 18, 2))
    whole = some_of(keyframes, range(12))
    assert np.array_equal(poses(grown(every_other, whole)), poses(grown(whole)))


def test_a_snapshot_continues_the_model(keyframes: Keyframes) -> None:
    models = grown(some_of(keyframes, range(12)))
    again = grown()
    again.restore(models.snapshot())
    models.add(some_of(keyframes, range(14)))
    again.add(some_of(keyframes, range(14)))
    assert np.abs(poses(again) - poses(models)).max() < 0.01


@pytest.mark.parametrize(
    "rows", [[0, 2, 4, *range(6, 13)], range(6, 13)], ids=["thinned", "dropped"]
)
def test_a_snapshot_keeps_its_world_without_some_of_its_keyframes(
    keyframes: Keyframes, rows: range | list[int]
) -> None:
    models, again = grown(some_of(keyframes, range(12))), grown()
    models._places[0].loss_scale_px = 0.123
    again.restore(models.snapshot())
    again.add(some_of(keyframes, list(rows)[:-1]))
    assert np.abs(poses(again) - poses(models)[list(rows)[:-1]]).max() < 0.01
    assert again._places[0].loss_scale_px == 0.123
    again.add(some_of(keyframes, rows))
    assert len(poses(again)) == len(rows)


def test_keyframes_without_common_points_do_not_stay_a_place(keyframes: Keyframes) -> None:
    assert not grown(some_of(keyframes, range(16)), some_of(keyframes, [0, 15])).all


def test_places_are_joined_when_the_camera_returns(film: Truth) -> None:
    shown = [*range(9), *range(17, VIEWS), *range(7)]
    both = keyframes_with(np.stack([film.images[i] for i in shown]))
    models, places = grown(select(both, np.arange(len(shown)) < 8)), list[int]()
    first = poses(models)
    for end in range(11, len(shown) + 1, 3):
        models.add(select(both, np.arange(len(shown)) < end))
        places.append(len(models.all))
    assert max(places) == 2
    assert places[-1] == 1
    found = poses(models)
    # The second place is the larger one, and is moved into the world of the first.
    length = np.linalg.norm(first[-1, :3, 3] - first[0, :3, 3])
    assert np.abs(found[: len(first), :3, 3] - first[:, :3, 3]).max() < 0.1 * length
    assert len(found) == end
    assert trajectory_error(found, film.T_world_camera[shown[:end]]).percent < 0.5


@pytest.mark.slow
@pytest.mark.parametrize("thing", HALF_M)
def test_a_room_with_the_same_thing_is_another_place(thing: str) -> None:
    films = [arc(seed, views=8, sweep_rad=0.7, width=320, height=180) for seed in (2, 3)]
    images = np.concatenate([film_with(film, thing, 0, away_m=1.2) for film in films])
    both = replace(keyframes_with(images), shot=np.repeat(np.arange(2, dtype=np.int32), 8))
    found = [sorted(model.reg_image_ids()) for model in grown(both).all]
    assert found == [list(range(1, 9)), list(range(9, 17))]


@pytest.mark.slow
def test_a_third_of_the_surroundings_is_not_enough_to_continue_a_place() -> None:
    """In this pair of rooms, so much of them looks alike by chance."""
    rng = np.random.default_rng([1, 14])
    yaw, away_m = rng.uniform(-0.7, 0.7), rng.uniform(1.0, 1.5)
    films = [arc(seed, views=14, sweep_rad=1.3, width=320, height=180) for seed in (1, 2)]
    images = np.concatenate([film_with(film, "cube", 1, away_m=away_m, yaw=yaw) for film in films])
    both = replace(keyframes_with(images[:15]), shot=(np.arange(15) == 14).astype(np.int32))
    models = GrowingModels(
        features=600, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(both)
    assert len(poses(models)) == 14


def test_the_first_keyframe_after_a_cut_continues_its_place(keyframes: Keyframes) -> None:
    cut = replace(some_of(keyframes, range(9)), shot=(np.arange(9) == 8).astype(np.int32))
    assert len(poses(grown(cut))) == 9


@pytest.fixture(scope="module")
def rooms() -> Scene:
    return rooms_in_a_row((11, 12), 320)


def walked(
    rooms: Scene, stations: Sequence[tuple[float, float, float]], rows: Callable[[int], list[int]]
) -> tuple[Keyframes, np.ndarray]:
    """Return some frames of a walk, chosen by their number, and their true poses."""
    path = walk(stations, 1, 320)
    film = Staged(path=path, scene=rooms, width=320, height=180)
    some = rows(len(film))
    shown = np.stack([shade(rooms.solids, rooms.atlas, film.camera(i)) for i in some])
    return keyframes_with(shown), film.T_world_camera[some]


@pytest.mark.slow
def test_a_camera_that_walks_ahead_and_turns_has_a_place(rooms: Scene) -> None:
    """From a wrong focal length, the first images lead to a model that no other joins."""
    stations = ((8.6, 0.5, 310), (7.2, 0.1, 270), (5.6, 0.0, 250))
    shown, truth = walked(rooms, stations, lambda _: [*range(0, 24, 3), 30, 39])
    models = grown(select(shown, np.arange(10) < 7), shown)
    assert len(poses(models)) == 10
    assert trajectory_error(poses(models), truth).percent < 0.5
    stage = colmap.Model(colmap.Config())
    stage.open(Context())
    for count in range(6, 9):
        views = stage.process(select(shown, np.arange(10) < count))
        assert isinstance(views, Views)
        assert len(views.index) == count
        assert trajectory_error(views.T_world_camera, truth[:count]).percent < 0.5


@pytest.mark.slow
def test_a_place_goes_on_behind_a_door(rooms: Scene) -> None:
    """With few keyframes, too little of the next room is known to find the camera there at once."""
    stations = (
        (7.8, -0.9, 215),
        (6.6, -0.6, 255),
        (4.6, 0, 270),
        (2.3, -0.1, 235),
        (1.2, -0.5, 200),
    )
    shown, truth = walked(rooms, stations, lambda last: [*range(0, 24, 3), *range(41, last, 17)])
    models, lost = grown(), 0
    for end in range(6, len(truth) + 1):
        models.add(select(shown, np.arange(len(truth)) < end))
        lost = max(lost, models.lost)
    assert lost > 3
    assert len(models.all) == 1
    assert len(poses(models)) == len(truth)
    assert trajectory_error(poses(models), truth).percent < 0.5


@pytest.mark.slow
@pytest.mark.parametrize("seed", [20, 23])
def test_a_place_begins_soon_after_a_look_around(seed: int) -> None:
    """The 14 keyframes on the spot give no place of their own, and do not delay the real one."""
    moves = [Segment("pan-left", 4.5, 2.2), Segment("truck-right", 3.5, 0.7)]
    whole = staged(film_of(moves, seed))
    frames = [*range(0, 180, 10)]
    shown = [shade(whole.scene.solids, whole.scene.atlas, whole.camera(i)) for i in frames]
    models = GrowingModels(
        features=600, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(keyframes_with(np.stack(shown)))
    (model,) = models.all
    assert model.num_points3D() > 300
    assert model.cameras[1].params[0] == pytest.approx(whole.K[0, 0, 0], rel=0.01)
    # Also keyframes of the turn that came before those that it began with.
    assert model.num_reg_images() >= 9
    assert models.lost == 0


def test_a_model_of_few_matches_is_taken_only_after_several_attempts() -> None:
    def candidate(explained: float, error_px: float) -> InitialModel:
        place = PlaceModel(pycolmap.Reconstruction(), round(100 * explained))
        return InitialModel(
            place=place, explained=explained, error_px=error_px, possible=True, convincing=False
        )

    poor, exact, rough = candidate(0.3, 0.01), candidate(0.85, 0.1), candidate(0.9, 0.3)
    assert Attempts(failed=0).best_of([exact]) is None
    assert Attempts(failed=1).best_of([poor, rough, exact]) is exact.place
    assert Attempts(failed=1).best_of([poor]) is None
    assert Attempts(failed=PATIENCE).best_of([poor]) is poor.place
    impossible = replace(exact, possible=False)
    assert Attempts(failed=PATIENCE).best_of([impossible]) is None
    assert Attempts(failed=1).best_of([impossible, rough]) is rough.place


def test_attempts_that_keep_failing_become_rare_but_do_not_end() -> None:
    attempts, at = Attempts(), []
    for row in range(100):
        if attempts.due():
            attempts.fail()
            at.append(row)
    assert at[:5] == [0, 1, 2, 3, 4]
    assert np.diff(at)[-5:].tolist() == [LONGEST_WAIT] * 5


@pytest.mark.parametrize("left_out", [False, True])
def test_a_keyframe_does_not_jump_to_what_looks_the_same(
    keyframes: Keyframes, left_out: bool, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keyframe 8 has more matches with points of an early one than with its neighbors.

    If it is `left_out` at first, it gets its pose after the next keyframe.
    """
    models = grown(some_of(keyframes, range(8)))
    right = poses(grown(some_of(keyframes, range(9))))[8]

    def with_a_twin(*args: Any, **options: int) -> list[Pair]:
        new = match_new(*args, **options)
        own, twin = models.features[8], models.features[2]
        models.features[8] = Features(
            xy=np.vstack([own.xy, twin.xy]),
            descriptors=np.vstack([own.descriptors, twin.descriptors]),
        )
        rows = np.arange(len(twin))
        new = [pair for pair in new if pair.j != 8 or pair.i == 7]
        return [*new, Pair(i=2, j=8, inliers=np.column_stack([rows, len(own) + rows]))]

    monkeypatch.setattr("stages.pose._growing.growing_models.match_new", with_a_twin)
    if left_out:
        register = models._register
        models._register = lambda keyframes, row: row != 8 and register(keyframes, row)
    models.add(some_of(keyframes, range(9 + left_out)))
    found = poses(models)
    assert len(found) == 9 + left_out
    step = np.linalg.norm(found[7, :3, 3] - found[6, :3, 3])
    assert np.linalg.norm(found[8, :3, 3] - right[:3, 3]) < 0.2 * step
