"""Arrays that several processes read."""

from __future__ import annotations

import errno
import gc
import os
from multiprocessing import Pipe
from pathlib import Path

import numpy as np
import pytest

from pipeline.shared_memory import FIRST_ROOM, SPARE_FOR, GrowingStack, SharedMemory, zeros
from pipeline.worker.transfer import receive, send


def test_memory_is_freed_with_its_last_array() -> None:
    def open_files() -> int:
        return len(list(Path("/proc/self/fd").iterdir()))

    gc.collect()
    before = open_files()
    values = zeros((3, 4), np.float32)
    part = values[1:]
    found = SharedMemory.holding(memoryview(np.ascontiguousarray(part)).cast("B"))
    assert found is not None
    assert found[1] == 16
    del values, found
    assert open_files() > before
    assert part.sum() == 0
    del part
    assert open_files() == before


def test_other_arrays_are_not_shared() -> None:
    assert SharedMemory.holding(memoryview(np.zeros(3)).cast("B")) is None


def test_without_shared_memory_arrays_are_ordinary_ones(monkeypatch: pytest.MonkeyPatch) -> None:
    def full(*_: object) -> int:
        raise OSError(errno.EFBIG, "file too large")

    monkeypatch.setattr(os, "ftruncate", full)
    values = zeros((3, 4), np.float32)
    values[1] = 1
    assert values.sum() == 4
    assert SharedMemory.holding(memoryview(values).cast("B")) is None


def test_only_new_rows_are_read() -> None:
    counts = 3, FIRST_ROOM, FIRST_ROOM + 1
    rows = [[n] for n in range(counts[-1])]
    read = []

    def array(row: list[int]) -> np.ndarray:
        read.append(row[0])
        return np.full((2, 2), row[0])

    stack = GrowingStack()
    states = [stack.of(rows[:count], array) for count in counts]
    assert read == [*range(counts[1]), *range(counts[2])], "the third state needs more room"
    for state, count in zip(states, counts, strict=True):
        assert state[:, 0, 0].tolist() == list(range(count))
        assert not state.flags.writeable
    # Another row in the middle: what was returned before must not change.
    other = stack.of([*rows[:2], [7], *rows[3:]], array)
    assert other[2, 0, 0] == 7
    assert states[2][2, 0, 0] == 2


def test_memory_that_nobody_reads_is_used_again() -> None:
    def address(state: np.ndarray) -> int:
        return state.ctypes.data

    here, there = Pipe()
    stack = GrowingStack()
    rows = [[n] for n in range(4)]
    read = []

    def next_state() -> np.ndarray:
        """Replace the last row but one, as where a view is estimated again."""
        rows[-2] = [rows[-2][0] + 10]
        read.clear()
        state = stack.of(rows, lambda row: read.append(row) or np.full(2**18, row[0], np.float32))
        assert state[:, 0].tolist() == [row[0] for row in rows]
        return state

    first = next_state()
    part, home = first[3], address(first)
    del first
    assert address(next_state()) != home, "a part of it is still in use"
    assert part[0] == 3
    del part
    assert address(next_state()) == home
    assert len(read) == 1, "only what changed is written"
    second = next_state()
    values = second[:, 0].tolist()
    send(here, second)
    received, other = receive(there), address(second)
    del second
    for _ in range(3):
        assert address(next_state()) != other, "another process reads it"
    assert received[:, 0].tolist() == values
    del received
    assert other in [address(next_state()) for _ in range(3)]


@pytest.mark.parametrize(("appends", "kept"), [(1, True), (SPARE_FOR, False)])
def test_spare_memory_outlasts_a_few_states_that_only_add_rows(appends: int, kept: bool) -> None:
    stack, rows, read = GrowingStack(), [[n] for n in range(40)], []

    def array(row: list[int]) -> np.ndarray:
        read.append(row)
        return np.full(4, row[0], np.float32)

    for _ in range(2):
        rows[-1] = [-1]
        in_use = stack.of(rows, array)
    for n in range(appends):
        rows.append([n])
        in_use = stack.of(rows, array)
    read.clear()
    rows[-1] = [-1]
    assert stack.of(rows, array)[:, 0].tolist() == [row[0] for row in rows]
    assert in_use[-1, 0] == appends - 1
    assert (len(read) < 40) == kept


def test_no_spare_memory_is_kept_when_the_rows_double() -> None:
    stack = GrowingStack()
    in_use = [stack.of([[n] for n in range(count)], np.array) for count in (40, 80)]
    assert [len(rows) for rows in in_use] == [40, 80]
    assert len(stack._buffers) == 1
