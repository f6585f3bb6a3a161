"""Cached stage costs of this machine, measured on demand."""

from __future__ import annotations

import hashlib
import json
import os
import platform
import tempfile
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

from pipeline.atomic import write_text
from pipeline.capacity.cost_model import Costs
from pipeline.config import RunConfig
from pipeline.errors import OutputError
from pipeline.machine import cpu_count
from pipeline.version import version

__all__ = ["kept_costs"]

SECONDS = 8.0
"""Duration of the synthetic video, and the longest part used of a given one."""


def kept_costs(
    config: RunConfig,
    *,
    width: int,
    height: int,
    fps: float,
    film: Path | None,
    again: bool,
    say: Callable[[str], None],
) -> tuple[Costs, str]:
    """Return the costs of a chain, and the file that stores them.

    Args:
        config: The chain; its source is a video.
        width: Width of the planned streams, px.
        height: Height of the planned streams, px.
        fps: Frame rate of the planned streams.
        film: Video to measure on; None for a synthetic one.
        again: Measure even if cached.
        say: Receives messages for the user.

    Raises:
        Reel3dError: The costs cannot be measured or saved.
    """
    about = [
        {**config.as_tree(), "run": config.run.model_dump(mode="json")},
        (width, height, fps),
        [str(film.resolve()), film.stat().st_mtime_ns] if film else None,
        version(),
        [platform.machine(), cpu_count()],
    ]
    key = hashlib.sha256(json.dumps(about, sort_keys=True).encode()).hexdigest()[:10]
    root = os.environ.get("REEL3D_CACHE", "")
    folder = (Path(root) if root else Path.home() / ".cache" / "reel3d") / "costs"
    path = folder / f"{Path(config.preset).stem}-{width}x{height}-{fps:g}fps-{key}.json"
    if path.is_file() and not again:
        return Costs.read(path), str(path)
    what = film.name if film else f"a synthetic video of {SECONDS:g} s"
    say(f"measuring what the stages cost on this machine, with {what} ...")
    costs = _measured(config, width, height, fps, film)
    try:
        folder.mkdir(parents=True, exist_ok=True, mode=0o700)
        write_text(path, costs.as_json())
    except (OSError, OutputError) as error:
        why = getattr(error.__cause__ or error, "strerror", error)
        raise OutputError(
            f"the costs cannot be kept in {folder} ({why}); let REEL3D_CACHE name a "
            "folder that can be written"
        ) from None
    return costs, str(path)


def _measured(config: RunConfig, width: int, height: int, fps: float, film: Path | None) -> Costs:
    from pipeline.capacity.calibration import make_film, measure

    with tempfile.TemporaryDirectory(prefix="reel3d-film-") as folder:
        if film is not None:
            return measure(_beginning(config), film, film, alone=False)
        large, small = Path(folder) / "large.mp4", Path(folder) / "small.mp4"
        # H.264 requires even dimensions.
        sides = (max(16, side // 2 * 2) for side in (width, height))
        halves = (max(16, side // 4 * 2) for side in (width, height))
        for path, (wide, high) in ((large, sides), (small, halves)):
            make_film(path, width=wide, height=high, fps=fps, seconds=SECONDS)
        return measure(config, large, small, alone=False)


def _beginning(config: RunConfig) -> RunConfig:
    """Return the same chain, limited to the first seconds of a video."""
    decode, *others = config.choices
    options = decode.options.model_copy(update={"end_s": SECONDS})
    return replace(config, choices=(replace(decode, options=options), *others))
