"""Reconstructions and given poses that disagree with their images are found, right ones are not."""

from dataclasses import replace
from itertools import pairwise

import numpy as np
import pycolmap
import pytest
from scipy.spatial import cKDTree

from pipeline.contract import Keyframes, Loss, Metric, Warn
from pipeline.errors import PartNotMade
from stages._geometry.transforms import OPENCV_FROM_OPENGL, invert
from stages.pose import colmap, given
from stages.pose._mapping.agreement import Agreement, PosedFeatures, agreement
from stages.pose._matching.pairs import Pair
from tests.stages.pose.test_pose import keyframes, pose
from tests.support.scenes import Segment, Truth, compose, film, trajectory_error
from tests.support.scenes.misleading import cameras_of, hall_film, mirrored, mirrored_film

VIEWS, POINTS, FOCAL_PX, NOISE_PX = 8, 300, 240.0, 0.1


@pytest.fixture
def posed() -> PosedFeatures:
    return passing()


def passing(count: int = POINTS, step: float = 0.2, deep: float = 3.0) -> PosedFeatures:
    """Return a camera that moves past points, all seen by all views."""
    rng = np.random.default_rng(0)
    points = rng.uniform([-2, -1, 3], [2, 1, 3 + deep], (count, 3))
    T_camera_world = np.tile(np.eye(4), (VIEWS, 1, 1))
    T_camera_world[:, 0, 3] = -step * np.arange(VIEWS)
    seen = points + T_camera_world[:, None, :3, 3]
    noise = rng.normal(0, NOISE_PX / FOCAL_PX, (VIEWS, count, 2))
    return PosedFeatures(
        keyframe=np.arange(VIEWS),
        T_camera_world=T_camera_world,
        focal_px=np.full(VIEWS, FOCAL_PX),
        side_px=320,
        aspect=np.ones(VIEWS),
        rays=list(seen[..., :2] / seen[..., 2:] + noise),
        point=[np.arange(count)] * VIEWS,
        points=points,
    )


def bent(posed: PosedFeatures, mean_px: float) -> PosedFeatures:
    """Add residuals that grow with the square of the distance from the center."""
    rays = [ray + mean_px / FOCAL_PX * ray**2 / np.mean(ray**2) for ray in posed.rays]
    return replace(posed, rays=rays)


def verdict(posed: PosedFeatures) -> Agreement:
    """Judge with matches between neighbors, each feature with its own."""
    same = np.repeat(np.arange(len(posed.rays[0]))[:, None], 2, axis=1)
    return agreement(posed, [Pair(i=i, j=j, inliers=same) for i, j in pairwise(range(VIEWS))])


TIMES_NS = np.arange(VIEWS) * 500_000_000


@pytest.mark.parametrize("count", [POINTS, 100])
def test_noise_is_no_doubt(count):
    found = verdict(passing(count))
    assert not found.doubtful
    # The median of a Rayleigh distribution.
    assert found.error_px == pytest.approx(1.177 * NOISE_PX, rel=0.1)
    assert found.bent_px < 0.3 * NOISE_PX


def test_a_path_that_jumps_is_named_with_its_time(posed):
    """The second half was mapped elsewhere, with points of its own."""
    half = VIEWS // 2
    T_camera_world = posed.T_camera_world.copy()
    T_camera_world[half:, 0, 3] += 3.0
    points = np.concatenate([posed.points, posed.points - [3.0, 0, 0]])
    point = [np.arange(POINTS) + POINTS * (v >= half) for v in range(VIEWS)]
    found = verdict(replace(posed, T_camera_world=T_camera_world, points=points, point=point))
    assert found.between == (half - 1, half)
    assert found.contradicted == 1
    assert found.jumps
    assert found.reason(TIMES_NS).startswith(
        "the path jumps between 1.5 and 2.0 s: 100 % of the matches across this step are "
        "elsewhere than the reconstruction predicts"
    )


@pytest.mark.parametrize(("share", "jumps"), [(0.2, False), (0.44, True)])
def test_similar_rooms_explain_many_of_the_matches_across_a_jump(posed, share, jumps):
    """Floor and door are where the other room has them; the furniture is not."""
    furniture = np.arange(POINTS)[:, None] < share * POINTS
    rays = [ray + 0.1 * furniture * (v >= VIEWS // 2) for v, ray in enumerate(posed.rays)]
    assert verdict(replace(posed, rays=rays)).jumps == jumps


@pytest.mark.parametrize("count", [POINTS, 100])
def test_a_pattern_in_the_residuals_is_told_from_noise(count):
    found = verdict(bent(passing(count), 0.3))
    assert found.reason(TIMES_NS).startswith("the reconstruction does not fit the images: ")
    assert found.bent
    assert not found.jumps


@pytest.mark.parametrize(
    ("step", "deep", "mean_px", "doubtful"),
    [
        (0.02, 0.1, 0.025, True),
        (0.02, 0.1, 0, False),
        (0.02, 3, 0.025, False),
        (0.2, 0, 0.025, False),
    ],
    ids=["flat", "only noise", "deep", "long path"],
)
def test_a_short_path_needs_more_relief_than_its_residuals_explain(step, deep, mean_px, doubtful):
    found = verdict(bent(passing(4 * POINTS, step, deep), mean_px))
    assert not found.bent
    assert found.doubtful == doubtful
    if doubtful:
        assert found.reason(TIMES_NS).startswith("the camera hardly moves: the depth of the place")


def test_a_slanted_wall_has_no_relief():
    posed = passing(step=0.02, deep=0)
    slanted = posed.points + np.outer(posed.points[:, 0], [0, 0, 0.5])
    assert verdict(replace(posed, points=slanted)).relief_px < 1e-3


@pytest.mark.parametrize("step_px", [0.0, 3.0])
def test_left_out_matches_that_move_by_themselves_are_a_doubt(posed, step_px):
    """Every fifth point is no point of the model; its matches rise by some pixels per view."""
    rise = np.arange(VIEWS)[:, None, None] * [0.0, step_px / FOCAL_PX]
    extra = np.stack(posed.rays)[:, ::5] + rise
    rays = [np.concatenate(both) for both in zip(posed.rays, extra, strict=True)]
    point = [np.concatenate([np.arange(POINTS), np.full(POINTS // 5, -1)])] * VIEWS
    found = verdict(replace(posed, rays=rays, point=point))
    assert found.doubtful == (step_px > 0)
    assert found.held_out_off == (step_px > 0)
    if found.doubtful:
        assert found.reason(TIMES_NS).startswith(
            "100 % of the matches that the reconstruction left out agree on another motion"
        )


def test_pixels_that_are_not_square_are_a_doubt(posed):
    found = verdict(replace(posed, aspect=np.full(VIEWS, 2.3)))
    assert found.reason(TIMES_NS).startswith("its focal length is 2.30 times as large across")
    assert found.doubtful


@pytest.fixture(scope="module")
def turning() -> Truth:
    """A camera that moves and turns, which tells all readings of its poses apart."""
    path = [Segment("truck-left", 1.5), Segment("pan-right", 0.7), Segment("dolly-in", 1.3)]
    return film(path, 0, width=320, height=180, fps=2.0)


def with_poses(film: Truth, T_world_camera: np.ndarray, **fields) -> Keyframes:
    return keyframes(film.images, intrinsics=film.K, T_world_camera=T_world_camera, **fields)


MISREADINGS = {
    "inverse": invert,
    "flipped": lambda T: T @ OPENCV_FROM_OPENGL,
    "inverse_flipped": lambda T: invert(T @ OPENCV_FROM_OPENGL),
}


@pytest.mark.parametrize("reading", MISREADINGS)
def test_misread_poses_are_refused_and_the_right_reading_is_named(turning, reading):
    wrong = with_poses(turning, MISREADINGS[reading](turning.T_world_camera))
    with pytest.raises(PartNotMade, match=f"set pose.reading={reading}$") as failure:
        pose(wrong, given, features=400)
    assert str(failure.value).startswith("the given poses disagree with the images: ")
    if reading == "inverse_flipped":
        views, _ = pose(wrong, given, features=400, reading=reading)
        np.testing.assert_allclose(views.T_world_camera, turning.T_world_camera, atol=1e-6)


def test_poses_in_another_order_are_refused(turning):
    wrong = with_poses(turning, np.ascontiguousarray(turning.T_world_camera[::-1]))
    with pytest.raises(PartNotMade, match="they may belong to other images or be in another order"):
        pose(wrong, given, features=400)


def test_intrinsics_of_another_image_size_are_named(turning):
    """Those of images with half as many columns."""
    K = turning.K.copy()
    K[:, [0, 1], [0, 1]] /= 2
    wrong = keyframes(turning.images, intrinsics=K, T_world_camera=turning.T_world_camera)
    with pytest.raises(PartNotMade, match=r"% with 2\.00 times the given focal length: "):
        pose(wrong, given, features=400)


@pytest.mark.parametrize(
    ("offset", "shifted"), [([512_345.6, -5_412_345.6, 312.3], True), ([900.0, 0, -40], False)]
)
def test_georeferenced_poses_are_shifted_by_a_reported_offset(turning, offset, shifted):
    far = turning.T_world_camera.copy()
    far[:, :3, 3] += offset
    near, _ = pose(with_poses(turning, turning.T_world_camera), given, features=400)
    views, events = pose(with_poses(turning, far), given, features=400)
    metrics = {event.name: event.value for event in events if isinstance(event, Metric)}
    origin = np.array([metrics.get(f"origin_{axis}_world_units", 0) for axis in "xyz"])
    assert origin.any() == shifted
    warnings = [event.text for event in events if isinstance(event, Warn)]
    assert len(warnings) == shifted
    assert all("add ({:.0f}, {:.0f}, {:.0f}) to".format(*origin) in text for text in warnings)
    np.testing.assert_allclose(views.T_world_camera[:, :3, 3] + origin, far[:, :3, 3], 0, 1e-8)
    # Without the shift, float32 rounds them to 0.5 m.
    distances, _ = cKDTree(near.points).query(views.points + origin - offset)
    assert np.median(distances) < 1e-3


def test_poses_in_another_unit_than_the_depth_are_named(turning):
    depth = np.stack([turning.depth(i) for i in range(len(turning))])
    in_mm = np.array(turning.T_world_camera)
    in_mm[:, :3, 3] *= 1000
    what = with_poses(turning, in_mm, depth=depth, metric=True)
    views, events = pose(what, given, features=400)
    assert views.scale == "arbitrary"
    (loss,) = [event for event in events if isinstance(event, Loss)]
    assert "set pose.scale=0.001," in loss.why
    views, events = pose(what, given, features=400, scale=0.001)
    assert views.scale == "metric"
    assert not [event for event in events if isinstance(event, Loss)]


@pytest.mark.slow
def test_a_building_that_is_symmetric_is_not_folded():
    """The camera walks from one half into the other, which is its mirror image."""
    way = compose(
        [Segment("truck-left", 3.25, 1.6)], start_m=(1.6, -1.4, -0.4), focal_px=230.0, fps=4.0
    )
    images = mirrored_film(mirrored(0, [0, 1], 320), cameras_of(way, 320, 180))
    views, events = pose(keyframes(images), colmap, features=400)
    assert len(views.index) == len(images)
    assert trajectory_error(views.T_world_camera, way.T_world_camera).percent < 0.2
    assert not [event for event in events if isinstance(event, Loss)]


@pytest.mark.slow
def test_a_hall_of_equal_rooms_is_not_folded():
    """Its furniture repeats every 3.8 m: COLMAP takes places that look alike for one."""
    way = compose(
        [Segment("truck-right", 3.25, 2.4)], start_m=(2.0, -1.4, -0.4), focal_px=230.0, fps=4.0
    )
    images = hall_film(0, [0] * 5, way, 320, 180)
    views, events = pose(keyframes(images), colmap, features=400)
    assert len(views.index) == len(images)
    assert trajectory_error(views.T_world_camera, way.T_world_camera).percent < 0.2
    assert not [event for event in events if isinstance(event, Loss)]


def test_a_second_model_does_not_hide_its_bend_in_larger_errors(posed: PosedFeatures) -> None:
    """The figures are those of two trajectories that were 1.6 and 5.7 % off."""
    right = agreement(posed, [])
    first = replace(right, bent_px=0.175, error_px=0.252)
    second = replace(right, bent_px=0.185, error_px=0.312)
    assert first.doubtful
    assert not second.doubtful
    assert not second.resolves(first)
    assert replace(second, bent_px=0.1).resolves(first)
    assert second.resolves(replace(right, contradicted=0.9))
    assert not replace(right, contradicted=0.9).resolves(first)


def test_an_unusual_lens_does_not_explain_a_bend(posed: PosedFeatures) -> None:
    """The figures are those of two trajectories with a zoom, 4 and 15 % off."""
    first = replace(agreement(posed, []), bent_px=0.102, error_px=0.097, focal_px=432, side_px=400)
    second = replace(first, bent_px=0.035, focal_px=91)
    assert not second.doubtful
    assert not second.resolves(first)
    assert replace(second, focal_px=250).resolves(first)


def test_a_model_that_lost_its_points_is_doubted(posed: PosedFeatures) -> None:
    collapsed = replace(agreement(posed, []), kept_share=0.09)
    assert collapsed.doubtful
    assert collapsed.reason(np.arange(VIEWS)).startswith("only 9 % of the points remain")


def test_a_model_with_few_points_is_doubted() -> None:
    found = verdict(passing(20))
    assert found.doubtful
    assert found.reason(TIMES_NS).startswith("only 20 points remain in the median view")


def test_no_points_and_no_other_model_are_reported(turning, monkeypatch) -> None:
    def rejects_all(model, *_, **__):
        pycolmap.ObservationManager(model).filter_all_points3D(0, 180)
        return model

    monkeypatch.setattr("stages.pose._structure.adjust", rejects_all)
    monkeypatch.setattr("stages.pose._structure.map_globally", lambda *_, **__: [])
    with pytest.raises(PartNotMade, match="agree with their images"):
        pose(keyframes(np.array(turning.images)), features=400)


@pytest.mark.slow
def test_a_collapsed_model_is_made_again() -> None:
    """The first one keeps 45 of 496 points, and is 9 % off."""
    truth = film([Segment("truck-right", 3.5, 0.9)], 1, width=320, height=180, fps=4.0)
    views, _ = pose(keyframes(np.array(truth.images)), features=400)
    assert trajectory_error(views.T_world_camera, truth.T_world_camera).percent < 0.2
