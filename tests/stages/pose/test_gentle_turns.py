"""A camera that turns slowly and steadily: its focal length is right, kept, or reported."""

from copy import copy
from functools import cache
from typing import Any

import numpy as np
import pycolmap
import pytest

from pipeline.contract import Event, Keyframes
from stages.pose._growing import place_mapper
from stages.pose._mapping import focal_length
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.focal_length import focal_share
from stages.pose._mapping.normal_equations import focal_step
from stages.pose._mapping.planar_ambiguity import better_plane
from tests.stages.pose.test_adjustment import posed
from tests.stages.pose.test_focal_length import reported
from tests.stages.pose.test_loops import until
from tests.stages.pose.test_pose import keyframes
from tests.stages.pose.test_zoom import opened
from tests.support.scenes import arc
from tests.support.scenes.street import gentle_turn

pytestmark = pytest.mark.slow


@cache
def filmed(kind: str, seed: int) -> tuple[Keyframes, float]:
    way = gentle_turn(kind, seed, fps=2)
    return keyframes(np.array(way.images)), way.path.focal_px[0]


def states(kind: str, seed: int, given: float | None = None) -> list[tuple[float, bool]]:
    """Return the relative error of the focal length of each state, and whether it is reported."""
    (shown, focal_px), events, found = filmed(kind, seed), list[Event](), []
    stage = opened(events, fov_deg=given and np.degrees(2 * np.arctan(320 / focal_px / given)))
    for count in range(5, len(shown.index) + 1):
        events.clear()
        if (views := stage.process(until(shown, count))) is not None:
            found.append((abs(views.intrinsics[-1, 0, 0] / focal_px - 1), bool(reported(events))))
    assert len(found) > 2
    return found


def test_a_step_predicts_the_change_and_the_scatter_of_adjustments() -> None:
    model = posed(arc(31, views=6, sweep_rad=0.3, width=320, height=180))[0]
    rng, (camera,) = np.random.default_rng(0), model.cameras.values()
    camera.model, camera.params = pycolmap.CameraModelId.SIMPLE_RADIAL, [*camera.params, 0]
    ids, true, found = sorted(model.reg_image_ids()), focal_share(model), []
    for _ in range(30):
        noisy = copy(model)
        for image in map(noisy.image, ids):
            for one in image.get_observation_point2D_idxs():
                keypoint = image.point2D(one)
                xy = image.project_point(noisy.point3D(keypoint.point3D_id).xyz)
                keypoint.xy = xy + rng.normal(0, 0.2, 2)
        solve(noisy, refine_intrinsics=True, keep_prior=False, damped=False)
        found.append(focal_share(noisy) / true)
    assert 1.5 < focal_step(noisy, ids).deviation / np.std(found) < 3.5
    for camera in noisy.cameras.values():
        camera.params = [1.05 * camera.params[0], *camera.params[1:]]
    solve(noisy, refine_intrinsics=False, damped=False)
    assert focal_step(noisy, ids).change == pytest.approx(-0.05, abs=0.015)


def test_a_gentle_bend_is_reported() -> None:
    assert all(warned for _, warned in states("bend", 14))


def test_an_orbit_is_right_without_a_warning() -> None:
    off, warned = states("orbit", 10)[-1]
    assert off < 0.02
    assert not warned


@pytest.mark.parametrize("seed", [23, 31])
def test_a_slow_orbit_corrects_its_first_focal_length(seed: int) -> None:
    """Short steps (31), or too few of them (23), leave it more than 10 % off."""
    assert max(states("orbit", seed)[2:])[0] < 0.07


def test_a_true_field_of_view_stays_in_a_gentle_bend() -> None:
    assert max(states("bend", 14, 1.0))[0] < 1e-6


def test_a_rough_estimate_replaces_a_field_of_view_that_it_contradicts(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(focal_length, "ROUGH", 0)
    assert states("orbit", 10, 1.2)[-1][0] < 0.04


def test_the_planes_of_a_first_model_are_compared_with_the_given_field_of_view(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def compared(model: pycolmap.Reconstruction, *arguments: Any, **options: Any) -> Any:
        found_px.append(640 * focal_share(model))
        return better_plane(model, *arguments, **options)

    found_px: list[float] = []
    monkeypatch.setattr(place_mapper, "better_plane", compared)
    # As after the wide turn that comes with a wrong plane, the estimate replaces a prior.
    monkeypatch.setattr(focal_length, "ENOUGH_TURN", 0)
    assert max(states("curve", 13, 1.0))[0] < 0.01
    assert found_px[0] == pytest.approx(filmed("curve", 13)[1], rel=1e-6)
