"""Which keyframes the folders of a camera run hold: the run folder itself, and earlier places."""

from __future__ import annotations

import json
from pathlib import Path

from pipeline.contract import Views
from pipeline.contract.places import earlier_places, keeps_beginning

__all__ = ["CAMERAS", "holds", "images_in", "keyframes_in"]

CAMERAS = "transforms.json"


def images_in(folder: Path) -> list[Path]:
    """Return the images of the place in a folder, relative to it; none without its cameras."""
    try:
        frames = json.loads((folder / CAMERAS).read_bytes())["frames"]
    except FileNotFoundError:
        return []
    return [Path("images", Path(frame["file_path"]).name) for frame in frames]


def keyframes_in(folder: Path) -> set[int]:
    """Return the source indices of the keyframes of the place in a folder."""
    return {int(image.stem) for image in images_in(folder)}


def holds(folder: Path, views: Views) -> bool:
    """Return whether the run folder holds the place of an older state, in the same world.

    It does not if the camera has left that place, if it was joined to an earlier one, or if the
    last views were taken back. Without cameras in the folder, nothing contradicts it.
    """
    index, here = set(views.index.tolist()), keyframes_in(folder)
    if here and (index.isdisjoint(here) or min(here) < min(index) or max(here) < max(index)):
        return False
    earlier = map(keyframes_in, earlier_places(folder))
    return not any(keeps_beginning(some, index, views.dropped_before) for some in earlier)
