"""What `benchmarks.live` reads from the states of a run folder, on states made by hand."""

import subprocess
import sys
from dataclasses import replace

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from scipy.spatial.transform import Rotation

from benchmarks.live import HEADS, Result, growth
from benchmarks.live_films import CELL_M, Filmed, surface
from benchmarks.live_run import CLOUD, TRAJECTORY, Processes, State, Watched
from benchmarks.live_score import (
    Trajectory,
    clouds,
    delays,
    f_score,
    found_again_s,
    growing,
    surface_delays,
    tracked,
)
from stages._formats.ply_writer import write_ply
from tests.support import scenes
from tests.support.rtsp_server import Film
from tests.support.scenes.geometry import BOX, Solids, rigid, turn
from tests.support.scenes.staged import staged

SCALE, R, SHIFT = 0.4, turn(0.5, -0.2, 0.1), np.array([1.0, 2.0, -3.0])
"""The world of the run: x -> SCALE * R @ x + SHIFT."""
SECONDS = 10.0
WRITTEN = (2.0, 4.0, 6.0, 8.5, 10.0, 30.0)


def moved(xyz):
    return SCALE * xyz @ R.T + SHIFT


@pytest.fixture(scope="module")
def film(tmp_path_factory):
    """A camera that moves along a line before a wall, and a wall that is seen bit by bit."""
    pts_s = np.arange(301) / 30
    poses = [rigid(turn(0.02 * t), np.array([0.5 * t, 0.0, 0.0])) for t in pts_s]
    y, x = np.mgrid[-0.5:0.5:0.02, 0:5:0.02]
    wall = np.stack([x.ravel(), y.ravel(), np.full(x.size, 3.0)], axis=1)
    first_s = 2 * wall[:, 0]
    return Filmed(
        name="covered",
        path=tmp_path_factory.mktemp("film"),
        pts_s=pts_s,
        T_world_camera=np.stack(poses),
        surface=wall,
        first_s=first_s,
        twice_s=first_s + 0.1,
    )


@pytest.fixture(scope="module")
def run(film, tmp_path_factory):
    """A run that writes what is a second old; every 10th frame is a keyframe."""
    folder = tmp_path_factory.mktemp("run")
    states = {TRAJECTORY: [], CLOUD: []}
    every = np.arange(0, 301, 10)
    for at_s in WRITTEN:
        at = every[film.pts_s[every] <= at_s - 1]
        # Nothing is found again before 8 s.
        at = at[(film.pts_s[at] < 3.5) | (film.pts_s[at] >= 6.5) & (at_s > 8)]
        poses = film.T_world_camera[at]
        quaternions = Rotation.from_matrix(R @ poses[:, :3, :3]).as_quat()
        rows = np.column_stack([film.pts_s[at], moved(poses[:, :3, 3]), quaternions])
        path = folder / f"{at_s}-{TRAJECTORY}"
        np.savetxt(path, rows, fmt="%.12f", header="camera in the world")
        states[TRAJECTORY].append(State(at_s, path))
        xyz = moved(film.surface[film.twice_s <= at_s - 1]).astype(np.float32)
        path = folder / f"{at_s}-{CLOUD}"
        write_ply(path, xyz, np.zeros_like(xyz), np.zeros(xyz.shape, np.uint8))
        states[CLOUD].append(State(at_s, path))
    keyframe = np.isin(np.arange(301), every)
    pq.write_table(pa.table({"pts_s": film.pts_s, "keyframe": keyframe}), folder / "frames.parquet")
    return Watched(folder, SECONDS, 0, states=states)


def test_a_trajectory_on_a_line_is_brought_to_the_true_world(run, film):
    trajectory = Trajectory(run.states[TRAJECTORY][-1].path, film)
    np.testing.assert_allclose(
        trajectory.alignment(trajectory.T[:, :3, 3]), trajectory.true[:, :3, 3], atol=1e-6
    )
    assert trajectory.alignment.scale == pytest.approx(1 / SCALE)
    assert np.isnan(Trajectory(run.states[TRAJECTORY][0].path, film).error_percent)
    shifted = run.folder / "shifted.tum"
    shifted.write_text("0.016 0 0 0 0 0 0 1\n")
    with pytest.raises(ValueError, match="times at which covered has no frame"):
        Trajectory(shifted, film)


def test_a_surface_is_late_by_what_lies_between_two_clouds(run, film):
    live = growing(run.states[CLOUD], run)
    assert [state.at_s for state in live] == list(WRITTEN[:-1])
    made = clouds(run, film, live)
    late_s = delays(film, made, SECONDS)
    # A point within 5 cm is up to 0.1 s older.
    assert 0.85 < late_s.min() < 1.1
    assert 3.3 < late_s.max() < 3.6
    assert np.median(late_s) == pytest.approx(1.9, abs=0.2)
    assert f_score(film, made[-1][1], SECONDS) == pytest.approx(2 * 0.9 / 1.9, abs=0.01)
    assert f_score(film, made[-1][1], 5.0) == pytest.approx(2 * 5 / 9 / (1 + 5 / 9), abs=0.03)


def test_each_tile_of_a_wall_counts_once_half_of_it_is_there(film):
    pose = rigid(np.eye(3), np.array([2.495, 0.0, 3.1]))
    wall = Solids(
        kind=np.array([BOX]), half_m=np.array([[2.5, 0.5, 0.1]]), T_world_solid=pose[None]
    )
    # The middle of each tile is seen twice at 1.1, 3.1, ... s.
    made = [(at_s, film.surface[film.surface[:, 0] < x]) for at_s, x in ((2, 1.2), (7, 2.7))]
    late_s = surface_delays(film, wall, made, SECONDS)
    assert late_s == pytest.approx([0.9, 3.9, 1.9, np.inf, np.inf], abs=0.05)


def test_lost_and_found_again(run, film):
    assert found_again_s(run, film) == pytest.approx(8.5 - 6.5)
    # Of the keyframes up to 7 s, those between 3.5 and 6.5 s show nothing.
    assert tracked(run, film) == 1
    lost = Watched(run.folder, SECONDS, 0, states={TRAJECTORY: run.states[TRAJECTORY][:3]})
    assert found_again_s(lost, film) == np.inf
    assert tracked(lost, film) == pytest.approx(11 / 12)


def test_a_camera_that_rests_first(film, tmp_path):
    shot = scenes.alone("pan-left", seed=1, seconds=0.2, width=64, height=36)
    path = tmp_path / "film.mp4"
    scenes.encode(path, shot.images, bframes=0)
    played = Film(str(path), still=5)
    times = np.array([[picture.at_s, picture.ticks / 90_000] for picture in played.pictures])
    np.testing.assert_allclose(times, np.arange(11)[:, None] / 30 * [1, 1], atol=1e-4)
    payloads = [picture.payloads for picture in played.pictures]
    assert payloads[:6] == [payloads[0]] * 6
    assert payloads[6] != payloads[0]

    rested = film.after_rest(60)
    assert rested.lost_s == (5.5, 8.5)
    assert rested.pts_s[60] == 2
    np.testing.assert_allclose(np.diff(rested.pts_s), 1 / 30)
    assert np.array_equal(rested.T_world_camera[59], film.T_world_camera[0])
    assert np.array_equal(rested.T_world_camera[70], film.T_world_camera[10])


@pytest.mark.slow
def test_the_surface_is_seen_first_and_then_at_an_angle():
    film = staged(scenes.alone("truck-right", seed=1, seconds=1.0, width=64, height=36))
    points, first_s, twice_s = surface(film, columns=64)
    assert np.abs(film.scene.solids.clearance_m(points)).max() < 1e-6
    assert len(np.unique(np.floor(points / CELL_M), axis=0)) == len(points)
    seen_twice = np.isfinite(twice_s)
    assert (twice_s > first_s)[seen_twice].all()
    start, end = film.T_world_camera[[0, -1], :3, 3]
    angle = [points - start, points - end]
    cosine = np.einsum("ni,ni->n", *(ray / np.linalg.norm(ray, axis=1)[:, None] for ray in angle))
    from_start = seen_twice & (first_s == 0)
    assert from_start.any()
    assert (cosine[from_start] < np.cos(np.radians(1.9))).all()


def test_the_slope_of_the_memory():
    minutes = np.arange(20.0)
    assert growth(60 * minutes, 600 + 2 * minutes) == "120.0 ± 0.0"


def test_the_time_of_a_process_is_counted():
    code = "import time\nwhile time.process_time() < 0.3: pass\nprint(flush=True)\ninput()"
    command = subprocess.Popen(
        [sys.executable, "-c", code], stdin=subprocess.PIPE, stdout=subprocess.PIPE
    )
    processes = Processes(command)
    command.stdout.readline()
    used = processes.usage(1.0)
    command.communicate(b"\n")
    assert 0.25 < used.cpu_s["main"] < 0.6
    assert used.memory_mb["main"] > 3
    assert processes.usage(2.0).cpu_s == used.cpu_s


def test_a_row_has_a_cell_for_each_head():
    result = Result(
        name="arc", kind="", dropped_share=0.0, cpu_ms={"main": 9.0}, tracked_share=1.0,
        live_error_percent=0.1, error_percent=0.01, delay_s=(1.0, 2.0), in_time_share=0.99,
        live_f=0.8, f=0.9, slowest_s=2.0, surfaces=(9, 1, 0), not_in_file=(2, 0),
        file_f=0.9, found_again_s=float("nan"), places=1, psnr_db=30.0, code=0, rest_s=9.0,
        sum_ms=3.0,
    )  # fmt: skip
    assert len(result.row().strip("| ").split(" | ")) == len(HEADS)


def test_frames_after_skipped_pictures_are_found_by_their_time(film: Filmed) -> None:
    film = replace(film, pts_s=np.arange(90) / 30)
    received = film.as_received(np.array([3, 6, 9]), np.array([0.12, 0.22, 2.01]))
    assert received.pts_s[[3, 6, 9, 60]].tolist() == [0.12, 0.22, 0.3, 2.01]
