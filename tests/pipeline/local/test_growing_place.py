"""States of a camera's place in the local runner."""

import json
from collections import Counter
from pathlib import Path

import pytest

from pipeline.config import load
from pipeline.contract import Source
from pipeline.lifecycle import run
from pipeline.local.prefetch import Prefetch
from pipeline.telemetry import SilentListener
from tests.support.on_ray import SCRIPTED, misbehaving


@pytest.mark.slow
@pytest.mark.parametrize("passes", [3, 10**9])
def test_splats_get_a_state_again_until_a_newer_one_waits(
    passes: int, short_film: Path, tmp_path: Path
) -> None:
    source, calls = Source(uri=str(short_film), shown="film", name="film"), tmp_path / "calls.txt"
    words = ("decode.model=camera", "sample.model=adaptive", "sample.clip_s=0.4")
    words += ("pose.model=growing", "splat.model=scripted", f"splat.calls={calls}")
    with misbehaving():
        config = load(file=SCRIPTED, overrides=(*words, f"splat.passes={passes}"), uri=source.uri)
        run(source, config, tmp_path / "out", SilentListener())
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
    source, calls = Source(uri=str(short_film), shown="film", name="film"), tmp_path / "calls.txt"
    words = ("decode.model=camera", "sample.model=adaptive", "sample.clip_s=0.4")
    words += ("pose.model=growing", "splat.model=starved", f"splat.calls={calls}")
    with misbehaving():
        config = load(file=SCRIPTED, overrides=words, uri=source.uri)
        run(source, config, tmp_path / "out", SilentListener())
    assert len(calls.read_text().split()) == 1
    stages = json.loads((tmp_path / "out" / "manifest.json").read_text())["stages"]
    (splat,) = (stage for stage in stages if stage["step"] == "splat")
    assert (splat["state"], splat["losses"]) == ("made", [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("delay_s", "cores", "paused"), [(1.0, 2, True), (0.0, 2, False), (1.0, 8, False)]
)
def test_splats_pause_while_a_late_place_needs_the_cores(
    delay_s: float,
    cores: int,
    paused: bool,
    short_film: Path,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(Prefetch, "delay_s", delay_s)
    source, still = Source(uri=str(short_film), shown="film", name="film"), tmp_path / "still.txt"
    words = ("decode.model=camera", "sample.model=adaptive", "sample.clip_s=0.4")
    words += ("pose.model=growing", "splat.model=paused", f"splat.still={still}")
    with misbehaving():
        config = load(file=SCRIPTED, overrides=(*words, f"run.threads={cores}"), uri=source.uri)
        run(source, config, tmp_path / "out", SilentListener())
    assert (float(still.read_text()) > 0.5) == paused
    stages = json.loads((tmp_path / "out" / "manifest.json").read_text())["stages"]
    (splat,) = (stage for stage in stages if stage["step"] == "splat")
    assert (splat["state"], splat["losses"]) == ("made", [])
