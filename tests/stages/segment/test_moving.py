"""What moves by itself is found in flow, and kept out of cameras and cloud."""

from __future__ import annotations

from dataclasses import dataclass, replace
from typing import Any

import cv2
import numpy as np
import pytest

from pipeline.contract import Context, Frames, Keyframes, Masks, Motion, Views
from pipeline.contract.stage import find, options_of
from pipeline.errors import PartNotMade
from stages._geometry.flicker import without_flicker
from tests.support.motions import clip_of
from tests.support.scenes import (
    CloudScore,
    Segment,
    Truth,
    alone,
    cloud_score,
    film,
    trajectory_error,
    true_cloud,
)
from tests.support.scenes.geometry import rigid, turn

WIDTH, HEIGHT = 320, 180


def balloon(seed: int = 2, *, near_m: float = 1.0) -> Truth:
    """A room with a textured ball in mid-air before the camera, which sways as it goes along.

    It covers 14 to 24 % of every picture, and more of what can be matched.
    """
    base = film(
        [Segment("truck-right", 1.0), Segment("dolly-in", 1.0)],
        seed,
        width=WIDTH,
        height=HEIGHT,
        jitter=0.5,
    )
    start, t = base.T_world_camera[0], base.pts_ns / 1e9
    along = start[:3, 3] + 0.8 * (base.T_world_camera[:, :3, 3] - start[:3, 3])
    sway = [
        0.15 * np.sin(np.pi * t),
        0.175 * np.sin(2 * np.pi * t / 1.6 + 1),
        near_m + 0.15 * np.cos(2 * np.pi * t / 1.7),
    ]
    centers = along + np.stack(sway, axis=-1) @ start[:3, :3].T
    turned = [turn(yaw=1.5 * s) for s in t]
    poses = np.stack([rigid(R, c) for R, c in zip(turned, centers, strict=True)])
    return Truth(
        seed=seed,
        path=base.path,
        width=WIDTH,
        height=HEIGHT,
        T_world_ball=poses,
        moving_s=(0.0, 10.0),
    )


def opened(step: str, model: str, **options: Any) -> Any:
    stage = find(step, model)(options_of(step, model)(**options))
    stage.open(Context())
    return stage


def clips(truth: Truth, step: int = 2, size: int = 12) -> list[tuple[Frames, Motion]]:
    flow = opened("flow", "dis")
    numbers = np.arange(0, len(truth), step)
    made = []
    for first in range(0, len(numbers) - 1, size - 1):
        rows = numbers[first : first + size]
        frames = Frames(
            clip=f"film/{rows[0]}-{rows[-1]}",
            images=np.array(truth.images[rows]),
            pts_ns=truth.pts_ns[rows],
            index=rows.astype(np.int64),
            sharpness=np.ones(len(rows), np.float32),
            overlap=1 if first else 0,
            intrinsics=truth.K[rows],
        )
        made.append((frames, flow.process(frames)))
    return made


@pytest.fixture(scope="module")
def truth() -> Truth:
    return balloon()


@pytest.fixture(scope="module")
def shot(truth: Truth) -> list[tuple[Frames, Motion]]:
    return clips(truth)


@dataclass(frozen=True)
class Place:
    """How good a reconstruction is."""

    views: Views
    rmse_mm: float
    cloud: CloudScore


def reconstruct(
    truth: Truth, shot: list[tuple[Frames, Motion]], masks: list[Masks | None]
) -> Place:
    keyframe = opened("keyframe", "every", n=2)
    for (frames, _), mask in zip(shot, masks, strict=True):
        keyframe.process(frames=frames, masks=mask)
    keyframes: Keyframes = keyframe.finish()
    views = opened("pose", "colmap").process(keyframes=keyframes)
    depth = opened("depth", "multiview").process(views=views)
    error = trajectory_error(views.T_world_camera, truth.T_world_camera[views.index])
    try:
        points = opened("fuse", "tsdf").process(views=views, depth=depth)
    except PartNotMade:
        # With poses that follow the ball, the views may agree on no surface at all.
        return Place(views, 1000 * error.rmse_m, CloudScore(precision=0.0, recall=0.0))
    xyz = error.alignment(points.xyz.astype(np.float64))
    true = true_cloud(truth, views.index[::2].tolist(), voxel_m=0.02, every=2)
    return Place(views, 1000 * error.rmse_m, cloud_score(xyz, true, 0.05))


@pytest.mark.slow
def test_masking_what_moves_lowers_the_error_of_trajectory_and_cloud(
    truth: Truth, shot: list[tuple[Frames, Motion]]
) -> None:
    """Measured: trajectory 19.6 mm without, 3.7 with `segment/moving`, 3.5 with ideal masks; cloud
    within 5 cm (F) .17, .82, .76. At 480x270 without and with: 18.8 and 0.7 mm, .19 and .85; of
    room 0 58 and 2.8 mm, .12 and .77; of room 1 24 and 3.5 mm, .47 and .83.
    """
    moving = opened("segment", "moving")
    found = [moving.process(frames=frames, motion=motion) for frames, motion in shot]
    without = reconstruct(truth, shot, [None] * len(shot))
    masked = reconstruct(truth, shot, found)
    told = [(p.rmse_mm, p.cloud.f) for p in (without, masked)]
    assert masked.rmse_mm < 0.4 * without.rmse_mm, told
    assert masked.cloud.f > without.cloud.f + 0.4, told
    assert masked.cloud.precision > 0.8, told
    assert without.views.masks is None
    assert masked.views.masks is not None
    assert masked.views.masks.shape == masked.views.images.shape[:3]


def test_the_ball_is_found_and_little_else(truth: Truth, shot: list[tuple[Frames, Motion]]) -> None:
    """Measured: .97 of the ball's pixels, IoU .85; most of the rest is its border, where flow
    bleeds. The last frame of a clip, which starts no pair, lost a fifth of them once."""
    moving = opened("segment", "moving", margin=0)
    recall, iou = [], []
    for frames, motion in shot:
        masks = moving.process(frames=frames, motion=motion)
        for t, index in enumerate(frames.index.tolist()):
            ball = truth.ball(index)
            recall.append((masks.moving[t] & ball).sum() / ball.sum())
            iou.append((masks.moving[t] & ball).sum() / (masks.moving[t] | ball).sum())
            rows = np.flatnonzero(masks.frame == t)
            assert len(rows) >= 1
            assert masks.instance is not None
            numbers = set(np.unique(masks.instance[t]).tolist()) - {0}
            assert numbers == set(range(1, len(rows) + 1))
        assert set(masks.label) == {"moving"}
        assert ((masks.score > 0) & (masks.score < 1)).all()
    assert np.mean(recall) > 0.9
    assert min(recall) > 0.85
    assert np.mean(iou) > 0.65


@pytest.mark.parametrize("label", ["truck-left", "dolly-in", "handheld", "pan-left", "zoom-in"])
def test_a_room_at_rest_is_left_whole(label: str) -> None:
    moving = opened("segment", "moving")
    for frames, motion in clips(alone(label, 0, seconds=1.0)):
        assert moving.process(frames=frames, motion=motion).moving.mean() < 0.002


def test_a_small_ball_before_a_camera_at_rest_is_found() -> None:
    truth = alone("object-moving", 0, seconds=1.0)
    moving = opened("segment", "moving")
    for frames, motion in clips(truth):
        masks = moving.process(frames=frames, motion=motion)
        for t, index in enumerate(frames.index.tolist()[2:-2], 2):
            ball = truth.ball(index)
            assert (masks.moving[t] & ball).sum() > 0.7 * ball.sum()


def test_photographs_far_apart_are_left_whole() -> None:
    """What rests differs between them by more than its place: neither flow nor change is sure."""
    truth = alone("dolly-in", 0, seconds=1.0)
    (frames, motion), *_ = clips(truth, step=8, size=5)
    slow = replace(frames, pts_ns=np.arange(len(frames.images)) * 10**9)
    moving = opened("segment", "moving")
    assert not moving.process(frames=slow, motion=motion).moving.any()


def road(car: bool) -> tuple[Frames, Motion, list[tuple[int, int]]]:
    """A dull, grainy road under a camera that adapts its exposure, and a car across it."""
    rng = np.random.default_rng(0)
    ground = 90 + cv2.GaussianBlur(rng.normal(0, 12, (180, 320)), (0, 0), 1.5)
    ground[20:24, 10:60] = 220
    body = cv2.resize(rng.integers(0, 256, (8, 6)).astype(np.float64), (48, 64))
    images, places = [], []
    for t in range(10):
        picture = ground + rng.normal(0, 1.5, ground.shape)
        top, left = 20 + 12 * t, 60 + 18 * t
        if car:
            picture[top : top + 64, left : left + 48] = body[: 180 - top]
        places.append((top, left))
        gray = np.clip((1 - 0.03 * t) * picture, 0, 255).astype(np.uint8)
        images.append(np.repeat(gray[..., None], 3, axis=2))
    frames = clip_of(np.stack(images), np.arange(10) * 160_000_000)
    return frames, opened("flow", "dis").process(frames), places


def test_on_a_dull_road_the_car_is_masked_and_the_grain_is_not() -> None:
    frames, motion, places = road(car=True)
    masks = opened("segment", "moving", margin=0).process(frames=frames, motion=motion)
    for t in range(1, 9):
        top, left = places[t]
        assert masks.moving[t, top : top + 64, left : left + 48].mean() > 0.9
        assert masks.moving[t].mean() < 0.25
    frames, motion, _ = road(car=False)
    assert opened("segment", "moving").process(frames=frames, motion=motion).moving.mean() < 0.002


def still(count: int, height: int, width: int, value: int | None = None) -> tuple[Frames, Motion]:
    rng = np.random.default_rng(0)
    picture = rng.integers(0, 256, (height, width, 3), np.uint8)
    if value is not None:
        picture[:] = value
    frames = clip_of(np.repeat(picture[None], count, axis=0), np.arange(count) * 10**8)
    flow = np.zeros((count - 1, height, width, 2), np.float32)
    return frames, Motion(
        clip=frames.clip, flow=flow, confidence=np.ones(flow.shape[:3], np.float32)
    )


@pytest.mark.parametrize(
    ("count", "height", "width", "value"),
    [(3, 8, 8, None), (1, 90, 160, None), (3, 90, 160, 128), (2, 1, 300, None)],
)
def test_what_shows_no_motion_has_no_mask(
    count: int, height: int, width: int, value: int | None
) -> None:
    frames, motion = still(count, height, width, value)
    masks = opened("segment", "moving").process(frames=frames, motion=motion)
    assert masks.moving.shape == (count, height, width)
    assert not masks.moving.any()
    assert len(masks.frame) == 0


def test_frames_of_4k_are_judged_smaller_and_masked_whole() -> None:
    rng = np.random.default_rng(0)
    coarse = rng.integers(0, 256, (90, 160), np.uint8)
    images = np.repeat(cv2.resize(coarse, (3840, 2160))[None, ..., None], 3, axis=3)
    images = np.repeat(images, 2, axis=0)
    images[1, 545:1295, 1045:2045] = images[0, 500:1250, 1000:2000]
    frames = clip_of(images, np.arange(2) * 10**8)
    flow = np.zeros((1, 2160, 3840, 2), np.float32)
    flow[:, 500:1250, 1000:2000] = 45
    moved = Motion(clip=frames.clip, flow=flow, confidence=np.ones(flow.shape[:3], np.float32))
    masks = opened("segment", "moving").process(frames=frames, motion=moved)
    assert masks.moving[0, 600:1150, 1100:1900].all()
    assert masks.moving[0].mean() < 0.15


def test_flow_that_is_not_known_is_no_motion() -> None:
    frames, motion = still(4, 90, 160)
    flow = motion.flow.copy()
    flow[:, 20:60, 40:100] = np.nan
    unknown = Motion(
        clip=motion.clip, flow=flow, confidence=np.isfinite(flow[..., 0]).astype(np.float32)
    )
    masks = opened("segment", "moving").process(frames=frames, motion=unknown)
    assert not masks.moving.any()
    nothing = Motion(
        clip=motion.clip, flow=np.full_like(flow, np.nan), confidence=np.zeros_like(flow[..., 0])
    )
    assert not opened("segment", "moving").process(frames=frames, motion=nothing).moving.any()


@pytest.mark.parametrize("moving_s", [None, (0.0, 1.2)])
def test_sparse_flow_tells_objects_from_the_motion_of_the_camera(
    moving_s: tuple[float, float] | None,
) -> None:
    truth = film([Segment("pan-left", 1.2)], 1, width=640, height=360, fps=10, moving_s=moving_s)
    frames = clip_of(truth.images, truth.pts_ns)
    motion = opened("flow", "lucas_kanade", working_side=320).process(frames)
    masks = opened("segment", "moving").process(frames, motion)
    assert masks.moving.any() == (moving_s is not None)
    assert masks.moving.mean() < 0.2


@pytest.mark.parametrize("bands", [0, 3], ids=["exposure", "flicker"])
def test_changing_light_before_a_camera_at_rest_is_no_motion(bands: int) -> None:
    still = 1.4 * alone("static", 1).images[0]
    rows = np.linspace(0, 1, len(still))[:, None, None]
    light = [1 + 0.15 * np.sin(2 * np.pi * bands * rows + 0.8 * t) for t in range(8)]
    images = np.minimum(np.stack([still * one for one in light]), 255).astype(np.uint8)
    frames = clip_of(images, np.arange(8) * 200_000_000)
    motion = opened("flow", "dis").process(frames)
    assert np.quantile(np.abs(motion.flow), 0.99) < 0.3
    assert not opened("segment", "moving").process(frames, motion).moving.any()

    for t, image in enumerate(images):
        image[60:140, 40 + 12 * t : 80 + 12 * t] = still[:80, :40] // 4
    frames = clip_of(images, frames.pts_ns)
    moving = (
        opened("segment", "moving").process(frames, opened("flow", "dis").process(frames)).moving
    )
    assert moving[3, 60:140, 76:116].mean() > 0.8


def test_a_tilt_under_a_smooth_sky_and_a_fade_are_no_flicker() -> None:
    scene = np.random.default_rng(0).integers(40, 210, (200, 320), np.uint8)
    scene[:170] = np.linspace(60, 240, 170)[:, None]
    first = scene[:180]
    for second in (scene[6:186], first // 3):
        assert without_flicker(first, second)[1] is second


def test_a_flash_does_not_hide_what_is_bright_in_other_frames() -> None:
    images = np.repeat(160 + alone("static", 1).images[:1] // 12, 10, axis=0)
    for t, image in enumerate(images):
        image[60:140, 40 + 12 * t : 80 + 12 * t] += 55
    images[:, :50] //= 2
    images[:, :, 200:] //= 2
    images[:, :, :30] //= 2
    images[8] = np.minimum(1.6 * images[8], 255)
    frames = clip_of(images, np.arange(10) * 200_000_000)
    motion = opened("flow", "dis").process(frames)
    assert opened("segment", "moving").process(frames, motion).moving[3, 60:140, 76:116].any()
