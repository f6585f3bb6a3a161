"""A growing place that disagrees with its images is reported while the camera runs."""

import numpy as np
import pytest

from pipeline.contract import Context, Event, Keyframes, Views, Warn
from stages.pose import odometry
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes_of
from tests.support.scenes import Segment, film

FPS = 4


def filmed(*moves: tuple[str, float]) -> Keyframes:
    segments = [Segment(*move) for move in moves]
    return keyframes_of(film(segments, 3, width=400, height=224, fps=FPS), 1)


def followed(shown: Keyframes) -> list[tuple[Views, list[Warn]]]:
    """Return each state of the place, with the warnings about its poses."""
    events: list[Event] = []
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(report=events.append, threads=1))
    states = []
    for count in range(1, len(shown.index) + 1):
        events.clear()
        if isinstance(views := stage.process(until(shown, count)), Views):
            found = [one for one in events if isinstance(one, Warn) and "reliable" in one.text]
            states.append((views, found))
    return states


def test_a_zoom_is_reported_with_every_state_from_then_on() -> None:
    start = 11
    states = followed(filmed(("truck-left", start / FPS), ("zoom-in", 1.0)))
    before = [found for views, found in states if views.index[-1] < start]
    after = [found for views, found in states if views.index[-1] >= start + 2]
    assert before
    assert not any(before)
    assert len(after) == 2
    ((warning,),) = {tuple(found) for found in after}
    assert "zooms" in warning.text
    assert not warning.lasting


@pytest.mark.slow
def test_a_place_grows_after_a_zoom_among_its_first_keyframes() -> None:
    shown = filmed(("zoom-in", 0.75), ("truck-left", 2.0), ("pan-right", 1.5), ("truck-left", 2.0))
    views, _ = followed(shown)[-1]
    assert views.index[-1] == shown.index[-1]
    assert np.all(views.intrinsics[:, 0, 0] < 8 * 400)
