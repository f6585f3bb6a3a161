"""Binary PLY: the layout that Open3D, MeshLab, CloudCompare and nerfstudio read."""

from __future__ import annotations

import math
import shutil
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from tempfile import TemporaryFile
from typing import Any

import numpy as np
import numpy.typing as npt

from stages._formats.finite_rows import finite_rows

__all__ = ["write_ply", "write_ply_parts"]

# With a field for each property, filling a table takes three times as long.
VERTEX = np.dtype([("x y z", "<f4", 3), ("nx ny nz", "<f4", 3), ("red green blue", "u1", 3)])
FACE = np.dtype([("count", "u1"), ("vertices", "<i4", 3)])
PLY_TYPE = {"<f4": "float", "|u1": "uchar", "<i4": "int"}


def write_ply(
    path: Path,
    xyz: npt.NDArray[Any],
    normals: npt.NDArray[Any],
    rgb: npt.NDArray[Any],
    triangles: npt.NDArray[Any] | None = None,
    extra: Mapping[str, npt.NDArray[Any]] | None = None,
    comments: Sequence[str] = (),
) -> int:
    """Write vertices [N, 3] and faces [F, 3]; return how many vertices were left out.

    `extra` holds additional vertex properties by name, int32 or float32 [N].

    A vertex that is not finite is left out with the faces that use it; a normal that is not
    finite becomes (0, 0, 0), which readers take for none.
    """
    kept, whole = finite_rows(xyz, triangles)
    table = _vertices(xyz, normals, rgb, extra or {}, kept)
    faces = None
    if triangles is not None:
        faces = np.empty(len(whole), dtype=FACE)
        faces["count"] = 3
        _fill(faces["vertices"], whole)
    with path.open("wb") as file:
        file.write(_header(table.dtype, len(table), faces, comments))
        # `tofile` does not say that the disk is full, `write` does.
        file.write(table.view(np.uint8).data)
        if faces is not None:
            file.write(faces.view(np.uint8).data)
    return len(kept) - len(table)


def write_ply_parts(path: Path, parts: Iterable[Sequence[npt.NDArray[Any]]]) -> None:
    """Write a cloud as `write_ply` does, from parts: positions, normals and colors [N, 3]."""
    with TemporaryFile(dir=path.parent) as body, path.open("wb") as file:
        for xyz, normals, rgb in parts:
            body.write(_vertices(xyz, normals, rgb, {}, finite_rows(xyz)[0]).view(np.uint8).data)
        file.write(_header(VERTEX, body.tell() // VERTEX.itemsize, None, ()))
        body.seek(0)
        shutil.copyfileobj(body, file)


def _vertices(
    xyz: npt.NDArray[Any],
    normals: npt.NDArray[Any],
    rgb: npt.NDArray[Any],
    extra: Mapping[str, npt.NDArray[Any]],
    kept: npt.NDArray[np.bool_],
) -> npt.NDArray[Any]:
    """Return the table of the vertices that are kept."""
    more = [(name, column.dtype.newbyteorder("<")) for name, column in extra.items()]
    known = np.isfinite(normals)
    if not known.all():
        normals = np.where(known.all(axis=1, keepdims=True), normals, 0)
    columns = dict(zip(VERTEX.names or (), (xyz, normals, rgb), strict=True))
    table = np.empty(int(kept.sum()), dtype=[*VERTEX.descr, *more])
    # A slice copies nothing.
    rows = slice(None) if kept.all() else kept
    for names, column in {**columns, **extra}.items():
        _fill(table[names], column[rows])
    return table


def _header(
    vertex: np.dtype[Any], count: int, faces: npt.NDArray[Any] | None, comments: Sequence[str]
) -> bytes:
    header = ["ply", "format binary_little_endian 1.0"]
    # A line of the header ends at the first line break.
    header += ["comment " + " ".join(text.split()) for text in comments]
    header += [f"element vertex {count}"]
    header += [
        f"property {PLY_TYPE[vertex[names].base.str]} {name}"
        for names in vertex.names or ()
        for name in names.split()
    ]
    if faces is not None:
        header += [f"element face {len(faces)}", "property list uchar int vertex_indices"]
    return "\n".join([*header, "end_header", ""]).encode("ascii", "replace")


def _fill(field: npt.NDArray[Any], values: npt.NDArray[Any]) -> None:
    """Assign to a field of a table, each row as one value: numpy is slow along short axes."""
    row = np.dtype((np.void, field.itemsize * math.prod(field.shape[1:])))
    field.view(row)[:] = np.ascontiguousarray(values, field.dtype).view(row)
