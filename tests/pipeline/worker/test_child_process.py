"""The process that reads a source waits for the chain."""

import signal
import threading
import time
from contextlib import closing
from pathlib import Path

import numpy as np
import pytest

from pipeline import running_time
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


def test_a_pause_of_this_process_does_not_count_against_the_child(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As after Ctrl-Z and `fg`: the clock jumps while the child is awaited."""
    path = tmp_path / "film.mp4"
    encode(path, np.full((10, 96, 160, 3), 128, np.uint8))
    head = load(uri=str(path)).choices[:2]
    stages = [find(one.step, one.model)(one.options) for one in head]
    monotonic, jumped_s = time.monotonic, [0.0]
    monkeypatch.setattr(time, "monotonic", lambda: monotonic() + jumped_s[0])
    monkeypatch.setattr(running_time, "_read_at", monotonic())
    monkeypatch.setattr(running_time, "_stopped_s", 0.0)
    with closing(ChildProcess(stages, [(one.step, one.model) for one in head])) as child:
        child.open(Context(), [lambda _: None] * 2)
        assert child._worker is not None
        process = child._worker.process
        process.send_signal(signal.SIGSTOP)
        threading.Timer(0.5, jumped_s.insert, (0, 1000.0)).start()
        threading.Timer(1.5, process.send_signal, (signal.SIGCONT,)).start()
        source = Source(uri=str(path), shown="film", name="film")
        assert any(isinstance(one, Frames) for one in list(child.process({"source": source})))
    assert jumped_s[0]
