"""The pixels of keyframes: right in every state of a growing place, and stored once."""

import tracemalloc
from collections.abc import Iterator
from dataclasses import replace

import numpy as np
import pytest

from pipeline.contract import Context, Frames, Keyframes, Masks, Overlay
from stages.keyframe import parallax
from tests.stages.keyframe.test_keyframe import H, W, clips

FRAMES = 250


def moving_column(frames: Frames) -> Masks:
    """Return masks in which each frame has a column of its own."""
    moving = np.zeros((len(frames.index), H, W), np.bool_)
    moving[np.arange(len(moving)), :, frames.index % W] = True
    return Masks(
        clip=frames.clip,
        moving=moving,
        frame=np.zeros(0, np.int32),
        box=np.zeros((0, 4), np.float32),
        score=np.zeros(0, np.float32),
        label=(),
        model="segment/moving",
    )


def states(*, bar_grows: bool = False, **options) -> Iterator[tuple[Keyframes, np.ndarray]]:
    """Yield each state of a camera with depth, and the bar that is fixed to its image by then."""
    stage = parallax.Model(parallax.Config(step=0.01, min_keyframes=4, **options))
    stage.open(Context(grows=True))
    bar = np.zeros((H, W), np.bool_)
    for frames, motion in clips(1.0, FRAMES, size=4):
        bar = bar.copy()
        bar[: 1 + bar_grows * frames.index[0] // 50] = True
        frames = replace(frames, depth=frames.images[..., 0] + np.float32(1))
        overlay = Overlay(clip=frames.clip, mask=bar)
        if state := stage.process(frames, motion, moving_column(frames), overlay):
            yield state, bar
    yield stage.finish(), bar


@pytest.mark.parametrize("every", [1, 7])
def test_states_stay_right_while_keyframes_are_dropped_and_an_overlay_grows(every: int) -> None:
    """The memory of states that are not held is used again."""
    made = states(bar_grows=True, max_keyframes=20, drop_oldest=True)
    held = [state for n, state in enumerate(made) if n % every == 0]
    assert held[-1][0].index[0] > 100
    for keyframes, bar in held:
        index = keyframes.index[:, None, None]
        assert np.all(keyframes.images == index[..., None])
        assert np.all(keyframes.depth == index + 1)
        assert np.all(keyframes.invalid == bar)
        assert np.all(keyframes.masks == bar | (np.arange(W) == index % W))


@pytest.mark.parametrize("field", ["images", "depth", "masks", "invalid"])
def test_later_states_do_not_copy_earlier_keyframes(field: str) -> None:
    first, *_, before, last = (getattr(keyframes, field) for keyframes, _ in states())
    assert np.shares_memory(first, before)
    assert np.shares_memory(first, last)


def test_the_stage_has_no_second_copy_of_the_pixels() -> None:
    """Shared memory is not traced."""
    tracemalloc.start()
    try:
        used = [(one.images.nbytes, tracemalloc.get_traced_memory()[0]) for one, _ in states()]
    finally:
        tracemalloc.stop()
    images_bytes, traced_bytes = np.subtract(used[-2], used[10])
    assert traced_bytes < 0.8 * images_bytes
