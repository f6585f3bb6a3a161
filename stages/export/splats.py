"""`splats.ply`: the Gaussians in the 3DGS layout that every viewer of splats reads."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar, Literal

from pipeline.contract import Options, Splats, Stage, Views
from pipeline.contract.places import MOST_PLACES, folder_of_place
from stages._formats.gaussian_encoding import writable
from stages._formats.gaussian_ply_reader import read_splats
from stages._formats.gaussian_ply_writer import write_gaussian_ply
from stages.export._place_folders import publish_splats

__all__ = ["Config", "Model"]

FILE = "splats.ply"


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Writes binary PLY; a scene without Gaussians is a valid file without vertices."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._grew = False
        """Whether splats of a growing place have arrived."""
        self._finished: set[Path | None] = set()
        """Folders of the places whose last training has ended."""

    def process(self, splats: Splats, views: Views | None = None) -> None:
        """Write the scene, unless the camera has left its place while it was trained."""
        kept = writable(self, splats, FILE)
        publish_splats(self, FILE, views, lambda path: write_gaussian_ply(path, kept))
        if views is not None and views.growing:
            self._grew = True
        else:
            self._finished.add(self.context.folder)

    def finish(self) -> None:
        """Warn of grown splats that those of a finished place have not replaced."""
        root = self.context.folder
        if not self._grew or root is None:
            return
        for folder in (root / folder_of_place(number) for number in range(MOST_PLACES)):
            if folder not in self._finished and (folder / FILE).is_file():
                name = (folder / FILE).relative_to(root).as_posix()
                self.warn(
                    f"{name} is as it had grown while the camera ran, without the last training"
                )

    def read(self, folder: Path) -> Splats:
        """Read `splats.ply` of a run folder; it does not contain the cameras."""
        return read_splats(folder / FILE, self.warn)
