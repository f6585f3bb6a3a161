"""`splats.ply`: the Gaussians in the 3DGS layout that every viewer of splats reads."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar, Literal

from pipeline.contract import Options, Splats, Stage, Views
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
        self._growing = False
        """Whether the last splats that arrived are those of a growing place."""

    def process(self, splats: Splats, views: Views | None = None) -> None:
        """Write the scene, unless the camera has left its place while it was trained."""
        kept = writable(self, splats, FILE)
        publish_splats(self, FILE, views, lambda path: write_gaussian_ply(path, kept))
        self._growing = views is not None and views.growing

    def finish(self) -> None:
        """Warn if the splats of the finished place have not replaced those."""
        folder = self.context.folder
        if self._growing and folder is not None and (folder / FILE).is_file():
            self.warn(f"{FILE} is as it had grown while the camera ran, without the last training")

    def read(self, folder: Path) -> Splats:
        """Read `splats.ply` of a run folder; it does not contain the cameras."""
        return read_splats(folder / FILE, self.warn)
