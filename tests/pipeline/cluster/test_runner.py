"""The cluster runner on a real Ray: equal to the local runner, whatever dies on the way."""

from __future__ import annotations

import gc
import json
import os
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import AbstractContextManager, nullcontext
from pathlib import Path
from typing import Any

import numpy as np
import psutil
import pyarrow.parquet as pq
import pytest

import pipeline
from pipeline.cli.main import main
from pipeline.cluster import connection, ray_backend
from pipeline.cluster.connection import Cluster, joined
from pipeline.cluster.stage_actor import StageActor
from pipeline.config import load, presets
from pipeline.contract import Context, Source
from pipeline.errors import SourceError, UsageError
from pipeline.lifecycle import RunResult
from pipeline.lifecycle import run as run_source
from pipeline.scheduling import (
    ResourceClaim,
    Task,
    TaskDone,
    WorkerEvent,
    WorkerPool,
    references_of,
)
from pipeline.telemetry import LogSettings, SilentListener
from pipeline.worker import StageSpec
from stages._formats.ply_reader import read_ply
from tests.pipeline import test_long_film
from tests.support.on_ray import (
    SCRIPTED,
    Recorded,
    film,
    living,
    made_of,
    misbehaving,
    store_stats,
    together,
    wait_until,
)
from tests.support.scenes import alone, encode
from tests.support.stage_ends import StageEnds

STORE_BYTES = 100_000_000
Say = pytest.CaptureFixture[str]


@pytest.fixture(scope="module")
def cluster() -> Iterator[Cluster]:
    """A Ray of two cores for all tests of this file, with the misbehaving stages in reach."""
    with misbehaving() as patch:
        # A machine that is gone is missed after a second; by default after 15.
        patch.setenv("RAY_health_check_initial_delay_ms", "0")
        patch.setenv("RAY_health_check_period_ms", "300")
        patch.setenv("RAY_health_check_failure_threshold", "3")
        with joined(cores=2, store_bytes=STORE_BYTES) as there:
            yield there


@pytest.fixture(autouse=True)
def all_given_back(request: pytest.FixtureRequest) -> Iterator[None]:
    """After every run: no worker, no object, no core is held, and nothing was spilled."""
    yield
    if "cluster" not in request.fixturenames:
        return
    import ray

    request.getfixturevalue("cluster").idle_actors.trim(0)
    last = getattr(Recorded, "last", None)
    pids = list(last.pids.values()) if last else []
    assert last is None or last.budget.used_bytes == 0
    wait_until(lambda: not any(map(living, pids)), "workers are left")
    wait_until(lambda: ray.available_resources().get("CPU") == 2.0, "cores are still claimed")
    gc.collect()
    wait_until(lambda: store_stats().object_store_bytes_used == 0, "objects are left")
    assert store_stats().spilled_bytes_total == 0


def local(source: Source, out: Path, *words: str) -> dict[str, Any]:
    config = load(file=SCRIPTED, overrides=words, uri=source.uri)
    run_source(source, config, out, SilentListener())
    return made_of(out)


def tasks(log: Path) -> list[str]:
    """Return the clips that a stage was called with."""
    return [line.split()[0] for line in log.read_text().splitlines()] if log.exists() else []


WHOLE = ("splat.model=none", "sample.model=fps", "sample.fps=8", "export.borrowed=on")


@pytest.mark.slow
def test_a_run_equals_that_of_the_local_runner(
    cluster: Cluster, short_film: Path, tmp_path: Path
) -> None:
    source = Source(uri=str(short_film), shown=short_film.name, name="truck")
    broken = tmp_path / "broken.mp4"
    broken.write_bytes(b"no film")
    bad = Source(uri=str(broken), shown=broken.name, name="broken")
    here, there = tmp_path / "here", tmp_path / "there"
    run_source(source, load(overrides=WHOLE, uri=source.uri), here, SilentListener())
    wanted = [(bad, tmp_path / "bad"), (source, there)]
    refused, ended = together(cluster, wanted, *WHOLE, preset=None)
    assert isinstance(refused, SourceError)
    assert "broken.mp4" in str(refused)
    assert not (tmp_path / "bad").exists()
    assert isinstance(ended, RunResult)
    assert ended.exit_code == 0
    assert made_of(there, "borrowed") == made_of(here, "borrowed")
    # Large arrays are read where they lie, in Ray's shared memory: no stage has a copy.
    found = json.loads((there / "borrowed.json").read_text())
    assert {"Frames.images", "Motion.flow", "Views.images", "DepthMaps.depth"} <= set(found)
    assert set(found.values()) == {"SubBuffer"}


@pytest.mark.slow
def test_every_place_of_a_film_is_made_by_both_runners(cluster: Cluster, tmp_path: Path) -> None:
    source = film(tmp_path)
    words = ("pose.places=3", "depth.least_views=3", "export.summary=none")
    expected = local(source, tmp_path / "local", *words)
    ends = together(cluster, [(source, tmp_path / "cluster")], *words)
    assert isinstance(ends[0], RunResult)
    assert made_of(tmp_path / "cluster") == expected
    assert {"cloud.txt", "places/0", "places/1/cloud.txt"} <= expected.keys()
    assert "places/2/cloud.txt" not in expected, "it has no depth"
    assert expected["depth/scripted"][2] == [("depth maps of place 2", "only 2 views")]
    assert expected["exit"] == 4
    run = pipeline.open(tmp_path / "cluster")
    assert (run.folder / "places/0/cloud.txt").read_text() == (run.folder / "cloud.txt").read_text()
    assert [place.folder.name for place in run.places] == ["cluster", "1"]
    shares = [run.metrics["depth/scripted"][f"{place}share"] for place in ("", "place_1_")]
    assert sum(shares) < 1

    again = tmp_path / "local"
    (again / "places/1/cloud.txt").unlink()
    config = load(file=SCRIPTED, overrides=words, uri=source.uri)
    run_again = run_source(source, config, again, SilentListener(), resume=True)
    assert not run_again.did_nothing
    assert made_of(again) == expected


LIVE = ("decode.model=camera", "splat.model=none", "report.model=none", "sample.clip_s=0.3")


CLOCKED = {"events.jsonl", "frames.parquet"}
"""Files that also say when it was."""


def stream_times(folder: Path) -> tuple[list[Any], list[Any]]:
    """Return the events and the frames, without the time of day."""
    events = [json.loads(line) for line in (folder / "events.jsonl").read_text().splitlines()]
    frames = pq.read_table(folder / "frames.parquet").to_pylist()
    assert events
    for row in (*events, *frames):
        for name in [name for name in row if "utc" in name]:
            del row[name]
    return events, frames


@pytest.mark.slow
def test_a_place_that_grew_equals_that_of_the_local_runner(
    cluster: Cluster, short_film: Path, tmp_path: Path
) -> None:
    source = Source(uri=str(short_film), shown=short_film.name, name="truck")
    words = (*LIVE, "keyframe.step=0.013", "keyframe.min_keyframes=8")
    words = (*words, "pose.features=400", "export.flow_video=on", "export.depth_video=none")
    config = load(preset="live", overrides=words, uri=source.uri)
    run_source(source, config, tmp_path / "here", SilentListener())
    together(cluster, [(source, tmp_path / "there")], *words, preset=presets()["live"])
    assert Recorded.last.made["pose/odometry", "grow"]
    made, expected = (made_of(tmp_path / name) for name in ("there", "here"))
    assert made["decode/camera"][3]["dropped_frames"] == 0
    files = {name for name, value in expected.items() if isinstance(value, str)} - CLOCKED
    assert {"flow.mp4", "trajectory.tum", "points.ply"} < files
    assert {name: made.get(name) for name in files} == {name: expected[name] for name in files}
    assert stream_times(tmp_path / "there") == stream_times(tmp_path / "here")


@pytest.mark.slow
def test_a_stretch_is_kept_before_the_last_replaces_it(cluster: Cluster, tmp_path: Path) -> None:
    """The last poses are known long before the last surface."""
    test_long_film.filmed(tmp_path / "arc.mp4")
    source = Source(uri=str(tmp_path / "arc.mp4"), shown="arc.mp4", name="arc")
    words = (*test_long_film.WORDS, "decode.end_s=3.2")
    together(cluster, [(source, tmp_path / "out")], *words, preset=presets()["default"])
    time_s = np.loadtxt(tmp_path / "out/joined/trajectory.tum")[:, 0]
    assert time_s[0] == 0
    frames = pq.read_table(tmp_path / "out/frames.parquet")
    assert np.isin(time_s, frames.filter(frames["keyframe"])["pts_s"].to_numpy().round(6)).all()


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["local", "cluster"])
def test_no_state_of_a_growing_place_outlasts_several_finished_ones(
    cluster: Cluster, runner: str, tmp_path: Path
) -> None:
    """The camera ends in the smaller room, whose files are then those of another folder."""
    rooms = alone("truck-right", seed=1).images, alone("truck-right", seed=2).images[:45]
    encode(tmp_path / "rooms.mp4", np.concatenate(rooms))
    source = Source(uri=str(tmp_path / "rooms.mp4"), shown="rooms.mp4", name="rooms")
    words = (*LIVE, "keyframe.step=0.013", "keyframe.min_keyframes=8", "keyframe.spacing_s=0")
    words = (*words, "pose.features=400", "pose.refine=false", "export.depth_video=none")
    out = tmp_path / "out"
    if runner == "local":
        config = load(preset="live", overrides=words, uri=source.uri)
        run_source(source, config, out, SilentListener())
    else:
        together(cluster, [(source, out)], *words, preset=presets()["live"])
    assert sorted(path.name for path in (out / "places").iterdir()) == ["0", "1"]
    for place in (out, out / "places/1"):
        centers = np.loadtxt(place / "trajectory.tum")[:, 1:4]
        frames = json.loads((place / "transforms.json").read_text())["frames"]
        poses = np.array([frame["transform_matrix"] for frame in frames])
        np.testing.assert_allclose(poses[:, :3, 3], centers, atol=1e-4)
        images = {f"images/{path.name}" for path in (place / "images").iterdir()}
        assert images == {frame["file_path"] for frame in frames}
        assert np.array_equal(read_ply(place / "mesh.ply").xyz, read_ply(place / "points.ply").xyz)


@pytest.mark.slow
def test_every_worker_dies_once_while_a_camera_runs(
    cluster: Cluster, short_film: Path, tmp_path: Path
) -> None:
    source = Source(uri=str(short_film), shown=short_film.name, name="truck")
    killed: set[str] = set()

    def kill(scheduler: Recorded, event: WorkerEvent) -> None:
        if not isinstance(event, TaskDone):
            return
        # The film may have ended before another stage is done with a clip.
        of_camera = event.worker.pool.is_camera
        if not of_camera and event.task.stage.name != "flow/dis":
            return
        for worker, pid in scheduler.at_work:
            if worker.pool.name not in killed and worker.pool.is_camera == of_camera:
                killed.add(worker.pool.name)
                os.kill(pid, signal.SIGKILL)
                return

    words = (*LIVE, "keyframe.model=none", "sample.clip_s=0.2")
    (ended,) = together(cluster, [(source, tmp_path)], *words, preset=presets()["live"], hook=kill)
    assert isinstance(ended, RunResult)
    assert "sample/adaptive" in killed
    assert len(killed) >= 5
    ((what, why),) = ended.losses
    assert why == "the process that read the camera died, and was started again"
    figures = made_of(tmp_path)["decode/camera"][3]
    parts = [figures[f"{name}_frames"] for name in ("processed", "dropped", "failed")]
    assert sum(parts) == figures["received_frames"] == 60
    table = pq.read_table(tmp_path / "frames.parquet").to_pydict()
    steps_s = np.diff(table["pts_s"])
    assert (steps_s > 0).all()
    assert np.delete(steps_s, np.argmax(np.diff(table["shot"]))).max() < 0.25, what
    lines = (tmp_path / "events.jsonl").read_text().splitlines()
    assert len(set(lines)) == len(lines) >= 2


@pytest.mark.slow
def test_python_runs_on_the_cluster_and_hears_of_it(
    cluster: Cluster, short_film: Path, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    asked: list[Any] = []

    def joins(*words: Any, **named: Any) -> AbstractContextManager[Cluster]:
        asked.append((words, named))
        return nullcontext(cluster)

    # The cluster of this file in place of one that ends with the run.
    monkeypatch.setattr("pipeline.cluster.runner.joined", joins)
    monkeypatch.setattr("pipeline.cluster.runner.Scheduler", Recorded)
    heard = StageEnds()
    good, bad = pipeline.run_all(
        [short_film, tmp_path / "nowhere.mp4"],
        preset="understand",
        sample={"model": "fps", "fps": 5},
        **{step: {"model": "none"} for step in ("flow", "action", "track", "embed", "report")},
        export={"events": False, "storyboard": False, "flow_video": False},
        out=tmp_path / "runs",
        runner="cluster",
        share=0.5,
        listener=heard,
    )
    assert isinstance(bad, SourceError)
    assert isinstance(good, pipeline.Run)
    assert good.exit_code == 0
    assert good.folder == tmp_path / "runs" / "truck"
    assert good.frames.num_rows == 10
    assert heard.states == dict.fromkeys(("decode/pyav", "sample/fps", "export/frames"), "made")
    assert asked[0][1]["share"] == 0.5


@pytest.mark.slow
def test_workers_die_and_nothing_else_happens(cluster: Cluster, tmp_path: Path) -> None:
    """Crashes, a hang, a clip that always kills, and a stream-scoped stage that is replaced."""
    source = film(tmp_path, frames=29, size=(160, 90))
    accidents = {"4": "segfault", "8": "exit", "12": "kill", "16": "hang", "20": "always exit"}
    dataflow = (
        "flow.model=accident",
        f"flow.log={tmp_path}",
        "run.attempts=2",
        "run.deadline_s=1.5",
    )
    action = ("action.model=accident", f"action.log={tmp_path}")
    ended = together(
        cluster,
        [(source, tmp_path / "out")],
        *dataflow,
        *action,
        f"flow.accidents={json.dumps(accidents)}",
        "action.once=22",
    )[0]
    assert isinstance(ended, RunResult)
    deaths = Recorded.last.deaths
    assert 1 + 4 + 2 <= deaths <= 1 + 4 + 3
    expected = local(
        source, tmp_path / "here", *dataflow, *action, 'flow.accidents={"20": "always raise"}'
    )
    made = made_of(tmp_path / "out")
    ours, theirs = (rows.pop("flow/accident") for rows in (made, expected))
    assert made == expected
    assert ours[:2] == theirs[:2]
    (lost,) = ended.losses
    assert lost[0] == theirs[2][0][0] == "clip film/20-22"
    assert lost[1].startswith("it ended its worker 2 times, the last time so: its process ended")
    row = json.loads((tmp_path / "out" / "errors.jsonl").read_text())
    assert (row["stage"], row["what"]) == ("flow/accident", "clip film/20-22")
    # The pictures of the views are those of the keyframes: not stored a second time.
    (keyframes,) = Recorded.last.made["keyframe/scripted", "finish"]
    (views,) = Recorded.last.made["pose/scripted", "process"]
    assert views["Views.images"] == keyframes["Keyframes.images"]


@pytest.mark.slow
def test_a_film_larger_than_the_object_store(cluster: Cluster, tmp_path: Path) -> None:
    source = film(tmp_path, frames=121, size=(320, 180))
    words = ("run.budget_mb=24", "keyframe.model=none", "sample.clip_frames=5")
    ended = together(cluster, [(source, tmp_path / "out")], *words)[0]
    assert isinstance(ended, RunResult)
    # Flow and confidence are four times the bytes of the frames.
    assert STORE_BYTES < 121 * 320 * 180 * 3 * 5
    assert Recorded.last.budget.peak_bytes <= 24_000_000
    assert made_of(tmp_path / "out") == local(source, tmp_path / "here", *words)


@pytest.mark.slow
def test_a_killed_driver_is_resumed(cluster: Cluster, tmp_path: Path) -> None:
    """Killed, then interrupted as by Ctrl-C, then finished: hardly a clip is gone through twice."""
    import ray

    source = film(tmp_path, frames=61)
    words = ["flow.model=accident", f"flow.log={tmp_path}", f"export.clips.log={tmp_path}"]
    words += ["flow.seconds=0.05"]
    out, log = tmp_path / "out", tmp_path / "clips.log"
    address = ray.get_runtime_context().gcs_address
    for number, how in ((8, signal.SIGKILL), (16, signal.SIGINT)):
        driver = subprocess.Popen(
            [sys.executable, "-m", "pipeline.cli", "run", source.uri, "--out", str(out)]
            + ["--config", str(SCRIPTED), "--runner", "cluster", "--address", address]
            + ["--resume"] * (how == signal.SIGINT)
            + words,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            wait_until(lambda n=number: len(tasks(log)) >= n, "it stands still")
            driver.send_signal(how)
            told, words_said = driver.communicate(timeout=30)
        finally:
            driver.kill()
            driver.communicate()
        assert driver.returncode == (-how if how == signal.SIGKILL else 130), words_said
        assert "Traceback" not in words_said
        assert told == ""
    ended = together(cluster, [(source, out)], *words, resume=True)[0]
    assert isinstance(ended, RunResult)
    expected = local(source, tmp_path / "here", *words[:1], *words[3:])
    made = made_of(out)
    assert made == expected
    # Two calls of a worker may be under way at one time; a clip that has gone through flow alone
    # went with the driver's object store.
    workers = 4
    for name in ("clips.log", "flow.log"):
        found = tasks(tmp_path / name)
        assert len(found) - len(set(found)) <= 2 * workers


@pytest.mark.slow
@pytest.mark.parametrize(("signals", "at_once"), [(1, False), (2, True)])
def test_ctrl_c_waits_for_the_end_of_a_step(
    signals: int, at_once: bool, cluster: Cluster, tmp_path: Path
) -> None:
    """Raised within a step, it could leave a lock held that a thread of Ray then waits for."""
    went_on: list[WorkerEvent] = []

    def interrupt(_: Recorded, event: WorkerEvent) -> None:
        if not went_on:
            for _number in range(signals):
                signal.raise_signal(signal.SIGINT)
            went_on.append(event)

    # A shell starts its background jobs with SIGINT ignored.
    before = signal.signal(signal.SIGINT, signal.default_int_handler)
    try:
        with pytest.raises(KeyboardInterrupt):
            together(cluster, [(film(tmp_path), tmp_path / "out")], hook=interrupt)
        assert signal.getsignal(signal.SIGINT) is signal.default_int_handler
    finally:
        signal.signal(signal.SIGINT, before)
    assert bool(went_on) != at_once
    assert Recorded.last.busy


@pytest.mark.slow
def test_one_lost_clip_in_a_batch_costs_no_other(
    cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Ray fails a whole call for one argument, here that of the last of three clips."""
    import ray
    from ray.exceptions import ObjectLostError

    def missing() -> None:
        raise ObjectLostError("00", None, "")

    assign, lost = WorkerPool.next_assignment, set[str]()
    remote: Any = ray.remote(num_cpus=0)(missing)

    def all_at_once(pool: WorkerPool) -> Any:
        clips = [task for *_, task in sorted(pool.waiting) if task.stage.name == "export/clips"]
        if clips and not lost:
            if len(clips) < 3:
                return None
            lost.add(references_of(clips[2])[0].hex())
        return assign(pool)

    def arguments(task: Task) -> list[Any]:
        return [remote.remote() if ref.hex() in lost else ref for ref in references_of(task)]

    monkeypatch.setattr(ray_backend, "references_of", arguments)
    monkeypatch.setattr(WorkerPool, "light", property(lambda pool: pool.kind == "sink"))
    monkeypatch.setattr(WorkerPool, "next_assignment", all_at_once)
    source = film(tmp_path, frames=7, size=(320, 180))
    words = ("keyframe.model=none", "action.model=none", "export.summary=none")
    together(cluster, [(source, tmp_path / "out")], *words)
    assert Recorded.last.made["sample/scripted", "redecode"]
    assert made_of(tmp_path / "out") == local(source, tmp_path / "here", *words)


def add_machine(gpus: int = 0) -> tuple[Any, Any]:
    """Start a second node; return Ray's handles of all nodes and of the new one."""
    import ray
    from ray._private import worker
    from ray.cluster_utils import Cluster as Nodes

    nodes: Any = Nodes()
    internals: Any = worker
    nodes.head_node = internals._global_node
    nodes.redis_address = ray.get_runtime_context().gcs_address
    second = nodes.add_node(num_cpus=2, num_gpus=gpus, object_store_memory=STORE_BYTES, wait=False)
    wait_until(lambda: len([n for n in ray.nodes() if n["Alive"]]) == 2, "it does not come up")
    return nodes, second


ON_GPUS = ("flow.gpus=0.25", "depth.gpus=1", "depth.needs_device=true", "export.summary=none")
"""Requests as those of `flow/raft` and `splat/cuda`; Ray counts GPUs without using them."""


@pytest.mark.slow
@pytest.mark.parametrize("pose", ["scripted", "growing"])
def test_stages_share_the_gpu_of_another_machine(
    pose: str, cluster: Cluster, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """Flow keeps its worker for a third film, which waits for the depth of the first two."""
    words = (*ON_GPUS, f"pose.model={pose}", "action.model=none")
    names = "abc" if pose == "scripted" else "a"
    wanted = [(film(tmp_path, name, frames=9), tmp_path / name) for name in names]
    nodes, second = add_machine(gpus=1)
    try:
        both = Cluster("two", 1.0, own=False, liveness=cluster.liveness)
        both.all_cores = 2.0
        together(both, wanted, *words)
        both.idle_actors.trim(0)
        assert {made_of(out)["exit"] for _, out in wanted} == {0}
        if pose == "growing":
            monkeypatch.setattr(connection, "_sees", lambda locations: False)
            with pytest.raises(UsageError, match="depth/scripted needs a GPU and the run folder"):
                together(both, [(wanted[0][0], tmp_path / "private")], *words)
    finally:
        nodes.remove_node(second, allow_graceful=False)


@pytest.mark.slow
def test_a_private_cluster_does_not_wait_for_a_gpu(cluster: Cluster, tmp_path: Path) -> None:
    if cluster.all_gpus:
        pytest.skip("this machine has a GPU")
    source = film(tmp_path, frames=9)
    together(cluster, [(source, tmp_path / "out")], *ON_GPUS)
    assert "there is no CUDA device" in str(made_of(tmp_path / "out")["depth/scripted"])


@pytest.mark.slow
def test_a_machine_is_lost(cluster: Cluster, tmp_path: Path) -> None:
    """With its workers goes what they made: it is made again, and the result is the same."""
    from ray.util.scheduling_strategies import NodeAffinitySchedulingStrategy

    class Away(Cluster):
        """The decoder and the pools are on the second machine, as long as there is one."""

        def away(self, pool: WorkerPool) -> bool:
            return pool.kind in ("source", "shared") and bool(nodes.worker_nodes)

        def claim(self, pool: WorkerPool) -> ResourceClaim:
            return ResourceClaim() if self.away(pool) else super().claim(pool)

        def actor_options(self, pool: WorkerPool) -> dict[str, Any]:
            if not self.away(pool):
                return super().actor_options(pool)
            strategy = NodeAffinitySchedulingStrategy(second.node_id, soft=False)
            return {"scheduling_strategy": strategy}

    nodes, second = add_machine()
    source = film(tmp_path, frames=61, size=(320, 180))
    words = ("keyframe.model=none", "flow.model=accident", "flow.seconds=0.1")

    def goes(scheduler: Recorded, event: WorkerEvent) -> None:
        if len(scheduler.made.get(("flow/accident", "process"), ())) == 8 and nodes.worker_nodes:
            nodes.remove_node(second, allow_graceful=False)

    try:
        both = Away("two", 1.0, own=False, liveness=cluster.liveness)
        assert both.nodes == 2
        (ended,) = together(both, [(source, tmp_path / "out")], *words, hook=goes)
        both.idle_actors.trim(0)
    finally:
        if nodes.worker_nodes:
            nodes.remove_node(second, allow_graceful=False)
    assert isinstance(ended, RunResult)
    assert Recorded.last.deaths >= 2
    assert Recorded.last.made["sample/scripted", "redecode"]
    assert made_of(tmp_path / "out") == local(source, tmp_path / "here", *words)


@pytest.mark.slow
def test_ray_itself_ends_under_a_run(tmp_path: Path) -> None:
    source, log = film(tmp_path, frames=61), tmp_path / "clips.log"
    words = ["run", source.uri, "--out", str(tmp_path / "out"), "--config", str(SCRIPTED)]
    words += ["flow.model=accident", f"export.clips.log={tmp_path}", f"flow.log={tmp_path}"]
    with misbehaving():
        driver = subprocess.Popen(
            [sys.executable, "-m", "pipeline.cli", *words, "--runner", "cluster", "flow.seconds=1"],
            stderr=subprocess.PIPE,
            text=True,
        )
        try:
            wait_until(lambda: len(tasks(log)) >= 1, "it stands still")
            daemons = {child.name(): child for child in psutil.Process(driver.pid).children()}
            daemons["raylet"].kill()
            said = driver.communicate(timeout=60)[1]
        finally:
            driver.kill()
        assert driver.returncode == 4, said
        assert "Ray has ended under this run (its raylet died)" in said
        assert "Traceback" not in said
        assert main([*words, "--resume", "--quiet"]) == 0


@pytest.mark.slow
def test_the_next_run_takes_the_processes_that_rest(cluster: Cluster, tmp_path: Path) -> None:
    import ray

    source = film(tmp_path, frames=9)
    pids: list[set[int]] = []
    for name in ("first", "second"):
        (ended,) = together(cluster, [(source, tmp_path / name)])
        assert isinstance(ended, RunResult)
        pids.append(set(Recorded.last.pids.values()))
        wait_until(lambda: sum(map(living, pids[-1])) == 4, "other than twice the cores rest")
        assert ray.available_resources().get("CPU") == 2.0
    assert len(pids[1] & pids[0]) == 4
    assert made_of(tmp_path / "second") == made_of(tmp_path / "first")

    class Looked(StageActor):
        """A worker that fills a stage with memory which only the collector of cycles finds."""

        def fill(self) -> None:
            (stage,) = self._host._stages.values()
            stage.__dict__ |= {"itself": stage, "much": bytes(range(256)) * (200 << 12)}

        def resident_mb(self) -> int:
            return psutil.Process().memory_info().rss >> 20

    remote: Any = ray.remote
    actor = remote(num_cpus=0)(Looked).remote(LogSettings.inherited())
    spec = StageSpec(name="flow", step="flow", model="dis", options={}, key="key", slots=2)
    context = Context(threads=1)
    resident: list[int] = []
    for _ in range(2):
        ray.get(actor.open.remote("job:1", (spec,), context, None, {}))
        ray.get(actor.fill.remote())
        assert ray.get(actor.reset.remote())
        resident.append(ray.get(actor.resident_mb.remote()))
    ray.kill(actor)
    assert max(resident) < 250, "what the stage held is not given back"


@pytest.mark.slow
def test_workers_have_the_priority_of_the_command(cluster: Cluster) -> None:
    import ray

    assert ray.get(ray.remote(num_cpus=0)(lambda: os.nice(0)).remote()) == os.nice(0)


SETTINGS = """
import os, sys, ray
from pipeline.cluster.connection import joined

with joined(sys.argv[1]):
    print(ray.get(ray.remote(num_cpus=0)(lambda: os.environ.get("MALLOC_ARENA_MAX")).remote()))
"""


@pytest.mark.slow
def test_workers_of_a_running_cluster_get_the_settings_of_a_camera(cluster: Cluster) -> None:
    import ray

    words = [sys.executable, "-c", SETTINGS, ray.get_runtime_context().gcs_address]
    environment = {**os.environ, "MALLOC_ARENA_MAX": "3"}
    ended = subprocess.run(words, env=environment, capture_output=True, text=True, timeout=120)
    assert ended.stdout.split() == ["3"], ended.stderr
