"""Which signals stop a camera, and which abort its run."""

import json
import signal
import subprocess
import sys
import threading
import time
from pathlib import Path

import pytest
from rich.console import Console

from pipeline.api import Launch
from pipeline.cli.graceful_end import REPEATED_S, GracefulEnd
from pipeline.cli.run import _CommandDisplay
from pipeline.contract.wall_clock import FACTS


def aborts(*numbers: int, pause_s: float) -> bool:
    """Return whether these signals abort; the first one must stop the camera."""
    stopped = threading.Event()
    with GracefulEnd(stopped.set):
        for number in numbers:
            assert callable(signal.getsignal(number))
            try:
                signal.raise_signal(number)
            except KeyboardInterrupt:
                return True
            assert stopped.is_set()
            time.sleep(pause_s)
    return False


@pytest.fixture(params=[signal.SIG_DFL])
def hangup(request: pytest.FixtureRequest):
    """The tests themselves may run under `nohup`."""
    before = signal.signal(signal.SIGHUP, request.param)
    yield
    signal.signal(signal.SIGHUP, before)


@pytest.mark.parametrize("resumed", [False, True])
def test_the_run_of_a_camera_that_is_resumed_is_interrupted_like_that_of_a_file(
    tmp_path: Path, resumed: bool
) -> None:
    if resumed:
        (tmp_path / FACTS).parent.mkdir()
        (tmp_path / FACTS).write_text(json.dumps({"probe": {"kind": "camera"}}))
    launch, before = Launch(["rtsp://gate/live"]), signal.getsignal(signal.SIGTERM)
    display = _CommandDisplay(Console(), launch, quiet=True, view=False, receivers=())
    with display.for_source(launch.sources[0], tmp_path):
        assert (signal.getsignal(signal.SIGTERM) == before) == resumed


def test_a_signal_that_is_repeated_at_once_counts_as_one(monkeypatch: pytest.MonkeyPatch) -> None:
    assert aborts(signal.SIGTERM, signal.SIGTERM, pause_s=1.1 * REPEATED_S)
    monkeypatch.setattr("pipeline.cli.graceful_end.REPEATED_S", 60)
    assert not aborts(signal.SIGTERM, signal.SIGTERM, pause_s=0)


@pytest.mark.usefixtures("hangup")
@pytest.mark.parametrize("first", [signal.SIGHUP, signal.SIGINT])
def test_a_hangup_never_aborts(first: int) -> None:
    assert not aborts(first, signal.SIGHUP, pause_s=1.1 * REPEATED_S)


@pytest.mark.usefixtures("hangup")
@pytest.mark.parametrize("hangup", [signal.SIG_IGN], indirect=True)
def test_with_nohup_the_camera_goes_on() -> None:
    stopped = threading.Event()
    with GracefulEnd(stopped.set):
        signal.raise_signal(signal.SIGHUP)
    assert not stopped.is_set()


def test_an_error_gives_its_exit_code_while_a_thread_is_in_compiled_code() -> None:
    code = """
import sys, threading, time
import cv2, numpy
import pipeline.cli.main
from pipeline.cli.__main__ import main

def work(blur=cv2.blur, image=numpy.zeros((64, 64))):
    while True:
        blur(image, (3, 3))

def fail():
    threading.Thread(target=work, daemon=True).start()
    time.sleep(0.1)
    return 2

pipeline.cli.main.main = fail
sys.exit(main())
"""
    done = subprocess.run([sys.executable, "-c", code], capture_output=True, check=False)
    assert (done.returncode, done.stderr) == (2, b"")


WITH_LIBRARIES = """
import signal, sys
from concurrent.futures import ThreadPoolExecutor
from pipeline.cli.graceful_end import GracefulEnd
from stages.pose._places.revisits import pycolmap

with GracefulEnd(lambda: print("stopped")):
    import torch
    assert "pycolmap" not in sys.modules
    ThreadPoolExecutor().submit(lambda: pycolmap.Camera).result()
    signal.raise_signal(signal.SIGTERM)
"""


def test_libraries_of_stages_do_not_replace_the_handler_of_sigterm() -> None:
    """That of pycolmap ends the process."""
    words = [sys.executable, "-c", WITH_LIBRARIES]
    ended = subprocess.run(words, capture_output=True, text=True, check=False, timeout=120)
    assert (ended.returncode, ended.stdout) == (0, "stopped\n"), ended.stderr
