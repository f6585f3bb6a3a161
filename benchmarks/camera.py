"""A live camera through the whole command: lost frames, delay of events, restarts.

    python -m benchmarks.camera [--runner cluster] [--seconds 120] [--restarts 5] [step.option=…]
    python -m benchmarks.camera disconnects      # see benchmarks/disconnects.py

A server in a process of its own plays a rendered tour of a room over and over (640x360, 30 fps,
H.264 without B-frames) as a camera would. `reel3d watch` follows it with its preset, and prints

- how many frames came and were dropped (bar: below 1 %);
- when an event stands on standard output, after its end and after the last frame of the clip in
  which it ends (bar for the latter: half below 1 s, 99 % below 2 s);
- how long no frame came around each of the restarts of the server, from the last frame before to
  the first after, the server's own absence taken off (bar: 3 s), and whether the run folder is
  whole: every artifact there with its checksum.
"""

from __future__ import annotations

import argparse
import json
import os
import select
import subprocess
import sys
import tempfile
import time
from pathlib import Path
from statistics import median
from typing import Any

import numpy as np
import pyarrow.parquet as pq

from benchmarks import disconnects
from pipeline.storage import RunFolder
from tests.support.paths import ROOT
from tests.support.rtsp_server import Loopback
from tests.support.scenes import encode, tour

DOWN_S = 1.0
"""How long the server stays away."""


def watch(
    url: str,
    out: Path,
    *words: str,
    stdout: int = subprocess.PIPE,
    stderr: int = subprocess.DEVNULL,
) -> subprocess.Popen[str]:
    """Start the command."""
    command = [sys.executable, "-m", "pipeline.cli", "watch", url, "--out", str(out), *words]
    return subprocess.Popen(
        command,
        env={**os.environ, "PYTHONPATH": str(ROOT)},
        stdout=stdout,
        stderr=stderr,
        text=True,
    )


def began_at(server: Loopback, command: subprocess.Popen[str]) -> float:
    """Wait until a connection of a command plays; return when that was."""
    assert server.process is not None
    assert server.process.stdout is not None
    while not select.select([server.process.stdout], [], [], 1.0)[0]:
        if command.poll() is not None:
            raise RuntimeError(f"the command ended with exit code {command.returncode}")
    return server.played_at()


def seen_events(command: subprocess.Popen[str]) -> list[tuple[dict[str, Any], float]]:
    """Read standard output until the command ends; return each event with its time."""
    assert command.stdout is not None
    seen = [(json.loads(line), time.time()) for line in command.stdout if line.startswith("{")]
    command.wait()
    return seen


def decode_figures(out: Path) -> dict[str, Any]:
    """Return what the decoder measured."""
    manifest = json.loads((out / "manifest.json").read_text(encoding="utf-8"))
    return next(stage for stage in manifest["stages"] if stage["step"] == "decode")["metrics"]


def steady(film: Path, out: Path, options: argparse.Namespace) -> None:
    """Follow a camera that does nothing wrong."""
    with Loopback(film, loop=True) as server:
        words = ["--for", str(options.seconds), "--runner", options.runner, *options.words]
        command = watch(server.url(), out, *words)
        start = began_at(server, command)
        seen = seen_events(command)
    said = decode_figures(out)
    print(
        f"{said['stream_s']:.0f} s of 640x360 at 30 fps: {said['received_frames']:.0f} frames, "
        f"{said['dropped_frames']:.0f} dropped ({100 * said['dropped_share']:.2f} %), "
        f"exit code {command.returncode}"
    )
    table = pq.read_table(out / "frames.parquet").to_pydict()
    ends: dict[str, float] = dict(zip(table["clip"], table["pts_s"], strict=True))
    clip_ends = np.array(sorted(ends.values()))
    delays: dict[str, list[tuple[float, float]]] = {"all": []}
    for event, at in seen:
        end = event["end_s"]
        # What ends with the stream had no later picture to show that it ended.
        if end < clip_ends[-1] - 2:
            clip_end = clip_ends[np.searchsorted(clip_ends, end)]
            kind = "tracked object" if "track" in event else event["kind"]
            for name in (kind, "all"):
                delays.setdefault(name, []).append((at - start - end, at - start - clip_end))
    print("events           number  after their end (50, 99 %, most), after their clip's, in s")
    for name, pairs in delays.items():
        figures = np.percentile(np.array(pairs), (50, 99, 100), axis=0).T.ravel()
        print(f"{name:16} {len(pairs):6}", *(f"{figure:7.2f}" for figure in figures))


def restarts(film: Path, out: Path, options: argparse.Namespace) -> None:
    """Kill the server and start it again, several times."""
    away: list[float] = []
    with Loopback(film, loop=True) as server:
        command = watch(server.url(), out, "--runner", options.runner, *options.words)
        began_at(server, command)
        time.sleep(6)
        for _ in range(options.restarts):
            server.kill()
            gone = time.time()
            time.sleep(DOWN_S)
            server.start()
            away.append(time.time() - gone)
            began_at(server, command)
            time.sleep(6)
        command.terminate()
        command.communicate()
        code = command.returncode
    said = decode_figures(out)
    table = pq.read_table(out / "frames.parquet").to_pydict()
    pts, shot = np.array(table["pts_s"]), np.array(table["clip"])
    assert np.all(np.diff(pts) > 0), "times do not rise"
    gaps = sorted(np.diff(pts))[-options.restarts :]
    waits = [gap - down for gap, down in zip(sorted(gaps), sorted(away), strict=True)]
    print(
        f"{options.restarts} restarts: frames again {median(waits):.2f} s after the server was "
        f"back (at most {max(waits):.2f}); {said['segments']:.0f} segments, "
        f"{said['dropped_frames']:.0f} frames dropped, exit code {code}, {len(set(shot))} clips"
    )
    folder = RunFolder(out)
    manifest = folder.manifest()
    assert manifest is not None, "the run folder is not whole"
    listed = [a for a in manifest["artifacts"] if a != folder.describe(a["path"], a["kind"])]
    print(f"run folder: {len(manifest['artifacts'])} artifacts, {len(listed)} damaged or missing")


def main() -> None:
    """Measure and print."""
    if sys.argv[1:2] == ["disconnects"]:
        disconnects.main(sys.argv[2:])
        return
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    parser.add_argument("--runner", choices=("local", "cluster"), default="local")
    parser.add_argument("--seconds", type=float, default=120)
    parser.add_argument("--restarts", type=int, default=5)
    parser.add_argument("words", nargs="*", help="options such as splat.model=none")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="reel3d-camera-") as folder:
        film = Path(folder) / "tour.mp4"
        images = tour(0).images
        # There and back again, so that it loops without a cut.
        encode(film, np.concatenate([images, images[::-1]]), bframes=0)
        steady(film, Path(folder) / "steady", options)
        if options.restarts:
            restarts(film, Path(folder) / "restarts", options)


if __name__ == "__main__":
    main()
