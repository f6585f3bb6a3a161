"""Which keyframes are passed on while the stream runs."""

from typing import Any

import cv2
import numpy as np
import pytest

from stages.keyframe._candidate import CandidateFrame
from stages.keyframe._growing_selection import SLOW_S, GrowingSelection
from stages.keyframe._tracks import PointTracks

SIZE = (90, 160)
STEP = 0.1


def walk(ways: np.ndarray, first: int = 0, shot: int = 0) -> list[CandidateFrame]:
    """Film a wall while moving along it by `ways`, in units of the image's width."""
    noise = np.random.default_rng(1).normal(size=(6, 80)).astype(np.float32)
    wall = cv2.resize(noise, (16 * 160, 90), interpolation=cv2.INTER_CUBIC)
    wall = np.clip(128 + 40 * wall, 0, 255).astype(np.uint8)
    frames, way = [], 0.0
    for n, x in enumerate(ways):
        way += abs(x - ways[max(n - 1, 0)])
        left = round(x * SIZE[1])
        image = np.repeat(wall[:, left : left + SIZE[1], None], 3, axis=2)
        frames.append(
            CandidateFrame(
                image=image, pts_ns=(first + n) * 10**8, index=first + n, sharpness=1.0, shot=shot,
                intrinsics=None, T_world_camera=None, moving=None, tracks=PointTracks(*SIZE),
                way=way,
            )
        )  # fmt: skip
    return frames


def selected(*, spacing_s: float = 0.0, drops: bool = False) -> GrowingSelection:
    return GrowingSelection(step=STEP, spacing_s=spacing_s, first=4, drops=drops)


def test_keyframes_stay_and_frames_between_are_dropped() -> None:
    selection = selected()
    frames = walk(np.arange(0, 2, 0.04))
    left = selection.take(frames[:5], most=100)
    assert left == frames[:5], "the step may still become smaller"
    left = selection.take(frames, most=100)
    # The first ones are half as far apart.
    assert [frame.index for frame in selection.frames] == [*range(0, 14, 2), *range(14, 50, 3)]
    assert [frame.index for frame in left] == [47, 48, 49]


def test_a_fast_camera_has_keyframes_that_are_farther_apart() -> None:
    """Each takes time; ten frames a second, of which every one is a step away."""
    for spacing_s, apart in ((0.05, 1), (0.25, 2)):
        selection = selected(spacing_s=spacing_s)
        selection.take(walk(np.arange(0, 4, 0.1)), most=100)
        index = np.array([frame.index for frame in selection.frames])
        assert np.diff(index)[:7].tolist() == [1] * 7, "a place begins with these"
        assert set(np.diff(index)[7:].tolist()) == {apart}


def followed(ways: np.ndarray, most: int = 100, **options: Any) -> GrowingSelection:
    """Return the keyframes of a walk whose frames arrive one by one, ten a second."""
    selection, frames = GrowingSelection(step=STEP, spacing_s=0, first=4, **options), walk(ways)
    for n, frame in enumerate(frames):
        selection.take(frames[: n + 1], most, now_ns=frame.pts_ns)
    return selection


@pytest.mark.parametrize(("interval_s", "first", "later"), [(None, 8, 16), (1.2, 3, 12)])
def test_a_slow_camera_does_not_wait_for_a_step(
    interval_s: float | None, first: int, later: int
) -> None:
    selection = followed(np.arange(150) * STEP / 16, interval_s=interval_s)
    apart = np.diff([frame.index for frame in selection.frames]).tolist()
    assert (set(apart[:7]), set(apart[7:])) == ({first}, {later})


def test_a_camera_that_stops_gives_one_more_keyframe() -> None:
    ways = np.minimum(np.arange(100), 16) * STEP / 2
    stopped, plain = followed(ways, interval_s=1), followed(ways)
    assert stopped.frames[-1].way == pytest.approx(ways[-1])
    assert len(stopped.frames) == len(plain.frames) + 1


@pytest.mark.parametrize(("interval_s", "rests"), [(None, 0), (0.5, 2)])
def test_each_rest_is_passed_on_once_with_all_keyframes(
    interval_s: float | None, rests: int
) -> None:
    """Of so many keyframes, a single new one is not due."""
    steps = np.repeat([1, 0, 1, 0], [130, 30, 1, 30])
    frames, passed = walk(STEP * np.cumsum(steps)), list[tuple[int, int]]()
    selection = GrowingSelection(step=STEP, spacing_s=0, first=4, interval_s=interval_s)
    for n, frame in enumerate(frames):
        selection.take(frames[: n + 1], 1000, now_ns=frame.pts_ns)
        if selection.due() and selection.resting:
            passed.append((n, len(selection.frames)))
        state = selection.snapshot({one: n for n, one in enumerate(frames)})
        if n % 20 == 0:
            selection = GrowingSelection(step=STEP, spacing_s=0, first=4, interval_s=interval_s)
            selection.restore(state, frames)
    assert passed == [(139, 130), (170, 131)][:rests]


@pytest.mark.parametrize("drops", [False, True])
def test_a_slow_camera_has_room_for_as_long_a_way(drops: bool) -> None:
    selection = followed(np.arange(240) * STEP / 10, 40, interval_s=0.3, drops=drops)
    assert not selection.thinned
    assert np.diff([frame.way for frame in selection.frames]).max() < 1.1 * STEP
    assert np.diff([frame.index for frame in selection.frames])[-1] == 3


def test_keyframes_are_farther_apart_while_the_place_lags_behind() -> None:
    """Twenty frames a step, so that the distance shows."""
    for delay_s, apart in ((0.0, 20), (0.9 * SLOW_S, 20), (1.2 * SLOW_S, 24), (60.0, 27)):
        selection = selected()
        selection.take(walk(np.arange(0, 6, 0.005)), most=100, delay_s=delay_s)
        index = np.array([frame.index for frame in selection.frames])
        assert np.abs(np.diff(index)[7:] - apart).max() <= 1, delay_s


def test_what_was_seen_before_adds_nothing() -> None:
    """A camera goes to and fro for hours, and then on."""
    there = np.arange(0, 2, 0.1)
    selection = selected()
    selection.take(walk(there), most=40)
    assert len(selection.frames) == 20
    counts = []
    for turn in range(1, 13):
        # Not quite at the same positions.
        selection.take(walk(there + 0.01 * (turn % 6), 100 * turn, turn), most=40)
        counts.append(len(selection.frames))
    assert counts[0] <= 24
    assert counts[5:] == [counts[5]] * 7
    assert not selection.thinned
    selection.take(walk(there[:8] + 4, 2000, 20), most=40)
    assert len(selection.frames) == counts[-1] + 8


@pytest.mark.parametrize(("room", "added"), [(0, range(9)), (1, [20])])
def test_a_room_of_the_same_shape_is_new(room: int, added: list[int]) -> None:
    """Only a fine texture tells the rooms apart."""
    selection, there = selected(), np.arange(0, 2, 0.1)
    for turn, seed in enumerate((0, room)):
        texture = np.random.default_rng(seed).normal(0, 20, (SIZE[0], 3 * SIZE[1], 1))
        frames = walk(there, 100 * turn, turn)
        for x, frame in zip(there, frames, strict=True):
            part = texture[:, round(x * SIZE[1]) :][:, : SIZE[1]]
            frame.image = np.clip(frame.image + part, 0, 255).astype(np.uint8)
        selection.take(frames, most=40)
    assert len(selection.frames) - 20 in added


def test_more_than_fit_are_farther_apart() -> None:
    selection = selected()
    selection.take(walk(np.arange(0, 8, 0.1)), most=25)
    assert selection.thinned
    index = np.array([frame.index for frame in selection.frames])
    assert 13 <= len(index) <= 25
    assert index[0] == 0
    assert np.ptp(np.diff(index[:-1])) <= 1


def test_a_fast_camera_does_not_double_the_distance_again() -> None:
    selection = selected(spacing_s=0.25)
    selection.take(walk(np.arange(0, 7, 0.1)), most=30, delay_s=60.0)
    assert selection.thinned
    assert np.diff([frame.index for frame in selection.frames])[-4:].tolist() == [2] * 4


def test_the_oldest_are_dropped_instead_of_thinning_twice() -> None:
    frames = walk(np.arange(0, 14, 0.1))
    selection, resumed = selected(drops=True), selected(drops=True)
    selection.take(frames[:30], most=24)
    assert (selection.thinned, selection.dropped) == (True, None)
    while not selection.full:
        selection.take(frames[: selection.frames[-1].index + 2], most=24)
    assert (selection.due(), selection.frames[0].index) == (True, 0), "all are passed on once more"
    resumed.restore(selection.snapshot({frame: n for n, frame in enumerate(frames)}), frames)
    older = [frame.index for frame in selection.frames[:12]]
    for one in (selection, resumed):
        one.take(frames[: one.frames[-1].index + 2], most=24)
        assert (np.asarray(one.dropped).tolist(), one.full) == (older, False)
        for end in range(len(frames)):
            one.take(frames[: end + 1], most=24)
        assert one.due()
        index = np.array([frame.index for frame in one.frames])
        assert 12 <= len(index) <= 24
        assert index[-1] == 139
        assert set(np.diff(index).tolist()) <= {1, 2, 3}
        assert np.diff(index)[-5:].tolist() == [1] * 5, "new ones are as close as at first"


def test_they_are_passed_on_when_some_are_new(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stages.keyframe._growing_selection.LEAST_MORE", 1 / 32)
    selection = selected()
    frames = walk(np.arange(0, 8, 0.1))
    due = []
    for end in range(1, len(frames) + 1):
        selection.take(frames[:end], most=100)
        if selection.due():
            due.append(len(selection.frames))
    assert not selection.due()
    steps = np.diff(due)
    assert steps[:30].tolist() == [1] * 30
    assert steps.max() == 3


def test_the_first_familiar_frames_close_the_loop() -> None:
    selection = selected()
    selection.take(walk(np.arange(0, 3, 0.1)), most=40)
    assert len(selection.frames) == 30
    selection.take(walk(np.arange(0, 1, 0.1), first=100, shot=1), most=40)
    assert [frame.index for frame in selection.frames[30:]] == [100, 101, 102, 103]


def test_a_known_way_gets_keyframes_again_after_the_lens_was_covered() -> None:
    """Otherwise, the newest keyframe would stay one without a pose."""
    selection, way = selected(), np.arange(0, 3, 0.1)
    selection.take(walk(way), most=50)
    (covered,) = walk(way[:1], first=100, shot=1)
    covered.image, covered.untracked = 0 * covered.image, True
    selection.take([covered, *walk(way, first=101, shot=2)], most=50)
    assert [frame.index for frame in selection.frames[len(way) :]] == [*range(100, 105)]


@pytest.mark.parametrize("kind", ["coarse", "fine"])
def test_views_that_cannot_be_tracked_are_kept_unless_they_are_noise(kind: str) -> None:
    """As photographs: of a smooth wall, or of gravel that is uniform from afar."""
    frames = walk(np.arange(0, 2, 0.2))
    gravel = np.random.default_rng(0).integers(100, 156, (180, 420, 1), np.uint8).repeat(3, axis=2)
    for n, frame in enumerate(frames):
        frame.untracked = True
        if kind == "fine":
            frame.image = np.ascontiguousarray(gravel[:, 10 * n : 10 * n + 320])
    selection = selected()
    selection.take(frames, most=100)
    assert selection.frames == frames


def test_with_few_keyframes_the_frames_of_a_long_way_are_released() -> None:
    selection = GrowingSelection(step=STEP, spacing_s=0, first=24, drops=True)
    frames = list[CandidateFrame]()
    for frame in walk(np.arange(0, 8, 0.04)):
        frames = selection.take([*frames, frame], most=16)
    assert len(frames) < 5
