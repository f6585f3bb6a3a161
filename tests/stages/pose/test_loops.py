"""Loops: drift is distributed, and what only looks like a loop is not closed."""

import threading
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from unittest.mock import Mock

import cv2
import numpy as np
import pycolmap
import pytest

from pipeline.contract import Context, Keyframes, Loss, Views, Warn
from pipeline.worker_process import WorkerProcess
from stages.pose import colmap, odometry
from stages.pose._growing import growing_models, place_mapper
from stages.pose._growing.place_model import PlaceModel
from stages.pose._mapping.adjustment import solve
from stages.pose._mapping.background_adjustment import BackgroundAdjustment
from stages.pose._mapping.colmap_stage import silence_colmap
from stages.pose._matching.selection import select
from stages.pose._places.pose_graph import Loop, close_loop
from tests.stages.pose.test_growing_models import grown, poses, walked
from tests.stages.pose.test_pose import keyframes as keyframes_with
from tests.support.scenes import Truth, loop, trajectory_error
from tests.support.scenes.misleading import Scene
from tests.support.scenes.rooms_in_a_row import rooms_in_a_row

VIEWS = 36


@pytest.fixture(autouse=True, scope="module")
def quiet() -> None:
    silence_colmap()
    cv2.setNumThreads(1)


@pytest.fixture(scope="module")
def film() -> Truth:
    return loop(3, views=VIEWS, width=320, height=180)


def until(keyframes: Keyframes, end: int) -> Keyframes:
    return replace(select(keyframes, np.arange(len(keyframes.index)) < end), growing=True)


@pytest.fixture(scope="module")
def rooms() -> Scene:
    return rooms_in_a_row((11, 12), 320)


def stretched(keyframes: Keyframes, width: int) -> Keyframes:
    """Return keyframes with pixels that are not square, which the camera model does not know."""
    return keyframes_with(
        np.stack(
            [
                cv2.resize(one, (width, 180), interpolation=cv2.INTER_CUBIC)
                for one in keyframes.images
            ]
        )
    )


@pytest.fixture(scope="module")
def there_and_back(rooms: Scene) -> tuple[Keyframes, np.ndarray]:
    return walk_there_and_back(rooms)


def walk_there_and_back(rooms: Scene) -> tuple[Keyframes, np.ndarray]:
    """The camera turns on the spot at the end, where recent images have few points."""
    there = ((1.0, 0, 60), (2.6, 0.1, 55), (4.6, 0, 90), (6.4, 0.5, 95), (7.7, 0.2, 150))
    back = ((7.8, -0.5, 215), (6.6, -0.6, 255), (4.6, 0, 270), (2.3, -0.5, 275), (1.0, -0.3, 330))
    again = ((1.0, 0, 420), (2.0, 0.1, 415))
    return walked(rooms, (*there, *back, *again), lambda last: [*range(0, last, 12)])


@pytest.mark.parametrize("width", [304, 336])
@pytest.mark.slow
def test_drift_is_distributed_around_a_loop(
    there_and_back: tuple[Keyframes, np.ndarray], width: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    # Repeating the turn would leave too little drift to distribute: 0.04 to 0.3 %.
    monkeypatch.setattr(growing_models, "turns_away", lambda *_: False)
    shown, true = there_and_back
    shown = stretched(shown, width)
    models = grown(until(shown, 46))
    assert trajectory_error(poses(models), true[:46]).percent > 0.7
    models.add(shown)
    assert trajectory_error(poses(models), true).percent < 0.4
    assert models.twins is None


@pytest.mark.slow
def test_a_loop_is_closed_by_the_first_keyframe_after_an_outage(
    film: Truth, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The drift is made by closing a loop that does not exist."""
    rows = [*range(26), 29]
    shown = keyframes_with(np.stack([film.images[i] for i in rows]))
    shown = replace(shown, shot=(np.array(rows) > 25).astype(np.int32))
    models = grown(until(shown, 26))
    path = poses(models)
    drifted = path[-1].copy()
    drifted[:3, 3] += path[1, :3, 3] - path[0, :3, 3]
    ends = Loop(recent=[26], early=[1], T_drifted_camera=path[-1], T_world_camera=drifted, scale=1)
    close_loop(models.here, ends)
    closing = Mock(wraps=close_loop)
    monkeypatch.setattr(growing_models, "close_loop", closing)
    # Images this small have few points.
    monkeypatch.setattr(growing_models, "AFTER_GAP", 10)
    models.add(shown)
    closing.assert_called_once()
    assert trajectory_error(poses(models), film.T_world_camera[rows]).percent < 0.3


def as_a_file(shown: Keyframes) -> tuple[Views, list[object]]:
    """Return the result of `pose/colmap`, and what it reported."""
    events = list[object]()
    stage = colmap.Model(colmap.Config())
    stage.open(Context(report=events.append))
    views = stage.process(shown)
    assert isinstance(views, Views)
    return views, events


@pytest.mark.slow
@pytest.mark.parametrize("width", [308, 312])
def test_the_loop_of_a_file_is_closed_where_the_mapper_jumps(
    there_and_back: tuple[Keyframes, np.ndarray], width: int
) -> None:
    """Mapped from neighbors alone, the path is 1.2 and 0.6 % off."""
    shown, true = there_and_back
    views, events = as_a_file(stretched(shown, width))
    assert trajectory_error(views.T_world_camera, true).percent < 0.2
    assert all("turns on the spot" in str(one) for one in events if isinstance(one, Warn | Loss))


@pytest.fixture(scope="module")
def equal_rooms() -> tuple[Keyframes, np.ndarray]:
    stations = ((1.0, -0.3, 35), (3.2, 0, 55), (4.6, 0, 75), (5.6, -0.3, 40), (7.8, 0, 55))
    return walked(rooms_in_a_row((11, 11), 320), stations, lambda last: [*range(0, last, 7)])


@pytest.mark.slow
def test_equal_rooms_of_a_file_are_no_loop(equal_rooms: tuple[Keyframes, np.ndarray]) -> None:
    shown, true = equal_rooms
    views, events = as_a_file(shown)
    assert trajectory_error(views.T_world_camera, true).percent < 0.1
    assert ["look the same" in one.text for one in events if isinstance(one, Warn)] == [True]


@pytest.mark.slow
@pytest.mark.parametrize("refine", [False, pytest.param(True, marks=pytest.mark.slow)])
def test_equal_rooms_in_a_row_are_no_loop(
    equal_rooms: tuple[Keyframes, np.ndarray], refine: bool
) -> None:
    shown, true = equal_rooms
    events = list[object]()
    stage = odometry.Model(odometry.Config(growth=1, refine=refine))
    stage.open(Context(report=events.append))
    for growing in (True, False):
        views = stage.process(replace(shown, growing=growing))
        assert isinstance(views, Views)
        assert len(views.index) == len(true)
        assert trajectory_error(views.T_world_camera, true).percent < 0.5
    (warning,) = (one for one in events if isinstance(one, Warn))
    assert "look the same" in warning.text
    assert warning.lasting
    restarted = odometry.Model(stage.config)
    restarted.open(Context())
    restarted.restore(stage.snapshot())
    assert restarted._models.twins == stage._models.twins, "it would be reported again"


@pytest.mark.slow
def test_keyframes_are_added_while_all_are_adjusted(
    film: Truth, monkeypatch: pytest.MonkeyPatch
) -> None:
    keyframes = keyframes_with(np.stack([film.images[i] for i in range(16)]))
    for module in (growing_models, place_mapper):
        monkeypatch.setattr(module, "SMALL", 8)
    monkeypatch.setattr(growing_models, "MEANWHILE", 0.3)
    at_once = grown(keyframes)
    began, released, adjust = threading.Event(), threading.Event(), pycolmap.bundle_adjustment

    def held(*arguments: object) -> None:
        began.set()
        assert released.wait(30)
        adjust(*arguments)

    monkeypatch.setattr(pycolmap, "bundle_adjustment", held)
    models = grown(until(keyframes, 11))
    assert began.wait(30)
    assert len(poses(models)) == 11
    released.set()
    models.add(keyframes)
    assert np.array_equal(poses(models), poses(at_once))
    assert trajectory_error(poses(models), film.T_world_camera[:16]).percent < 0.5


def synthetic() -> pycolmap.Reconstruction:
    pycolmap.set_random_seed(0)
    options = pycolmap.SyntheticDatasetOptions(num_rigs=1, num_frames_per_rig=8, num_points3D=80)
    options.camera_params = [1280, 512, 384, 0]
    return pycolmap.synthesize_dataset(options)


def test_what_was_added_meanwhile_follows_the_adjustment() -> None:
    model = synthetic()
    earlier = pycolmap.Reconstruction(model)
    earlier.deregister_frame(8)
    for point_id in range(1, 20):
        earlier.delete_point3D(point_id)
    turn = pycolmap.Rotation3d(np.array([0.1, 0.2, 0.0]))
    earlier.transform(pycolmap.Sim3d(1.2, turn, np.array([0.3, 0.0, 0.1])))
    options = pycolmap.BundleAdjustmentOptions(print_summary=False)
    BackgroundAdjustment(earlier, options).apply(model)
    assert np.allclose(model.image(3).projection_center(), earlier.image(3).projection_center())
    model.update_point_3d_errors()
    assert max(point.error for point in model.points3D.values()) < 1e-3


@pytest.mark.parametrize(("count", "factor"), [(2, 10), (60, 1.2)], ids=["few", "most"])
def test_points_that_slide_do_not_move_what_was_added_meanwhile(count: int, factor: float) -> None:
    model = synthetic()
    earlier = pycolmap.Reconstruction(model)
    earlier.deregister_frame(8)
    center = np.array(model.image(8).projection_center())
    for point in map(model.point3D, range(1, count + 1)):
        point.xyz = center + factor * (point.xyz - center)
    options = pycolmap.BundleAdjustmentOptions(print_summary=False)
    BackgroundAdjustment(earlier, options).apply(model)
    assert np.allclose(model.image(8).projection_center(), center, atol=1e-4)


def test_an_image_that_was_added_meanwhile_is_located_among_the_adjusted_points() -> None:
    model = synthetic()
    earlier = pycolmap.Reconstruction(model)
    earlier.deregister_frame(8)
    center, frame = np.array(model.image(8).projection_center()), model.image(8).frame
    aside = pycolmap.Rigid3d(pycolmap.Rotation3d(), [0.02, 0, 0])
    frame.rig_from_world = aside * frame.rig_from_world
    options = pycolmap.BundleAdjustmentOptions(print_summary=False)
    BackgroundAdjustment(earlier, options).apply(model)
    assert np.allclose(model.image(8).projection_center(), center, atol=1e-3)


@pytest.mark.parametrize(("k", "stays"), [(-0.004, False), (-0.05, True)])
def test_distortion_from_few_images_stays_only_if_it_is_confirmed(k: float, stays: bool) -> None:
    place = PlaceModel(distorted(k), 8, bent=True, judged_at=5)
    place.settle(refine_intrinsics=True)
    assert place.bent == stays
    assert place.model.cameras[1].params[3] == pytest.approx(k if stays else 0, abs=1e-5)


def distorted(k: float) -> pycolmap.Reconstruction:
    model = synthetic()
    model.cameras[1].params = [1280, 512, 384, k]
    for image in model.images.values():
        for seen in image.points2D:
            if seen.has_point3D():
                seen.xy = image.project_point(model.point3D(seen.point3D_id).xyz)
    return model


def test_a_lens_that_the_mapper_would_refuse_is_not_kept() -> None:
    model = distorted(0.7)
    assert solve(model, refine_intrinsics=True) < 1e-6
    place = PlaceModel(model, 8, bent=True)
    place.settle(refine_intrinsics=True)
    assert not place.bent
    assert place.model.cameras[1].params[3] == 0


def test_two_first_cameras_on_one_spot_do_not_determine_the_scale() -> None:
    model = synthetic()
    first, second = model.image(1), model.image(2)

    def put_second(offset: float) -> None:
        rotation = first.cam_from_world().rotation
        center = first.projection_center() + offset
        second.frame.rig_from_world = pycolmap.Rigid3d(rotation, -(rotation * center))

    put_second(1e-3)
    for seen in second.points2D:
        if seen.has_point3D():
            seen.xy = second.project_point(model.point3D(seen.point3D_id).xyz)
    true = model.image(8).projection_center()
    put_second(-1e-3)
    assert solve(model, refine_intrinsics=False) < 1e-6
    assert np.allclose(model.image(8).projection_center(), true, atol=0.01)


def test_a_model_without_points_has_no_loss() -> None:
    """An adjustment may move all points of a first model behind its cameras."""
    model = synthetic()
    for point_id in model.point3D_ids():
        model.delete_point3D(point_id)
    PlaceModel(model, 8).converge(1e-4, refine_intrinsics=True)
    assert solve(model, refine_intrinsics=True) == np.inf


def test_what_colmap_logs_is_not_the_reason_for_a_crash(tmp_path: Path) -> None:
    """The adjustment in the background cannot be silenced."""
    said = "Illegal instruction\nI20260101 02:15:36.252801 1399 timer.cc:90] Elapsed time: 0.024\n"
    said += "Fatal Python error: Aborted\n\nExtension modules: numpy (total: 1)\n"
    (tmp_path / "log").write_text(said, encoding="utf-8")
    with (tmp_path / "log").open() as log:
        worker = SimpleNamespace(log=log.fileno())
        assert WorkerProcess.last_line(worker) == "Illegal instruction"
