"""States of a camera's place in the local runner."""

import json
import queue
import threading
import time
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

import pipeline
from pipeline.config import load
from pipeline.contract import Actions, Keyframes, Places, Source, Splats, Views
from pipeline.errors import DiskFull
from pipeline.lifecycle import run
from pipeline.local.items import is_growing, keeps_last, repeated
from pipeline.local.prefetch import Prefetch
from pipeline.storage import PlannedStage
from pipeline.telemetry import SilentListener
from tests.support.on_ray import SCRIPTED, misbehaving


def splat_stage(film: Path, folder: Path, *options: str) -> dict[str, Any]:
    """Follow a film as a camera whose place grows; return what the manifest says of the splats."""
    source = Source(uri=str(film), shown="film", name="film")
    words = ("decode.model=camera", "sample.model=adaptive", "sample.clip_s=0.4")
    with misbehaving():
        overrides = (*words, "pose.model=growing", *options)
        config = load(file=SCRIPTED, overrides=overrides, uri=source.uri)
        run(source, config, folder / "out", SilentListener())
    stages = json.loads((folder / "out" / "manifest.json").read_text())["stages"]
    (splat,) = (stage for stage in stages if stage["step"] == "splat")
    return splat


def items_of(folder: Path, step: str, model: str) -> int:
    """Return the number of calls of a stage in that run."""
    return int(pipeline.open(folder / "out").metrics[f"{step}/{model}"]["items"])


@pytest.mark.slow
@pytest.mark.parametrize("passes", [3, 10**9])
def test_splats_get_a_state_again_until_a_newer_one_waits(
    passes: int, short_film: Path, tmp_path: Path
) -> None:
    calls = tmp_path / "calls.txt"
    words = ("splat.model=scripted", f"splat.calls={calls}", f"splat.passes={passes}")
    splat_stage(short_film, tmp_path, *words)
    states = [int(line) for line in calls.read_text().split()]
    assert states == sorted(states)
    assert len(set(states)) > 1
    most = max(Counter(states).values())
    assert most == 3 if passes == 3 else most > 3


@pytest.mark.slow
def test_the_finished_place_does_not_wait_for_starved_splats(
    short_film: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("pipeline.local.runner.SPLAT_PATIENCE_S", 0.5)
    calls = tmp_path / "calls.txt"
    splat = splat_stage(short_film, tmp_path, "splat.model=starved", f"splat.calls={calls}")
    assert len(calls.read_text().split()) == 1
    assert (splat["state"], splat["losses"]) == ("made", [])


@pytest.mark.slow
def test_a_full_disk_does_not_wait_for_starved_splats(
    short_film: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    calls, finalize = tmp_path / "calls.txt", PlannedStage.finalize

    def fill_disk(planned: PlannedStage, *arguments: Any) -> None:
        if planned.link.step != "pose":
            return finalize(planned, *arguments)
        while not calls.exists():
            time.sleep(0.05)
        raise DiskFull("no space is left")

    monkeypatch.setattr(PlannedStage, "finalize", fill_disk)
    words = ("splat.model=starved", "splat.wait_s=60", f"splat.calls={calls}")
    with pytest.raises(DiskFull):
        splat_stage(short_film, tmp_path, *words, "pose.finishes=false")
    assert time.time() - calls.stat().st_mtime < 30


@pytest.mark.slow
@pytest.mark.parametrize("finishes", [True, False])
def test_splats_of_a_growing_place_are_written_unless_there_is_a_finished_one(
    finishes: bool, short_film: Path, tmp_path: Path
) -> None:
    """The first state takes longer than the film."""
    calls = tmp_path / "calls.txt"
    words = ("splat.model=starved", "splat.wait_s=8", f"splat.calls={calls}", "export.splats=on")
    splat_stage(short_film, tmp_path, *words, f"pose.finishes={finishes}")
    assert calls.read_text()
    written = items_of(tmp_path, "export", "splats")
    assert written == 1 if finishes else written >= 1


@pytest.mark.slow
@pytest.mark.parametrize(
    ("delay_s", "cores", "awaited", "paused"),
    [(1.0, 2, False, True), (0.0, 2, False, False), (1.0, 8, False, False), (1.0, 2, True, False)],
)
def test_splats_pause_while_a_late_place_needs_the_cores(
    delay_s: float,
    cores: int,
    awaited: bool,
    paused: bool,
    short_film: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr("pipeline.local.runner.MANY_PAUSES", 3)
    monkeypatch.setattr(Prefetch, "delay_s", delay_s)
    blocks = property(lambda _: awaited, lambda *_: None)
    monkeypatch.setattr(Prefetch, "blocks", blocks, raising=False)
    still = tmp_path / "still.txt"
    words = ("splat.model=paused", f"splat.still={still}", f"run.threads={cores}")
    splat = splat_stage(short_film, tmp_path, *words, f"splat.calls={tmp_path / 'calls.txt'}")
    assert (float(still.read_text()) > 0.5) == paused
    assert caplog.text.count("the splats wait") == paused
    assert (splat["state"], splat["losses"]) == ("made", [])


@pytest.mark.slow
@pytest.mark.parametrize(("delay_s", "warnings"), [(1.0, 0), (20.0, 1)])
def test_a_place_that_falls_behind_is_reported_once(
    delay_s: float,
    warnings: int,
    short_film: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    caplog: pytest.LogCaptureFixture,
) -> None:
    monkeypatch.setattr(Prefetch, "delay_s", delay_s)
    words = ("splat.model=scripted", f"splat.calls={tmp_path / 'calls.txt'}", "splat.passes=1")
    splat_stage(short_film, tmp_path, *words)
    assert caplog.text.count("behind the camera") == warnings


@pytest.mark.parametrize(
    ("kind", "ends", "archived", "expected", "waits"),
    [
        (Keyframes, {2}, None, [2, 5], False),
        (Keyframes, {2, 4}, None, [2, 5], False),
        (Views, {2}, None, [2, 5], False),
        (Views, set[int](), 2, [2, 5], False),
        (Views, {2, 4}, None, [2, 4, 5], True),
    ],
)
def test_the_last_state_of_a_place_is_kept_and_keyframes_never_wait(
    kind: type, ends: set[int], archived: int | None, expected: list[int], waits: bool
) -> None:
    sent = threading.Event()

    def states() -> Iterator[dict[type, Any]]:
        for n in range(6):
            index = range(max((end + 1 for end in ends if end < n), default=0), n + 1)
            yield {kind: SimpleNamespace(index=index, growing=True, archived=n == archived)}
        sent.set()

    items = Prefetch(states(), 1, replaced=is_growing, kept=keeps_last)
    assert sent.wait(0.2 if waits else 10) != waits
    assert [item[kind].index[-1] for item in items] == expected


@pytest.mark.slow
def test_the_last_state_of_a_place_reaches_slow_depth(short_film: Path, tmp_path: Path) -> None:
    calls = tmp_path / "calls.txt"
    words = ("pose.leaves=[3]", f"depth.calls={calls}", "depth.sleep_s=1.5")
    splats = ("splat.model=scripted", f"splat.calls={tmp_path / 'splats.txt'}", "splat.passes=1")
    splat_stage(short_film, tmp_path, *words, *splats)
    views = [int(line.split()[0]) for line in calls.read_text().splitlines()]
    assert 3 in views
    assert len(views) < max(views), "others are replaced"


@pytest.mark.slow
def test_a_surface_that_the_finished_poses_overtake_is_still_written(
    short_film: Path, tmp_path: Path
) -> None:
    """It may be the last state of a place that the camera has left."""
    splats = ("splat.model=scripted", f"splat.calls={tmp_path / 'splats.txt'}", "splat.passes=1")
    splat_stage(short_film, tmp_path, "fuse.sleep_s=1.5", "export.points=on", *splats)
    assert items_of(tmp_path, "export", "points") == items_of(tmp_path, "fuse", "scripted") > 2


def test_events_do_not_end_the_training_on_a_state() -> None:
    """Nor do the splats of several places, which are final, ask for more."""
    sent, state = queue.Queue[Any](), {Views: "growing"}
    items = repeated(Prefetch(iter(sent.get, None), 1))

    def train_until(wanted: dict[type, str]) -> dict[type, Any]:
        while (item := next(items)) != wanted:
            assert item == state
            item[Splats] = SimpleNamespace(improving=True)
        return item

    sent.put(state)
    sent.put({Actions: "events"})
    train_until({Actions: "events"})
    threading.Timer(0.1, sent.put, [{Views: "finished"}]).start()
    assert next(items) == state
    train_until({Views: "finished"})[Splats] = Places(Splats, (None, None))
    threading.Timer(0.1, sent.put, [None]).start()
    assert list(items) == []


@pytest.mark.slow
@pytest.mark.parametrize("leaves", [[], [3]])
def test_a_failure_on_a_state_is_a_loss_only_if_no_later_one_holds_it(
    short_film: Path, tmp_path: Path, leaves: list[int]
) -> None:
    splats = ("splat.model=scripted", f"splat.calls={tmp_path / 'splats.txt'}", "splat.passes=1")
    splat_stage(short_film, tmp_path, "fuse.bug_at=3", f"pose.leaves={leaves}", *splats)
    lost = [json.loads(line) for line in (tmp_path / "out/errors.jsonl").read_text().splitlines()]
    assert [one["what"] for one in lost] == len(leaves) * ["the end of an earlier place"]
