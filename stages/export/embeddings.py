"""`embeddings.parquet`: what `reel3d search` compares texts and images with.

One row for each encoded frame, or part of a frame; columns: `index` (number of the frame in the
source), `start_s`, `end_s`, `box` (left, top, right, bottom) and `point` (x, y), both as shares of
the frame's size, and `feature`. The schema's metadata names the `model` and the `checkpoint`.
"""

from __future__ import annotations

import struct
from collections.abc import Iterator
from functools import partial
from itertools import islice
from pathlib import Path
from typing import Any, BinaryIO, ClassVar, Literal

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
from pydantic import Field

from pipeline.contract import Array, Artifact, Context, Embeddings, Options, Stage
from pipeline.errors import UsageError
from stages.export._background_writer import BackgroundWriter, Write
from stages.export._scratch import Scratch, Spool

__all__ = ["Config", "Model"]

FILE = "embeddings.parquet"
LENGTH = struct.Struct("<q")
GROUP = 256
"""Number of clips whose rows form a row group. With a group for each clip, every update took memory
and time for all groups: after an hour of a camera 50 MB and 1.4 CPU s. While a group is written,
each of its clips takes about 10 kB."""


class Config(Options):
    """Options for updates during the stream."""

    every_s: float = Field(
        10.0, ge=0, le=3600, description="shortest time between two renewals of the file, s"
    )


class Model(Stage[Config]):
    """Writes the features while the stream runs, so that a camera can be searched."""

    scope: ClassVar[Literal["clip", "stream"]] = "stream"

    def open(self, context: Context) -> None:
        """Start with an empty table."""
        super().open(context)
        assert context.folder is not None, "exporters are opened with a run folder"
        self._scratch = Scratch(self)
        self._spool = Spool(self._scratch, "rows", context.folder / FILE)
        artifact = Artifact(path=FILE, kind="search features")
        self._writer = BackgroundWriter(context, artifact, self.config.every_s)

    def process(self, embeddings: Embeddings) -> None:
        """Add the rows of a clip."""
        batch = _batch(embeddings)
        sink = pa.BufferOutputStream()
        with pa.ipc.new_stream(sink, batch.schema) as stream:
            stream.write_batch(batch)
        data = sink.getvalue().to_pybytes()
        self._spool.append(LENGTH.pack(len(data)) + data)
        self._writer.renew(self._prepare)

    def snapshot(self) -> dict[str, Any] | None:
        """Return the length of the table; its rows are in the scratch folder."""
        return {"spool": self._spool.length} if self._scratch.lasts else None

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._writer.wait()
        self._spool.restore(state["spool"])

    def finish(self) -> None:
        """Write the table, if anything was encoded."""
        if self._spool.length:
            self._writer.finish(self._prepare())

    def close(self) -> None:
        """Close the spool."""
        if hasattr(self, "_writer"):
            self._writer.close()
            self._spool.close()
            self._scratch.close()

    def read(self, folder: Path) -> Embeddings:
        """Read the file of a run folder.

        Raises:
            UsageError: It is missing or damaged.
        """
        path = folder / FILE
        try:
            table = pq.read_table(path)
            about = {key.decode(): value.decode() for key, value in table.schema.metadata.items()}
            seconds = (table[name].to_numpy() for name in ("start_s", "end_s"))
            start_ns, end_ns = (np.rint(one * 1e9).astype(np.int64) for one in seconds)
            return Embeddings(
                clip="",
                index=table["index"].to_numpy(),
                start_ns=start_ns,
                end_ns=end_ns,
                box=_rows(table, "box"),
                point=_rows(table, "point"),
                feature=_rows(table, "feature"),
                model=about["model"],
                checkpoint=about["checkpoint"],
            )
        except FileNotFoundError:
            raise UsageError(f"{folder} has no {FILE}") from None
        except (OSError, pa.ArrowException, KeyError, ValueError, AttributeError) as error:
            raise UsageError(f"{path} is broken: {error}; run it again with --resume") from error

    def _prepare(self) -> Write:
        return partial(_write, self._spool, self._spool.length)


def _write(spool: Spool, length: int, path: Path) -> None:
    """Write the rows in the first `length` bytes of a spool, one row group at a time."""
    with spool.reading() as file:
        batches = _batches(file, length)
        some = list(islice(batches, GROUP))
        with pq.ParquetWriter(path, some[0].schema, compression="zstd") as writer:
            while some:
                writer.write_table(pa.Table.from_batches(some))
                some.clear()
                some += islice(batches, GROUP)


def _batch(embeddings: Embeddings) -> pa.RecordBatch:
    columns = {
        "index": pa.array(embeddings.index),
        "start_s": pa.array(embeddings.start_ns / 1e9),
        "end_s": pa.array(embeddings.end_ns / 1e9),
        "box": _lists(embeddings.box),
        "point": _lists(embeddings.point),
        "feature": _lists(embeddings.feature.astype(np.float16)),
    }
    about = {"model": embeddings.model, "checkpoint": embeddings.checkpoint}
    schema = pa.schema([(name, column.type) for name, column in columns.items()], metadata=about)
    return pa.record_batch(list(columns.values()), schema=schema)


def _lists(rows: Array) -> pa.FixedSizeListArray:
    return pa.FixedSizeListArray.from_arrays(pa.array(rows.ravel()), rows.shape[1])


def _rows(table: pa.Table, name: str) -> Array:
    column = table[name].combine_chunks()
    size = column.type.list_size
    values = column.flatten().to_numpy(zero_copy_only=False)
    return np.ascontiguousarray(values.reshape(-1, size), np.float32)


def _batches(file: BinaryIO, length: int) -> Iterator[pa.RecordBatch]:
    """Yield the batches in the first `length` bytes of a spool."""
    while file.tell() < length:
        (size,) = LENGTH.unpack(file.read(LENGTH.size))
        with pa.ipc.open_stream(file.read(size)) as stream:
            yield from stream
