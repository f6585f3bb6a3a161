"""The process that reads a source waits for the chain."""

import time
from contextlib import closing
from pathlib import Path

import numpy as np

from pipeline.config import load
from pipeline.contract import Context, Event, Frames, Metric, Source
from pipeline.contract.stage import find
from pipeline.worker.child_process import ChildProcess
from pipeline.worker.transfer import SHARED_BYTES
from tests.support.scenes import encode


def test_large_clips_do_not_pile_up_between_the_processes(tmp_path: Path) -> None:
    path = tmp_path / "film.mp4"
    encode(path, np.full((60, 360, 640, 3), 128, np.uint8))
    words = ["decode.model=camera", "decode.buffer_frames=8", "sample.model=fps", "sample.fps=30"]
    head = load(overrides=[*words, "sample.clip_frames=4"], uri=str(path)).choices[:2]
    stages = [find(one.step, one.model)(one.options) for one in head]
    heard, clips = list[Event](), list[Frames]()
    with closing(ChildProcess(stages, [(one.step, one.model) for one in head])) as child:
        child.open(Context(), [heard.append] * 2)
        for message in child.process({"source": Source(uri=str(path), shown="film", name="film")}):
            if isinstance(message, Frames):
                time.sleep(0 if clips else 2.5)
                clips.append(message)
    assert clips[0].images.nbytes > SHARED_BYTES
    figures = {event.name: event.value for event in heard if isinstance(event, Metric)}
    assert figures["dropped_frames"] > 25
