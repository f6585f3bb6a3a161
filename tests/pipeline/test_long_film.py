"""A film with more keyframes than are kept: nothing of it is lost."""

import json
from contextlib import chdir
from functools import wraps
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq
import pytest

import pipeline
from pipeline.config import load
from pipeline.contract import Source
from pipeline.contract.places import CUT_SHORT, earlier_places, other_places_note
from pipeline.errors import PartNotMade
from stages._formats.ply_reader import read_ply
from stages._rendering.scene import read_trajectory
from stages.export import earlier_places as export_earlier_places
from stages.export import points as export_points
from tests.pipeline.test_run import Reel3d, stage
from tests.support import faulty_run
from tests.support.faulty_backend import Faults
from tests.support.scenes import Truth, arc, encode, trajectory_error

FRAMES, FPS = 56, 10
WORDS = (
    *("sample.model=fps", f"sample.fps={FPS}", "sample.clip_s=0.3", "keyframe.step=0.01"),
    *("keyframe.max_keyframes=20", "keyframe.drop_oldest=true", "pose.model=odometry"),
    *("pose.features=400", "splat.model=none", "report.model=none", "export.depth_video=none"),
)


def filmed(video: Path) -> Truth:
    film = arc(31, views=FRAMES, sweep_rad=2.4, width=320, height=180)
    encode(video, film.images, fps=FPS)
    return film


@pytest.mark.slow
def test_all_stretches_are_joined_also_after_a_resume(here: Reel3d, tmp_path: Path) -> None:
    video, out = tmp_path / "arc.mp4", tmp_path / "out"
    film, points = filmed(video), []
    for more in ((), ("--resume", "fuse.pixels=4")):
        done = here("run", video, "--out", out, *WORDS, *more)
        assert done.returncode == 0, done.stderr
        assert "joined/ holds" in stage(out, "export/earlier_places")["warnings"][0]
        assert "without the final checks" in done.stderr, "a warning of `finish` is not printed"
        assert read_trajectory(out / "trajectory.tum")[0][0] > 0.9
        time_s, poses = read_trajectory(out / "joined" / "trajectory.tum")
        frames = np.round(FPS * time_s).astype(np.int64)
        assert np.diff([0, *frames, FRAMES - 1]).max() < 10, "half of a stretch is missing"
        assert trajectory_error(poses, film.T_world_camera[frames]).percent < 0.5
        assert pq.read_table(out / "frames.parquet")["keyframe"][frames[0]].as_py()
        assert earlier_places(out)
        for place in earlier_places(out):
            cloud, mesh = (read_ply(place / name).xyz for name in ("points.ply", "mesh.ply"))
            assert len(mesh) == len(cloud), "the mesh is that of an earlier state"
        first = min(pipeline.open(out).earlier_places, key=lambda one: one.cameras.index[0])
        assert pipeline.open(first.folder).cameras.index[0] == frames[0]
        assert len(first.events) == len(pipeline.open(out).events)
        with pytest.raises(PartNotMade, match="it had none when the camera left it"):
            _ = first.splats
        points.append(len(read_ply(out / "joined" / "points.ply").xyz))
    assert points[1] < points[0] / 2
    assert "the last stretch of a long way" in other_places_note(out)
    with chdir(first.folder):
        assert len(pipeline.open(".").events) == len(first.events)
    with chdir(out / "joined"):
        shown = here("view", ".", "--screenshot", tmp_path / "way.png")
    assert shown.returncode == 0, shown.stderr
    exported = here("export", out, "--to", "kitti")
    assert exported.returncode == 0, exported.stderr
    assert "only the last stretch" in exported.stderr


@pytest.mark.slow
def test_a_resume_makes_a_stretch_again_whose_export_has_failed(
    here: Reel3d, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    video, out = tmp_path / "arc.mp4", tmp_path / "out"
    filmed(video)
    process = export_points.Model.process

    @wraps(process)
    def fail(self: export_points.Model, **messages: Any) -> None:
        if not (out / "joined").exists():
            raise RuntimeError("no cloud")
        process(self, **messages)

    with monkeypatch.context() as patch:
        patch.setattr(export_points.Model, "process", fail)
        assert here("run", video, "--out", out, *WORDS).returncode == 4
    assert {loss["what"] for loss in stage(out, "export/points")["losses"]} == {CUT_SHORT}
    assert here("run", video, "--out", out, "--resume", *WORDS).returncode == 0
    assert earlier_places(out)
    for place in earlier_places(out):
        assert len(read_ply(place / "points.ply").xyz) == len(read_ply(place / "mesh.ply").xyz)


def on_cluster(video: Path, faults: Faults, *, resume: bool) -> faulty_run.FaultyRun:
    """Return a run of the film into `out/arc` beside it."""
    source, words = Source(uri=str(video), shown="arc.mp4", name="arc"), "export.flow_video=none"
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(faulty_run, "load", lambda file, **options: load(**options))
        out = video.with_name("out")
        return faulty_run.FaultyRun(
            [source], out, faults, *WORDS, words, budget_bytes=1 << 30, resume=resume
        )


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["local", "cluster"])
def test_a_stretch_is_not_replaced_before_it_has_been_kept(
    runner: str, here: Reel3d, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    video, out = tmp_path / "arc.mp4", tmp_path / "out" / "arc"
    filmed(video)
    keep = export_earlier_places._keep

    def fail_once(*_: Path) -> None:
        monkeypatch.setattr(export_earlier_places, "_keep", keep)
        raise MemoryError

    monkeypatch.setattr(export_earlier_places, "_keep", fail_once)
    if runner == "local":
        here("run", video, "--out", out, *WORDS)
    else:
        on_cluster(video, Faults(), resume=False).go()
    assert export_earlier_places._keep is keep
    assert min(read_trajectory(one / "trajectory.tum")[0][0] for one in earlier_places(out)) == 0


@pytest.mark.slow
def test_a_resume_makes_a_stretch_again_whose_export_was_lost(tmp_path: Path) -> None:
    video = tmp_path / "arc.mp4"
    filmed(video)
    first = on_cluster(video, Faults(), resume=False)
    (stream,) = first.scheduler.streams
    (points,) = (one for one in stream.dataflow.stages if one.name == "export/points")
    first.scheduler._stage_failures.place_cut_short(stream, points, None)
    assert first.go()[0].exit_code == 4
    cloud = earlier_places(tmp_path / "out" / "arc")[0] / "points.ply"
    written_ns = cloud.stat().st_mtime_ns
    assert on_cluster(video, Faults(), resume=True).go()[0].exit_code == 0
    assert cloud.stat().st_mtime_ns > written_ns


@pytest.mark.slow
def test_a_resume_loses_no_stretch_whose_keyframes_were_dropped(tmp_path: Path) -> None:
    """The driver of the cluster runner dies while that stretch waits for its depth."""
    video, out = tmp_path / "arc.mp4", tmp_path / "out"
    filmed(video)
    faults = Faults(slow={"depth/multiview": 5.0, "pose/odometry": 0.5})

    def has_dropped() -> bool:
        files = out.glob("arc/.reel3d/snapshots/keyframe*/*/[0-9]*.json")
        oldest = min(files, key=lambda file: int(file.stem), default=None)
        return bool(oldest and json.loads(oldest.read_text())["state"]["growing"]["dropped"])

    first = on_cluster(video, faults, resume=False)
    while not has_dropped():
        assert first.scheduler.busy
        first.scheduler.step(2.0)
    first.go(until_s=0)
    on_cluster(video, faults, resume=True).go()
    time_s = read_trajectory(out / "arc" / "joined" / "trajectory.tum")[0]
    assert np.diff([0, *(FPS * time_s), FRAMES - 1]).max() < 10
