"""`frames.parquet`: one row for every sampled frame, so far while the stream runs."""

from __future__ import annotations

import json
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, ClassVar, Literal

import numpy as np
import pyarrow as pa
import pyarrow.json as pj
import pyarrow.parquet as pq
from pydantic import Field

from pipeline.contract import Array, Artifact, Context, Frames, Keyframes, Motion, Options, Stage
from pipeline.contract.wall_clock import started_at
from pipeline.errors import PartNotMade
from stages.export._background_writer import BackgroundWriter, Write
from stages.export._scratch import Scratch, Spool

__all__ = ["SCHEMA", "Config", "Model"]

FILE = "frames.parquet"
ROW_GROUP = 4096

PASSING = [
    pa.field("index", pa.int64(), nullable=False),
    pa.field("pts_s", pa.float64(), nullable=False),
    pa.field("clip", pa.string(), nullable=False),
    pa.field("shot", pa.int32(), nullable=False),
    pa.field("sharpness", pa.float32()),
    pa.field("motion_px", pa.float32()),
]
"""Columns that are known while the stream runs.

`index` is the frame's number in the source, `pts_s` its presentation time, `clip` the first clip
that contains it, `sharpness` the variance of the Laplacian, and `motion_px` the median length of
the flow to the next sampled frame, in px of the sampled frames; null where there is no such flow
(the last frame of a shot)."""

SCHEMA = pa.schema([*PASSING, pa.field("keyframe", pa.bool_(), nullable=False)])
"""Schema of the file; `keyframe` is true for frames selected for reconstruction, which may change
until the end. The cluster runner sets it when the stream ends."""

UTC = pa.field("utc", pa.timestamp("ms", tz="UTC"), nullable=False)
"""Further column for live sources: the wall-clock time of `pts_s`."""


class Config(Options):
    """Options for updates during the stream."""

    every_s: float = Field(
        10.0, ge=0, le=3600, description="shortest time between two renewals of the file, s"
    )


class Model(Stage[Config]):
    """Spools rows while the stream runs; the keyframes so far are joined to them."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def open(self, context: Context) -> None:
        """Start with an empty table."""
        super().open(context)
        assert context.folder is not None, "exporters are opened with a run folder"
        self._scratch = Scratch(self)
        self._spool = Spool(self._scratch, "rows", context.folder / FILE)
        self._newest: dict[str, Any] | None = None
        """Last row, held back until the next clip provides its motion."""
        self._keyframes: Array = np.zeros(0, np.int64)
        self._last_ns = -1
        artifact = Artifact(path=FILE, kind="frame table")
        self._writer = BackgroundWriter(context, artifact, self.config.every_s)

    def process(
        self,
        frames: Frames | None = None,
        motion: Motion | None = None,
        keyframes: Keyframes | None = None,
    ) -> None:
        """Add the frames of a clip that no earlier clip contained, or the selected keyframes."""
        if keyframes is not None:
            dropped = [] if keyframes.dropped is None else [keyframes.dropped]
            self._keyframes = np.concatenate([*dropped, keyframes.index])
        if frames is None:
            return
        motion_px = _median_px(motion)
        # The motion from the last frame of a clip is in the next clip.
        seen = np.flatnonzero(frames.pts_ns == self._last_ns)
        if len(seen) and self._newest is not None and seen[0] < len(motion_px):
            self._newest["motion_px"] = motion_px[seen[0]]
        rows = [] if self._newest is None else [self._newest]
        for t in np.flatnonzero(frames.pts_ns > self._last_ns):
            sharpness = float(frames.sharpness[t])
            rows.append(
                {
                    "index": int(frames.index[t]),
                    "pts_s": int(frames.pts_ns[t]) / 1e9,
                    "clip": frames.clip,
                    "shot": frames.shot,
                    "sharpness": sharpness if np.isfinite(sharpness) else None,
                    "motion_px": motion_px[t] if t < len(motion_px) else None,
                }
            )
            self._last_ns = int(frames.pts_ns[t])
        if rows:
            *complete, self._newest = rows
            self._put_aside(complete)
        if self._spool.length:
            self._writer.renew(self._prepare)

    def _put_aside(self, rows: list[dict[str, Any]]) -> None:
        lines = (json.dumps(row, ensure_ascii=False) + "\n" for row in rows)
        self._spool.append("".join(lines).encode())

    def snapshot(self) -> dict[str, Any] | None:
        """Return the state of the table; its rows are in the scratch folder."""
        if not self._scratch.lasts:
            return None
        return {
            "spool": self._spool.length,
            "newest": self._newest,
            "keyframes": self._keyframes,
            "last_ns": self._last_ns,
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._writer.wait()
        self._spool.restore(state["spool"])
        self._newest, self._last_ns = state["newest"], state["last_ns"]
        self._keyframes = state["keyframes"]

    def finish(self) -> None:
        """Write the whole table.

        Raises:
            PartNotMade: There were only keyframes, as with `reel3d export`.
        """
        if len(self._keyframes) and self._newest is None and not self._spool.length:
            raise PartNotMade(f"{FILE} needs all frames, which only a run has; it is left as it is")
        if self._newest is not None:
            self._put_aside([self._newest])
            self._newest = None
        self._writer.finish(self._prepare())

    def _prepare(self) -> Write:
        assert self.context.folder is not None, "exporters are opened with a run folder"
        zero_ns = started_at(self.context.folder)
        return partial(_write, self._spool, self._spool.length, self._keyframes, zero_ns)

    def close(self) -> None:
        """Close the spool."""
        if hasattr(self, "_writer"):
            self._writer.close()
            self._spool.close()
            self._scratch.close()


def _write(spool: Spool, length: int, chosen: Array, zero_ns: int | None, path: Path) -> None:
    """Write the rows in the first `length` bytes of a spool, with keyframes and wall-clock time."""
    schema = SCHEMA if zero_ns is None else SCHEMA.append(UTC)
    with spool.reading() as file, pq.ParquetWriter(path, schema, compression="zstd") as writer:
        for table in _row_groups(file, length):
            keyframe = np.isin(table["index"].to_numpy(), chosen)
            columns = [*table.columns, pa.array(keyframe)]
            if zero_ns is not None:
                times_ms = np.rint(zero_ns / 1e6 + table["pts_s"].to_numpy() * 1e3)
                columns.append(pa.array(times_ms.astype(np.int64), UTC.type))
            writer.write_table(pa.table(columns, schema=schema))


def _row_groups(file: BinaryIO, length: int) -> Iterator[pa.Table]:
    """Parse the first `length` bytes of a spool; unlike `json`, Arrow does not hold the GIL."""
    reading = pj.ReadOptions(use_threads=False)
    parsing = pj.ParseOptions(explicit_schema=pa.schema(PASSING))
    while lines := b"".join(islice(file, ROW_GROUP))[:length]:
        length -= len(lines)
        yield pj.read_json(pa.BufferReader(lines), reading, parsing)


def _median_px(motion: Motion | None) -> list[float | None]:
    """Return the median length of each flow field over every fourth known pixel."""
    lengths: list[float | None] = []
    for flow in motion.flow if motion is not None else ():
        length = _known_lengths(flow[::2, ::2])
        if len(length) < 0.1 * flow[::2, ::2, 0].size:
            # Sparse flow: use every tracked point.
            length = _known_lengths(flow)
        lengths.append(float(np.median(length)) if len(length) else None)
    return lengths


def _known_lengths(flow: Array) -> Array:
    """Return the lengths of the finite vectors of a field [H, W, 2], float32 [N]."""
    length = np.sqrt(np.square(flow[..., 0]) + np.square(flow[..., 1]))
    return length[np.isfinite(length)]
