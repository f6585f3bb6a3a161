"""Memory that stages free stays with their process, until it is given back."""

import subprocess
import sys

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
import os, threading, time
from pipeline.native_threads import LIVE_SETTINGS
from pipeline.worker import allocator

os.environ |= LIVE_SETTINGS
allocator.KEPT_S = 0.2
allocator.keep_freed()
held = lambda: int(open("/proc/self/statm").read().split()[1]) * os.sysconf("SC_PAGE_SIZE")
before = held()
stage = threading.Thread(target=lambda: b"x" * (40 << 20))
stage.start()
stage.join()
time.sleep(1)
print(held() - before)
"""


def test_a_peak_in_a_thread_of_a_camera_run_does_not_stay() -> None:
    assert int(subprocess.check_output([sys.executable, "-c", PEAK])) < 8 << 20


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
