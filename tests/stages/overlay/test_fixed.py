"""What is fixed to the picture is found in films that a camera took, and nothing else is."""

from collections.abc import Iterator
from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pytest

from pipeline.contract import Event, Frames, Keyframes, Motion, Overlay, Source, Warn
from stages.pose._matching.failure_reasons import why_no_motion
from tests.support.motions import clip_of, opened, texture
from tests.support.overlays import Draw, bars, bonnet, clock, logo, over, subtitle, vignette
from tests.support.scenes import alone

CLIP = 15


def clips(images: np.ndarray, *, first: int = 0, shot: int = 0) -> Iterator[tuple[Frames, Motion]]:
    """Clips that share a frame, with the flow of DIS, as the chain makes them."""
    flow = opened("flow", "dis")
    for start in range(0, len(images) - 1, CLIP):
        part = images[start : start + CLIP + 1]
        # Compression: blocks of 8 pixels that differ from frame to frame.
        worn = np.stack([cv2.imdecode(cv2.imencode(".jpg", i, [1, 60])[1], 1) for i in part])
        index = first + start + np.arange(len(part))
        frames = clip_of(worn, index * 33_000_000, shot, min(start, 1))
        frames = replace(frames, index=index)
        yield frames, flow.process(frames)


def mask_of(messages: list[Overlay], images: np.ndarray) -> np.ndarray:
    mask = messages[-1].mask
    return np.zeros(images.shape[1:3], bool) if mask is None else mask


def masked(images: np.ndarray) -> np.ndarray:
    """The mask at the end of a film, bool [H, W]."""
    stage = opened("overlay", "fixed")
    return mask_of([stage.process(*clip) for clip in clips(images)], images)


TRUCK, DOLLY = ("truck-right", 1), ("dolly-in", 2)


@pytest.mark.slow
@pytest.mark.parametrize(
    ("move", "draws"),
    [
        pytest.param(TRUCK, [logo(0.7, 0.4, 0.2, opacity=0.5)], id="half transparent logo"),
        pytest.param(TRUCK, [clock(0.05, 0.04, every=15)], id="clock"),
        pytest.param(TRUCK, [subtitle("What is it that you see?", (0, 45))], id="subtitle"),
        pytest.param(TRUCK, [bonnet(0.2)], id="dark bonnet"),
        pytest.param(TRUCK, [bars(top=0.1, side=0.1)], id="bars all round"),
        pytest.param(DOLLY, [logo(0.03, 0.03), logo(0.05, 0.35, 0.25)], id="two logos"),
        pytest.param(DOLLY, [bars(top=0.13), logo(0.8, 0.01, 0.1)], id="bars with a logo"),
        pytest.param(DOLLY, [bars(side=0.2)], id="pillars"),
        pytest.param(DOLLY, [bonnet(0.35, seed=3, gray=150)], id="bright bonnet"),
    ],
)
def test_what_is_fixed_is_masked(move: tuple[str, int], draws: list[Draw]) -> None:
    film, changed = over(alone(move[0], seed=move[1]).images, *draws)
    found, covered = masked(film), changed > 0.6
    near = cv2.dilate((changed > 0).astype(np.uint8), np.ones((15, 15), np.uint8)) > 0
    assert covered.any()
    assert (found & covered).sum() >= 0.9 * covered.sum()
    assert (found & ~near).mean() < 0.005


def test_the_corners_that_a_lens_leaves_black_are_masked() -> None:
    images = alone("dolly-in", seed=2).images
    film, _ = over(images, vignette(0.5))
    _, darker = over(np.full_like(images[:1], 255), vignette(0.5))
    found = masked(film)
    assert found[[0, 0, -1, -1], [0, -1, 0, -1]].all()
    near = cv2.dilate((darker > 0).astype(np.uint8), np.ones((15, 15), np.uint8)) > 0
    assert (found & ~near).mean() < 0.005


def test_padding_around_a_picture_of_another_shape_is_no_overlay() -> None:
    film, changed = over(alone("truck-right", seed=1).images, bars(side=0.2), logo(0.3, 0.35, 0.25))
    padding = np.zeros(film.shape[:3], bool)
    padding[:, :, : round(0.2 * film.shape[2])] = padding[:, :, -round(0.2 * film.shape[2]) :] = (
        True
    )
    stage = opened("overlay", "fixed")
    found = mask_of(
        [stage.process(replace(f, invalid=padding[: len(f.index)]), m) for f, m in clips(film)],
        film,
    )
    assert not found[padding[0]].any()
    assert found.any(), "the logo"
    near = cv2.dilate((changed > 0).astype(np.uint8), np.ones((15, 15), np.uint8)) > 0
    assert (found & ~near).mean() < 0.005


@pytest.mark.parametrize("move", [TRUCK, DOLLY])
def test_a_film_of_the_scene_alone_has_no_mask(move: tuple[str, int]) -> None:
    stage = opened("overlay", "fixed")
    for clip in clips(alone(move[0], seed=move[1]).images):
        assert stage.process(*clip).mask is None


def test_a_camera_at_rest_has_no_mask_whatever_is_drawn_over_it() -> None:
    still = np.repeat(alone("truck-right", seed=1).images[:1], 31, axis=0)
    film, _ = over(still, logo(0.05, 0.05), clock(0.6, 0.05, every=3), bars(top=0.1))
    assert not masked(film).any()


def test_a_pan_along_a_level_horizon_leaves_the_sky() -> None:
    rng = np.random.default_rng(4)
    ground = cv2.GaussianBlur(rng.uniform(0, 255, (90, 700, 3)).astype(np.uint8), (0, 0), 1.5)
    ground = cv2.normalize(ground, None, 20, 230, cv2.NORM_MINMAX)
    wide = np.concatenate([np.full((90, 700, 3), (150, 190, 235), np.uint8), ground])
    film = np.stack([wide[:, 5 * i : 5 * i + 320] for i in range(46)])
    assert not masked(film).any()


def test_a_night_sky_is_released_by_day_but_not_by_a_flash() -> None:
    """The camera rests by then. A bar above the sky stays."""
    street = texture(180, 500, 1)
    pan = np.stack([street[:, 5 * n : 5 * n + 320] for n in range(31)])
    film = np.concatenate([pan, np.repeat(pan[-1:], 60, axis=0)])
    film[:65, :70] = film[:, :15] = 5
    film[45] = 255
    stage = opened("overlay", "fixed")
    found = [mask_of([stage.process(*clip)], film) for clip in clips(film)]
    assert [mask[25:60].mean() > 0.5 for mask in found[1:]] == [True, True, True, True, False]
    assert found[-1][:15].all()


def test_a_logo_outlasts_a_cut_and_bars_that_end_do_not() -> None:
    first, _ = over(alone("truck-right", seed=1).images, logo(0.05, 0.1, 0.2), bars(side=0.2))
    bare = alone("dolly-in", seed=2).images[:16]
    second, _ = over(bare, logo(0.05, 0.1, 0.2))
    first[:, 18:50, 16:80] = second[0, 18:50, 16:80]
    stage = opened("overlay", "fixed")
    before = [stage.process(*clip) for clip in clips(first)]
    assert mask_of(before, first)[:, [0, -1]].all()
    after = [stage.process(*clip) for clip in clips(second, first=len(first), shot=1)]
    assert mask_of(after, second)[:, -1].mean() == 0


def test_it_continues_from_a_snapshot_and_says_what_it_masked() -> None:
    film, _ = over(alone("truck-right", seed=1).images, logo(0.84, 0.03))
    heard: list[Event] = []
    whole, begun = opened("overlay", "fixed", heard.append), opened("overlay", "fixed")
    parts = list(clips(film))
    for clip in parts[:2]:
        whole.process(*clip)
        begun.process(*clip)
    later = opened("overlay", "fixed")
    later.restore(begun.snapshot())
    expected = None
    for clip in parts[2:]:
        expected, got = whole.process(*clip).mask, later.process(*clip).mask
        np.testing.assert_array_equal(got, expected)
    assert expected is not None
    whole.finish()
    (text,) = [event.text for event in heard if isinstance(event, Warn)]
    assert text.startswith("masked 2")
    assert "% of the picture: fixed to the camera" in text


def keyframes_of(path: Path) -> Keyframes:
    source = Source(uri=str(path), shown=path.name, name="clip")
    reader = opened("decode", "pyav" if path.is_file() else "images").process(source)
    sample, flow = opened("sample", "adaptive"), opened("flow", "dis")
    overlay, keyframe = opened("overlay", "fixed"), opened("keyframe", "parallax")
    for frames in sample.process(reader):
        motion = flow.process(frames)
        keyframe.process(frames, motion, overlay=overlay.process(frames, motion))
    reader.close()
    return keyframe.finish()


@pytest.mark.slow
@pytest.mark.data
@pytest.mark.parametrize(
    ("name", "share"), [("overlay", 0.08), ("letterbox", 0.29), ("bonnet", 0.19)]
)
def test_films_with_overlays_are_not_taken_for_a_camera_at_rest(
    data: Path, name: str, share: float
) -> None:
    keyframes = keyframes_of(data / "field" / f"{name}.mp4")
    assert keyframes.masks is not None
    assert keyframes.masks.mean() == pytest.approx(share, abs=0.02)
    assert why_no_motion(keyframes) == ""
    assert "the camera stands still" in why_no_motion(replace(keyframes, masks=None))


@pytest.mark.data
@pytest.mark.parametrize("name", ["kitti-seq1/image_l", "sfm-clips-anysplat/llff_horns.mp4"])
def test_what_stays_in_place_by_chance_is_no_overlay(data: Path, name: str) -> None:
    """A curb that points ahead of a car, and an object that the camera circles; once masked."""
    assert keyframes_of(data / name).masks is None
