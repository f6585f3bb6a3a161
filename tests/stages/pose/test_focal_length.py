"""A camera that does not turn: its focal length is reported as unknown, or kept if it is given."""

from dataclasses import replace
from pathlib import Path

import av
import numpy as np
import pytest

from pipeline.contract import Context, Event, Keyframes, Views, Warn
from stages.pose import colmap, odometry
from stages.pose._calibration import right_angles
from stages.pose._mapping import focal_length
from stages.pose._matching.selection import select
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes, keyframes_of, pose
from tests.support.scenes import Segment, Truth, encode, film

FOV_DEG, STRAIGHT = 85.0, 10
MODELS = pytest.mark.parametrize(
    ("model", "options"), [(colmap, {}), (odometry, {"growth": 1})], ids=["file", "growing"]
)


@pytest.fixture(scope="module")
def slider() -> Truth:
    """Sideways for `STRAIGHT` frames, then a turn on the spot, and sideways again."""
    moves = [("truck-right", 2.75), ("pan-left", 0.75), ("truck-left", 2.5)]
    segments = [Segment(*move) for move in moves]
    view = np.radians(FOV_DEG)
    return film(segments, 1, width=320, height=180, fps=4, jitter=0, field_of_view=view)


@pytest.fixture(scope="module")
def shown(slider: Truth) -> Keyframes:
    return keyframes_of(slider, 1)


@pytest.fixture(scope="module")
def straight(shown: Keyframes) -> Keyframes:
    return select(shown, shown.index < STRAIGHT)


def reported(events: list[Event]) -> list[Warn]:
    return [one for one in events if isinstance(one, Warn) and "pose.fov_deg" in one.text]


def focal_ratio(views: Views, truth: Truth) -> float:
    return views.intrinsics[-1, 0, 0] / truth.path.focal_px[0]


def with_intrinsics(keyframes: Keyframes, truth: Truth, factor: float = 1.0) -> Keyframes:
    K = truth.camera(0).K * [[factor, 1, 1], [1, factor, 1], [1, 1, 1]]
    return replace(keyframes, intrinsics=np.tile(K, (len(keyframes.index), 1, 1)))


@MODELS
def test_an_unknown_focal_length_is_reported(straight: Keyframes, model, options) -> None:
    assert reported(pose(straight, model, **options)[1])


@MODELS
def test_a_field_of_view_is_kept(straight: Keyframes, slider: Truth, model, options) -> None:
    views, events = pose(straight, model, fov_deg=FOV_DEG, **options)
    assert focal_ratio(views, slider) == pytest.approx(1)
    assert not reported(events)


@pytest.mark.slow
@MODELS
def test_a_turn_corrects_a_field_of_view(shown: Keyframes, slider: Truth, model, options) -> None:
    views, events = pose(shown, model, fov_deg=FOV_DEG + 10, **options)
    assert focal_ratio(views, slider) == pytest.approx(1, abs=0.02)
    assert not reported(events)


@pytest.mark.parametrize("growth", [1, 2])
def test_a_growing_place_keeps_the_intrinsics_of_the_source(
    straight: Keyframes, slider: Truth, growth: int
) -> None:
    views, events = pose(with_intrinsics(straight, slider), odometry, growth=growth)
    assert focal_ratio(views, slider) == pytest.approx(1)
    assert views.incremental
    assert not reported(events)


@pytest.mark.slow
def test_the_tremor_of_a_hand_corrects_the_intrinsics_of_the_source_at_the_end() -> None:
    by_hand = film([Segment("truck-right", 3)], 1, width=320, height=180, fps=4, jitter=4)
    views, _ = pose(with_intrinsics(keyframes_of(by_hand, 1), by_hand, 1.2), odometry, growth=1)
    assert focal_ratio(views, by_hand) == pytest.approx(1, abs=0.05)


@pytest.mark.slow
def test_a_place_does_not_begin_with_a_focal_length_that_has_diverged(tmp_path: Path) -> None:
    """Compression hides the tremor; the mapper alone ends at 5 times the true focal length."""
    ratios, moves = [], [Segment("truck-right", 2, 0.3)]
    for seed, jitter, crf in ((5, 0.5, 32), (6, 0.2, 26)):
        slow = film(moves, seed, width=320, height=180, fps=4, jitter=jitter)
        encode(tmp_path / "slow.mp4", slow.images, crf=crf, bframes=0)
        with av.open(str(tmp_path / "slow.mp4")) as video:
            images = np.stack([one.to_ndarray(format="rgb24") for one in video.decode(video=0)])
        views, _ = pose(replace(keyframes(images), growing=True), odometry, growth=1)
        ratios += [focal_ratio(views, slow)] if views else []
    assert max(ratios) < 2


def test_a_running_camera_is_followed_until_a_turn_ends_the_warning(
    shown: Keyframes, slider: Truth
) -> None:
    events: list[Event] = []
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(report=events.append, threads=1))
    stage.process(until(shown, STRAIGHT))
    (warning,) = reported(events)
    assert not warning.lasting
    views = stage.process(until(shown, 16))
    assert len(views.index) == 16
    assert focal_ratio(views, slider) == pytest.approx(1, abs=0.02)
    assert reported(events) == [warning]


@pytest.mark.slow
def test_a_focal_length_stays_known_when_the_turn_is_dropped(
    shown: Keyframes, slider: Truth
) -> None:
    events: list[Event] = []
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(threads=1))
    before = until(shown, len(shown.index) - 4)
    known = focal_ratio(stage.process(before), slider)
    assert known == pytest.approx(1, abs=0.02)
    restored = odometry.Model(odometry.Config(growth=1))
    restored.open(Context(report=events.append, threads=1))
    restored.restore(stage.snapshot())
    restored.process(before)
    views = restored.process(select(shown, shown.index >= 15))
    assert focal_ratio(views, slider) == pytest.approx(known)
    assert not reported(events)


@pytest.fixture(scope="module")
def by_hand() -> Keyframes:
    view = np.radians(FOV_DEG)
    moves = [Segment("truck-right", 3.25)]
    return keyframes_of(film(moves, 1, width=320, height=180, fps=4, field_of_view=view), 1)


@pytest.mark.parametrize(("fov_deg", "too"), [(FOV_DEG, ""), (75, "deep"), (95, "shallow")])
@pytest.mark.parametrize("when", ["running", pytest.param("file", marks=pytest.mark.slow)])
def test_the_tremor_of_a_hand_shows_a_wrong_field_of_view(
    by_hand: Keyframes, when: str, fov_deg: float, too: str
) -> None:
    if when == "file":
        _, events = pose(by_hand, features=400, fov_deg=fov_deg)
    else:
        _, events = pose(replace(by_hand, growing=True), odometry, growth=1, fov_deg=fov_deg)
    texts = [one.text for one in reported(events)]
    assert len(texts) == bool(too)
    assert all(f"of {fov_deg} degrees" in text and f"too {too}:" in text for text in texts)


@pytest.mark.slow
def test_an_estimate_that_few_lenses_have_is_reported(
    by_hand: Keyframes, monkeypatch: pytest.MonkeyPatch
) -> None:
    running = replace(by_hand, growing=True)
    assert not reported(pose(running, odometry, growth=1)[1])
    monkeypatch.setattr(focal_length, "USUAL_DEG", (FOV_DEG + 10, 125.0))
    (warning,) = reported(pose(running, odometry, growth=1)[1])
    assert "below 95 degrees" in warning.text
    assert not reported(pose(running, odometry, growth=1, fov_deg=FOV_DEG)[1])


@pytest.mark.slow
def test_a_focal_length_that_only_a_slight_tremor_determines_is_reported(
    by_hand: Keyframes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(focal_length, "ROUGH", 0)
    monkeypatch.setattr(focal_length, "WIDE_FOCAL", 0)
    monkeypatch.setattr(right_angles, "MOST_DEVIATION", 0)
    (warning,) = reported(pose(until(by_hand, 13), odometry, growth=1)[1])
    assert "more than 5 % off" in warning.text
    assert not warning.lasting
