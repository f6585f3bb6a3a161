"""The end of a stream must not lose what was refined or rejected while its places grew."""

from dataclasses import replace

import numpy as np
import pytest

from pipeline.contract import Context, Event, Metric
from stages.pose import odometry
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._mapping.model_arrays import ModelArrays, poses_of
from stages.pose._matching.selection import select
from tests.stages.pose.test_outages import FIRST_ROOM, as_live, keyframes_at
from tests.support.scenes.live import corridor

pytestmark = pytest.mark.slow

ANOTHER_ROOM = [*range(379, 470, 9)]


def test_observations_stay_as_exact_as_they_were() -> None:
    """Measured: 0.95 of the errors before, and 1.26 with the patches of SIFT's finest octave."""
    shown, events = keyframes_at(corridor(), FIRST_ROOM), list[Event]()
    stage = odometry.Model(odometry.Config(growth=1, refine=True, features=800))
    stage.open(Context(report=events.append, threads=1))
    stage.process(replace(shown, growing=True))
    (model,) = stage._models.all
    model.update_point_3d_errors()
    before_px = np.median(ModelArrays.of(model).error_px)
    stage.process(shown)
    metrics = {one.name: one.value for one in events if isinstance(one, Metric)}
    assert metrics["median_residual_px"] < 1.1 * before_px


def test_a_place_is_the_same_without_the_keyframes_of_another() -> None:
    silence_colmap()
    shown, models = keyframes_at(corridor(), FIRST_ROOM, ANOTHER_ROOM), as_live()
    models.add(shown)
    assert len(models.all) == 2
    grown = models.here
    assert grown is not None
    second = models.of(select(shown, shown.shot == 1))
    (alone,) = second.all
    before, after = ModelArrays.of(grown), ModelArrays.of(alone)
    assert np.array_equal(after.image_id, before.image_id - len(FIRST_ROOM))
    assert np.array_equal(after.points, before.points)
    for one, other in zip(before.observations(), after.observations(), strict=True):
        assert np.array_equal(one, other)
    assert np.allclose(
        poses_of(map(alone.image, after.image_id.tolist())),
        poses_of(map(grown.image, before.image_id.tolist())),
    )
    refined = second._places[0].refined
    assert refined
    for image_id, kept in models._places[-1].refined.items():
        assert np.array_equal(refined[image_id - len(FIRST_ROOM)], kept)
