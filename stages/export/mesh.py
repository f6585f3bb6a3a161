"""`mesh.ply`: the surface as triangles with normals and colors, where fusion made one."""

from __future__ import annotations

from collections import deque
from pathlib import Path
from typing import ClassVar, Literal

import numpy as np

from pipeline.atomic import replacing
from pipeline.contract import Objects, Options, Points, Stage, Views
from stages._formats.ply_writer import write_ply
from stages.export._object_labels import object_labels
from stages.export._publish import publish
from stages.export._rewriter import Rewriter

__all__ = ["Config", "Model"]

FILE = "mesh.ply"
GRAY = 160


class Config(Options):
    """No options."""


class Model(Stage[Config]):
    """Writes binary PLY; without a mesh there is no file.

    The mesh of a growing place is written from a thread, and the larger it is, the less often:
    that of four rooms has 25 MB, which would delay each next state by 0.3 s.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._latest = deque[tuple[Points, Objects | None]](maxlen=1)
        self._rewriter: Rewriter | None = None
        self._first: list[int] | None = None
        """Source index of the first view of the last state."""

    def process(
        self, points: Points, objects: Objects | None = None, views: Views | None = None
    ) -> None:
        """Write the mesh, if the message contains one."""
        growing = views is not None and views.provisional
        first = None if views is None else views.index[:1].tolist()
        if not growing or first != self._first:
            # The mesh in the folder is in another world than the cameras, and must not stay.
            self.close()
        self._first = first
        if points.vertices is None or points.triangles is None:
            return
        if self._rewriter is not None:
            self._latest.append((points, objects))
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
        if self._rewriter is not None:
            self._rewriter.stop()
            self._rewriter.check()
            self._write_latest()

    def close(self) -> None:
        """End the thread after a running write, and drop the state that waits."""
        if self._rewriter is not None:
            self._rewriter.stop()
            self._rewriter = None
            self._latest.clear()

    def _write_latest(self) -> None:
        assert self.context.folder is not None, "exporters are opened with a run folder"
        if self._latest:
            with replacing(self.context.folder / FILE) as path:
                _write(path, *self._latest.pop())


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
