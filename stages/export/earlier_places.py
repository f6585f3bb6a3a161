"""`places/earlier-1`, …: the places that a camera has left, until it returns or stops.

The run folder itself shows the place where the camera is. This exporter must precede those that
write it, and needs `export/transforms`: all that it knows, it reads from the cameras in the
folders, so it continues after a restart.
"""

from __future__ import annotations

from itertools import count
from pathlib import Path
from typing import ClassVar, Literal

from pipeline.atomic import disk_errors, link_or_copy, remove_folder, replacing_folder
from pipeline.contract import Artifact, Options, Points, Stage, Views
from pipeline.contract.places import EARLIER, MOST_PLACES, PLACES, earlier_places
from stages.export._place_folders import CAMERAS, images_in, keyframes_in

__all__ = ["Config", "Model"]

SURFACE, SPLATS = ("points.ply", "mesh.ply"), "splats.ply"
FILES = (CAMERAS, "trajectory.tum", *SURFACE, SPLATS)
MODEL = "sparse/0"


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Keeps cameras, images, surface and splats of a place when another one replaces it.

    The files are hard links, so this takes milliseconds. A folder is removed when a later state, or
    a finished place, has some of its keyframes. Of more than `MOST_PLACES`, the smallest goes.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def process(self, views: Views, points: Points | None = None) -> None:
        """Prepare the folder for the files of these views."""
        folder = self.context.folder
        assert folder is not None, "exporters are opened with a run folder"
        # Further places of the finished run are written to `places/1` and so on.
        further = not views.growing and folder.parent.name == PLACES and folder.name.isdecimal()
        root = folder.parents[1] if further else folder
        index, here = set(views.index.tolist()), keyframes_in(folder)
        earlier = {other: keyframes_in(other) for other in earlier_places(root)}
        again = [other for other, some in earlier.items() if not index.isdisjoint(some)]
        with disk_errors(folder):
            if here and index.isdisjoint(here):
                if all(here.isdisjoint(some) for some in earlier.values()):
                    _keep(folder, root)
                for name in (SPLATS, *(SURFACE if points is None else ())):
                    (folder / name).unlink(missing_ok=True)
                here = set[int]()
            if views.growing and again:
                # Joined places are in the world of the one that began first.
                first = min(again, key=lambda other: min(earlier[other]))
                if not here or min(earlier[first]) < min(here):
                    _bring_back(first, folder)
            if views.growing or points is not None:
                for other in again:
                    remove_folder(other)
            by_size = sorted(earlier_places(root), key=lambda other: -len(images_in(other)))
            for other in by_size[MOST_PLACES - 1 :]:
                remove_folder(other)

    def finish(self) -> None:
        """List the places that no finished one has replaced."""
        folder = self.context.folder
        assert folder is not None, "exporters are opened with a run folder"
        for other in earlier_places(folder):
            path = other.relative_to(folder).as_posix()
            self.context.report(Artifact(path=path, kind="unfinished place"))
            self.warn(
                f"{path} is a place as it was when the camera left it: it could not be finished, "
                "so it is neither refined nor checked"
            )


def _keep(folder: Path, root: Path) -> None:
    """Link the files of the place in a folder into a new folder of the run."""
    names = (root / PLACES / f"{EARLIER}{number}" for number in count(1))
    model = [path.relative_to(folder) for path in (folder / MODEL).glob("*.bin")]
    with replacing_folder(next(name for name in names if not name.exists())) as kept:
        for path in (*map(Path, FILES), *model, *images_in(folder)):
            if (folder / path).is_file():
                (kept / path).parent.mkdir(parents=True, exist_ok=True)
                link_or_copy(folder / path, kept / path)


def _bring_back(earlier: Path, folder: Path) -> None:
    """Replace surface and splats in the run folder by those of an earlier place."""
    for name in (*SURFACE, SPLATS):
        if (earlier / name).is_file():
            (earlier / name).replace(folder / name)
        else:
            (folder / name).unlink(missing_ok=True)
