"""A camera turns on the spot: it is followed where the images allow it, and only there."""

import subprocess
import sys
from copy import copy
from dataclasses import replace
from functools import cache
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Context, Keyframes, Views
from stages.pose import colmap, odometry
from stages.pose._growing import turns
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._growing.turns import contradicts_turn
from stages.pose._matching.selection import select
from tests.stages.pose.test_pose import keyframes as keyframes_with
from tests.support.scenes import encode, trajectory_error
from tests.support.scenes.films import film
from tests.support.scenes.paths import Segment, with_turn_radius
from tests.support.scenes.shading import shade
from tests.support.scenes.staged import staged

pytestmark = pytest.mark.slow

MOVES = (
    Segment("truck-left", 2.5, 0.7),
    Segment("pan-left", 4.5, 2.2),
    Segment("truck-right", 3.5, 0.7),
)
TURN = range(8, 22)
"""Keyframes on the spot; they turn by twice the field of view."""
BAR_PERCENT = 0.15


@cache
def filmed(radius_m: float, jitter: float = 1.0, seed: int = 20) -> tuple[Keyframes, np.ndarray]:
    whole = staged(film(MOVES, seed, jitter=jitter))
    whole = replace(whole, path=with_turn_radius(whole.path, radius_m))
    frames = [*range(0, 290, 10)]
    shown = [shade(whole.scene.solids, whole.scene.atlas, whole.camera(i)) for i in frames]
    keyframes = replace(keyframes_with(np.stack(shown)), index=np.arange(len(frames)), growing=True)
    return keyframes, whole.T_world_camera[frames]


def opened(reports: list[object] | None = None, growth: float = 1) -> odometry.Model:
    stage = odometry.Model(odometry.Config(growth=growth, refine=growth == 1))
    stage.open(Context(threads=1, report=([] if reports is None else reports).append))
    return stage


def followed(stage: odometry.Model, keyframes: Keyframes) -> Views:
    views = stage.process(keyframes)
    assert isinstance(views, Views)
    return views


def assert_whole(views: Views, keyframes: Keyframes, truth: np.ndarray) -> None:
    assert views.index.tolist() == keyframes.index.tolist()
    assert trajectory_error(views.T_world_camera, truth[views.index]).percent < BAR_PERCENT


def off_center(keyframes: Keyframes) -> Keyframes:
    """Return keyframes of 630x354 with the principal point at (320, 180)."""
    return replace(keyframes, images=np.ascontiguousarray(keyframes.images[:, :-6, :-10]))


def test_a_turn_by_hand_continues_the_place_and_is_reported() -> None:
    (keyframes, truth), reports = filmed(0.05), list[object]()
    stage = opened(reports)
    assert_whole(followed(stage, keyframes), keyframes, truth)
    assert_whole(followed(stage, replace(keyframes, growing=False)), keyframes, truth)
    assert sum("turns on the spot" in str(one) for one in reports) == 1


def test_the_warning_outlasts_the_state_that_caused_it(tmp_path: Path) -> None:
    video, out = tmp_path / "turn.mp4", tmp_path / "run"
    encode(video, np.repeat(filmed(0.3)[0].images, 3, axis=0))
    words = ["run", video, "--out", out, "--preset", "live", "splat.model=none"]
    subprocess.run([sys.executable, "-m", "pipeline.cli", *words], check=True)
    for name in ("manifest.json", "report.html"):
        assert (out / name).read_text(encoding="utf-8").count("turns on the spot") == 1


def test_a_turn_that_colmap_follows_is_reported_as_well() -> None:
    (keyframes, _), reports = filmed(0.3), list[object]()
    stage = colmap.Model(colmap.Config(features=500))
    stage.open(Context(threads=1, report=reports.append))
    stage.process(replace(select(keyframes, keyframes.index < 18), growing=False))
    assert sum("turns on the spot" in str(one) for one in reports) == 1


def test_a_turn_before_the_first_walk_gets_poses_but_no_points() -> None:
    keyframes, truth = filmed(0.0)
    keyframes = select(keyframes, keyframes.index >= TURN.start)
    views = followed(opened(), keyframes)
    assert_whole(views, keyframes, truth)
    # A tremor measures no depth that is of use to others.
    assert np.count_nonzero(views.observed_view == 0) < 30


@pytest.mark.parametrize("seed", [20, 21])
def test_a_tripod_carries_no_scale(seed: int) -> None:
    keyframes, _ = filmed(0.0, 0.0, seed)
    assert followed(opened(), keyframes).index[0] in TURN


@pytest.mark.parametrize(("step_deg", "neighbors"), [(10, 4), (4, 7), (1, 8)])
def test_close_keyframes_do_not_shorten_the_baseline(step_deg: float, neighbors: int) -> None:
    def image(n: int) -> SimpleNamespace:
        angle = np.radians(n * step_deg)
        return SimpleNamespace(
            camera=SimpleNamespace(mean_focal_length=lambda: 100),
            viewing_direction=lambda: (np.sin(angle), 0, np.cos(angle)),
            projection_center=lambda: (n, 0, 0),
        )

    window: Any = SimpleNamespace(images=[*map(image, range(16))])
    assert turns._widest_px(window, depth=100) == neighbors


def test_a_step_after_a_turn_must_fit_its_matches() -> None:
    keyframes, _ = filmed(0.0)
    models = GrowingModels(
        features=800, overlap=4, angle_deg=6, refine_intrinsics=True, exact=True, seed=0
    )
    tilt = pycolmap.Rigid3d(pycolmap.Rotation3d(np.array([0.002, 0, 0])), np.zeros(3))
    for image_id, first_step in ((TURN.stop + 1, True), (len(keyframes.index), False)):
        models.add(select(keyframes, keyframes.index < image_id))
        model = copy(models.all[0])
        assert not contradicts_turn(model, image_id, models.pairs)
        model.frame(image_id).rig_from_world = tilt * model.image(image_id).cam_from_world()
        assert contradicts_turn(model, image_id, models.pairs) == first_step


def test_steps_that_contradict_a_turn_begin_a_place(monkeypatch: pytest.MonkeyPatch) -> None:
    keyframes, truth = filmed(0.0)
    monkeypatch.setattr(turns, "WORSE", 0.0)
    stage = opened()
    turned = followed(stage, select(keyframes, keyframes.index < TURN.stop + 2))
    assert turned.index[-1] in TURN
    views = followed(stage, keyframes)
    walked = views.index >= TURN.stop
    assert views.index[walked].tolist() == keyframes.index[TURN.stop :].tolist()
    error = trajectory_error(views.T_world_camera[walked], truth[views.index[walked]])
    assert error.percent < BAR_PERCENT


def test_the_principal_point_is_found_in_a_turn() -> None:
    keyframes, truth = filmed(0.1)
    views = followed(opened(), off_center(keyframes))
    assert views.intrinsics[0, :2, 2] == pytest.approx((320, 180), abs=0.5)
    assert_whole(views, keyframes, truth)


def test_a_wrong_given_principal_point_stays_and_is_not_taken_for_parallax() -> None:
    keyframes = off_center(filmed(0.0)[0])
    K = np.array([[478.0, 0, 315], [0, 478, 177], [0, 0, 1]])
    given = replace(keyframes, intrinsics=np.tile(K, (len(keyframes.index), 1, 1)))
    views = followed(opened(), given)
    assert views.intrinsics[0, :2, 2].tolist() == [315, 177]
    assert views.index[0] in TURN


def test_a_rolling_shutter_is_not_taken_for_a_principal_point() -> None:
    keyframes, _ = filmed(0.1)
    keyframes = select(keyframes, keyframes.index < 14)
    shear = np.array([[1, 0.014, -2.5], [0, 1, 0]])
    images = keyframes.images.copy()
    for image in images[TURN.start :]:
        image[:] = cv2.warpAffine(image, shear, (640, 360), borderMode=cv2.BORDER_REPLICATE)
    views = followed(opened(), replace(keyframes, images=images))
    assert views.intrinsics[0, :2, 2].tolist() == [320, 180]


def test_a_turn_goes_on_from_a_snapshot() -> None:
    keyframes, truth = filmed(0.1)
    first, second = opened(), opened()
    first.process(select(keyframes, keyframes.index < 18))
    second.restore(first.snapshot())
    assert_whole(followed(second, keyframes), keyframes, truth)


@pytest.mark.parametrize("start", [0, TURN.start])
def test_a_file_is_followed_through_a_turn_as_well(start: int) -> None:
    """Also by a worker that takes over in the turn."""
    keyframes, truth = filmed(0.05)
    keyframes = select(keyframes, keyframes.index >= start)
    first, second = opened(growth=2), opened(growth=2)
    first.process(select(keyframes, keyframes.index < 18))
    second.restore(first.snapshot())
    assert_whole(followed(second, replace(keyframes, growing=False)), keyframes, truth)


def test_a_short_turn_does_not_slow_a_file_down() -> None:
    (keyframes, _), stage = filmed(0.05), opened(growth=2)
    for stop, exact in ((TURN.start + 2, False), (TURN.start + 8, True)):
        some, restarted = select(keyframes, keyframes.index < stop), opened(growth=2)
        stage.process(some)
        restarted.restore(stage.snapshot())
        restarted.process(some)
        assert restarted.snapshot()["has_turned"] == exact


def test_a_turn_still_connects_the_place_with_half_of_its_keyframes() -> None:
    keyframes, truth = filmed(0.1)
    stage = opened()
    stage.process(select(keyframes, keyframes.index < 26))
    fewer = select(keyframes, (keyframes.index % 2 == 0) | (keyframes.index >= TURN.stop))
    assert_whole(followed(stage, fewer), fewer, truth)
    assert_whole(followed(stage, replace(fewer, growing=False)), fewer, truth)


def test_no_place_begins_with_a_turn_of_too_little_parallax() -> None:
    keyframes, _ = filmed(0.1)
    assert opened().process(select(keyframes, np.isin(keyframes.index, TURN[7:]))) is None
