"""Several places of one film: what is tried again, joined or named, and rendered rooms."""

from __future__ import annotations

from dataclasses import dataclass
from typing import Any

import numpy as np
import pytest

from pipeline.contract import Context, Event, Keyframes, Loss, Metric, Views
from pipeline.errors import PartNotMade
from stages.pose import _structure, colmap
from stages.pose._matching.selection import select
from stages.pose._places.splitting import join_places, reconstruct_places, with_largest
from tests.support.scenes import alone, arc, trajectory_error
from tests.support.scenes.shared_things import HALF_M, film_with

TEXTURE = np.random.default_rng(0).integers(0, 256, (45, 80, 3), np.uint8)


def keyframes(shots: list[int], images: np.ndarray | None = None) -> Keyframes:
    count = len(shots)
    return Keyframes(
        images=np.tile(TEXTURE, (count, 1, 1, 1)) if images is None else images,
        pts_ns=np.arange(count) * 1_000_000_000,
        index=np.arange(count),
        sharpness=np.ones(count, np.float32),
        shot=np.array(shots, np.int32),
    )


def views(some: Keyframes, rows: np.ndarray) -> Views:
    count = int(rows.sum())
    return Views(
        images=some.images[rows],
        pts_ns=some.pts_ns[rows],
        index=some.index[rows],
        intrinsics=np.tile(np.eye(3), (count, 1, 1)),
        T_world_camera=np.tile(np.eye(4), (count, 1, 1)),
        points=np.zeros((0, 3), np.float32),
        points_rgb=np.zeros((0, 3), np.uint8),
        points_error_px=np.zeros(0, np.float32),
        observed_point=np.zeros(0, np.int32),
        observed_view=np.zeros(0, np.int32),
        observed_xy=np.zeros((0, 2), np.float32),
        candidates=len(some.index),
    )


class Rooms:
    """Reconstructs the largest of the rooms that the shots show; `None` is a camera at rest."""

    def __init__(self, room_of_shot: dict[int, str | None], least_share: float = 0) -> None:
        self.room_of_shot, self.least_share = room_of_shot, least_share
        self.lost: list[tuple[list[int], str]] = []

    def __call__(self, some: Keyframes, number: int) -> Views:
        rooms = [self.room_of_shot[int(shot)] for shot in some.shot]
        counts = {room: rooms.count(room) for room in rooms if room is not None}
        if not counts:
            raise PartNotMade("no parallax")
        largest = max(counts, key=lambda room: counts[room])
        if counts[largest] < self.least_share * len(rooms):
            raise PartNotMade(f"only {counts[largest]} of {len(rooms)}")
        return views(some, np.array([room == largest for room in rooms]))

    def places(self, shots: list[int]) -> list[list[int]]:
        def lost(rows: np.ndarray, why: str) -> None:
            self.lost.append((np.flatnonzero(rows).tolist(), why))

        found = reconstruct_places(keyframes(shots), self, lost)
        return [sorted(set(np.array(shots)[place.index].tolist())) for place in found]


def test_shots_of_one_room_are_one_place_and_the_largest_comes_first() -> None:
    rooms = Rooms({0: "hall", 1: "kitchen", 2: "hall", 3: "kitchen"})
    assert rooms.places([0] * 6 + [1] * 9 + [2] * 7 + [3] * 8) == [[1, 3], [0, 2]]
    assert rooms.lost == []


def test_what_cannot_be_made_is_named() -> None:
    rooms = Rooms({0: "hall", 1: None, 2: "kitchen", 3: "attic"})
    assert rooms.places([0] * 9 + [1] * 6 + [2] * 7 + [3] * 3) == [[0], [2]]
    assert rooms.lost == [
        (list(range(9, 15)), "no parallax"),
        ([22, 23, 24], "only 3 keyframes show it"),
    ]


@pytest.mark.parametrize(
    ("image", "count", "reported"),
    [
        pytest.param(np.full_like(TEXTURE, (0, 0, 255)), 6, False, id="no signal"),
        pytest.param(np.indices(TEXTURE.shape)[1] + 40, 6, False, id="a blurred hand"),
        pytest.param(TEXTURE // 24, 2, False, id="a cloth"),
        pytest.param(TEXTURE // 24, 6, True, id="a dark room"),
        pytest.param(TEXTURE, 2, True, id="a short shot"),
    ],
)
def test_a_covered_lens_is_no_lost_place(image: np.ndarray, count: int, reported: bool) -> None:
    images = np.array([TEXTURE] * 9 + [image] * count, np.uint8)
    some, lost = keyframes([0] * 9 + [1] * count, images), list[str]()
    reconstruct_places(some, Rooms({0: "hall", 1: None}), lambda _, why: lost.append(why))
    assert len(lost) == reported


def test_without_any_place_the_reason_is_that_of_the_whole() -> None:
    rooms = Rooms({0: None, 1: None, 2: "attic"}, least_share=0.5)
    with pytest.raises(PartNotMade, match="only 3 of 15"):
        rooms.places([0] * 6 + [1] * 6 + [2] * 3)
    assert rooms.lost == []


def test_shots_that_are_each_too_small_a_share_of_the_whole_are_places() -> None:
    rooms = Rooms({0: "hall", 1: None, 2: "kitchen", 3: "attic"}, least_share=0.5)
    assert rooms.places([0] * 7 + [1] * 6 + [2] * 7 + [3] * 3) == [[0], [2]]
    assert [why for _, why in rooms.lost] == ["no parallax", "only 3 keyframes show it"]


def test_a_shot_that_is_nearly_the_whole_is_not_tried_twice() -> None:
    rooms = Rooms({0: None, 1: "hall"}, least_share=0.5)
    assert rooms.places([0] * 30 + [1] * 6) == [[1]]
    assert rooms.lost == [(list(range(30)), "only 6 of 36")]


def test_there_is_an_end_to_it() -> None:
    rooms = Rooms({shot: str(shot) for shot in range(12)})
    assert len(rooms.places([shot for shot in range(12) for _ in range(5)])) == 8
    assert len(rooms.lost) == 4 or "at most 8 places" in rooms.lost[0][1]


def test_selected_keyframes_are_whole() -> None:
    some = select(keyframes([0, 0, 1, 1]), np.array([False, True, True, False]))
    assert some.index.tolist() == [1, 2]
    assert some.images.shape == (2, *TEXTURE.shape)


def test_keyframes_without_a_pose_go_with_the_place_before_them() -> None:
    def largest(*places: list[int]) -> list[int]:
        rows = [np.isin(np.arange(20), place) for place in places]
        return np.flatnonzero(with_largest(rows, 20)).tolist()

    assert largest([*range(2, 8)], [*range(10, 15)]) == [*range(10)]
    assert largest([*range(2, 7)], [*range(10, 16)]) == [*range(10, 20)]
    assert largest([0, 1, 2, 15, 16, 17], [*range(5, 10)]) == [*range(5), *range(15, 20)]
    assert largest([3, 4]) == largest() == [*range(20)]


def test_what_is_missing_of_a_shot_in_one_piece_is_tried_again() -> None:
    """Tracking was lost after 12 of 20 keyframes; two more lack a pose here and there."""
    calls: list[list[int]] = []

    def reconstruct(some: Keyframes, number: int) -> Views:
        calls.append(some.index.tolist())
        posed = np.isin(some.index, [*range(4), *range(5, 12)]) if number == 0 else some.index > 0
        return views(some, posed)

    found = reconstruct_places(keyframes([0] * 20), reconstruct, lambda *_: None)
    assert calls == [list(range(20)), list(range(12, 20))]
    assert [len(place.index) for place in found] == [11, 8]


def test_blank_images_are_no_lost_place() -> None:
    images = np.tile(np.uint8([0, 50, 99]), (20, 2, 2, 1))
    images[10:] = 16
    some = keyframes([0] * 10 + [1] * 10, images)
    found = reconstruct_places(some, Rooms({0: "hall", 1: None}), pytest.fail)
    assert [place.index.tolist() for place in found] == [list(range(10))]


@dataclass(frozen=True)
class Part:
    """A reconstruction by the source indices of its keyframes."""

    index: np.ndarray


def test_only_places_that_match_are_joined() -> None:
    """The first and the last are one place, but only once the third connects them."""
    pairs = np.array([[0, 1], [1, 5], [5, 9], [2, 12]])
    parts = [Part(np.arange(n, n + 4)) for n in (0, 4, 8, 12)]
    tried: list[tuple[int, int]] = []

    def join(one: Part, other: Part) -> Part | None:
        tried.append((int(one.index[0]), int(other.index[0])))
        if 12 in other.index:
            return None
        return Part(np.sort([*one.index, *other.index]))

    joined = join_places(parts, pairs, join)
    assert sorted(part.index.tolist() for part in joined) == [list(range(12)), [12, 13, 14, 15]]
    assert (4, 12) not in tried


@pytest.mark.slow
def test_two_rendered_rooms_are_two_places() -> None:
    films = [alone("truck-right", seed=seed) for seed in (1, 2)]
    rows = [np.arange(0, len(films[0]), 5), np.arange(0, len(films[1]), 8)]
    places, events = pose([film.images[r] for film, r in zip(films, rows, strict=True)])
    assert [len(place.index) for place in places] == [len(row) for row in rows]
    for place, film, row in zip(places, films, rows, strict=True):
        assert trajectory_error(place.T_world_camera, film.T_world_camera[row]).percent < 0.5
    assert not [event for event in events if isinstance(event, Loss)]
    metrics = {event.name: event.value for event in events if isinstance(event, Metric)}
    assert metrics["registered_share"] == 1
    assert metrics["place_1_points_count"] == len(places[1].points)


@pytest.mark.slow
@pytest.mark.parametrize("views", [10, 6])
def test_each_of_five_rooms_is_a_place(views: int) -> None:
    """None of them has a quarter of the keyframes; 6 are too few to stand for the whole film."""
    films = [arc(seed, views=10, sweep_rad=0.8, width=320, height=180) for seed in range(1, 6)]
    places, _ = pose([film.images[:views] for film in films], features=300)
    expected = np.arange(5 * views).reshape(5, views).tolist()
    assert sorted(place.index.tolist() for place in places) == expected


def pose(shots: list[np.ndarray], **options: int) -> tuple[tuple[Views, ...], list[Event]]:
    events: list[Event] = []
    stage = colmap.Model(colmap.Config(**options))
    stage.open(Context(report=events.append))
    numbers = [number for number, images in enumerate(shots) for _ in images]
    made = stage.process(keyframes(numbers, np.concatenate(shots)))
    return made if isinstance(made, tuple) else (made,), events


@pytest.mark.slow
@pytest.mark.parametrize("thing", HALF_M)
def test_two_rooms_that_hold_the_same_thing_are_two_places(thing: str) -> None:
    """All matches between the rooms lie on the thing, and fit one model of both."""
    films = [arc(seed, views=7, sweep_rad=0.6, width=320, height=180) for seed in (1, 2)]
    places, events = pose([film_with(film, thing, 0, away_m=1.2) for film in films], features=400)
    assert [place.index.tolist() for place in places] == [list(range(7)), list(range(7, 14))]
    for place, film in zip(places, films, strict=True):
        assert trajectory_error(place.T_world_camera, film.T_world_camera).percent < 0.5
    assert not [event for event in events if isinstance(event, Loss)]


@pytest.mark.slow
def test_two_parts_of_one_room_are_one_place(monkeypatch: pytest.MonkeyPatch) -> None:
    """The mapper cannot connect them; together they are as exact as a film without a gap."""
    apart: list[int] = []

    def join(places: list[Any], pairs: np.ndarray, joined: Any) -> list[Any]:
        apart.append(len(places))
        return join_places(places, pairs, joined)

    monkeypatch.setattr(_structure, "join_places", join)
    film = arc(1, views=30, width=320, height=180)
    (place,), _ = pose([film.images[:11], film.images[19:]], features=250)
    assert apart == [2]
    true = np.concatenate([film.T_world_camera[:11], film.T_world_camera[19:]])
    assert len(place.index) == len(true)
    assert trajectory_error(place.T_world_camera, true).percent < 0.1
