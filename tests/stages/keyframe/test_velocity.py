"""The image motion at the moment of a keyframe."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from pipeline.contract import Context
from pipeline.storage import Snapshots
from stages.keyframe import parallax
from stages.keyframe._velocity import image_velocity
from tests.stages.keyframe.test_keyframe import chosen, clips
from tests.stages.sample.test_adaptive import Gray, pan, scene

SIZE = 640, 360


def previews(px: float) -> np.ndarray:
    """Return two previews between which an image of `SIZE` moves to the left."""
    return np.stack([Gray(0, 0, one).luma(160) for one in pan(scene(0), 2, px, start=50)])


@pytest.mark.parametrize("px", [1.0, 24.0])
def test_it_is_in_pixels_of_the_image_per_second(px: float) -> None:
    velocity = image_velocity(previews(px), 0.05, SIZE)
    error = np.linalg.norm(velocity * 0.05 - [-px, 0], axis=-1)
    assert np.quantile(error, 0.9) < 0.2


@pytest.mark.parametrize(("between_s", "rows"), [(0.0, 90), (2.0, 90), (0.05, 8)])
def test_a_single_frame_slides_and_a_narrow_strip_have_none(between_s: float, rows: int) -> None:
    assert not image_velocity(previews(4)[:, :rows], between_s, SIZE).any()


def test_each_keyframe_has_its_own_also_after_a_snapshot(tmp_path: Path) -> None:
    def with_adjacent(frames):
        adjacent = np.stack([previews(4 + i / 4) for i in frames.index])
        around_ns = frames.pts_ns[:, None] + np.array([-40_000_000, 40_000_000])
        return replace(frames, adjacent=adjacent, adjacent_ns=around_ns)

    parts = [(with_adjacent(frames), motion) for frames, motion in clips(3.0, 46)]
    stage = parallax.Model(parallax.Config())
    stage.open(Context(grows=True))
    for part in parts:
        stage.process(*part)
        state = stage.snapshot()
        stage.open(Context(grows=True))
        stage.restore(state)
    # They are files, which are written once, and not part of every snapshot.
    Snapshots(tmp_path).save(1, state)
    assert '"<f4", [32, 32, 2]' not in (tmp_path / "1.json").read_text()
    assert any("velocity" in frame for frame in state["frames"])
    keyframes = stage.finish()
    assert keyframes.velocity is not None
    speed = np.median(keyframes.velocity[..., 0], axis=(1, 2))
    # The images are a quarter of `SIZE`.
    assert speed == pytest.approx(-(4 + keyframes.index / 4) / 4 / 0.08, rel=0.02)
    assert np.array_equal(keyframes.velocity, chosen(parts, Context(grows=True)).velocity)
    assert chosen(clips(3.0, 46), Context(grows=True)).velocity is None
