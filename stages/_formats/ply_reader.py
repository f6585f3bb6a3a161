"""Reading PLY files that may come from anywhere: nothing in the header is believed unchecked."""

from __future__ import annotations

import os
from dataclasses import dataclass
from pathlib import Path
from typing import Any, BinaryIO

import numpy as np
import numpy.typing as npt

from pipeline.errors import UsageError
from stages._formats.ply_header import HEADER_BYTES, parse_header

__all__ = ["Surface", "read_ply"]

GRAY = 170
FACE = np.dtype([("count", "u1"), ("vertices", "<i4", 3)])


@dataclass(frozen=True)
class Surface:
    """A cloud, or the vertices of a mesh with its triangles."""

    xyz: npt.NDArray[np.float32]
    """float32 [N, 3], all finite."""
    rgb: npt.NDArray[np.uint8]
    """uint8 [N, 3]; gray where the file has no colors."""
    normals: npt.NDArray[np.float32] | None
    """float32 [N, 3], or None where the file has none."""
    triangles: npt.NDArray[np.int32] | None
    """int32 [F, 3], or None for a cloud."""


def read_ply(path: Path) -> Surface:
    """Read a binary little-endian PLY with x, y, z and, where present, normals and colors.

    Raises:
        UsageError: It is missing, no such file, shorter than its header says, or malformed.
    """
    try:
        # All from one open file: that of a growing place may be replaced at any moment.
        with path.open("rb") as file:
            counts, row, has_faces, start = _header(path, file.read(HEADER_BYTES))
            table = _table(path, file, start, counts["vertex"], row, "vertices")
            faces = None
            if has_faces:
                end = start + table.nbytes
                rows = _table(path, file, end, counts["face"], FACE, "faces")
                faces = _triangles(path, rows, counts["vertex"])
    except OSError as error:
        raise UsageError(f"{path} cannot be read: {error.strerror}") from error
    return _surface(table, faces)


def _bad(path: Path, what: str) -> UsageError:
    return UsageError(
        f"{path} is not a PLY file that reel3d can show: {what}; "
        "binary little-endian files with x, y and z are allowed"
    )


def _header(path: Path, data: bytes) -> tuple[dict[str, int], np.dtype[Any], bool, int]:
    """Return rows by element, the type of a vertex, whether there are faces, and the offset."""
    try:
        header = parse_header(data)
    except ValueError as error:
        raise _bad(path, str(error)) from None
    counts = {element.name: element.count for element in header.elements}
    if header.order != "<":
        raise _bad(path, "it is not binary and little-endian")
    if list(counts) not in (["vertex"], ["vertex", "face"]):
        raise _bad(path, "it holds other things than vertices and faces")
    vertex = header.elements[0]
    if vertex.has_lists:
        raise _bad(path, "its vertices have lists")
    if not {"x", "y", "z"} <= vertex.properties.keys():
        raise _bad(path, "its vertices have no x, y and z")
    if "face" in counts and list(header.elements[1].properties.values()) != ["u1 i4"]:
        raise _bad(path, "its faces are not one list of vertices each")
    return counts, vertex.row(header.order), counts.get("face", 0) > 0, header.start


def _table(
    path: Path, file: BinaryIO, start: int, count: int, row: np.dtype[Any], what: str
) -> npt.NDArray[Any]:
    # The size of the file, not the header, says how much memory is taken.
    if os.fstat(file.fileno()).st_size < start + count * row.itemsize:
        raise _bad(path, f"it is too short for the {count} {what} of its header")
    file.seek(start)
    return np.fromfile(file, dtype=row, count=count)


def _triangles(path: Path, table: npt.NDArray[Any], vertices: int) -> npt.NDArray[np.int32]:
    triangles = table["vertices"]
    if np.any(table["count"] != 3) or triangles.min() < 0 or triangles.max() >= vertices:
        raise _bad(path, "its faces are no triangles of its vertices")
    return triangles


def _surface(table: npt.NDArray[Any], triangles: npt.NDArray[np.int32] | None) -> Surface:
    names = set(table.dtype.names or ())

    def columns(*wanted: str) -> npt.NDArray[Any] | None:
        return np.stack([table[n] for n in wanted], axis=1) if names >= set(wanted) else None

    # Squared and summed, larger coordinates come near the end of float32.
    xyz = columns("x", "y", "z")
    assert xyz is not None, "the header was checked for x, y and z"
    finite: npt.NDArray[np.bool_] = np.all(np.abs(np.nan_to_num(xyz, nan=np.inf)) < 1e15, axis=1)
    rgb = columns("red", "green", "blue")
    if rgb is None or rgb.dtype != np.uint8:
        rgb = np.full(xyz.shape, GRAY, dtype=np.uint8)
    normals = columns("nx", "ny", "nz")
    if normals is not None:
        normals = np.nan_to_num(normals.astype(np.float32), nan=0, posinf=0, neginf=0)
        normals = normals[finite] if normals[finite].any() else None
    if triangles is not None and not finite.all():
        moved = (np.cumsum(finite) - 1).astype(np.int32)
        triangles = moved[triangles[finite[triangles].all(axis=1)]]
    return Surface(xyz[finite].astype(np.float32), rgb[finite], normals, triangles)
