"""The runs of a library, and which of thousands are worth reading for a question.

Each run keeps its own features in `embeddings.parquet`. For a library of many runs, an index beside
them (LanceDB, in `.reel3d-search`) names the runs with the best rows; only those are then read. It
can be deleted at any time, and is brought up to date with each search.
"""

from __future__ import annotations

import fcntl
import functools
import re
from collections.abc import Generator, Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path
from typing import Any

import numpy as np

from pipeline.atomic import disk_errors
from pipeline.contract import Array, Embeddings
from pipeline.contract.read_back import read_back
from pipeline.contract.wall_clock import FACTS
from pipeline.errors import UsageError, require
from pipeline.storage import RunFolder

__all__ = ["FILE", "SCANNED", "Index", "encoder_of", "find_runs", "load_index"]

FILE = "embeddings.parquet"
FOLDER = ".reel3d-search"
SCANNED = 32
"""Number of runs up to which all are read."""
INDEXED_ROWS = 50_000
"""Number of rows without an approximate index, which are compared one by one (0.1 s)."""
PARTS, REFINED, NEAREST = 50, 5, 2000
"""Partitions that are looked through, exactly compared rows as a multiple of the result, and rows
of the result."""
MOST_CACHED_BYTES = 1 << 30
"""Memory for indices; that of 1,000,000 rows takes 0.1 GB."""
DEPTH = 4
"""Levels below a folder in which runs are found."""


def find_runs(paths: Iterable[Path], *, or_running: bool = False) -> list[Path]:
    """Return the run folders among some paths, and the finished runs below the others.

    Args:
        paths: Run folders, and folders that hold some.
        or_running: Whether runs that are still being written count too, and interrupted cameras.

    Raises:
        UsageError: There is no such folder, or no run in it.
    """
    found: list[Path] = []
    for path in paths:
        if not path.is_dir():
            raise UsageError(f"there is no folder {path}; name run folders, or a folder of runs")
        below = [path] if _is_run(path) else sorted(_runs_below(path, DEPTH, or_running))
        if not below:
            raise UsageError(
                f"{path} holds no run that can be read; `reel3d run` prints the folder that it made"
            )
        found += below
    return list(dict.fromkeys(found))


def encoder_of(run: Path) -> tuple[str, str] | None:
    """Return the stage that encoded a run and the name of its weights; None if none did."""
    import pyarrow.parquet as pq

    try:
        about = pq.read_schema(run / FILE).metadata or {}
    except (OSError, ValueError):
        return None
    return about.get(b"model", b"").decode(), about.get(b"checkpoint", b"").decode()


def _is_run(path: Path) -> bool:
    return (path / "manifest.json").is_file() or (path / FACTS).is_file()


def _runs_below(path: Path, levels: int, or_running: bool) -> Iterator[Path]:
    for child in path.iterdir():
        if child.is_dir() and not child.is_symlink() and not child.name.startswith("."):
            if not _is_run(child):
                if levels > 1:
                    yield from _runs_below(child, levels - 1, or_running)
            elif (child / "manifest.json").is_file() or (or_running and RunFolder(child).readable):
                yield child


class Index:
    """Features of all runs that one model encoded.

    Args:
        folder: Folder above the runs.
        model: The stage that encoded them, and the name of its weights.
    """

    def __init__(self, folder: Path, model: tuple[str, str]) -> None:
        self._folder = folder / FOLDER
        self._root = folder
        self._name = re.sub(r"\W+", "-", "-".join(part for part in model if part))
        with disk_errors(self._folder):
            self._folder.mkdir(exist_ok=True)
            self._database = open_database(self._folder)

    def update(self, runs: Sequence[Path]) -> None:
        """Add runs that are new or have changed, and remove those that are gone.

        Raises:
            OutputError: The disk is full or not writable.
            UsageError: The index is damaged.
        """
        now = {
            run.relative_to(self._root).as_posix(): (run / FILE).stat().st_mtime_ns for run in runs
        }
        with self._errors(), self._locked():
            known = self._known()
            gone = [name for name in known if known[name] != now.get(name)]
            for start in range(0, len(gone), 500):
                names = _quoted(gone[start : start + 500])
                for table in (self._name, f"{self._name}-runs"):
                    self._table(table).delete(f"run IN ({names})")
            new = [name for name in now if known.get(name) != now[name]]
            if new:
                self._add(new, now)

    @property
    def rows(self) -> int:
        """Number of rows of all runs."""
        return self._table(self._name).count_rows()

    def nearest(self, feature: Array) -> list[Path]:
        """Return the runs with the rows whose features match best, the best first.

        They are at least `SCANNED`, if there are as many.
        """
        names: list[str] = []
        with self._errors():
            while len(names) < SCANNED:
                # All of these rows may be of one run, such as an hour of a parked car.
                others = f"run NOT IN ({_quoted(names)})" if names else None
                found = nearest_rows(self._table(self._name), feature, NEAREST, "run", others)
                names += dict.fromkeys(found["run"].to_pylist())
                if len(found) < NEAREST:
                    break
        return [self._root / name for name in names]

    def _add(self, new: Sequence[str], stamps: dict[str, int]) -> None:
        import pyarrow as pa

        def batches() -> Iterator[Any]:
            for name in new:
                feature = read_back("embeddings", Embeddings, self._root / name).feature
                values = pa.array(feature.ravel())
                yield pa.record_batch(
                    {
                        "run": pa.array([name] * len(feature)),
                        "feature": pa.FixedSizeListArray.from_arrays(values, feature.shape[1]),
                    }
                )

        rows = batches()
        first = next(rows)

        def every() -> Iterator[Any]:
            yield first
            yield from rows

        reader = pa.RecordBatchReader.from_batches(first.schema, every())
        names = pa.table({"run": list(new), "stamp": [stamps[name] for name in new]})
        if self._name in self._tables():
            table = self._table(self._name)
            table.add(reader)
        else:
            table = self._database.create_table(self._name, reader)
        # Written last: what was interrupted before is added again.
        if f"{self._name}-runs" in self._tables():
            self._table(f"{self._name}-runs").add(names)
        else:
            self._database.create_table(f"{self._name}-runs", names)
        approximate(table)

    def _known(self) -> dict[str, int]:
        """Return when the file of each run was written, as far as the index knows."""
        if f"{self._name}-runs" not in self._tables():
            if self._name in self._tables():
                self._database.drop_table(self._name)
            return {}
        rows = self._table(f"{self._name}-runs").to_arrow()
        return dict(zip(rows["run"].to_pylist(), rows["stamp"].to_pylist(), strict=True))

    def _tables(self) -> list[str]:
        return list(self._database.list_tables().tables)

    def _table(self, name: str) -> Any:
        return self._database.open_table(name)

    @contextmanager
    def _errors(self) -> Generator[None]:
        """Turn a failure of the database into a clear error; it does not flush its files."""
        try:
            with disk_errors(self._folder):
                yield
        except RuntimeError as error:
            # Its messages end with a location in its own source code.
            why = re.sub(r", /\S+\.rs:.*", "", str(error), flags=re.DOTALL)
            raise UsageError(
                f"the search index cannot be used ({why}); delete {self._folder}, and the next "
                "search builds it again"
            ) from error

    @contextmanager
    def _locked(self) -> Generator[None]:
        with (self._folder / "lock").open("w") as held:
            fcntl.flock(held, fcntl.LOCK_EX)
            yield


def load_index(library: Path) -> None:
    """Load the index of a library into memory, so that this process answers sooner.

    Measured on 400,000 rows: the first answer takes 15 instead of 75 ms, later ones 9 instead of
    35 ms.
    """
    folder = library / FOLDER
    if not folder.is_dir():
        return
    database = open_database(folder)
    for name in database.list_tables().tables:
        table = database.open_table(name)
        for index in table.list_indices():
            table.prewarm_index(index.name)


def open_database(folder: Path) -> Any:
    """Return the database in a folder."""
    return require("lancedb").connect(folder, session=_session())


@functools.cache
def _session() -> Any:
    """Return what keeps indices in memory, for all searches of this process."""
    return require("lancedb").Session(MOST_CACHED_BYTES, MOST_CACHED_BYTES // 8)


def approximate(table: Any) -> None:
    """Index the rows of a table that are not indexed yet, once there are many."""
    rows, indices = table.count_rows(), list(table.list_indices())
    if not indices:
        if rows < INDEXED_ROWS:
            return
    elif table.index_stats(indices[0].name).num_unindexed_rows < max(INDEXED_ROWS, rows / 10):
        return
    from lancedb.index import IvfRq

    table.create_index(
        "feature",
        config=IvfRq(
            distance_type="dot",
            num_partitions=max(round(rows**0.5 / 2), 1),
            sample_rate=32,
            max_iterations=5,
        ),
        replace=True,
    )
    table.optimize()


def _quoted(names: Iterable[str]) -> str:
    """Return names as a list of SQL."""
    return ", ".join("'" + name.replace("'", "''") + "'" for name in names)


def nearest_rows(
    table: Any, feature: Array, count: int, column: str, where: str | None = None
) -> Any:
    """Return one column of the rows whose features match best, the best first, as a table."""
    query = table.search(feature.astype(np.float32))
    return (
        (query if where is None else query.where(where, prefilter=True))
        .distance_type("dot")
        .nprobes(PARTS)
        .refine_factor(REFINED)
        .limit(count)
        .select([column, "_distance"])
        .to_arrow()
    )
