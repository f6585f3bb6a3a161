"""Which signals stop a camera, and which abort its run."""

import signal
import threading
import time

import pytest

from pipeline.cli.graceful_end import REPEATED_S, GracefulEnd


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
