"""`mesh.ply`: the surface as triangles with normals and colors, where fusion made one."""

from __future__ import annotations

from dataclasses import dataclass
from pathlib import Path
from typing import ClassVar, Literal

import numpy as np

from pipeline.atomic import replacing
from pipeline.contract import Objects, Options, Points, Stage, Views
from stages._formats.ply_writer import write_ply
from stages.export._object_labels import object_labels
from stages.export._place_folders import archive_of
from stages.export._publish import publish
from stages.export._rewriter import Rewriter

__all__ = ["Config", "Model"]

FILE = "mesh.ply"
GRAY = 160


class Config(Options):
    """No options."""


@dataclass(frozen=True, eq=False)
class _State:
    """The mesh of a growing place, its run folder, and the fields of its `Views`."""

    points: Points
    objects: Objects | None
    folder: Path
    index: set[int]
    dropped_before: int

    def archive(self) -> Path | None:
        """Return the folder to which its place has been moved; None if it has not."""
        return archive_of(self.folder, self.index, self.dropped_before)

    def write(self, folder: Path) -> None:
        """Replace the mesh in a folder."""
        with replacing(folder / FILE) as path:
            _write(path, self.points, self.objects)


class Model(Stage[Config]):
    """Writes binary PLY; without a mesh there is no file.

    The mesh of a growing place is written from a thread, and the larger it is, the less often:
    that of four rooms has 25 MB, which would delay each next state by 0.3 s.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._latest: _State | None = None
        self._written: _State | None = None
        """The last state that the thread has written."""
        self._rewriter: Rewriter | None = None
        self._first: list[int] | None = None
        """Source index of the first view of the last state."""

    def process(
        self, points: Points, objects: Objects | None = None, views: Views | None = None
    ) -> None:
        """Write the mesh, if the message contains one."""
        growing = views is not None and views.provisional
        first = None if views is None else views.index[:1].tolist()
        # In another world than the cameras, the mesh in the folder must not stay.
        waiting = self._stop() if not growing or first != self._first else None
        if waiting and (archive := waiting.archive()):
            waiting.write(archive)
        self._first = first
        if points.vertices is None or points.triangles is None:
            return
        if self._rewriter is not None and views is not None:
            assert self.context.folder is not None, "exporters are opened with a run folder"
            index = set(views.index.tolist())
            self._latest = _State(points, objects, self.context.folder, index, views.dropped_before)
            self._rewriter.request()
            return
        with publish(self, FILE, "mesh") as path:
            left_out = _write(path, points, objects)
        if left_out:
            self.warn(f"{FILE} leaves out {left_out} vertices whose coordinates are not finite")
        if growing:
            self._rewriter = Rewriter(self._write_latest, FILE)

    def finish(self) -> None:
        """Write the last state of a place that was never finished."""
        rewriter, state = self._rewriter, self._stop()
        if rewriter is not None:
            rewriter.check()
        if state is not None:
            state.write(state.archive() or state.folder)

    def close(self) -> None:
        """End the thread after a running write, and drop the state that waits."""
        self._stop()

    def _stop(self) -> _State | None:
        """End the thread after a running write; return the state that waits."""
        if self._rewriter is not None:
            self._rewriter.stop()
        waiting = None if self._latest is self._written else self._latest
        self._rewriter = self._latest = self._written = None
        return waiting

    def _write_latest(self) -> None:
        """Write the state that waits, unless the camera has left for a place without a surface."""
        state = self._latest
        if state is None or state is self._written or state.archive():
            return
        state.write(state.folder)
        if state.archive():
            # The other files of the place are written by another thread.
            (state.folder / FILE).unlink(missing_ok=True)
        else:
            self._written = state


def _write(path: Path, points: Points, objects: Objects | None) -> int:
    """Write a mesh; return how many vertices were left out."""
    vertices, rgb, normals = points.vertices, points.vertices_rgb, points.vertices_normals
    assert vertices is not None
    return write_ply(
        path,
        vertices,
        np.zeros_like(vertices) if normals is None else normals,
        np.full(vertices.shape, GRAY, np.uint8) if rgb is None else rgb,
        points.triangles,
        *object_labels(objects, "vertex_object"),
    )
