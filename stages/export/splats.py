"""`splats.ply`: the Gaussians in the 3DGS layout that every viewer of splats reads."""

from __future__ import annotations

from pathlib import Path
from typing import ClassVar, Literal

from pipeline.contract import Options, Splats, Stage, Views
from stages._formats.gaussian_encoding import writable
from stages._formats.gaussian_ply_reader import read_splats
from stages._formats.gaussian_ply_writer import write_gaussian_ply
from stages.export._place_folders import holds
from stages.export._publish import publish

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
        """Whether the last splats that were written are those of a growing place."""

    def process(self, splats: Splats, views: Views | None = None) -> None:
        """Write the scene, unless the camera has left its place while it was trained."""
        folder = self.context.folder
        assert folder is not None, "exporters are opened with a run folder"

        def outdated() -> bool:
            return views is not None and views.growing and not holds(folder, views)

        if outdated():
            return
        kept = writable(self, splats, FILE)
        with publish(self, FILE, "splats") as path:
            write_gaussian_ply(path, kept)
        self._growing = views is not None and views.growing
        if outdated():
            # The files of the place are written by another thread.
            (folder / FILE).unlink(missing_ok=True)

    def finish(self) -> None:
        """Warn if the splats of the finished place have not replaced those."""
        folder = self.context.folder
        if self._growing and folder is not None and (folder / FILE).is_file():
            self.warn(f"{FILE} is as it had grown while the camera ran, without the last training")

    def read(self, folder: Path) -> Splats:
        """Read `splats.ply` of a run folder; it does not contain the cameras."""
        return read_splats(folder / FILE, self.warn)
