"""Events are delivered once, as soon as they are in a run folder."""

import json
import shutil
import threading
import time
import tracemalloc
from pathlib import Path
from typing import Any

import pytest

from pipeline.contract.event_feed import FEED, append_to_feed
from pipeline.telemetry import EventFollower


def write(folder: Path, *labels: str) -> None:
    (folder / FEED).parent.mkdir(parents=True, exist_ok=True)
    append_to_feed(folder, (json.dumps({"label": label}) + "\n" for label in labels))


def test_each_event_comes_once_and_soon(tmp_path: Path) -> None:
    got: list[Any] = []
    came = threading.Event()

    def take(line: str) -> None:
        got.append(tuple(json.loads(line).values()))
        came.set()

    with EventFollower({"a": tmp_path / "a", "b": tmp_path / "b"}, take):
        time.sleep(0.05)
        write(tmp_path / "a", "pan")
        assert came.wait(5), "it must come while the run continues"
        write(tmp_path / "a", "café", "pan", "zoom")
        write(tmp_path / "b", "pan")
    assert sorted(got) == [("a", "café"), ("a", "pan"), ("a", "zoom"), ("b", "pan")]
    assert got[0] == ("a", "pan")


def test_a_line_counts_once_it_is_complete(tmp_path: Path) -> None:
    write(tmp_path, "of an earlier run")
    got: list[str] = []
    with EventFollower({"a": tmp_path}, got.append):
        write(tmp_path, "pan")
        # The last one is that of a writer that dies; the next writer repeats it.
        for part in (b'{"label": "zo', b'om"}\n', b'{"label": "ti'):
            with (tmp_path / FEED).open("ab") as file:
                file.write(part)
            time.sleep(0.1)
        write(tmp_path, "zoom", "tilt")
    assert [json.loads(line)["label"] for line in got] == ["pan", "zoom", "tilt"]


def test_delivered_events_take_no_memory(tmp_path: Path) -> None:
    delivered = threading.Semaphore(0)
    with EventFollower({"a": tmp_path}, lambda _: delivered.release()):
        tracemalloc.start()
        write(tmp_path, *map(str, range(10_000)))
        assert all(delivered.acquire(timeout=30) for _ in range(10_000))
        time.sleep(0.2)
        held_bytes, _ = tracemalloc.get_traced_memory()
        tracemalloc.stop()
    assert held_bytes < 150_000


def test_a_receiver_that_blocks_does_not_hold_up_an_aborted_run(tmp_path: Path) -> None:
    release = threading.Event()
    began = time.monotonic()

    def aborted() -> None:
        with EventFollower({"a": tmp_path}, lambda _: release.wait() and None):
            write(tmp_path, "pan")
            time.sleep(0.2)
            raise KeyboardInterrupt

    with pytest.raises(KeyboardInterrupt):
        aborted()
    assert time.monotonic() - began < 5
    release.set()


def test_the_wait_for_a_stalled_reader_is_reported(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    monkeypatch.setattr("pipeline.telemetry.event_follower.LAST_WAIT_S", 0.01)
    got: list[str] = []

    def slowly(line: str) -> None:
        time.sleep(0.3)
        got.append(line)

    with EventFollower({"a": tmp_path}, slowly):
        write(tmp_path, "pan", "zoom")
    assert len(got) == 2
    assert "its last events wait until standard output is read" in caplog.text


@pytest.mark.parametrize(("most", "labels", "lost"), [(100, "abcde", 0), (3, "acde", 1)])
def test_events_outlast_their_folder_while_the_receiver_is_blocked(
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
    most: int,
    labels: str,
    lost: int,
) -> None:
    monkeypatch.setattr("pipeline.telemetry.event_follower.MOST_WAITING", most)
    blocked, release, got = threading.Event(), threading.Event(), list[str]()

    def take(line: str) -> None:
        blocked.set()
        release.wait(30)
        got.append(json.loads(line)["label"])

    first, second = tmp_path / "1", tmp_path / "2"
    with EventFollower({"1": first}, take, lambda event: event["label"] != "x") as follower:
        write(first, "a")
        assert blocked.wait(30)
        follower.follow(second)
        for folder, more in ((first, "bxc"), (second, "de")):
            write(folder, *more)
            follower.leave(folder)
            shutil.rmtree(folder)
        release.set()
    assert ("".join(got), follower.lost) == (labels, lost)
    assert ("1 old events were dropped" in caplog.text) == bool(lost)
