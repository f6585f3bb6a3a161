"""A camera that moves sideways gets its focal length from a right angle, and a turn corrects it."""

from dataclasses import replace

import numpy as np
import pytest

from pipeline.contract import Array, Event, Keyframes
from stages.pose._calibration import right_angles
from stages.pose._calibration.right_angles import RIGHT_ANGLE_WARNING, right_angle_stretches
from stages.pose._matching.selection import select
from tests.stages.pose.test_focal_length import focal_ratio, with_intrinsics
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes_of
from tests.stages.pose.test_zoom import filmed, grown, opened, state, warnings
from tests.support.scenes import Truth
from tests.support.scenes.geometry import turn

STRAIGHT = 10
WALL, FLOOR = np.array([0, 0, 1 / 4]), np.array([0, 1 / 1.3, 0])
"""Planes `plane @ x == 1`, from a level camera."""


def seen(*planes: Array, pitch_deg: float = -15, rough: float = 0.0) -> Array:
    """Return points of the nearest planes and of things before them, in the axes of a camera."""
    rng = np.random.default_rng(0)
    rays = np.column_stack([rng.uniform(-1, 1, (900, 2)) * (0.67, 0.38), np.ones(900)])
    near = (rays @ turn(pitch=np.radians(pitch_deg)).T @ np.transpose(planes)).max(axis=1)
    near *= 1 + rng.normal(0, 0.001, len(near)) + rough * np.sin(9 * rays[:, :2]).prod(axis=1)
    near[::6] *= rng.uniform(1, 2, len(near[::6]))
    return rays / near[:, None]


@pytest.mark.parametrize("stretch", [0.7, 0.98, 1.5])
def test_a_wall_and_the_floor_give_the_stretch(stretch: float) -> None:
    (found,) = right_angle_stretches(seen(WALL, FLOOR) / (1, 1, stretch))
    assert found == pytest.approx(stretch, rel=0.003)


def test_other_scenes_give_none() -> None:
    assert not right_angle_stretches(seen(WALL))
    assert not right_angle_stretches(seen(WALL, FLOOR)[:60])
    assert not right_angle_stretches(seen(WALL, FLOOR, rough=0.012))
    assert not right_angle_stretches(seen(WALL, FLOOR, rough=0.03))
    # A floor along the viewing direction is at a right angle whatever the stretch.
    assert not right_angle_stretches(seen(WALL, 2 * FLOOR, pitch_deg=-2))


@pytest.fixture(scope="module")
def slider() -> Truth:
    moves = ("truck-right", 2.75), ("pan-left", 0.75), ("truck-left", 1.0)
    return filmed(*moves, jitter=0)


@pytest.fixture(scope="module")
def shown(slider: Truth) -> Keyframes:
    return keyframes_of(slider, 1)


@pytest.mark.parametrize("refine", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_a_slider_gets_its_focal_length_and_the_assumption_is_named(
    shown: Keyframes, slider: Truth, refine: bool
) -> None:
    events: list[Event] = []
    stage, straight = opened(events, refine=refine), until(shown, STRAIGHT)
    for growing in (True, False):
        events.clear()
        views = state(stage, replace(straight, growing=growing))
        assert focal_ratio(views, slider) == pytest.approx(1, abs=0.015)
        assert warnings(events) == [RIGHT_ANGLE_WARNING]


@pytest.mark.slow
def test_the_assumption_is_part_of_a_snapshot(shown: Keyframes) -> None:
    events: list[Event] = []
    stage, restored = opened([]), opened(events)
    before = grown(stage, until(shown, STRAIGHT - 1))
    restored.restore(stage.snapshot())
    views = grown(restored, until(shown, STRAIGHT))
    assert views.intrinsics[0] == pytest.approx(before.intrinsics[0])
    assert warnings(events) == [RIGHT_ANGLE_WARNING]


@pytest.fixture
def oblique(monkeypatch: pytest.MonkeyPatch) -> None:
    """Let the planes ask for a focal length that is 15 % too long."""
    found = right_angles.right_angle_stretches
    monkeypatch.setattr(
        right_angles, "right_angle_stretches", lambda xyz: [1.15 * one for one in found(xyz)]
    )


@pytest.mark.slow
@pytest.mark.usefixtures("oblique")
def test_a_turn_corrects_a_wrong_assumption(shown: Keyframes, slider: Truth) -> None:
    events: list[Event] = []
    # Begun like this, no adjustment of the whole is due when the camera turns.
    stage, shown = opened(events), select(shown, shown.index >= 2)
    views = grown(stage, until(shown, STRAIGHT))
    assert focal_ratio(views, slider) == pytest.approx(1.15, abs=0.02)
    events.clear()
    views = grown(stage, until(shown, STRAIGHT + 1))
    assert focal_ratio(views, slider) == pytest.approx(1, abs=0.03)
    assert RIGHT_ANGLE_WARNING not in warnings(events)


@pytest.mark.slow
@pytest.mark.usefixtures("oblique")
def test_a_wrong_assumption_does_not_replace_what_is_known(shown: Keyframes, slider: Truth) -> None:
    given = with_intrinsics(until(shown, STRAIGHT), slider)
    assert focal_ratio(grown(opened([]), given), slider) == pytest.approx(1)
    by_hand = filmed(("truck-right", 2.75), jitter=4)
    views = grown(opened([]), keyframes_of(by_hand, 1))
    assert focal_ratio(views, by_hand) == pytest.approx(1, abs=0.03)
