"""The time of a camera's frames: its clock, that of this machine, and the way between."""

import time
from contextlib import closing
from datetime import datetime
from itertools import islice, pairwise
from pathlib import Path

import numpy as np
import pytest

from pipeline.contract import Context, Metric, Source
from stages.decode._camera.clock import CameraClock
from stages.decode._camera.lateness import Lateness
from stages.decode._camera.reader import CameraReader
from stages.decode.camera import Config, Model
from tests.support.cameras import connect, figures
from tests.support.media import Reported, numbered, write_video
from tests.support.rtsp_server import Loopback

STEP = 33_333_333


@pytest.fixture(scope="module")
def film(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Three seconds of numbered pictures at 30 fps, a keyframe a second, with B-frames."""
    path = tmp_path_factory.mktemp("rtsp") / "numbered.mp4"
    return write_video(path, map(numbered, range(90)), options={"g": "30", "bf": "2"})


def age_s(reader: CameraReader) -> float:
    """Read half a second of a connection; return how old its newest frame is by its time in UTC."""
    assert reader.probe.started_at is not None
    started_s = datetime.fromisoformat(reader.probe.started_at).timestamp()
    frames = islice(reader.scan(), 15)
    return min(time.time_ns() / 1e9 - started_s - frame.pts_ns / 1e9 for frame in frames)


def set_clock(monkeypatch: pytest.MonkeyPatch, by_s: int) -> None:
    """Move the wall clock, but not the monotonic one."""
    before = time.time_ns
    monkeypatch.setattr(time, "time_ns", lambda: before() + by_s * 10**9)


def test_the_clock_fills_in_what_the_camera_does_not_say() -> None:
    clock = CameraClock(STEP)
    says = [None, None, -STEP, 0, STEP]
    times = [clock.place(said, n * STEP) for n, said in enumerate(says)]
    assert times == [n * STEP for n in range(5)]
    assert clock.place(None, 5 * 10**9) == 5 * 10**9, "a camera may be slower than it says"


@pytest.mark.parametrize("stated_s", [1, 2.5, 5, 6])
def test_a_slow_camera_without_timestamps_is_timed_by_its_arrivals(stated_s: float) -> None:
    arrivals = np.arange(1000) * 5 * 10**9 + np.random.default_rng(0).integers(0, 2 * 10**8, 1000)
    clock = CameraClock(round(1e9 * stated_s))
    times = [clock.place(None, arrived) for arrived in arrivals.tolist()]
    assert np.abs(times - arrivals).max() < 0.2e9


def test_a_slow_camera_is_dated_by_first_frames_without_timestamps() -> None:
    clock = CameraClock(5 * 10**9)
    assert [clock.place(None, 10**10) for _ in range(2)] == [0, 5 * 10**9]
    assert clock.backdate() == 5 * 10**9


def test_a_single_late_frame_without_a_timestamp_keeps_the_pace() -> None:
    clock = CameraClock(3 * 10**9)
    clock.place(0, 0)
    assert clock.place(None, 5 * 10**9) == 3 * 10**9


@pytest.mark.slow
def test_a_camera_whose_pictures_are_farther_apart_than_a_read_waits(tmp_path: Path) -> None:
    """FFmpeg loses their timestamps, and has seen too few to measure the frame rate."""
    options = {"g": "2", "bf": "0"}
    film = write_video(tmp_path / "slow.mp4", map(numbered, range(30)), rate=1, options=options)
    with (
        Loopback(film) as server,
        closing(connect(server.url(), read_s=0.8, connect_s=2)) as reader,
    ):
        times = [picture.pts_ns for picture in islice(reader.scan(), 6)]
    assert reader.probe.fps == 1
    assert np.median(np.diff(times)) == pytest.approx(1e9, abs=0.25e9)


@pytest.mark.parametrize(("speed", "early_s"), [(1.001, 0), (0.999, 0), (1, 2)])
def test_a_clock_that_drifts_stays_with_that_of_this_machine(speed: float, early_s: float) -> None:
    """For an hour, with up to 0.2 s of delay; or after a burst of the last 2 s at the start."""
    delays = np.random.default_rng(1).uniform(0, 0.2e9, 90_000)
    clock, times, late = CameraClock(STEP), list[int](), list[int]()
    for n, delay in enumerate(delays):
        taken = n * STEP - round(early_s * 1e9)
        arrived = max(taken, 0) + int(delay)
        times.append(clock.place(round(n * STEP * speed), arrived))
        late.append(taken - times[-1])
    steps = np.diff(times)
    assert np.abs(steps / (STEP * speed) - 1).max() < 0.011
    # Of ten minutes in, and of the last minute.
    assert max(abs(late[15_000]), *np.abs(late[-1500:])) < 0.25e9


def test_a_drift_is_corrected_at_a_lower_frame_rate_than_the_first() -> None:
    clock = CameraClock(STEP)
    clock.backdate()
    times = [clock.place(round(1.001e9 * n), n * 10**9) for n in range(1500)]
    assert abs(times[-1] - 1499 * 10**9) < 0.1e9


def test_first_frames_that_were_held_back_are_no_drift() -> None:
    clock, zero = CameraClock(STEP), 10**12
    times = [clock.place(n * STEP, zero + max(n, 30) * STEP) for n in range(35)]
    assert clock.backdate() == zero
    times += [clock.place(n * STEP, zero + n * STEP) for n in range(35, 4000)]
    assert times == [n * STEP for n in range(4000)]


def test_a_stream_starts_when_its_first_picture_was_sent(film: Path) -> None:
    with Loopback(film) as server:
        reader = connect(server.url())
        reader.close()
        assert server.process is not None
        assert server.process.stdout is not None
        sent_at = float(server.process.stdout.readline().split()[-1])
    assert reader.probe.started_at is not None
    # The parser and the B-frames hold three pictures back; the first one arrives after a second.
    assert -0.1 < datetime.fromisoformat(reader.probe.started_at).timestamp() - sent_at < 0.5


@pytest.mark.parametrize("jump_s", [-3600, -1, 1, 2, 3, 7200])
def test_a_clock_that_is_set_leaves_no_mark(jump_s: int) -> None:
    clock = CameraClock(STEP)
    clock.backdate()
    says = [n * STEP + (jump_s * 10**9 if n > 5 else 0) for n in range(10)]
    times = [clock.place(said, n * STEP) for n, said in enumerate(says)]
    assert times == [n * STEP for n in range(10)]


@pytest.mark.parametrize(
    ("speed", "by_arrival", "error_s"),
    [(1.2, False, 0.25), (2, False, 1.1), (0.8, True, 0.3), (0, True, 1.1), (1, True, 0.1)],
)
def test_a_camera_that_counts_its_frames_at_another_rate(
    speed: float, by_arrival: bool, error_s: float
) -> None:
    """For two minutes, with up to 30 ms of delay."""
    clock = CameraClock(round(STEP * (speed or 1)), by_arrival=by_arrival)
    clock.backdate()
    arrivals = np.arange(3600) * STEP + np.random.default_rng(1).integers(0, 30_000_000, 3600)
    times = np.array([clock.place(round(n * STEP * speed), int(t)) for n, t in enumerate(arrivals)])
    assert clock.by_arrival
    assert np.abs(times - arrivals).max() < 2.1e9
    assert np.abs(times - arrivals)[1800:].max() < error_s * 1e9
    # Arrival times as they are would be off by up to 90 %.
    assert np.abs(np.diff(times[1800:]) / STEP - 1).max() < 0.1


@pytest.mark.parametrize("nominal", [STEP, 6 * STEP])
def test_old_frames_at_the_start_of_connections_do_not_discredit_the_clock(nominal: int) -> None:
    """Each begins with its last 6 s; then frames have up to 30 ms of delay."""
    clock, random = CameraClock(nominal), np.random.default_rng(0)
    clock.backdate()
    for turn in range(40):
        clock.begin()
        arrivals = (1200 * turn + np.maximum(np.arange(1200) - 180, 0)) * STEP
        arrivals[181:] += random.integers(0, 30_000_000, 1019)
        times = [clock.place(n * STEP, int(arrived)) for n, arrived in enumerate(arrivals)]
        assert times[-1] - arrivals[-1] < 2.1e9
        if turn:
            assert max(abs(times[n] - arrivals[n]) for n in (300, -1)) < 0.15e9
    assert not clock.by_arrival


@pytest.mark.slow
@pytest.mark.parametrize(("speed", "clock"), [(2.0, "camera"), (0.4, "arrival")])
def test_times_stay_right_with_a_clock_of_the_wrong_speed(
    film: Path, speed: float, clock: str
) -> None:
    reported = Reported()
    with (
        Loopback(film, loop=True, speed=speed) as server,
        closing(connect(server.url(), reported, clock=clock, read_s=5)) as reader,
    ):
        ages_s = [age_s(reader) for _ in range(round(20 * speed))]
    assert -2.5 < min(ages_s[-3:]) < 2
    assert ["keeps running ahead" in text for text in reported.warnings] == [True] * (speed > 1)


def test_a_new_connection_goes_on_by_the_time_that_passed() -> None:
    clock = CameraClock(STEP)
    assert [clock.place(10**15, 0), clock.place(10**15 + STEP, STEP)] == [0, STEP]
    clock.begin()
    assert clock.place(5, 4 * 10**9) == 4 * 10**9
    assert clock.place(5 + STEP, 4 * 10**9 + 1) == 4 * 10**9 + STEP


def test_times_rise_strictly_whatever_comes() -> None:
    random = np.random.default_rng(0)
    clock, arrived, times = CameraClock(STEP), 0, list[int]()
    for _ in range(3000):
        arrived += int(random.integers(0, 10**8))
        said = int(random.normal(arrived, 10 ** random.integers(1, 13)))
        if random.random() < 0.02:
            clock.begin()
        times.append(clock.place(None if random.random() < 0.2 else said, arrived))
    assert min(b - a for a, b in pairwise(times)) > 0
    # It cannot run far ahead of the time that passed here, of 150 s.
    assert times[-1] < arrived + 30e9


def test_a_new_connection_does_not_inherit_the_delay_of_the_last_one() -> None:
    clock = CameraClock(STEP)
    assert [clock.place(0, 0), clock.place(STEP, 9 * 10**9)] == [0, STEP]
    clock.begin()
    assert clock.place(0, 10 * 10**9) == 10 * 10**9


def test_connections_that_begin_with_old_frames_do_not_add_up() -> None:
    """Each sends its last second at once, and then nothing for two."""
    clock, firsts = CameraClock(STEP), list[int]()
    for turn in range(5):
        clock.begin()
        firsts += [clock.place(n * STEP, 60 * turn * STEP) for n in range(31)][:1]
        if not turn:
            assert clock.backdate() == -30 * STEP
    assert firsts[1:] == [(30 + 60 * turn) * STEP for turn in range(1, 5)]


@pytest.mark.slow
def test_times_are_right_after_a_camera_fell_silent(film: Path) -> None:
    """FFmpeg returns the last picture only when its read times out."""
    reported = Reported()
    with (
        Loopback(film, loop=True, stall_after=50) as server,
        closing(connect(server.url(), reported, read_s=3)) as reader,
    ):
        assert len(list(reader.scan())) == 50
        assert abs(age_s(reader)) < 1.5
    assert float(reported.warnings[1].split()[-2]) >= 3, "how long it was away"


@pytest.mark.slow
def test_many_cores_do_not_delay_a_large_stream(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """With a thread on each, the first picture would come out after 9.4 s."""
    monkeypatch.setattr("stages.decode._video.decoder.THREADED_PIXELS", 0)
    options = {"g": "5", "bf": "0"}
    film = write_video(tmp_path / "slow.mp4", map(numbered, range(20)), rate=5, options=options)
    stage = Model(Config())
    stage.open(Context(threads=48))
    with Loopback(film, loop=True) as server:
        began = time.monotonic()
        with closing(stage.process(Source(uri=server.url(), shown="a", name="a"))):
            assert time.monotonic() - began < 6


@pytest.mark.parametrize(
    ("delay_s", "per_s", "lasts"),
    [(0, 0.4, True), (8, 0, True), (4, 0, False), (20, -0.5, False), (20, -0.1, True)],
)
def test_a_delay_lasts_unless_it_is_small_or_falls(
    delay_s: float, per_s: float, lasts: bool
) -> None:
    lateness, times = Lateness(), np.arange(0, 20, 0.1).tolist()
    assert any(lateness.lasts(delay_s + per_s * at_s, at_s) for at_s in times) == lasts


@pytest.mark.slow
def test_a_network_that_is_too_slow_is_reported_and_its_delay_bounded(
    film: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stages.decode._camera.lateness.LATE_S", 1.5)
    monkeypatch.setattr("stages.decode._camera.lateness.WINDOW_S", 0.5)
    monkeypatch.setattr("stages.decode._camera.supervisor.TOO_LATE_S", 3.0)
    reported = Reported()
    with (
        Loopback(film, loop=True, speed=0.4) as server,
        closing(connect(server.url(), reported, for_s=20, read_s=5)) as reader,
    ):
        assert list(reader.scan())
        assert abs(age_s(reader)) < 1.5
    late, lost, _ = reported.warnings
    assert "s late, and so do events: the network or this machine is too slow" in late
    assert "its frames were" in lost
    metrics = [event for event in reported.events if isinstance(event, Metric)]
    assert max(one.value for one in metrics if one.name == "arrival_delay_s") >= 1.5


@pytest.mark.slow
@pytest.mark.parametrize("connected", [True, False])
def test_times_are_right_after_this_machine_was_suspended(
    film: Path, monkeypatch: pytest.MonkeyPatch, connected: bool
) -> None:
    reported = Reported()
    with Loopback(film, loop=True) as server, closing(connect(server.url(), reported)) as reader:
        frames = reader.scan()
        if not connected:
            server.tell("down")
            list(frames)
        set_clock(monkeypatch, 3600)
        if not connected:
            server.tell("up")
        assert all(frame.pts_ns < 60e9 for frame in islice(frames, 300))
        assert abs(age_s(reader)) < 1.5
    assert sum("suspended for 3600 s" in text for text in reported.warnings) == 1
    assert not any("late" in text for text in reported.warnings)
    assert figures(reported)["reconnects"] == 1


@pytest.mark.slow
def test_a_wall_clock_that_is_set_back_is_reported(
    film: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    reported = Reported()
    with Loopback(film, loop=True) as server, closing(connect(server.url(), reported)) as reader:
        frames = reader.scan()
        for by_s in (-3600, 3600):
            set_clock(monkeypatch, by_s)
            assert len(list(islice(frames, 60))) == 60, "the connection stays"
    (warning,) = reported.warnings
    assert "the clock of this machine was set back by 3600 s" in warning


def test_frames_whose_timestamps_stand_still_are_timed_by_their_arrival() -> None:
    clock = CameraClock(STEP)
    times = [clock.place(0, 2 * n * STEP) for n in range(200)]
    assert np.diff(times).min() > 0
    np.testing.assert_allclose(times[10:], 2 * STEP * np.arange(10, 200), atol=STEP)
