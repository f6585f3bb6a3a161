"""The scheduler with real workers in this process, on virtual time, while everything fails."""

from __future__ import annotations

import dataclasses
import json
import os
import random
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pytest

from pipeline.config import load
from pipeline.contract import Source, stage
from pipeline.errors import SourceError
from pipeline.lifecycle import run
from pipeline.local import runner as local_runner
from pipeline.scheduling.stage_failures import MOST_LOSSES
from pipeline.telemetry import SilentListener
from pipeline.worker import Opened
from pipeline.worker import child_process as worker
from pipeline.worker import serialization as packing
from tests.support.faulty_backend import Faults, crashes_of
from tests.support.faulty_run import PRESET, FaultyRun, film, outcome
from tests.support.paths import MISBEHAVING

SCRIPTED = (".scripted", ".pose.growing")
SEEDS = int(os.environ.get("REEL3D_CHAOS_SEEDS", "2"))


@pytest.fixture(scope="module", autouse=True)
def scripted() -> Iterator[None]:
    """Let the scripted stages be found, and messages of a few bytes be objects of their own."""
    patch = pytest.MonkeyPatch()
    patch.syspath_prepend(str(MISBEHAVING))
    patch.setattr(packing, "INLINE_BYTES", 64)
    patch.setattr(local_runner, "ChildProcess", InThisProcess)
    for step in sorted(path.name for path in (MISBEHAVING / "stages").iterdir()):
        package = __import__(f"stages.{step}", fromlist=["x"])
        patch.setattr(package, "__path__", [*package.__path__, str(MISBEHAVING / "stages" / step)])
    stage.models.cache_clear()
    yield
    patch.undo()
    for name in [n for n in sys.modules if n.startswith("stages.") and n.endswith(SCRIPTED)]:
        del sys.modules[name]
    stage.models.cache_clear()


class InThisProcess:
    """What the local runner uses of a `ChildProcess`, without the second that a process takes."""

    peak_memory_bytes = 0

    def __init__(self, stages: list[Any], specs: Any, silence_s: float | None = None) -> None:
        self._stages = stages

    def open(self, context: Any, reports: list[Any]) -> None:
        for one, report in zip(self._stages, reports, strict=True):
            one.open(dataclasses.replace(context, report=report))

    def process(self, messages: dict[str, Any]) -> Iterator[Any]:
        stopping: Any = SimpleNamespace(watch=lambda reader: None)
        return worker._process(self._stages, messages, stopping)

    def close(self) -> None:
        pass


@pytest.fixture(scope="module")
def local(tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Return what the local runner makes of a film, with these options one after the other."""
    known: dict[Any, Any] = {}

    def of(source: Source, *history: tuple[str, ...]) -> Any:
        key = (Path(source.uri).read_text(), source.name, history)
        if key not in known:
            out = tmp_path_factory.mktemp("local") / "out"
            for words in history or ((),):
                config = load(file=PRESET, overrides=words, uri=source.uri)
                try:
                    run(source, config, out, SilentListener(), resume=True)
                    known[key] = outcome(out)
                except SourceError as error:
                    known[key] = str(error)
        return known[key]

    return of


def test_without_faults_the_run_equals_the_local_one(tmp_path: Path, local: Any) -> None:
    source = film(tmp_path)
    job = FaultyRun([source], tmp_path / "out")
    job.go()
    assert outcome(tmp_path / "out" / "film") == local(source)
    assert {n for (_, kind, _), n in job.backend.done.items() if kind != "next_clip"} == {1}
    assert not crashes_of(tmp_path / "out" / "film")


MIXES = [
    {"dies": 0.15},
    {"idles": 0.2, "dies": 0.05},
    {"loses": 0.3},
    {"hangs": 0.05, "dies": 0.05},
    {"starves": 0.1, "fails_to_start": 0.2},
    {"node_goes": 0.08, "loses": 0.1},
    {"dies": 0.1, "damages": 0.5},
    {"dies": 0.08, "idles": 0.1, "loses": 0.1, "hangs": 0.03, "node_goes": 0.03, "damages": 0.2},
]


@pytest.mark.parametrize("mix", MIXES, ids=lambda mix: "-".join(mix))
@pytest.mark.parametrize("seed", range(SEEDS))
def test_faults_change_nothing(
    seed: int, mix: dict[str, float], tmp_path: Path, local: Any
) -> None:
    source = film(tmp_path)
    job = FaultyRun([source], tmp_path / "out", Faults(seed=seed, **mix))
    job.go()
    made = outcome(tmp_path / "out" / "film")
    if mix.get("damages"):
        without_warnings(made)
    assert differences(made, local(source)) == ""
    assert job.backend.injected or seed > 1, "nothing went wrong: the test shows nothing"


def test_an_exporter_ends_while_another_loses_its_clip(tmp_path: Path, local: Any) -> None:
    test_faults_change_nothing(15, {"loses": 0.3}, tmp_path, local)


def test_events_that_were_taken_from_the_clips_are_not_taken_again(
    tmp_path: Path, local: Any
) -> None:
    """A run ends between the end of `action` and that of the exporter that reads it."""
    source = film(tmp_path)
    slow = Faults(slow={"export/clips": 3.0})
    FaultyRun([source], tmp_path / "out", slow).go(15.0)
    job = FaultyRun([source], tmp_path / "out", resume=True)
    actions = {job.name: job.action for job in job.prepared[0].planned_stages}
    assert actions["action/scripted"] == "replay"
    job.go()
    made = outcome(tmp_path / "out" / "film")
    assert made["artifacts"] == local(source)["artifacts"]


POISON = {
    "clip": ("flow/scripted", "film/4-6", "clip film/4-6"),
    "fold": ("action/scripted", "film/4-6", "clip film/4-6"),
    "whole": ("pose/scripted", "film: keyframe/scripted", "camera poses"),
    "finish": ("keyframe/scripted", "film", "keyframes"),
    "head": ("sample/scripted", "clip 4", "the rest of the video"),
}


@pytest.mark.parametrize("kind", POISON)
def test_poison_costs_itself_only(kind: str, tmp_path: Path, local: Any) -> None:
    source = film(tmp_path)
    stage_name, where, what = POISON[kind]
    job = FaultyRun([source], tmp_path / "out", Faults(poison={(stage_name, where)}))
    job.go()
    made = outcome(tmp_path / "out" / "film")
    assert made["exit"] == 4
    told_by = "decode/scripted" if kind == "head" else stage_name
    ((found, why),) = made["stages"][told_by][3]
    assert found == what
    assert "segfault" in why
    rows = (tmp_path / "out" / "film" / "errors.jsonl").read_text().splitlines()
    assert [json.loads(row)["stage"] for row in rows] == [told_by]
    # Nothing else is worse for it.
    if kind == "clip":
        expected = local(source, ("flow.fault=bug", "flow.at=4"))
        assert made["artifacts"] == expected["artifacts"]
    elif kind == "head":
        assert made["artifacts"] == local(film(tmp_path, "film", 9))["artifacts"]
    else:
        assert made["artifacts"]["clips.txt"] == local(source)["artifacts"]["clips.txt"]
    if kind == "fold":
        assert made["stages"][stage_name][4] == {"clips_count": 7.0}


def test_what_is_lost_again_and_again_is_given_up(tmp_path: Path, local: Any) -> None:
    source = film(tmp_path)
    job = FaultyRun([source], tmp_path / "out", Faults(vanishes={("flow/scripted", "film/4-6")}))
    job.go()
    made = outcome(tmp_path / "out" / "film")
    assert made["exit"] == 4
    assert made["stages"]["flow/scripted"][3] == [
        ("clip film/4-6", f"what it needs of film/4-6 was lost {MOST_LOSSES} times")
    ]
    assert made["artifacts"] == local(source, ("flow.fault=bug", "flow.at=4"))["artifacts"]


@pytest.mark.parametrize("seed", range(SEEDS * 2))
def test_a_camera_loses_no_clip_but_what_was_lost_in_the_store(seed: int, tmp_path: Path) -> None:
    """What a camera has shown does not come again; what is there is dealt with, in order."""
    draw = random.Random(seed)
    chances = {"dies": 0.1, "idles": 0.1} | ({"loses": 0.1} if seed % 2 else {})
    source = film(tmp_path, frames=draw.choice((5, 17, 33)), camera=True)
    job = FaultyRun([source], tmp_path / "out", Faults(seed=seed, **chances), live=True)
    job.go()
    made = outcome(tmp_path / "out" / "film")
    names = [line.split()[0] for line in (tmp_path / "out/film/clips.txt").read_text().splitlines()]
    lost = {what.removeprefix("clip ") for row in made["stages"].values() for what, _ in row[3]}
    shown = job.shown["film"]
    # A decoder that begins anew may give a clip the name of one before.
    rest = iter(shown)
    assert all(name in rest for name in names), "in order, once"
    assert set(Counter(shown) - Counter(names)) <= lost
    if "loses" not in chances:
        assert names == shown


GROWING = ("pose.model=growing", "export.summary=none")


@pytest.mark.parametrize("mix", [{}, *MIXES[:2], MIXES[4]], ids=lambda mix: "-".join(mix))
def test_a_place_of_a_file_grows_by_every_state(
    mix: dict[str, float], tmp_path: Path, local: Any
) -> None:
    """Its cloud depends on all of them here, and on their order."""
    source, words = film(tmp_path), (*GROWING, "pose.counts=true", "pose.least=4")
    job = FaultyRun([source], tmp_path / "out", Faults(**mix), *words)
    job.go()
    made, expected = outcome(tmp_path / "out" / "film"), local(source, words)
    assert made["artifacts"]["cloud.txt"] != local(source, GROWING)["artifacts"]["cloud.txt"]
    assert made["artifacts"] == expected["artifacts"]
    assert [row[3:] for row in made["stages"].values()] == [
        row[3:] for row in expected["stages"].values()
    ]
    assert made["exit"] == 0


@pytest.mark.parametrize("grows", [False, True])
def test_a_run_is_resumed_with_or_without_a_growing_place(
    grows: bool, tmp_path: Path, local: Any
) -> None:
    """Saved keyframes would lack the states, on which the cloud depends here."""
    source, growing = film(tmp_path), (*GROWING, "pose.counts=true")
    before, after = (GROWING[1:], growing) if grows else (growing, GROWING[1:])
    FaultyRun([source], tmp_path / "out", None, *before).go()
    FaultyRun([source], tmp_path / "out", None, *after, resume=True).go()
    expected = local(source, after)["artifacts"]
    assert local(source, before)["artifacts"] != expected
    assert local(source, before, after)["artifacts"] == expected
    assert outcome(tmp_path / "out" / "film")["artifacts"] == expected


@pytest.mark.parametrize("kind", ["poison", "vanishes", "raises"])
def test_a_state_of_a_place_that_cannot_be_processed_ends_nothing_else(
    kind: str, tmp_path: Path, local: Any
) -> None:
    """It kills every worker, is always lost or cannot be computed, and the last one is not."""
    source = film(tmp_path, frames=9)
    raises = kind == "raises"
    faults = Faults() if raises else Faults(**{kind: {("pose/growing", "film")}})
    words = ("pose.accident=raise",) if raises else ()
    job = FaultyRun([source], tmp_path / "out", faults, *GROWING, *words)
    job.go()
    made, expected = outcome(tmp_path / "out" / "film"), local(source, GROWING)
    assert made["artifacts"] == expected["artifacts"]
    assert (made["exit"], made["stages"]["pose/growing"][3]) == (0, [])


@pytest.mark.slow
@pytest.mark.parametrize("dies", [0.0, 0.1])
def test_a_place_of_a_camera_holds_no_clip_back(dies: float, tmp_path: Path, local: Any) -> None:
    source = film(tmp_path, frames=201, camera=True)
    clips = ("sample", "flow", "action", "keyframe")
    slow = {f"{step}/scripted": 0.05 for step in clips} | {"export/clips": 0.05}
    slow |= {"pose/growing": 1.0, "fuse/scripted": 1.0}
    took: list[float] = []
    for name, words in (("still", ("export.summary=none",)), ("grown", GROWING)):
        faults = Faults(dies=dies, slow=slow)
        job = FaultyRun([source], tmp_path / name, faults, *words, live=True)
        dataflow, began = job.streams[0].dataflow, 0.0
        while dataflow.total is None:
            job.scheduler.step(2.0)
            began = began if dataflow.produced else job.backend.clock
        took.append(job.backend.clock - began)
        calls = job.backend.done["pose/growing", "grow", ""]
        allowed = range(1, dataflow.produced // 2) if name == "grown" else (0,)
        assert calls in allowed, "busy: the others are skipped"
        job.go()
    made, expected = (outcome(tmp_path / name / "film") for name in ("grown", "still"))
    assert made["exit"] == 0
    if not dies:
        assert took[1] < 1.05 * took[0]
        for name in ("clips.txt", "cloud.txt"):
            assert made["artifacts"][name] == expected["artifacts"][name]


@pytest.mark.parametrize("name", ["pose/growing", "depth/scripted", "fuse/scripted"])
def test_a_finished_place_is_lost_before_it_is_saved(name: str, tmp_path: Path, local: Any) -> None:
    source, words = film(tmp_path), (*GROWING, "pose.counts=true")
    job = FaultyRun([source], tmp_path / "out", None, *words)
    (maker,) = (one for one in job.streams[0].dataflow.stages if one.name == name)
    while not maker.persisting:
        job.scheduler.step(2.0)
    job.backend.lost.update(job.backend.objects)
    job.go()
    assert job.backend.done[name, "process", "film: keyframe/scripted"] == 2
    made = outcome(tmp_path / "out" / "film")
    assert (made["exit"], made["artifacts"]) == (0, local(source, words)["artifacts"])


@pytest.mark.parametrize("ends", [[], ["pose.archived=[4]"], ["pose.leaves=[4]"]])
def test_a_lost_state_of_a_place_is_reported(
    ends: list[str], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    faults = Faults(vanishes={("depth/scripted", "film")})
    FaultyRun([film(tmp_path)], tmp_path / "out", faults, *GROWING, *ends).go()
    made = outcome(tmp_path / "out" / "film")
    assert "depth/scripted continues with the next one" in caplog.text
    lost = [what for what, _ in made["stages"]["depth/scripted"][3]]
    assert (made["exit"], lost) == ((4, ["the end of an earlier place"]) if ends else (0, []))


@pytest.mark.parametrize("seed", range(SEEDS * 3))
def test_a_place_of_a_file_is_the_same_after_faults_or_says_why_not(
    seed: int, tmp_path: Path, local: Any, caplog: pytest.LogCaptureFixture
) -> None:
    source, words = film(tmp_path, frames=25), (*GROWING, "pose.counts=true")
    faults = Faults(seed=seed, **chance_of(random.Random(seed)))
    FaultyRun([source], tmp_path / "out", faults, *words).go()
    made = outcome(tmp_path / "out" / "film")
    assert made["exit"] == 0
    if not ("continues with the next one" in caplog.text or "it starts again" in caplog.text):
        assert made["artifacts"] == local(source, words)["artifacts"]


@pytest.mark.parametrize("others", [0, 1])
def test_a_camera_that_fails_beside_another_is_reported_at_once(
    others: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    sources = [film(tmp_path, "bad", camera=True, breaks_at=0), film(tmp_path, camera=True)]
    error, *_ = FaultyRun(sources[: 1 + others], tmp_path / "out", live=True).go()
    assert isinstance(error, SourceError)
    assert caplog.text.count(f"bad has stopped; the others continue: {error}") == others


def test_a_camera_starts_while_its_place_waits_for_a_gpu(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    source, faults = film(tmp_path, camera=True), Faults(room={"depth/scripted": 0})
    job = FaultyRun([source], tmp_path / "out", faults, *GROWING, "depth.gpus=1", live=True)
    while job.backend.clock < 100:
        job.scheduler.step(2.0)
    assert len(job.shown["film"]) == 8
    assert caplog.text.count("depth/scripted has not started after 30 s: it waits for 1 GPUs") == 1
    faults.room.clear()
    job.go()
    assert outcome(tmp_path / "out" / "film")["exit"] == 0


@pytest.mark.parametrize("gpus", [(), ("depth.gpus=1",)])
def test_a_camera_ends_if_its_place_never_starts(
    gpus: tuple[str, ...], tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    source, faults = film(tmp_path, camera=True), Faults(room={"depth/scripted": 0})
    FaultyRun([source], tmp_path / "out", faults, *GROWING, *gpus, live=True).go()
    assert caplog.text.count("after 30 s: it compiles kernels") == (not gpus)
    made = outcome(tmp_path / "out" / "film")
    assert made["exit"] == 4
    assert "clips.txt" in made["artifacts"]
    assert "no worker of it comes up" in str(made["stages"]["depth/scripted"])


def test_a_stage_continues_without_room_for_more_workers(tmp_path: Path, local: Any) -> None:
    source = film(tmp_path, frames=61)
    faults = Faults(room={"flow/scripted": 1}, slow={"flow/scripted": 50.0})
    job = FaultyRun([source], tmp_path / "out", faults)
    job.go()
    assert differences(outcome(tmp_path / "out" / "film"), local(source, ())) == ""
    assert job.scheduler.deaths == 0


@pytest.mark.parametrize(("live", "niceness", "lines"), [(1, 15, 1), (1, 10, 0), (0, 15, 0)])
def test_the_default_niceness_of_ray_is_reported_for_a_camera(
    live: int, niceness: int, lines: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    job = FaultyRun([film(tmp_path, frames=3)], tmp_path / "out", live=bool(live))
    for _ in range(2):
        job.streams[0].on_opened(Opened(niceness=niceness))
    job.go()
    assert caplog.text.count("RAY_worker_niceness=0") == lines


def states_of_depth(tmp_path: Path, slow: dict[str, float], *words: str) -> list[list[float]]:
    """Return views and delay of each state that depth gets of a camera with a clip a second."""
    names = [f"{step}/scripted" for step in ("flow", "action", "keyframe", "depth", "fuse")]
    quick = dict.fromkeys([*names, "pose/growing", "export/clips", "export/cloud"], 0.01)
    faults = Faults(slow=quick | {"sample/scripted": 1.0} | slow)
    source, calls = film(tmp_path, frames=81, camera=True), tmp_path / "calls.txt"
    words = (*GROWING, f"depth.calls={calls}", *words)
    FaultyRun([source], tmp_path / "out", faults, *words, live=True).go()
    assert outcome(tmp_path / "out" / "film")["exit"] == 0
    return [[float(word) for word in line.split()] for line in calls.read_text().splitlines()]


@pytest.mark.parametrize(("flow_s", "stall_s", "workers"), [(0.1, 8.0, 1), (0.6, 0.6, 2)])
def test_a_camera_gets_another_worker_for_a_slow_stage_but_not_for_a_stall(
    flow_s: float, stall_s: float, workers: int, tmp_path: Path
) -> None:
    names = ("action/scripted", "keyframe/scripted", "export/clips")
    slow = dict.fromkeys(names, 0.01) | {"sample/scripted": 0.4, "flow/scripted": flow_s}
    source = film(tmp_path, frames=360, camera=True)
    job = FaultyRun([source], tmp_path / "out", Faults(slow=slow), live=True, cores=2)
    (flow,) = (pool for pool in job.scheduler.pools if pool.name == "flow/scripted")
    started = set[int]()
    while flow.tasks_done < 110:
        slow["flow/scripted"] = stall_s if flow.tasks_done == 70 else flow_s
        job.scheduler.step(0.25)
        started |= {one.number for one in flow.workers}
    job.go()
    assert len(started) == workers


def test_poses_depth_and_surface_of_a_camera_are_made_side_by_side(
    tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    """Each keeps up with the clips; one after the other, they would skip every other state."""
    slow = dict.fromkeys(("pose/growing", "depth/scripted", "fuse/scripted"), 0.7)
    views, delays_s = zip(*states_of_depth(tmp_path, slow)[-10:], strict=True)
    assert views[-1] - views[0] == 9
    assert not any(delays_s)
    assert "behind the camera" not in caplog.text


@pytest.mark.parametrize("grows", [False, True])
def test_all_stages_know_whether_the_place_grows_with_either_runner_and_on_resume(
    grows: bool, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Keyframes are then passed on early, and depth adds the ground."""
    opened, begin = set[tuple[str, bool]](), stage.Stage.open

    def record(self: Any, context: Any) -> None:
        opened.add((type(self).__module__.split(".")[1], context.grows))
        begin(self, context)

    def locally(words: tuple[str, ...]) -> None:
        config = load(file=PRESET, overrides=words, uri=source.uri)
        run(source, config, tmp_path / "local", SilentListener(), resume=True)

    def scheduled(words: tuple[str, ...]) -> None:
        FaultyRun([source], tmp_path / "out", None, *words, resume=True).go()

    monkeypatch.setattr(stage.Stage, "open", record)
    source = film(tmp_path)
    for runner in (locally, scheduled):
        for scale, steps in ((1, {"sample", "pose", "fuse"}), (2, {"fuse"})):
            opened.clear()
            runner((*(GROWING if grows else ()), f"fuse.scale={scale}"))
            assert {step for step, _ in opened} & {"sample", "pose", "fuse"} == steps
            assert {flag for _, flag in opened} == {grows}


def test_a_camera_starts_when_the_workers_of_its_place_are_up(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """They would otherwise start one after the other, and take the cores from the decoder."""
    loaded: list[type] = []
    monkeypatch.setattr(stage.Stage, "compile_kernels", classmethod(loaded.append))
    words = (*GROWING, "splat.model=scripted", f"splat.calls={tmp_path / 'calls.txt'}")
    job = FaultyRun([film(tmp_path, camera=True)], tmp_path / "out", None, *words, live=True)
    while not job.streams[0].dataflow.produced:
        job.scheduler.step(2.0)
    up = {
        spec.name
        for pool in job.scheduler.pools
        for spec in pool.specs
        if any(worker.state == "ready" for worker in pool.workers)
    }
    assert {
        "pose/growing",
        "depth/scripted",
        "fuse/scripted",
        "splat/scripted",
        "export/cloud",
    } < up
    assert stage.find("depth", "scripted") in loaded
    job.go()


@pytest.mark.parametrize(("took_s", "warnings"), [(2.0, 0), (6.0, 1)])
def test_stages_and_user_hear_that_the_place_of_a_camera_is_late(
    took_s: float, warnings: int, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    states = states_of_depth(tmp_path, {"fuse/scripted": took_s})
    assert states[0][1] == 0
    assert states[-1][1] == pytest.approx(took_s, abs=0.1)
    assert caplog.text.count("film: the place is more than 5 s behind the camera") == warnings


@pytest.mark.parametrize("mark", ["pose.archived", "pose.leaves", "keyframe.drops"])
def test_the_last_state_of_a_place_or_stretch_is_not_replaced(mark: str, tmp_path: Path) -> None:
    states = states_of_depth(tmp_path, {"depth/scripted": 6.0}, f"{mark}=[11,12]")
    views = [views for views, _ in states]
    assert {11, 12} < set(views)
    assert views == sorted(views)
    assert len(views) < 10, "others are replaced"


def test_only_one_last_state_is_kept_for_slow_poses(tmp_path: Path) -> None:
    states = states_of_depth(tmp_path, {"pose/growing": 6.0}, "keyframe.drops=[9,10]")
    assert {9, 10} & {views for views, _ in states} == {9}


@pytest.mark.parametrize("slow", ["depth/scripted", "fuse/scripted"])
def test_poses_pause_while_the_last_states_of_several_places_wait(
    slow: str, tmp_path: Path
) -> None:
    """Each state is another place; without a pause, all of them would fill the memory."""
    leaves = f"pose.leaves={[*range(1, 40)]}"
    views = [views for views, _ in states_of_depth(tmp_path, {slow: 6.0}, leaves)]
    assert views[:4] == [1, 2, 3, 4]
    assert views[-1] == 40
    assert len(views) < 20


@pytest.mark.parametrize(("passes", "loses"), [(3, 0.0), (10**9, 0.0), (10**9, 0.1)])
def test_splats_get_a_state_again_until_a_newer_one_waits(
    passes: int, loses: float, tmp_path: Path
) -> None:
    slow = {f"{step}/scripted": 0.01 for step in ("depth", "fuse", "splat")}
    slow |= {"pose/growing": 0.01, "sample/scripted": 4.0, "decode/scripted": 4.0}
    calls = tmp_path / "calls.txt"
    words = ("splat.model=scripted", f"splat.calls={calls}", f"splat.passes={passes}")
    source, faults = film(tmp_path, frames=9, camera=True), Faults(slow=slow, loses=loses)
    FaultyRun([source], tmp_path / "out", faults, *GROWING, *words, live=True).go()
    states = [int(line) for line in calls.read_text().split()]
    assert states == sorted(states)
    # Clips of a camera that are lost cannot be decoded again.
    if not loses:
        assert outcome(tmp_path / "out" / "film")["exit"] == 0
        counts = states.count(1), states.count(2)
        assert counts == (3, 3) if passes == 3 else min(counts) > 3


def test_the_finished_place_does_not_wait_for_starved_splats(tmp_path: Path) -> None:
    slow = {"splat/starved": 200.0, "sample/scripted": 4.0, "decode/scripted": 4.0}
    calls = tmp_path / "calls.txt"
    words = ("splat.model=starved", f"splat.calls={calls}")
    source = film(tmp_path, frames=9, camera=True)
    FaultyRun([source], tmp_path / "out", Faults(slow=slow), *GROWING, *words, live=True).go()
    assert not calls.exists(), "no state was waited for"
    made = outcome(tmp_path / "out" / "film")
    assert (made["exit"], made["stages"]["splat/starved"][3]) == (0, [])


def test_a_resumed_run_still_says_that_the_decoder_failed(tmp_path: Path, local: Any) -> None:
    source = film(tmp_path, breaks_at=8)
    FaultyRun([source], tmp_path / "out", Faults(slow={"export/clips": 3.0})).go(8.0)
    FaultyRun([source], tmp_path / "out", resume=True).go()
    assert differences(outcome(tmp_path / "out" / "film"), local(source)) == ""


def chance_of(draw: random.Random) -> dict[str, float]:
    """Choose what goes wrong, and how often."""
    kinds = ("dies", "idles", "loses", "hangs", "starves", "fails_to_start", "node_goes", "damages")
    return {kind: draw.uniform(0, 0.15) for kind in draw.sample(kinds, draw.randint(0, 4))}


def words_of(draw: random.Random) -> tuple[str, ...]:
    """Choose some options."""
    all_words = [
        f"sample.clip_frames={draw.randint(2, 5)}",
        "sample.remembers=false",
        "keyframe.remembers=false",
        "action.warns=true",
        "flow.fault=bug flow.at=4",
        "action.bug_at=4",
        "pose.refuses=true",
        "fuse.scale=2",
    ]
    chosen = draw.sample(all_words, draw.choice((0, 1, 1, 2)))
    return tuple(word for words in sorted(chosen) for word in words.split())


@pytest.mark.slow
@pytest.mark.parametrize("seed", [*range(SEEDS * 4), 219])
def test_any_job_equals_the_local_runner(seed: int, tmp_path: Path, local: Any) -> None:
    """Films, options, budgets, faults, abandoned drivers and changed options, all by chance."""
    draw = random.Random(seed)
    sources = [
        film(
            tmp_path,
            f"film{i}",
            draw.choice((2, 3, 5, 9, 17, 24)),
            breaks_at=draw.choice((-1, -1, -1, -1, 0, 4, 9)),
        )
        for i in range(draw.randint(1, 3))
    ]
    history: list[tuple[str, ...]] = []
    more: dict[str, Any] = {
        "cores": draw.randint(1, 6),
        "budget_bytes": draw.choice((1 << 20, 40_000, 8_000)),
    }
    resume = False
    for _ in range(draw.choice((1, 1, 2, 3))):
        words = words_of(draw)
        history.append(words)
        for _ in range(draw.choice((0, 0, 1, 2, 3))):
            faults = Faults(seed=draw.random(), **chance_of(draw))
            job = FaultyRun(sources, tmp_path / "out", faults, *words, resume=resume, **more)
            job.go(draw.uniform(0.5, 15))
            resume = True
        faults = Faults(seed=draw.random(), **chance_of(draw))
        job = FaultyRun(sources, tmp_path / "out", faults, *words, resume=resume, **more)
        ends = job.go()
        resume = True
        ended = {s.prepared.source.name: end for s, end in zip(job.streams, ends, strict=True)}
        for source in sources:
            expected = local(source, *history)
            if isinstance(expected, str):
                assert str(ended[source.name]) == expected
                continue
            made = outcome(tmp_path / "out" / source.name)
            without_warnings(made)
            # In how many messages events come depends on what was done in which run.
            for one in (made, expected):
                state, _, *more_of = one["stages"]["export/summary"]
                one["stages"]["export/summary"] = (state, None, *more_of)
            assert differences(made, expected) == "", f"{source.name} {history}"


def differences(made: dict[str, Any], expected: dict[str, Any]) -> str:
    """Say in what two runs differ."""
    rows: list[str] = []
    for part in ("exit", "source"):
        if made[part] != expected[part]:
            rows.append(f"{part}: {made[part]} != {expected[part]}")
    for part in ("artifacts", "stages"):
        for name in sorted(made[part].keys() | expected[part].keys()):
            one, other = made[part].get(name), expected[part].get(name)
            if one != other:
                rows.append(f"{name}: {one} != {other}")
    return "\n".join(rows)


def without_warnings(made: dict[str, Any]) -> None:
    """Drop the one warning that a damaged snapshot brings."""
    for name, (state, items, warnings, *rest) in made["stages"].items():
        kept = [text for text in warnings if "its snapshot cannot be used" not in text]
        made["stages"][name] = (state, items, kept, *rest)
