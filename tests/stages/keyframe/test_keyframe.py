"""Keyframe choice on exact flow: how many, which, and that memory stays bounded."""

from dataclasses import replace
from typing import Any

import cv2
import numpy as np
import pytest

from pipeline.contract import Context, Frames, Keyframes, Masks, Metric, Motion, Overlay, Warn
from pipeline.errors import PartNotMade
from stages.keyframe import every, parallax
from stages.keyframe._tracks import PointTracks
from tests.stages.segment.test_masks import masks as masks_of

H, W = 90, 160


def clips(
    step_px: float | list[float],
    count: int,
    *,
    size: int = 16,
    confidence: float = 1.0,
    sharpness: np.ndarray | None = None,
    shot_of: np.ndarray | None = None,
    overlap: int = 1,
):
    """A picture that slides to the right by `step_px` a frame, cut into overlapping clips."""
    steps = np.broadcast_to(np.asarray(step_px, np.float32), count - 1)
    images = np.zeros((count, H, W, 3), np.uint8)
    images += np.arange(count, dtype=np.uint8)[:, None, None, None]
    sharp = np.ones(count, np.float32) if sharpness is None else sharpness.astype(np.float32)
    shots = np.zeros(count, int) if shot_of is None else shot_of
    for shot in np.unique(shots):
        rows = np.flatnonzero(shots == shot)
        start = 0
        while True:
            part = rows[start : start + size]
            flow = np.zeros((len(part) - 1, H, W, 2), np.float32)
            flow[..., 0] = steps[part[:-1], None, None]
            name = f"slide/{part[0]}-{part[-1]}"
            yield (
                Frames(
                    clip=name,
                    images=images[part],
                    pts_ns=part * 40_000_000,
                    index=part.astype(np.int64),
                    sharpness=sharp[part],
                    shot=int(shot),
                    overlap=overlap if start else 0,
                ),
                Motion(
                    clip=name,
                    flow=flow,
                    confidence=np.full(flow.shape[:3], confidence, np.float32),
                ),
            )
            if part[-1] == rows[-1]:
                break
            start += size - overlap


def chosen(parts, context: Context | None = None, **options) -> Keyframes:
    stage = parallax.Model(parallax.Config(**options))
    stage.open(context or Context())
    for frames, motion in parts:
        stage.process(frames, motion)
    return stage.finish()


def test_a_steady_slide_gives_keyframes_a_step_apart():
    # 6 % of 160 px are 9.6 px: 10 frames at 1 px each.
    keyframes = chosen(clips(1.0, 400), step=0.06, min_keyframes=2)
    gaps = np.diff(keyframes.index)
    assert keyframes.index[0] == 0
    assert np.all((gaps >= 7) & (gaps <= 14)), gaps
    assert 30 <= len(gaps) <= 50


@pytest.mark.parametrize("overlap", [1, 4])
def test_the_clip_borders_leave_no_trace(overlap):
    whole = chosen(clips(1.0, 120, size=200), min_keyframes=2)
    parts = chosen(clips(1.0, 120, size=16, overlap=overlap), min_keyframes=2)
    np.testing.assert_array_equal(whole.index, parts.index)


def test_the_sharpest_of_the_neighborhood_is_taken():
    sharpness = np.ones(300)
    sharpness[::3] = 5
    keyframes = chosen(clips(1.0, 300, sharpness=sharpness), min_keyframes=2)
    assert np.all(keyframes.index % 3 == 0)


def test_a_still_camera_gives_one_keyframe():
    assert chosen(clips(0.0, 300)).index.tolist() == [0]


def test_a_shaking_camera_gives_one_keyframe():
    steps = np.where(np.arange(299) % 2, -2.0, 2.0)
    assert chosen(clips(steps, 300)).index.tolist() == [0]


def test_frames_between_which_flow_breaks_are_all_kept():
    keyframes = chosen(clips(3.0, 60, confidence=0.0))
    assert keyframes.index.tolist() == list(range(60))


def test_a_short_source_is_taken_whole():
    assert chosen(clips(0.0, 24)).index.tolist() == list(range(24))


def test_every_shot_begins_with_a_keyframe():
    shot_of = np.repeat([0, 1, 2], 40)
    keyframes = chosen(clips(0.0, 120, shot_of=shot_of))
    assert keyframes.index.tolist() == [0, 40, 80]
    assert keyframes.shot.tolist() == [0, 1, 2]


@pytest.mark.slow
def test_a_long_video_is_thinned_evenly_and_not_cut_off():
    keyframes = chosen(clips(4.0, 2000), max_keyframes=40)
    assert 20 <= len(keyframes.index) <= 40
    gaps = np.diff(keyframes.index)
    assert gaps.max() <= 2.5 * np.median(gaps)
    assert keyframes.index[-1] > 1900


def test_more_shots_than_keyframes_are_thinned_too():
    keyframes = chosen(clips(0.0, 300, shot_of=np.arange(300) // 3), max_keyframes=10)
    assert len(keyframes.index) <= 10


def test_people_before_a_fixed_camera_do_not_make_keyframes():
    """Flow is lost in half of the picture for good, but the rest stays where it is."""
    parts = []
    for frames, motion in clips(0.0, 200):
        confidence = motion.confidence.copy()
        confidence[:, :, : W // 2] = 0
        parts.append((frames, Motion(clip=motion.clip, flow=motion.flow, confidence=confidence)))
    assert chosen(parts).index.tolist() == [0]


def test_it_says_how_many():
    events = []
    chosen(clips(1.0, 100), Context(report=events.append))
    assert any(isinstance(e, Metric) and e.name == "keyframes_count" for e in events)


def test_tracks_follow_the_flow_and_die_outside():
    tracks = PointTracks(H, W)
    flow = np.zeros((H, W, 2), np.float32)
    flow[..., 0] = W / 4
    for _ in range(2):
        tracks.follow(flow, np.ones((H, W), np.float32))
    assert tracks.displacement_px == pytest.approx(W / 2)
    assert tracks.share == pytest.approx(3 / 4, abs=0.06)


def taken(n: int, count: int, **options) -> Keyframes:
    stage = every.Model(every.Config(n=n, **options))
    stage.open(Context())
    for frames, _ in clips(1.0, count):
        stage.process(frames)
    return stage.finish()


def test_every_nth_frame_counts_overlapping_frames_once():
    assert taken(5, 60).index.tolist() == list(range(0, 60, 5))


def test_every_frame_refuses_too_many():
    with pytest.raises(PartNotMade, match=r"gives more than 10 keyframes: raise keyframe\.n"):
        taken(1, 60, max_keyframes=10)


def test_padding_that_rests_says_nothing_of_the_camera() -> None:
    """Photographs between which flow breaks are all kept, whatever lies around them."""

    def padded(frames: Frames, motion: Motion) -> tuple[Frames, Motion]:
        invalid = np.zeros(frames.images.shape[:3], bool)
        invalid[..., : W * 2 // 5] = True
        confidence = invalid[1:].astype(np.float32)
        return replace(frames, invalid=invalid), replace(motion, confidence=confidence)

    kept = chosen([padded(*clip) for clip in clips(0.0, 40)])
    assert kept.index.tolist() == list(range(40))


def test_a_growing_place_gets_every_frame_that_flow_cannot_follow() -> None:
    blocks = np.random.default_rng(0).integers(0, 256, (40, H // 10, W // 10, 3), np.uint8)
    images = blocks.repeat(10, axis=1).repeat(10, axis=2)
    photographs = [
        (replace(frames, images=images[frames.index]), motion)
        for frames, motion in clips(0.0, 40, confidence=0.0)
    ]
    kept = chosen(photographs, Context(grows=True))
    assert kept.index.tolist() == list(range(40))
    spaced = chosen(photographs, Context(grows=True), spacing_s=0.25)
    assert set(np.diff(spaced.index)[8:].tolist()) == {3}


def test_updates_begin_with_the_same_keyframes() -> None:
    stage = parallax.Model(parallax.Config(step=0.06, min_keyframes=4))
    stage.open(Context(grows=True))
    updates = [stage.process(*part) for part in clips(1.0, 200)]
    passed = [update for update in updates if update is not None]
    assert len(passed) > 5
    assert all(update.growing for update in passed)
    last = stage.finish()
    assert not last.growing
    for earlier, later in zip(passed, [*passed[1:], last], strict=True):
        count = len(earlier.index)
        assert later.index[:count].tolist() == earlier.index.tolist()
    assert len(last.index) > len(passed[0].index)


@pytest.mark.parametrize(("step_px", "rests"), [(0.0, 1), (1.0, 0)])
def test_an_update_says_that_the_camera_rests(step_px: float, rests: int) -> None:
    stage = parallax.Model(parallax.Config(interval_s=0.5))
    stage.open(Context(grows=True))
    updates = [stage.process(*part) for part in clips(step_px, 100)]
    assert sum(update.resting for update in updates if update is not None) == rests
    assert not stage.finish().resting


def slowly(near_px: float, far_px: float, *, grows: bool = True, **options: Any) -> list[int]:
    """Return the keyframes of 20 s in which the lowest quarter of the image moves on its own."""
    stage = parallax.Model(parallax.Config(min_keyframes=2, **options))
    stage.open(Context(grows=grows))
    for frames, motion in clips(far_px, 250, size=3):
        flow = motion.flow.copy()
        flow[:, 3 * H // 4 :, :, 0] = near_px
        stage.process(replace(frames, pts_ns=2 * frames.pts_ns), replace(motion, flow=flow))
    return stage.finish().index.tolist()


def test_parallax_hurries_the_first_keyframes_of_a_slow_camera() -> None:
    turning, circling = (np.diff(slowly(near_px, 0.1, interval_s=1.25)) for near_px in (0.1, -0.1))
    assert circling[:7].max() < 0.5 * turning.min()
    assert circling[8:-1].min() == turning[:-1].min()


@pytest.mark.parametrize("options", [{}, {"interval_s": 1.25, "grows": False}])
def test_parallax_does_not_hurry_a_file(options: dict[str, Any]) -> None:
    assert slowly(-0.1, 0.1, **options) == slowly(0.1, 0.1, **options)


def test_what_passes_a_camera_that_rests_is_no_parallax() -> None:
    assert slowly(0.3, 0.0, interval_s=1.25) == [0]


@pytest.mark.parametrize("interval_s", [None, 10.0])
@pytest.mark.parametrize("count", range(60, 76, 3))
def test_a_camera_that_is_lost_rests_with_what_it_saw_last(
    count: int, interval_s: float | None
) -> None:
    stage = parallax.Model(parallax.Config(step=12 / W, interval_s=interval_s))
    stage.open(Context(grows=True))
    *connected, (frames, motion) = clips(1.0, count)
    updates = [stage.process(*part) for part in connected]
    assert not any(update.resting for update in updates if update is not None)
    last = stage.process(replace(frames, ends_shot=True), motion)
    assert last is not None
    assert last.resting
    assert count - 1 - last.index[-1] <= 4


@pytest.mark.parametrize(("step_px", "said"), [(0.0, 1), (1.0, 0)])
def test_a_camera_that_stands_still_is_reported_once(step_px: float, said: int) -> None:
    events: list[object] = []
    stage = parallax.Model(parallax.Config())
    stage.open(Context(grows=True, report=events.append))
    for frames, motion in clips(step_px, 200):
        stage.process(replace(frames, pts_ns=3 * frames.pts_ns), motion)
    texts = [event.text for event in events if isinstance(event, Warn)]
    assert [text.split(":")[0] for text in texts] == said * ["no parallax yet"]


def test_the_noise_of_a_dark_camera_gives_no_keyframes() -> None:
    """It cannot be tracked. The step is the same afterwards, also for a worker that took over."""
    stage, random = parallax.Model(parallax.Config(max_keyframes=30)), np.random.default_rng(0)
    stage.open(Context(grows=True))
    for frames, motion in clips(0.0, 200, confidence=0):
        noise = random.integers(10, 30, frames.images.shape, np.uint8)
        stage.process(replace(frames, images=noise), motion)
        state = stage.snapshot()
        stage.open(Context(grows=True))
        stage.restore(state)
    assert state["fine"] == parallax.FINE * stage.config.step
    assert len(stage.finish().index) <= 2


def test_a_missing_mask_is_one_warning_while_the_place_grows() -> None:
    events: list[object] = []
    stage = parallax.Model(parallax.Config())
    stage.open(Context(grows=True, report=events.append))
    for number, (frames, motion) in enumerate(clips(2.0, 80)):
        none = masks_of(frames, np.zeros(frames.images.shape[:3], np.bool_))
        stage.process(frames, motion, none if number else None)
    assert len({event.text for event in events if isinstance(event, Warn)}) == 1


def test_too_many_keyframes_are_told_at_once_and_once() -> None:
    events: list[object] = []
    stage = parallax.Model(parallax.Config(step=0.02, max_keyframes=20, drop_oldest=True))
    stage.open(Context(grows=True, report=events.append))
    for part in clips(2.0, 200):
        stage.process(*part)
    thinned, dropped = (event.text for event in events if isinstance(event, Warn))
    assert "farther apart" in thinned
    assert "the oldest are dropped" in dropped
    assert stage.finish().index[0] > 100


@pytest.mark.parametrize("outlines", [True, False])
def test_what_rests_keeps_its_name(outlines: bool) -> None:
    """A cup on a table, and a dog, which may move; without outlines, boxes stand for them."""
    stage = every.Model(every.Config())
    stage.open(Context())
    box = np.array([[10, 10, 90, 60], [20, 20, 40, 40], [100, 10, 150, 60]], np.float32)
    for frames, _ in clips(2, 12, size=6):
        count = len(frames.images)
        instance = np.zeros((count, H, W), np.uint16)
        moving = np.zeros((count, H, W), np.bool_)
        for number, (left, top, right, bottom) in enumerate(box.astype(int).tolist(), 1):
            instance[:, top:bottom, left:right] = number
        moving[:, 10:60, 100:150] = True
        masks = Masks(
            clip=frames.clip,
            moving=moving,
            frame=np.repeat(np.arange(count, dtype=np.int32), 3),
            box=np.tile(box, (count, 1)),
            score=np.ones(3 * count, np.float32),
            label=("table", "cup", "dog") * count,
            model="segment/detection",
            instance=instance if outlines else None,
        )
        stage.process(frames=frames, masks=masks)
        # What a snapshot leaves out would be missing after it.
        state, stage = stage.snapshot(), every.Model(every.Config())
        stage.open(Context())
        stage.restore(state)
    found = stage.finish()
    assert found.class_names == ("table", "cup")
    assert found.classes is not None
    assert (found.classes[:, 15, 15] == 1).all()
    assert (found.classes[:, 30, 30] == 2).all()
    assert (found.classes[:, 30, 120] == 0).all()


def test_a_snapshot_holds_a_familiar_frame_that_was_thinned_out():
    wall = np.random.default_rng(0).integers(0, 255, (8, 400, 3), np.uint8)
    wall = cv2.resize(wall, (4000, H), interpolation=cv2.INTER_CUBIC)
    left = 3000 - np.abs(2 * np.arange(600) % 240 - 120)
    stage = parallax.Model(parallax.Config(max_keyframes=20))
    stage.open(Context(grows=True))
    for frames, motion in clips((-np.diff(left)).tolist(), len(left), size=5):
        images = np.stack([wall[:, x : x + W] for x in left[frames.index]])
        stage.process(replace(frames, images=images), motion)
        assert stage.snapshot()["frames"]


def test_an_overlay_stays_if_its_stage_loses_a_clip():
    stage, logo = parallax.Model(parallax.Config()), np.zeros((H, W), bool)
    logo[:5, :9] = True
    stage.open(Context())
    *earlier, last = clips(2.0, 60)
    for frames, motion in earlier:
        stage.process(frames, motion, overlay=Overlay(clip=frames.clip, mask=logo))
    stage.process(*last)
    assert np.all(stage.finish().invalid == logo)


@pytest.mark.parametrize("model", [parallax, every])
def test_a_stage_that_has_lost_every_clip_says_so(model):
    stage = model.Model(model.Config())
    stage.open(Context(grows=True))
    with pytest.raises(PartNotMade, match="lost every clip"):
        stage.finish()


def test_overlays_of_shots_without_keyframes_are_released():
    """A camera with a clock in its picture, which is lost again and again."""
    stage = parallax.Model(parallax.Config(max_keyframes=24, drop_oldest=True))
    stage.open(Context(grows=True))
    for frames, motion in clips(0.0, 400, shot_of=np.arange(400) // 2):
        clock = np.zeros((H, W), bool)
        clock[:5, : 1 + frames.shot % 9] = True
        stage.process(frames, motion, overlay=Overlay(clip=frames.clip, mask=clock))
    assert len(stage.snapshot()["overlays"]) < 30
    assert stage.finish().masks[:, 0, 0].all()
