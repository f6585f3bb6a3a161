"""A growing place that disagrees with its images is reported while the camera runs."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from pipeline.contract import Context, Event, Keyframes, Views, Warn
from pipeline.storage.snapshots import Snapshots
from stages.pose import odometry
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes_of, pose
from tests.support.scenes import Effects, Segment, film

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


@pytest.mark.slow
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


def slowly_zoomed() -> Keyframes:
    truth = film([Segment("truck-right", 3.5, 0.9)], 0, width=320, height=180, fps=FPS)
    focal_px = truth.path.focal_px * np.exp(0.005 * np.arange(len(truth)))
    # With noise, the check against the images does not notice it.
    noise = (Effects(noise=5),)
    return keyframes_of(
        replace(truth, path=replace(truth.path, focal_px=focal_px), effects=noise), 1
    )


def test_a_slow_zoom_is_reported_with_every_state_once_it_is_found() -> None:
    states = followed(slowly_zoomed())
    ((warning,),) = {tuple(found) for _, found in states[-3:]}
    assert "zooms too slowly" in warning.text
    assert not warning.lasting


@pytest.mark.slow
def test_a_change_of_focus_is_reported_at_the_latest_when_the_camera_rests() -> None:
    moves = (
        Segment("truck-left", 2.5, 0.7),
        Segment("pan-left", 1.5),
        Segment("truck-right", 3.5, 0.7),
    )
    truth = film(moves, 20, width=640, height=360, fps=3)
    focal_px = truth.path.focal_px * np.where(np.arange(len(truth)) < 14, 1, 1.02)
    shown = keyframes_of(replace(truth, path=replace(truth.path, focal_px=focal_px)), 1)
    events: list[Event] = []
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(report=events.append, threads=1))
    for count in range(1, len(shown.index) + 1):
        stage.process(until(shown, count))
    stage.process(replace(shown, growing=True, resting=True))
    assert any(isinstance(one, Warn) and "zooms too slowly" in one.text for one in events)


@pytest.mark.slow
def test_a_slow_zoom_in_a_stretch_that_is_full_is_reported_for_good() -> None:
    _, events = pose(replace(slowly_zoomed(), growing=True, full=True), odometry)
    (warning,) = [one for one in events if isinstance(one, Warn) and "reliable" in one.text]
    assert "zooms too slowly" in warning.text
    assert warning.lasting


@pytest.mark.slow
def test_a_warning_outlasts_its_worker_and_its_keyframes(tmp_path: Path) -> None:
    shown, events = slowly_zoomed(), list[Event]()
    first, second = (odometry.Model(odometry.Config(growth=1)) for _ in range(2))
    for stage in (first, second):
        stage.open(Context(report=events.append, threads=1))
    for count in range(1, len(shown.index)):
        first.process(until(shown, count))
    before = [one for one in events if isinstance(one, Warn) and "reliable" in one.text][-1]
    Snapshots(tmp_path).save(1, first.snapshot())
    second.restore(Snapshots(tmp_path).load(1)[0])
    second.process(replace(shown, growing=True, full=True))
    assert replace(before, lasting=True) in events
