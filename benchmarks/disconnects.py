"""A camera that is lost again and again: how soon the reader notices, and how soon it is back.

    python -m benchmarks.camera disconnects [--count 100] [--kinds killed cut …] [--tls]

The reader runs in this process with its default options, and a server in another one misbehaves
`count` times in each way:

- killed: all connections are closed and new ones refused for half a second;
- cut: the connection is closed;
- silent: nothing more comes, but the connection stays;
- gone: as silent, and for up to 6 s the server answers nothing, like a camera without power;
- changed: as cut, and every connection has another size, frame rate or codec than the one before
  (H.264, HEVC, Motion JPEG).

Bars: noticed within 5 s; ten pictures within 3 s after both that and the return of the server, of
which they last 0.3 s, or 0.6 s; no thread, descriptor or megabyte more in the end. Every picture
must be the right one. `age` is how long ago the newest of the ten was taken, by its time in UTC: a
wrong time shows there.
"""

from __future__ import annotations

import argparse
import gc
import os
import random
import tempfile
import threading
import time
from collections.abc import Iterator
from dataclasses import dataclass, field
from datetime import datetime
from itertools import islice
from pathlib import Path
from typing import Any

import numpy as np

from pipeline.contract import Context, Source
from stages.decode.camera import Config, Model
from tests.support.media import number_of, numbered, write_video
from tests.support.rtsp_server import Loopback, certify

KINDS = ("killed", "cut", "silent", "gone", "changed")
DOWN_S, GONE_S = 0.5, 6.0
SEEN = 10
"""Number of pictures between two faults."""
WARM = 10
"""Number of faults before memory is counted."""


@dataclass
class Figures:
    """What was measured, a value for each fault."""

    noticed_s: list[float] = field(default_factory=list[float])
    back_s: list[float] = field(default_factory=list[float])
    age_s: list[float] = field(default_factory=list[float])
    held: list[tuple[int, int, float]] = field(default_factory=list[tuple[int, int, float]])
    """Threads, file descriptors and resident memory (MB) of this process."""

    def row(self, kind: str) -> str:
        """Return a line of the table."""
        threads, files, memory = (np.array(column) for column in zip(*self.held, strict=True))
        warm = min(WARM, len(memory) // 2)
        slope = np.polyfit(np.arange(len(memory) - warm), memory[warm:], 1)[0]
        return (
            f"{kind:8} {len(self.back_s):5} {_spread(self.noticed_s)} {_spread(self.back_s)}"
            f" {_spread(self.age_s)}"
            f"  {threads[warm]:3} -> {threads[-1]:<3} {files[warm]:3} -> {files[-1]:<3}"
            f" {memory[warm]:6.1f} -> {memory[-1]:6.1f} {1000 * slope:8.1f}"
        )


def _spread(values: list[float]) -> str:
    return "  {:5.2f} {:5.2f} {:5.2f}".format(*np.percentile(values, (50, 99, 100)))


def films(folder: Path, kind: str) -> list[Path]:
    """Write what the server plays: numbered pictures, so that each can be recognized."""
    plain = {"g": "15", "bf": "0", "tune": "zerolatency"}
    made = [write_video(folder / "a.mp4", map(numbered, range(60)), options=plain)]
    if kind == "changed":
        larger = (numbered(n, 320, 192) for n in range(60))
        made.append(write_video(folder / "b.mp4", larger, rate=15, options=plain))
        quiet = {"x265-params": "keyint=15:bframes=0:log-level=none"}
        hevc = map(numbered, range(60))
        made.append(write_video(folder / "c.mp4", hevc, codec="libx265", options=quiet))
        motion = (numbered(n, 240, 144) for n in range(60))
        made.append(
            write_video(
                *(folder / "d.mkv", motion),
                codec="mjpeg",
                pix_fmt="yuvj420p",
                options={"huffman": "default"},
            )
        )
    return made


def held() -> tuple[int, int, float]:
    """Return the threads, file descriptors and memory of this process."""
    gc.collect()
    pages = int(Path("/proc/self/statm").read_text(encoding="ascii").split()[1])
    memory = pages * os.sysconf("SC_PAGE_SIZE") / 2**20
    return len(os.listdir("/proc/self/task")), len(os.listdir("/proc/self/fd")), memory


def misbehave(server: Loopback, kind: str) -> float:
    """Make the server fail once; return when it is back, which may be later."""
    now = time.monotonic()
    if kind in ("cut", "changed", "silent"):
        server.tell("mute" if kind == "silent" else "cut")
        return now
    away_s = DOWN_S if kind == "killed" else random.uniform(0, GONE_S)
    server.tell("down" if kind == "killed" else "vanish")
    threading.Timer(away_s, server.tell, ("up",)).start()
    return now + away_s


def seen(frames: Iterator[Any]) -> float:
    """Check the first pictures of a connection against the film; return the time of the last, s."""
    first = list(islice(frames, SEEN))
    numbers = [number_of(frame.rgb()) for frame in first]
    assert numbers == list(range(SEEN)), f"wrong pictures: {numbers}"
    return first[-1].pts_ns / 1e9


def measure(kind: str, count: int, *, tls: bool) -> Figures:
    """Lose the camera `count` times in one way."""
    figures = Figures()
    with tempfile.TemporaryDirectory(prefix="reel3d-disconnects-") as folder:
        made = films(Path(folder), kind)
        encrypted = {"tls": certify(Path(folder))} if tls else {}
        with Loopback(*made, loop=True, cycle=True, **encrypted) as server:
            stage = Model(Config(tls_verify=False))
            stage.open(Context())
            reader = stage.process(Source(uri=server.url(), shown="camera", name="camera"))
            started_s = datetime.fromisoformat(reader.probe.started_at or "").timestamp()
            frames = reader.scan()
            seen(frames)
            for _ in range(count):
                began = time.monotonic()
                back = misbehave(server, kind)
                for _ in frames:
                    pass
                noticed = time.monotonic()
                frames = reader.scan()
                taken_s = started_s + seen(frames)
                first = time.monotonic()
                figures.age_s.append(abs(time.time() - taken_s))
                figures.noticed_s.append(noticed - began)
                figures.back_s.append(first - max(noticed, back))
                figures.held.append(held())
            reader.close()
    return figures


def main(words: list[str]) -> None:
    """Measure and print a table."""
    parser = argparse.ArgumentParser(prog="benchmarks.camera disconnects")
    parser.add_argument("--count", type=int, default=100)
    parser.add_argument("--kinds", nargs="+", choices=KINDS, default=KINDS)
    parser.add_argument("--tls", action="store_true", help="over rtsps://")
    options = parser.parse_args(words)
    print("median, 99 % and most, in s; threads, files and memory (MB) after the first faults, at")
    print("the end, and the slope of memory in MB per 1000 faults")
    times = "".join(f"{name:20}" for name in ("noticed", "pictures again", "age"))
    print(f"kind     count    {times}threads    files      memory")
    for kind in options.kinds:
        print(measure(kind, options.count, tls=options.tls).row(kind), flush=True)
