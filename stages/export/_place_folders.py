"""Which keyframes the folders of a camera run hold: the run folder itself, and earlier places."""

from __future__ import annotations

import json
from collections.abc import Callable
from pathlib import Path
from typing import Any

from pipeline.contract import Stage, Views
from pipeline.contract.places import earlier_places, keeps_beginning
from stages.export._publish import publish

__all__ = ["CAMERAS", "archive_of", "images_in", "keyframes_in", "publish_splats"]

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


def archive_of(folder: Path, index: set[int], dropped_before: int) -> Path | None:
    """Return the earlier place of a run folder that a state belongs to; None if there is none."""
    for other in earlier_places(folder):
        if keeps_beginning(keyframes_in(other), index, dropped_before):
            return other
    return None


def publish_splats(
    stage: Stage[Any], name: str, views: Views | None, write: Callable[[Path], object]
) -> None:
    """Write a file of splats, unless the camera has left their place while they were trained."""
    folder = stage.context.folder
    assert folder is not None, "exporters are opened with a run folder"

    def outdated() -> bool:
        return views is not None and views.growing and not _holds(folder, views)

    if outdated():
        return
    with publish(stage, name, "splats") as path:
        write(path)
    if outdated():
        # The files of the place are written by another thread.
        (folder / name).unlink(missing_ok=True)


def _holds(folder: Path, views: Views) -> bool:
    """Return whether the run folder holds the place of an older state, in the same world.

    It does not if the camera has left that place, if it was joined to an earlier one, or if the
    last views were taken back. Without cameras in the folder, nothing contradicts it.
    """
    index, here = set(views.index.tolist()), keyframes_in(folder)
    if here and (index.isdisjoint(here) or min(here) < min(index) or max(here) < max(index)):
        return False
    return archive_of(folder, index, views.dropped_before) is None
