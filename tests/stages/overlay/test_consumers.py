"""What stages make of pixels that are fixed to the picture: nothing."""

from dataclasses import replace
from pathlib import Path

import cv2
import numpy as np
import pytest

from pipeline.contract import Overlay
from stages.action._objects import object_evidence
from stages.action._planar import fit_plane
from stages.action._samples import sample_flow
from tests.support import results
from tests.support.motions import clip_of, opened, texture

FIXED = np.zeros((90, 160), bool)
FIXED[:, 100:] = True


def test_flow_is_not_sampled_where_the_picture_is_fixed() -> None:
    flow, sure = np.ones((90, 160, 2), np.float32), np.ones((90, 160), np.float32)
    flow[FIXED] = 0
    whole = sample_flow(flow, sure, texture(90, 160))
    scene = sample_flow(flow, sure, texture(90, 160), FIXED)
    assert whole.flow.min() == 0
    assert scene.flow.min() == 1 / 160
    assert 0.4 * len(whole.flow) < len(scene.flow) < 0.65 * len(whole.flow)


def test_a_logo_is_not_a_thing_that_moves() -> None:
    wide, mark = texture(180, 400), texture(180, 320, seed=1)
    film = np.stack([wide[:, 4 * i : 4 * i + 320] for i in range(12)])
    covered = np.zeros((180, 320), bool)
    covered[20:70, 30:100] = True
    film[:, covered] = mark[covered]
    frames = clip_of(film, np.arange(len(film)) * 66_000_000)
    motion, segment = opened("flow", "dis").process(frames), opened("segment", "moving")
    assert segment.process(frames, motion).moving[:, covered].mean() > 0.8
    found = segment.process(frames, motion, Overlay(clip=frames.clip, mask=covered))
    assert len(found.frame) == 0
    assert not found.moving.any()


@pytest.mark.parametrize("padding", [False, True], ids=["bars", "padding"])
def test_what_moves_behind_an_overlay_is_no_object(padding: bool) -> None:
    """A quick pan, with the coarse flow of a live camera."""
    wide = texture(360, 1000)
    film = np.stack([wide[:, 24 * i : 24 * i + 640] for i in range(12)])
    covered = np.zeros(film.shape[:3], bool)
    covered[:, :, :80] = covered[:, :, -80:] = True
    film[covered] = 0
    frames = clip_of(film, np.arange(len(film)) * 100_000_000)
    frames = replace(frames, invalid=covered if padding else None)
    overlay = Overlay(clip=frames.clip, mask=None if padding else covered[0])
    motion = opened("flow", "dis", working_side=320).process(frames)
    if padding:
        assert not motion.confidence[covered[1:]].reshape(11, 360, 160)[..., :70].any()
        assert np.median(motion.flow[:, :, 120:130, 0]) == pytest.approx(-24, abs=0.5)
    assert len(opened("segment", "moving").process(frames, motion, overlay).frame) == 0


def test_flow_that_an_overlay_slows_down_is_no_object() -> None:
    covered = np.zeros((360, 640), bool)
    covered[30:90, 470:600] = True
    flow, sure = np.zeros((360, 640, 2), np.float32), np.ones((360, 640), np.float32)

    def evidence(camera_px: float, beside_px: float, left: int) -> float:
        flow[..., 0] = camera_px
        flow[20:100, left : left + 60, 0] = beside_px
        samples = sample_flow(flow, sure, texture(360, 640), covered)
        return object_evidence(samples, fit_plane(samples))

    assert evidence(10, 0, left=415) == 0
    assert evidence(10, 0, left=100) > 0.5
    assert evidence(0, 10, left=415) > 0.5, "a fixed camera is blind beside its clock"


def test_keyframes_have_the_mask_that_is_known_at_the_end_of_their_shot() -> None:
    images = np.stack([texture(90, 160, seed) for seed in range(6)])
    stage = opened("keyframe", "every")
    masks = [None, FIXED, None]
    for n, mask in enumerate(masks):
        frames = clip_of(images[2 * n : 2 * n + 2], (2 * n + np.arange(2)) * 10**8, shot=n // 2)
        frames = replace(frames, index=2 * n + np.arange(2))
        stage.process(frames, overlay=Overlay(clip=frames.clip, mask=mask))
    found = stage.finish().masks
    assert [bool(mask.any()) for mask in found] == [True] * 4 + [False] * 2
    np.testing.assert_array_equal(found[0], FIXED)


def test_the_largest_mask_is_drawn_and_no_mask_gives_no_file(tmp_path: Path) -> None:
    frames, _ = results.clips()[0]
    mask = np.zeros(frames.images.shape[1:3], bool)
    mask[:10] = True
    bare, masked = Overlay(clip=frames.clip), Overlay(clip=frames.clip, mask=mask)
    assert results.export("overlay", tmp_path, [(frames, bare)]).artifacts == {}
    heard = results.export("overlay", tmp_path, [(frames, masked), (frames, bare)])
    assert heard.artifacts == {"overlay.jpg": "what is fixed to the picture"}
    drawn = cv2.imread(str(tmp_path / "overlay.jpg"))[..., ::-1].astype(int)
    away = np.abs(drawn - frames.images[-1]).mean(axis=(1, 2))
    assert away[:9].min() > 25
    assert away[12:].max() < 12
