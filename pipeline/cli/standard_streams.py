"""Standard output and error of a run, which goes on whatever happens to their readers.

A terminal may be closed or paused with Ctrl-S, and `tee` ends with the first Ctrl-C.
"""

from __future__ import annotations

import atexit
import errno
import io
import os
import select
import sys
import threading
from contextlib import suppress
from typing import Any, TextIO

from pipeline.errors import OutputError

__all__ = ["NonBlockingOutput", "discard", "guard_stderr", "open_missing_streams", "print_line"]

STDERR = 2
PATIENCE_S = 0.5
"""Time after which a reader that takes nothing counts as stalled."""
MOST_BACKLOG_BYTES = 1 << 20
READER_GONE = (errno.EPIPE, errno.ECONNRESET, errno.EIO, errno.EBADF)
"""Errors of a pipe, socket, terminal or descriptor that was closed."""
OMITTED = b"\nreel3d: messages are missing here, since nothing read them\n"


class NonBlockingOutput(io.RawIOBase):
    """Writes to a file descriptor without ever failing, or waiting for a stalled reader.

    What such a reader does not take is written later; of too much, the oldest is dropped. A thread
    does the writing: `O_NONBLOCK` would also affect other programs that share the descriptor.
    """

    def __init__(self, descriptor: int) -> None:
        super().__init__()
        self._descriptor = descriptor
        self._backlog = bytearray()
        self._busy = False
        """Whether anything that was passed to `write` is not written yet."""
        self._stalled = False
        self._changed = threading.Condition()
        threading.Thread(target=self._run, name="output", daemon=True).start()

    def fileno(self) -> int:
        """Return the descriptor."""
        return self._descriptor

    def isatty(self) -> bool:
        """Return whether it is a terminal."""
        return os.isatty(self._descriptor)

    def writable(self) -> bool:
        """Return True."""
        return True

    def write(self, data: Any) -> int:
        """Write bytes, now or later; return their number."""
        with self._changed:
            self._backlog += data
            if len(self._backlog) > MOST_BACKLOG_BYTES:
                self._backlog[: -MOST_BACKLOG_BYTES // 2] = OMITTED
            self._busy = True
            self._changed.notify_all()
            if not self._stalled:
                # Normally it is written on return, and so in order with standard output.
                self._stalled = not self.drain(PATIENCE_S)
        return len(data)

    def drain(self, timeout_s: float | None = None) -> bool:
        """Wait until everything is written; return False after a timeout."""
        with self._changed:
            return self._changed.wait_for(lambda: not self._busy, timeout_s)

    def _run(self) -> None:
        while True:
            with self._changed:
                if not self._backlog:
                    self._busy = self._stalled = False
                    self._changed.notify_all()
                self._changed.wait_for(lambda: self._backlog)
                data, self._backlog = self._backlog, bytearray()
            with suppress(OSError):
                _write_all(self._descriptor, data)


def open_missing_streams() -> None:
    """Open the null device in place of closed standard streams, before a file or socket does."""
    while (descriptor := os.open(os.devnull, os.O_RDWR)) <= STDERR:
        os.set_inheritable(descriptor, True)
    os.close(descriptor)


def guard_stderr() -> None:
    """Make standard error a `NonBlockingOutput`, whose backlog is written when the process ends."""
    before = sys.__stderr__
    if before is None:
        return
    output: Any = NonBlockingOutput(before.fileno())
    sys.stderr = io.TextIOWrapper(output, before.encoding, before.errors, line_buffering=True)

    def restore() -> None:
        output.drain()
        # No other thread runs while Python shuts down.
        sys.stderr = before

    atexit.register(restore)


def discard(file: TextIO) -> None:
    """Send what is written to a file from now on to the null device."""
    with suppress(OSError, ValueError), open(os.devnull, "wb") as nowhere:
        os.dup2(nowhere.fileno(), file.fileno())


def print_line(line: object, file: TextIO | None) -> bool:
    """Print a line; return False if its reader is gone. After any failure, lines are discarded.

    Raises:
        OutputError: The line cannot be written for another reason, such as a full disk.
    """
    if file is None:
        # The process was started with this stream closed.
        return True
    try:
        file.flush()
        if isinstance(getattr(file, "buffer", None), io.BufferedWriter | io.FileIO):
            # Bypass the buffer: a blocked thread would hold its lock and prevent the exit.
            _write_all(file.fileno(), os.fsencode(f"{line}\n"))
        else:
            print(line, file=file, flush=True)
    except OSError as error:
        discard(file)
        if error.errno in READER_GONE:
            return False
        raise OutputError(f"standard output cannot be written ({error.strerror})") from None
    return True


def _write_all(descriptor: int, data: bytes | bytearray) -> None:
    """Wait until all is written, also if another program has set `O_NONBLOCK`."""
    rest = memoryview(data)
    while rest:
        try:
            rest = rest[os.write(descriptor, rest) :]
        except BlockingIOError:
            writable = select.poll()
            writable.register(descriptor, select.POLLOUT)
            writable.poll()
