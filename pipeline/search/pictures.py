"""Pictures of what a run showed at some time."""

from __future__ import annotations

import re
from pathlib import Path

import numpy as np
import numpy.typing as npt

from pipeline.api import Run
from pipeline.errors import UsageError
from pipeline.search.place import FARTHEST_S, apart_in_shot, cuts_of, places_of

__all__ = ["picture_at", "picture_times", "read_picture"]

STORYBOARD = "storyboard.vtt"
CUE = re.compile(r"(\d+):(\d\d):(\d\d\.\d+) --> .*\n(.+)#xywh=(\d+),(\d+),(\d+),(\d+)")
"""Start of a cue, the file with its picture, and where that is in it."""


def picture_at(run: Run, at_s: float) -> npt.NDArray[np.uint8] | None:
    """Return what a run showed at a time, RGB [H, W, 3]; None if it kept no picture of then.

    It is the keyframe with a pose nearest to that time, or a smaller picture of the storyboard.
    """
    near: list[tuple[float, Path]] = []
    for place in places_of(run):
        row, cameras = place.nearest(at_s), place.cameras
        if row is not None and cameras is not None and cameras.pts_ns is not None:
            path = place.run.folder / cameras.names[row]
            near.append((abs(cameras.pts_ns[row] / 1e9 - at_s), path))
    if near:
        return read_picture(min(near)[1])
    cues = _cues(run)
    apart_s = apart_in_shot(np.array([*cues]), at_s, cuts_of(run))
    if apart_s.min(initial=np.inf) > FARTHEST_S:
        return None
    name, x, y, width, height = [*cues.values()][int(np.argmin(apart_s))]
    left, top = int(x), int(y)
    sheet = read_picture(run.folder / Path(name).name)
    return sheet[top : top + int(height), left : left + int(width)]


def picture_times(run: Run) -> list[float]:
    """Return the times of the keyframes, and of the storyboard where there are none, sorted, s."""
    posed = (place.cameras for place in places_of(run))
    times_ns = [one.pts_ns for one in posed if one is not None and one.pts_ns is not None]
    keyframes = np.concatenate([np.zeros(0), *times_ns]) / 1e9
    others = (s for s in _cues(run) if np.abs(keyframes - s).min(initial=np.inf) > FARTHEST_S)
    return sorted({*keyframes.tolist(), *others})


def _cues(run: Run) -> dict[float, list[str]]:
    """Return file, left, top, width and height of the storyboard's pictures by their time."""
    try:
        cues = CUE.findall((run.folder / STORYBOARD).read_text(encoding="utf-8"))
    except OSError:
        return {}
    return {3600 * int(h) + 60 * int(m) + float(s): where for h, m, s, *where in cues}


def read_picture(path: Path) -> npt.NDArray[np.uint8]:
    """Read an image file, upright, as RGB [H, W, 3].

    Raises:
        UsageError: It is missing or no image.
    """
    from PIL import Image, ImageOps

    try:
        with Image.open(path) as image:
            return np.asarray(ImageOps.exif_transpose(image).convert("RGB"))
    except FileNotFoundError:
        raise UsageError(f"there is no image {path}") from None
    except (OSError, ValueError, Image.DecompressionBombError) as error:
        raise UsageError(f"{path} cannot be read as an image: {error}") from None
