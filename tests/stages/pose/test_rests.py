"""A camera that comes to rest: what would wait for its next keyframes is done without them."""

from dataclasses import replace

import cv2
import numpy as np
import pytest

from pipeline.contract import Context, Event, Keyframes, Views, Warn
from stages.pose import odometry
from stages.pose._growing import doubts, growing_models, place_mapper
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._matching.selection import select
from stages.pose._places.loops import LOOP
from tests.stages.pose.test_doubts import FPS, filmed
from tests.stages.pose.test_growing_models import poses
from tests.stages.pose.test_loops import until, walk_there_and_back
from tests.stages.pose.test_outages import ONLY_A_FAR_WALL, as_live, keyframes_at
from tests.support.scenes import trajectory_error
from tests.support.scenes.live import corridor
from tests.support.scenes.rooms_in_a_row import rooms_in_a_row

pytestmark = pytest.mark.slow


@pytest.fixture(autouse=True, scope="module")
def quiet() -> None:
    silence_colmap()
    cv2.setNumThreads(1)


def at_rest(keyframes: Keyframes) -> Keyframes:
    return replace(keyframes, growing=True, resting=True)


def test_a_loop_is_adjusted_if_the_camera_stops_where_it_began(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    for module in (growing_models, place_mapper):
        monkeypatch.setattr(module, "SMALL", 30)
    shown, true = walk_there_and_back(rooms_in_a_row((11, 12), 320))
    models = GrowingModels(
        features=500, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    models.add(until(shown, LOOP))
    before = poses(models)
    models.add(at_rest(until(shown, LOOP)))
    assert np.array_equal(poses(models), before), "there is no loop yet"
    models.add(until(shown, 45))
    # No adjustment happens to be due when the camera is back.
    for name in ("GROWN", "REFINED_SHARE"):
        monkeypatch.setattr(growing_models, name, 10)
    models.add(at_rest(until(shown, 50)))
    assert trajectory_error(poses(models), true[:50]).percent < 0.04


@pytest.fixture
def apart(monkeypatch: pytest.MonkeyPatch) -> tuple[GrowingModels, Keyframes]:
    """Return two places whose join is put off, and their keyframes."""
    monkeypatch.setattr(growing_models, "JOINED_AGAIN", 100)
    shown = keyframes_at(corridor(), *ONLY_A_FAR_WALL)
    models = as_live()
    models.add(replace(shown, growing=True))
    assert len(models.all) == 2
    return models, shown


@pytest.mark.parametrize("ends", [False, True])
def test_a_join_is_not_put_off_any_longer(
    apart: tuple[GrowingModels, Keyframes], *, ends: bool
) -> None:
    models, shown = apart
    models.add(shown if ends else at_rest(shown))
    assert len(models.all) == 1


def test_the_next_attempt_to_join_stays_due_when_keyframes_are_thinned(
    apart: tuple[GrowingModels, Keyframes],
) -> None:
    models, shown = apart
    models._tried_join_at = len(shown.index) - 2
    models.add(at_rest(select(shown, shown.index != 1)))
    assert len(models.all) == 1


def test_the_place_is_examined_as_a_whole_and_passed_on(monkeypatch: pytest.MonkeyPatch) -> None:
    for name in ("WHOLE_SHARE", "UNSUSPECTED_SHARE"):
        monkeypatch.setattr(doubts, name, 1.1)
    shown, events = filmed(("truck-left", 11 / FPS), ("zoom-in", 1.0)), list[Event]()
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(report=events.append, threads=1))

    def is_doubted(keyframes: Keyframes) -> bool:
        events.clear()
        assert isinstance(stage.process(keyframes), Views)
        return any(isinstance(one, Warn) and "not reliable" in one.text for one in events)

    assert not is_doubted(replace(shown, growing=True))
    assert is_doubted(at_rest(shown))
