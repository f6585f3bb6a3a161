"""The stages of preset live on a file, clip by clip and without a clock."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import closing
from pathlib import Path
from typing import Any

from pipeline.config import load
from pipeline.contract import Context, Event, Keyframes, Source
from pipeline.contract.stage import find

STEPS = ("decode", "sample", "flow", "overlay", "segment", "keyframe", "pose", "depth", "fuse")


def live_stages(
    path: Path, words: Sequence[str] = (), report: Callable[[Event], None] = lambda _: None
) -> dict[str, Any]:
    """Return the open stages up to the surface, by step; `words` are options of the command."""
    stages = {}
    for one in load(preset="live", overrides=list(words), uri=str(path)).choices:
        if one.step in STEPS:
            stages[one.step] = find(one.step, one.model)(one.options)
            stages[one.step].open(Context(threads=1, grows=True, report=report))
    return stages


def growing_keyframes(path: Path, stages: dict[str, Any]) -> Iterator[tuple[float, Keyframes]]:
    """Yield each state of the keyframes, with the time of the last frame of its clip, s."""
    source = Source(uri=str(path), shown=str(path), name=path.stem)
    with closing(stages["decode"].process(source)) as reader:
        for frames in stages["sample"].process(reader):
            motion = stages["flow"].process(frames)
            overlay = stages["overlay"].process(frames, motion)
            masks = stages["segment"].process(frames, motion, overlay)
            keyframes = stages["keyframe"].process(frames, motion, masks, overlay)
            if keyframes is not None:
                yield float(frames.pts_ns[-1]) / 1e9, keyframes
