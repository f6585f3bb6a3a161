"""A growing place that disagrees with its images is reported while the camera runs."""

from dataclasses import replace

import numpy as np

from pipeline.contract import Context, Event, Keyframes, Views, Warn
from stages.pose import odometry
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes_of
from tests.support.scenes import Segment, film

FPS = 4


def filmed(*moves: tuple[str, float]) -> Keyframes:
    """Return keyframes whose source states the focal length of the first one for all."""
    truth = film([Segment(*move) for move in moves], 3, width=400, height=224, fps=FPS)
    shown, focal_px = keyframes_of(truth, 1), truth.path.focal_px[0]
    K = np.array([[focal_px, 0, 200], [0, focal_px, 112], [0, 0, 1]])
    return replace(shown, intrinsics=np.tile(K, (len(shown.index), 1, 1)))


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


def test_a_zoom_that_the_source_denies_is_reported_with_every_state_from_then_on() -> None:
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
