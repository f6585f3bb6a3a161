"""Pixels that are not square are reported, also while a place grows; other faults are not."""

import cv2
import numpy as np
import pytest

from pipeline.contract import Context, Keyframes, Warn
from stages.pose import odometry
from tests.stages.pose.test_loops import as_a_file, stretched, until, walked
from tests.stages.pose.test_pose import keyframes as keyframes_with
from tests.support.scenes import loop
from tests.support.scenes.rooms_in_a_row import rooms_in_a_row

VIEWS = 18


@pytest.fixture(scope="module")
def film() -> Keyframes:
    images = loop(3, views=36, width=320, height=180).images
    return keyframes_with(np.stack(images[:VIEWS]))


def reported(events: list[object]) -> list[Warn]:
    return [one for one in events if isinstance(one, Warn) and "stretched" in one.text]


@pytest.mark.slow
def test_a_squeezed_camera_is_reported_once_while_it_runs(film: Keyframes) -> None:
    squeezed, events = stretched(film, 240), list[object]()
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(report=events.append, threads=1))
    for state in until(squeezed, VIEWS), squeezed:
        stage.process(state)
        (warning,) = reported(events)
        assert warning.lasting
        assert warning.text.endswith("decode.aspect=16/9")


@pytest.mark.slow
def test_a_widened_file_is_reported(film: Keyframes) -> None:
    four_to_three = keyframes_with(film.images[:, :, 40:280].copy())
    (warning,) = reported(as_a_file(stretched(four_to_three, 320))[1])
    assert warning.text.endswith("decode.aspect=4/3")


@pytest.mark.slow
def test_cropping_and_digital_stabilization_are_not_taken_for_it() -> None:
    """With either, two focal lengths that differ by a fifth fit better than one."""
    stations = (1.0, 0, 60), (2.6, 0.1, 55), (4.6, 0, 90)
    shown, _ = walked(rooms_in_a_row((11, 12), 320), stations, lambda last: [*range(0, last, 9)])
    stabilized = [
        cv2.getRectSubPix(
            image, (296, 160), (159.5 + 9 * np.sin(0.9 * n), 89.5 + 8 * np.sin(0.6 * n + 1))
        )
        for n, image in enumerate(shown.images)
    ]
    for images in shown.images[:, 36:], stabilized:
        assert not reported(as_a_file(keyframes_with(np.array(images)))[1])
