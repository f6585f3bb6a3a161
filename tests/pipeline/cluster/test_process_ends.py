"""Signals to the driver, and the reasons that are given for the death of a worker."""

from __future__ import annotations

import signal
import subprocess
import sys
from typing import Any

import psutil
import pytest

from pipeline.cluster.local_ray import own_signals
from pipeline.cluster.ray_backend import death_reason
from pipeline.cluster.runner import ClusterRunner
from pipeline.worker_process import prestart

ASKED = """
import os, signal, time
from pipeline.telemetry.listener import SilentListener
from pipeline.cluster.connection import joined

signal.signal(signal.SIGTERM, lambda *_: print("heard"))
with joined(cores=1, store_bytes=80_000_000):
    os.kill(os.getpid(), signal.SIGTERM)
    time.sleep(0.5)
print("went on")
"""


@pytest.mark.slow
def test_a_signal_to_end_is_not_rays() -> None:
    """Ray catches SIGTERM and ends the process: a camera would be lost, daemons would stay."""
    words = [sys.executable, "-c", ASKED]
    ended = subprocess.run(words, capture_output=True, text=True, check=False, timeout=120)
    assert (ended.returncode, ended.stdout.split()) == (0, ["heard", "went", "on"]), ended.stderr


def test_the_process_that_was_started_for_a_decoder_is_ended() -> None:
    before = set(psutil.Process().children())
    prestart()
    (process,) = set(psutil.Process().children()) - before
    no_listener: Any = None
    ClusterRunner(address=None).run([], no_listener)
    assert not process.is_running()


def test_a_signal_that_nobody_asked_for_interrupts() -> None:
    before = signal.signal(signal.SIGTERM, signal.SIG_DFL)
    try:
        with own_signals() as withdraw:
            withdraw()
            with pytest.raises(KeyboardInterrupt):
                signal.raise_signal(signal.SIGTERM)
        assert signal.getsignal(signal.SIGTERM) == signal.SIG_DFL
    finally:
        signal.signal(signal.SIGTERM, before)


@pytest.mark.parametrize(
    ("message", "expected"),
    [
        (
            "The actor died because its node has died. Node Id: 12",
            "the machine that it ran on was lost",
        ),
        ("Worker exit detail: exit code: 3", "its process ended with code 3"),
        (
            "(1) killed by the OOM killer (3) crashed due to SIGSEGV",
            "its process ended unexpectedly",
        ),
    ],
)
def test_death_reason_summarizes_the_message_of_ray(message: str, expected: str) -> None:
    assert death_reason(message).startswith(expected)
