"""Memory that stages free stays with their process, until it is given back."""

import subprocess
import sys

import pytest

PROGRAM = """
import resource, sys
import numpy as np
from pipeline.worker.allocator import give_back, keep_freed

if sys.argv[1] == "kept":
    keep_freed()
faults = lambda: resource.getrusage(resource.RUSAGE_SELF).ru_minflt
held = lambda: int(open("/proc/self/statm").read().split()[1])
block = lambda: np.full(48 << 20, 1, np.uint8)
block()
before = faults()
for _ in range(4):
    block()
print(faults() - before)
full = held()
give_back()
print(full - held())
"""


PEAK = """
import os, sys, threading, time
from pipeline.native_threads import LIVE_SETTINGS
from pipeline.worker import allocator

os.environ |= LIVE_SETTINGS
allocator.KEPT_S = 0.2
allocator.keep_freed()
held = lambda: int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
before = held()
def work():
    global stays
    peak = b"x" * (int(sys.argv[1]) << 20)
    if sys.argv[3] == "within":
        stays = b"x" * (2 << 20)
stage = threading.Thread(target=work)
stage.start()
stage.join()
end = time.monotonic() + 1
while time.monotonic() < end:
    if sys.argv[2] == "idle":
        time.sleep(1)
print(held() - before >> 20)
"""


@pytest.mark.parametrize(
    ("peak_mb", "then", "where", "kept_mb"),
    [
        (40, "busy", "within", 40),
        (40, "idle", "within", 0),
        (300, "busy", "within", 0),
        (40, "busy", "end", 0),
    ],
)
def test_a_peak_in_a_thread_stays_only_if_it_is_small_and_within_the_heap_of_a_busy_process(
    peak_mb: int, then: str, where: str, kept_mb: int
) -> None:
    command = [sys.executable, "-c", PEAK, str(peak_mb), then, where]
    assert int(subprocess.check_output(command)) == pytest.approx(kept_mb, abs=8)


def _measured(how: str) -> tuple[int, int]:
    said = subprocess.run(
        [sys.executable, "-c", PROGRAM, how], capture_output=True, text=True, check=True
    )
    faults, pages = said.stdout.split()
    return int(faults), int(pages)


def test_the_next_array_of_the_same_size_costs_no_pages() -> None:
    without, _ = _measured("plain")
    faults, given_back = _measured("kept")
    pages = (48 << 20) // 4096
    assert faults < without / 10 or faults < 10
    assert given_back > 0.9 * pages


CACHED = """
import gc, sys, time
from pipeline.worker import allocator

gc.collect()
before = sys.getallocatedblocks()
if sys.argv[1] == "free lists":
    [(size,) * size for size in range(1, 5) for _ in range(2000)]
else:
    kinds = (int, float, str, bytes, list, tuple, set, dict) * 1000
    names = [f"name_{number}" * (1 + number % 7) for number in range(len(kinds))]
    any(map(hasattr, kinds, names))
    del names
print(sys.getallocatedblocks() - before)
allocator.KEPT_S = 0.05
allocator.keep_freed()
end = time.monotonic() + 20
while sys.getallocatedblocks() - before > 500 and time.monotonic() < end:
    time.sleep(0.05)
print(sys.getallocatedblocks() - before)
"""


@pytest.mark.parametrize("cache", ["free lists", "method cache"])
def test_objects_that_python_keeps_are_released(cache: str) -> None:
    filled, left = map(int, subprocess.check_output([sys.executable, "-c", CACHED, cache]).split())
    assert filled > 1000
    assert left <= 500
