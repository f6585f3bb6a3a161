"""Arrays in memory that other processes can read without a copy.

`pipeline.worker.transfer` passes on the descriptor of the memory in place of the bytes. This holds
for arrays that `zeros` allocated, and for those that came from another process.
"""

from __future__ import annotations

import fcntl
import mmap
import os
import tempfile
import threading
import weakref
from collections.abc import Callable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

import numpy as np
import numpy.typing as npt

__all__ = ["LEAP", "GrowingStack", "SharedMemory", "anonymous_file", "zeros"]

FIRST_ROOM, FIRST_BYTES = 256, 2**28
"""Most rows and bytes that are reserved at first. The system provides only what is written, whereas
moving all rows to a larger buffer stalls a growing place for 2 ms per MB."""
MOST_BUFFERS = 4
"""Maximum number of buffers of a stack: several stages may still be using earlier states."""
SPARE_FOR = 16
"""Number of states that only add rows after which spare buffers are released. Depth maps change
every few states; with a new buffer each time, copying them took a third of the time of depth."""
LEAP = 32
"""Change in the number of rows from which earlier buffers are not kept: such states are rare."""
OPEN_FILES = Path("/proc/self/fd")
LOCKS = OPEN_FILES.is_dir()
"""Whether the system can tell if another process is using a buffer."""


class SharedMemory(mmap.mmap):
    """A mapped file without a name; it is freed with the last array in it, in all processes."""

    descriptor: int
    address: int

    @classmethod
    def of(cls, descriptor: int, *, writable: bool) -> SharedMemory:
        """Map a file, whose descriptor then belongs to the memory.

        The file is locked as long as it is mapped for reading; see `is_read`.
        """
        if not writable and LOCKS:
            descriptor = _locked(descriptor)
        try:
            access = mmap.ACCESS_WRITE if writable else mmap.ACCESS_READ
            memory = cls(descriptor, 0, access=access)
        except BaseException:
            os.close(descriptor)
            raise
        weakref.finalize(memory, os.close, descriptor)
        memory.descriptor = descriptor
        memory.address = _address(memory)
        with _lock:
            _mapped[memory.address] = memory
        return memory

    @staticmethod
    def holding(view: memoryview) -> tuple[int, int] | None:
        """Return the descriptor of the memory that holds a buffer, and where that begins in it.

        None if it is in no such memory.
        """
        address = _address(view)
        with _lock:
            for memory in _mapped.values():
                start = address - memory.address
                if start >= 0 and start + view.nbytes <= len(memory):
                    return memory.descriptor, start
        return None

    def is_read(self) -> bool:
        """Return whether memory allocated by this process is mapped for reading in any process.

        True if the system cannot tell. Memory that is still being sent is not detected.
        """
        if not LOCKS:
            return True
        try:
            fcntl.flock(self.descriptor, fcntl.LOCK_EX | fcntl.LOCK_NB)
        except BlockingIOError:
            return True
        fcntl.flock(self.descriptor, fcntl.LOCK_UN)
        return False


_mapped: weakref.WeakValueDictionary[int, SharedMemory] = weakref.WeakValueDictionary()
"""All shared memory of this process, by address."""
_lock = threading.Lock()


def _locked(descriptor: int) -> int:
    """Return a descriptor of the same file that has a shared lock until it is closed.

    A lock belongs to an open file, and one that another process has sent is still open there.
    """
    try:
        own = os.open(OPEN_FILES / str(descriptor), os.O_RDONLY)
    finally:
        os.close(descriptor)
    fcntl.flock(own, fcntl.LOCK_SH)
    return own


def zeros(shape: tuple[int, ...], dtype: npt.DTypeLike) -> npt.NDArray[Any]:
    """Return an array of zeros that other processes can read.

    Where a limit on memory or files forbids it, it is an ordinary one, which is copied.
    """
    return _allocated(shape, dtype)[0]


def _allocated(
    shape: tuple[int, ...], dtype: npt.DTypeLike
) -> tuple[npt.NDArray[Any], SharedMemory | None]:
    """Return an array of zeros and its shared memory; None if it is an ordinary array."""
    size = int(np.prod(shape)) * np.dtype(dtype).itemsize
    if not size:
        return np.zeros(shape, dtype), None
    try:
        descriptor = anonymous_file()
        try:
            os.ftruncate(descriptor, size)
        except OSError:
            os.close(descriptor)
            raise
        memory = SharedMemory.of(descriptor, writable=True)
    except (OSError, ValueError):
        return np.zeros(shape, dtype), None
    return np.frombuffer(memory, dtype).reshape(shape), memory


def anonymous_file() -> int:
    """Return the descriptor of a file without a name, in memory where the system can."""
    if hasattr(os, "memfd_create"):
        return os.memfd_create("reel3d")
    descriptor, path = tempfile.mkstemp(prefix="reel3d-")
    with suppress(OSError):
        os.unlink(path)
    return descriptor


class GrowingStack:
    """Stacks arrays again and again while more are added, and copies only those that are new.

    If an earlier row has changed, the stack is written to a previous buffer that is no longer in
    use, since that already contains most rows. Allocating a new buffer takes 2 ms per MB.
    """

    def __init__(self) -> None:
        """Start without rows."""
        self._buffers: list[_Buffer] = []
        """The current one is last."""
        self._appends = 0
        """Number of calls in a row that changed no earlier row."""

    def of(self, rows: Sequence[Any], array: Callable[[Any], npt.NDArray[Any]]) -> Any:
        """Return the arrays of all rows, [K, ...]; what was returned before does not change.

        Args:
            rows: What the arrays are made of. A row is not read again if it is the same object as
                in an earlier call, or an equal tuple.
            array: Returns the array of a row; all have the same shape and dtype.
        """
        if self._buffers and self._buffers[-1].can_append(rows):
            self._appends += 1
            if self._appends >= SPARE_FOR:
                del self._buffers[:-1]
            return self._buffers[-1].write(rows, array)
        self._appends = 0
        if self._buffers and abs(len(rows) - self._buffers[-1].count) >= LEAP:
            self._buffers = []
        buffer = next((one for one in self._buffers if one.is_free(len(rows))), None)
        if buffer is None:
            first = array(rows[0])
            least = min(FIRST_ROOM, FIRST_BYTES // max(first.nbytes, 1))
            room = max((one.room for one in self._buffers), default=least)
            buffer = _Buffer(room if len(rows) <= room else 2 * len(rows), rows[0], first)
        others = [one for one in self._buffers if one is not buffer and one.room >= buffer.room]
        self._buffers = [*others[1 - MOST_BUFFERS :], buffer]
        return buffer.write(rows, array)


class _Buffer:
    """Memory for a number of rows, and the objects that the rows were made of."""

    def __init__(self, room: int, row: object, values: npt.NDArray[Any]) -> None:
        """Allocate memory for `room` rows and write the first one."""
        self.room = room
        self._values, self._memory = _allocated((room, *values.shape), values.dtype)
        self._values[0] = values
        self._rows = [row]
        self._returned: list[weakref.ref[npt.NDArray[Any]]] = []

    @property
    def count(self) -> int:
        """Number of rows that it holds."""
        return len(self._rows)

    def can_append(self, rows: Sequence[object]) -> bool:
        """Return whether `rows` only adds to the current rows, and fits."""
        known = len(self._rows)
        return known <= len(rows) <= self.room and all(map(_same, self._rows, rows))

    def is_free(self, count: int) -> bool:
        """Return whether `count` rows fit and no process is using the current ones."""
        self._returned = [one for one in self._returned if one() is not None]
        free = self._memory is not None and not self._returned and not self._memory.is_read()
        return count <= self.room and free

    def write(self, rows: Sequence[Any], array: Callable[[Any], npt.NDArray[Any]]) -> Any:
        """Write the rows that have changed and return all of them, read-only."""
        for number, row in enumerate(rows):
            if number >= len(self._rows) or not _same(self._rows[number], row):
                self._values[number] = array(row)
        self._rows = list(rows)
        stacked = self._values
        if self._memory is not None:
            # Views keep this new array alive, so the weak reference shows whether any is left.
            stacked = np.frombuffer(self._memory, stacked.dtype)
            self._returned.append(weakref.ref(stacked))
        stacked = stacked.reshape(self._values.shape)[: len(rows)]
        stacked.flags.writeable = False
        return stacked


def _same(row: object, other: object) -> bool:
    return row is other or (isinstance(row, tuple) and row == other)


def _address(buffer: Any) -> int:
    return np.frombuffer(buffer, np.uint8).ctypes.data
