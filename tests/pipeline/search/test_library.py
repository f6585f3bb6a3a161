"""The index of a library, without runs."""

from __future__ import annotations

from pathlib import Path

import lancedb
import numpy as np
import pyarrow as pa
import pytest

from pipeline.errors import UsageError
from pipeline.search import library, load_index


def test_an_index_is_loaded_before_the_first_question(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    load_index(tmp_path)
    assert not list(tmp_path.iterdir())
    monkeypatch.setattr(library, "INDEXED_ROWS", 1000)
    feature = np.random.default_rng(0).normal(size=(2000, 32)).astype(np.float32)
    values = pa.FixedSizeListArray.from_arrays(pa.array(feature.ravel()), 32)
    database = lancedb.connect(tmp_path / library.FOLDER)
    library.approximate(database.create_table("some", pa.table({"feature": values})))
    before = library._session().size_bytes
    load_index(tmp_path)
    assert library._session().size_bytes > before + feature.size / 8


@pytest.mark.parametrize("emptied", ["*.manifest", "data/*"])
def test_a_damaged_index_is_one_line(tmp_path: Path, emptied: str) -> None:
    database = lancedb.connect(tmp_path / library.FOLDER)
    feature = pa.FixedSizeListArray.from_arrays(pa.array(np.ones(4, np.float32)), 4)
    database.create_table("some", pa.table({"run": ["a"], "feature": feature}))
    for file in tmp_path.rglob(emptied):
        file.write_bytes(b"")
    with pytest.raises(UsageError, match=r"cannot be used \(.*\); delete .*search, and") as raised:
        library.Index(tmp_path, ("some", "")).nearest(np.ones(4))
    assert ".rs:" not in str(raised.value)


def test_a_run_that_matches_for_long_does_not_hide_the_others(tmp_path: Path) -> None:
    runs = ["parked"] * library.NEAREST + ["passing"]
    values = np.repeat(np.float32([1] * library.NEAREST + [0.9]), 4)
    feature = pa.FixedSizeListArray.from_arrays(pa.array(values), 4)
    database = lancedb.connect(tmp_path / library.FOLDER)
    database.create_table("some", pa.table({"run": runs, "feature": feature}))
    found = library.Index(tmp_path, ("some", "")).nearest(np.ones(4))
    assert [run.name for run in found] == ["parked", "passing"]
