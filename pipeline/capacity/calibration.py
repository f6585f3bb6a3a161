"""Fit the cost model of a chain from two profiles on this machine.

A short video runs through the chain at two sizes (`pipeline.capacity.profiler`), which separates
the part of a cost that depends on the size. The video is synthetic unless one is given; what a
sampler selects, and so the cost of a second of video, depends on its content.
"""

from __future__ import annotations

import os
import platform
import resource
import subprocess
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any

import numpy as np

from pipeline.capacity.cost_model import (
    Costs,
    FilmCosts,
    LinearCost,
    OutputSize,
    RuntimeCosts,
    StageCosts,
)
from pipeline.capacity.profiler import Profile, StageProfile, profile_run
from pipeline.config import RunConfig
from pipeline.contract import Probe
from pipeline.errors import UsageError
from pipeline.interpreter import PYTHON, search_path
from pipeline.machine import cpu_count

__all__ = ["costs_of", "make_film", "measure"]

START = """
import resource, sys
import ray, pipeline.cluster.stage_actor
from pipeline.contract.stage import Context, find, options_of
for word in sys.argv[1:]:
    step, model = word.split("/")
    stage = find(step, model)(options_of(step, model)())
    stage.fetch()
    if step not in ("export", "report"):
        stage.open(Context())
"""
"""Startup of a worker in a separate process, since imports only cost time once per process."""


def make_film(path: Path, *, width: int, height: int, fps: float, seconds: float) -> None:
    """Render a video of a textured wall from a handheld camera, with some grain; H.264.

    Args:
        path: An .mp4 file to write.
        width: Width in px, even.
        height: Height in px, even.
        fps: Frames a second.
        seconds: Duration.
    """
    import av

    rng = np.random.default_rng(0)
    tall, wide = height + 256, width + 256
    wall = sum(
        np.kron(rng.random((tall // cell + 1, wide // cell + 1, 3)), np.ones((cell, cell, 1)))[
            :tall, :wide
        ]
        * weight
        for cell, weight in ((64, 110.0), (16, 70.0), (4, 40.0))
    )
    wall = np.asarray(wall, np.uint8)
    with av.open(str(path), "w") as container:
        stream: Any = container.add_stream("libx264", rate=round(fps))
        encoder = stream.codec_context
        encoder.width, encoder.height, encoder.pix_fmt = width, height, "yuv420p"
        encoder.options = {"crf": "23", "preset": "veryfast", "g": "60"}
        for number in range(round(fps * seconds)):
            t = number / fps
            x = int(128 + 110 * np.sin(0.9 * t) + 10 * np.sin(5 * t))
            y = int(128 + 90 * np.sin(0.7 * t + 1) + 8 * np.sin(6 * t))
            image = np.ascontiguousarray(wall[y : y + height, x : x + width])
            for packet in stream.encode(av.VideoFrame.from_ndarray(image, format="rgb24")):
                container.mux(packet)
        for packet in stream.encode(None):
            container.mux(packet)


def measure(
    config: RunConfig, film: Path, small: Path, *, alone: bool, runtime: RuntimeCosts | None = None
) -> Costs:
    """Run the chain on a video in two sizes; return the costs of its stages.

    Args:
        config: The chain and its options.
        film: The video.
        small: The same video in a smaller size, or another one; if it is not smaller, costs are
            assumed to be proportional to the number of pixels.
        alone: Whether a run has only this stream, so that its decoder may use all threads.
        runtime: Overhead of Ray and the driver, if known.

    Raises:
        Reel3dError: The video cannot be used, or a stage fails on it.
    """
    with tempfile.TemporaryDirectory(prefix="reel3d-plan-") as folder:
        # The first run loads libraries and compiles, so its result is discarded.
        profile_run(config, small, Path(folder) / "warm", alone=alone)
        less = profile_run(config, small, Path(folder) / "small", alone=alone)
        more = profile_run(config, film, Path(folder) / "full", alone=alone)
    decode = config.choices[0].name
    return costs_of(
        less, more, config, runtime or RuntimeCosts(), lambda name: _start_s(name, decode)
    )


def costs_of(
    less: Profile,
    more: Profile,
    config: RunConfig,
    runtime: RuntimeCosts,
    starts: Callable[[str], float],
) -> Costs:
    """Fit the cost model to the profiles of two videos.

    Args:
        less: Profile of the smaller video.
        more: Profile of the larger video.
        config: The chain of both.
        runtime: Overhead of Ray and the driver.
        starts: Returns the CPU seconds for starting a stage's worker.
    """
    probe = more.probe
    fps = probe.fps or 0.0
    more_s, less_s = (_length_s(trial.probe, config) for trial in (more, less))
    if not (more.clips and fps and more_s):
        raise UsageError(
            "the costs cannot be measured on a video with unknown duration or frame rate; give "
            "another one with --like FILM"
        )
    head = next(name for name in more.stages if name.startswith("sample/"))
    stages: dict[str, StageCosts] = {}
    for name, spent in more.stages.items():
        other = less.stages.get(name, StageProfile())
        if name == head:
            frames = less_s * (less.probe.fps or 0.0), more_s * fps
            pixels = [p.source_width * p.source_height / 1e6 for p in (less.probe, probe)]
        else:
            frames = less.frames, more.frames
            pixels = [p.width * p.height / 1e6 for p in (less.probe, probe)]
        at = (pixels[0], pixels[1])
        delivered = more.frames * probe.width * probe.height
        stages[name] = StageCosts(
            clip=_law((other.clip_s, spent.clip_s), frames, at),
            end=_law((other.end_s, spent.end_s), frames, at),
            start_s=starts(name),
            width=min(max(1.0, spent.clip_s / max(spent.wall_s, 1e-9)), 1024.0),
            makes={
                kind: OutputSize(
                    share=min(1.0, count / more.clips), per_pixel_bytes=size / delivered
                )
                for kind, (count, size) in spent.made.items()
            },
            ends={
                kind: OutputSize(per_pixel_bytes=size / delivered)
                for kind, size in spent.ended.items()
            },
        )
    side = getattr(config.choices[0].options, "max_side", max(probe.width, probe.height))
    film = FilmCosts(
        width=probe.source_width,
        height=probe.source_height,
        fps=fps,
        clip_s=more_s / more.clips,
        clip_frames=more.frames / more.clips,
        max_side=side,
    )
    return Costs(made_on=_machine(), film=film, runtime=runtime, stages=stages)


def _length_s(probe: Probe, config: RunConfig) -> float:
    """Return the duration of the decoded part of a video, s."""
    options = config.choices[0].options
    until_s = getattr(options, "end_s", None)
    since_s = getattr(options, "start_s", 0.0)
    length_s = probe.duration_s or 0.0
    return max(0.0, (length_s if until_s is None else min(length_s, until_s)) - since_s)


def _law(
    seconds: tuple[float, float], frames: tuple[float, float], megapixels: tuple[float, float]
) -> LinearCost:
    """Fit both measurements with a cost per frame and a cost per pixel."""
    less, more = (s / max(n, 1e-9) for s, n in zip(seconds, frames, strict=True))
    apart = megapixels[1] - megapixels[0]
    slope = (more - less) / apart if apart > 1e-3 and less else more / max(megapixels[1], 1e-9)
    slope = min(max(0.0, slope), more / max(megapixels[1], 1e-9))
    return LinearCost(per_frame_s=max(0.0, more - slope * megapixels[1]), per_megapixel_s=slope)


def _start_s(name: str, decode: str) -> float:
    """Return the CPU seconds for starting a worker, in addition to those of Ray itself."""
    words = [decode, name] if name.startswith("sample/") else [name]
    bare = _child_s([])
    return max(0.0, _child_s(words) - bare)


_children: dict[tuple[str, ...], float] = {}


def _child_s(words: list[str]) -> float:
    if tuple(words) not in _children:
        before = resource.getrusage(resource.RUSAGE_CHILDREN)
        command, env = [*PYTHON, "-c", START, *words], os.environ | search_path()
        subprocess.run(command, env=env, check=True, capture_output=True)
        after = resource.getrusage(resource.RUSAGE_CHILDREN)
        spent = after.ru_utime + after.ru_stime - before.ru_utime - before.ru_stime
        _children[tuple(words)] = spent
    return _children[tuple(words)]


def _machine() -> str:
    return f"{platform.machine()}, {cpu_count()} cores, {platform.system()}"
