"""Pixels that are not square are reported, also while a place grows; other faults are not."""

from dataclasses import replace

import cv2
import numpy as np
import pytest

from pipeline.contract import Context, Keyframes, Warn
from stages.pose import odometry
from tests.stages.pose.test_loops import as_a_file, stretched, until
from tests.stages.pose.test_pose import keyframes as keyframes_with
from tests.support.scenes import loop

VIEWS = 18


@pytest.fixture(scope="module")
def film() -> Keyframes:
    images = loop(3, views=36, width=320, height=180).images
    return keyframes_with(np.stack(images[:VIEWS]))


def reported(events: list[object]) -> list[Warn]:
    return [one for one in events if isinstance(one, Warn) and "stretched" in one.text]


def test_a_squeezed_camera_is_reported_once_while_it_runs(film: Keyframes) -> None:
    squeezed, events = stretched(film, 240), list[object]()
    stage = odometry.Model(odometry.Config(growth=1))
    stage.open(Context(report=events.append, threads=1))
    for state in until(squeezed, VIEWS), squeezed:
        stage.process(state)
        (warning,) = reported(events)
        assert warning.lasting
        assert warning.text.endswith("decode.aspect=16/9")


def test_a_widened_file_is_reported(film: Keyframes) -> None:
    four_to_three = keyframes_with(film.images[:, :, 40:280].copy())
    (warning,) = reported(as_a_file(stretched(four_to_three, 320))[1])
    assert warning.text.endswith("decode.aspect=4/3")


@pytest.mark.slow
def test_digital_stabilization_is_not_taken_for_it(film: Keyframes) -> None:
    images = [
        cv2.getRectSubPix(
            image, (296, 160), (159.5 + 9 * np.sin(0.9 * n), 89.5 + 8 * np.sin(0.6 * n + 1))
        )
        for n, image in enumerate(film.images)
    ]
    assert not reported(as_a_file(replace(film, images=np.stack(images)))[1])
