"""Output of a run whose reader is gone, or takes nothing."""

import os
import pty
import subprocess
import sys
import time
import tty
from concurrent.futures import ThreadPoolExecutor
from io import StringIO

import pytest
from rich.console import Console

from pipeline.cli.standard_streams import (
    MOST_BACKLOG_BYTES,
    OMITTED,
    PATIENCE_S,
    NonBlockingOutput,
    print_line,
)
from pipeline.cli.watch import EventPrinter
from tests.support.paths import ROOT


def terminal() -> tuple[int, int]:
    """Return the reading and the writing end, as `os.pipe` does."""
    reading, writing = pty.openpty()
    tty.setraw(writing)
    return reading, writing


def received(output: NonBlockingOutput, reading: int, last: bytes) -> bytes:
    """Read up to the last line, and close both ends."""
    data = b""
    while not data.endswith(last):
        data += os.read(reading, 1 << 16)
    assert output.drain(30)
    os.close(reading)
    os.close(output.fileno())
    return data


@pytest.mark.parametrize("ends", [os.pipe, terminal])
@pytest.mark.parametrize("count", [MOST_BACKLOG_BYTES // 2000, MOST_BACKLOG_BYTES // 250])
def test_a_stalled_reader_delays_one_line_and_gets_the_newest_later(ends, count: int) -> None:
    reading, writing = ends()
    output, lines = NonBlockingOutput(writing), [b"%999d\n" % n for n in range(count)]
    start_s = time.monotonic()
    for line in lines:
        output.write(line)
    assert time.monotonic() - start_s < 20 * PATIENCE_S
    data, written = received(output, reading, lines[-1]), b"".join(lines)
    if len(written) < MOST_BACKLOG_BYTES:
        assert data == written
    else:
        first, rest = data.split(OMITTED)
        assert written.startswith(first)
        assert written.endswith(rest)
        assert len(rest) <= MOST_BACKLOG_BYTES


def test_a_line_is_written_on_return_also_after_a_stall() -> None:
    reading, writing = os.pipe()
    output = NonBlockingOutput(writing)
    output.write(b"x" * 200_000 + b"\n")
    while not os.read(reading, 1 << 16).endswith(b"\n"):
        pass
    assert output.drain(30)
    with ThreadPoolExecutor(1) as pool:
        data = pool.submit(received, output, reading, b"end")
        for _ in range(100):
            output.write(b"a")
            os.write(writing, b"b")
        output.write(b"end")
        assert data.result() == b"ab" * 100 + b"end"


@pytest.mark.parametrize("ends", [os.pipe, terminal])
def test_lines_for_a_reader_that_is_gone_are_discarded(ends) -> None:
    reading, writing = ends()
    os.close(reading)
    output = NonBlockingOutput(writing)
    assert [output.write(b"line\n") for _ in range(2)] == [5, 5]
    assert output.drain(5)
    os.close(writing)


def test_the_end_of_the_reader_of_events_is_reported_once(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = os.pipe()
    os.close(reading)
    errors = StringIO()
    with open(writing, "w") as out:
        monkeypatch.setattr("sys.stdout", out)
        printer = EventPrinter(Console(file=errors))
        printer("{}")
        printer("{}")
    assert errors.getvalue().count("nothing reads standard output") == 1
    assert not printer.failed


def test_a_full_disk_behind_standard_output_is_named(monkeypatch: pytest.MonkeyPatch) -> None:
    errors = StringIO()
    with open("/dev/full", "w") as out:
        monkeypatch.setattr("sys.stdout", out)
        printer = EventPrinter(Console(file=errors))
        printer("{}")
        printer("{}")
    assert errors.getvalue().count("cannot be written (No space left on device)") == 1
    assert printer.failed


def test_a_pipe_that_does_not_block_loses_nothing() -> None:
    reading, writing = os.pipe()
    os.set_blocking(writing, False)
    line = "x" * 500_000

    def write() -> bool:
        with open(writing, "w") as out:
            return print_line(line, out)

    with ThreadPoolExecutor(1) as pool, open(reading) as reader:
        printed = pool.submit(write)
        time.sleep(0.2)
        assert reader.read() == f"{line}\n"
    assert printed.result()


STALLED = """
import sys, threading, time
from pipeline.cli.process_exit import exit_unless_finished
from pipeline.cli.standard_streams import print_line

threading.Thread(target=print_line, args=("x" * 500_000, sys.stdout), daemon=True).start()
time.sleep(0.3)
exit_unless_finished(130)
"""


def test_an_aborted_run_exits_although_its_output_is_not_read() -> None:
    env = os.environ | {"PYTHONUNBUFFERED": ""}
    words = [sys.executable, "-c", STALLED]
    with subprocess.Popen(words, stdout=subprocess.PIPE, cwd=ROOT, env=env) as process:
        assert process.wait(30) == 130


def test_an_event_above_progress_bars_stays_one_line(monkeypatch: pytest.MonkeyPatch) -> None:
    reading, writing = terminal()
    shown, event = StringIO(), '{"label": "a [red] ball", "kind": "object"}'
    with open(reading), open(writing, "w") as out:
        monkeypatch.setattr("sys.stdout", out)
        printer = EventPrinter(Console(file=shown, width=20))
        # Progress bars replace it.
        monkeypatch.setattr("sys.stdout", StringIO())
        printer(event)
    assert shown.getvalue() == event + "\n"
