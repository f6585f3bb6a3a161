"""Cameras: times, loss, faults and silence, with a real server in a process of its own."""

import re
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import closing
from fractions import Fraction
from itertools import islice, pairwise
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import numpy as np
import pytest

from pipeline.errors import SourceError
from stages.decode._camera import backlog, connection
from stages.decode._camera.connection import Connection
from stages.decode._camera.drop_oldest import DropOldest
from stages.decode._video.decoder import PictureDecoder
from stages.decode.camera import Config
from tests.support.cameras import answering, connect, figures, message, segments
from tests.support.joined import Part, display_orientation, write_joined
from tests.support.media import Reported, number_of, numbered, write_video
from tests.support.rtsp_server import Loopback


@pytest.fixture(scope="module")
def film(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """Three seconds of numbered pictures at 30 fps, a keyframe a second, with B-frames."""
    path = tmp_path_factory.mktemp("rtsp") / "numbered.mp4"
    return write_video(path, map(numbered, range(90)), options={"g": "30", "bf": "2"})


@pytest.fixture(scope="module")
def server(film: Path) -> Iterator[Loopback]:
    with Loopback(film, loop=True) as running:
        yield running


# The edge


def test_the_edge_drops_the_oldest_by_count_and_by_bytes() -> None:
    edge = DropOldest[int](most=4, most_bytes=100)
    for n in range(7):
        edge.put(n, 10)
    assert (edge.taken, edge.dropped) == (7, 3)
    edge.put(7, 85)
    assert [edge.get(0), edge.get(0), edge.get(0)] == [6, 7, None]
    edge.put(8, 1000)
    edge.close()
    edge.put(9, 1)
    assert [edge.get(0), edge.get(60)] == [8, None], "the newest stays, whatever its size"
    assert (edge.taken, edge.dropped) == (9, 6)


def test_the_edge_never_makes_its_writer_wait_and_loses_nothing_uncounted() -> None:
    edge = DropOldest[int](most=8, most_bytes=10**9)
    got = list[int]()

    def read() -> None:
        while (n := edge.get(5)) is not None:
            got.append(n)

    reader = threading.Thread(target=read)
    reader.start()
    for n in range(20_000):
        edge.put(n)
    edge.close()
    reader.join()
    assert got == sorted(got)
    assert got[-1] == 19_999
    assert len(got) + edge.dropped == edge.taken == 20_000


# What comes


@pytest.mark.slow
def test_every_picture_comes_once_in_order_and_in_time(server: Loopback) -> None:
    reported = Reported()
    reader = connect(server.url(), reported, for_s=2.5)
    probe = reader.probe
    assert (probe.kind, probe.frames, probe.duration_s) == ("camera", None, None)
    assert (reader.probe.width, reader.probe.height, reader.probe.fps) == (160, 96, 30)
    with pytest.raises(SourceError, match=r"sample\.model must be adaptive, fps or dense"):
        reader.timeline()
    (got,) = segments(reader)
    assert [index for index, _, _ in got] == list(range(len(got)))
    assert [number for _, _, number in got] == [n % 90 for n in range(len(got))]
    assert np.abs(np.array([at for _, at, _ in got]) - np.arange(len(got)) * 1e9 / 30).max() < 1e5
    assert 2.4 < got[-1][1] / 1e9 < 5
    assert figures(reported)["dropped_frames"] == 0
    assert figures(reported)["received_frames"] == len(got)
    assert reported.warnings == []


def test_a_phone_may_be_turned_while_it_films(tmp_path: Path) -> None:
    sizes, turns = [(160, 96), (96, 160), (160, 96)], [0, 0, 180]
    parts = [
        Part(
            [
                np.ascontiguousarray(np.rot90(numbered(20 * i + n, *size), -turn // 90))
                for n in range(20)
            ],
            options={"crf": "4", "preset": "ultrafast"},
            before=lambda _, turn=turn: display_orientation(turn),
        )
        for i, (size, turn) in enumerate(zip(sizes, turns, strict=True))
    ]
    reported = Reported()
    with Loopback(write_joined(tmp_path / "phone.ts", parts)) as server:
        reader = connect(server.url(), reported, for_s=1.9, give_up_s=0.1)
        frames = list(reader.scan())
        reader.close()
    assert len(frames) >= 55
    for n, frame in enumerate(frames):
        image, sideways = frame.rgb(), 20 <= n < 40
        assert image.shape == (96, 160, 3)
        assert number_of(image[:, 51:109] if sideways else image) == n
        assert (frame.camera > 0) == sideways
        assert (frame.invalid() is not None) == sideways
    assert reported.warnings[0].startswith("its pictures change from 160x96 to 96x160 at 0.67 s")


@pytest.mark.slow
def test_a_slow_chain_costs_the_oldest_and_each_is_counted(
    server: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stages.decode._camera.live_reader.REPORT_EVERY_S", 0.3)
    reported = Reported()
    reader = connect(server.url(), reported, for_s=3, buffer_frames=5)
    indices = list[int]()
    for picture in reader.scan():
        indices.append(picture.index)
        assert number_of(picture.rgb()) == picture.index % 90
        time.sleep(0.15)
    assert any(text.startswith("frames are being dropped") for text in reported.warnings)
    reader.close()
    said = figures(reported)
    assert said["received_frames"] > 75, "the camera was held up"
    assert len(indices) < 45
    assert said["dropped_frames"] == said["received_frames"] - len(indices)
    assert "frames were dropped: the chain is slower than the camera" in reported.warnings[-1]
    assert said["dropped_share"] == pytest.approx(1 - len(indices) / said["received_frames"])


def test_pictures_faster_than_allowed_are_dropped_and_counted(server: Loopback) -> None:
    reported = Reported()
    reader = connect(server.url(), reported, for_s=1, max_fps=10)
    (got,) = segments(reader)
    assert all(b[1] - a[1] >= 0.5e8 for a, b in pairwise(got))
    assert (
        figures(reported)["dropped_frames"] == figures(reported)["received_frames"] - len(got) > 5
    )


@pytest.mark.parametrize(
    ("fault", "first"),
    [({"negative": True}, 0), ({"skip": 7}, 30), ({"same_times": 4}, 0), ({"rtptime": 1}, 0)],
)
def test_odd_beginnings(film: Path, fault: dict[str, Any], first: int) -> None:
    with Loopback(film, loop=True, **fault) as server:
        (got,) = segments(connect(server.url(), for_s=1))
    assert [number for _, _, number in got] == [n % 90 for n in range(first, first + len(got))]
    assert min(b[1] - a[1] for a, b in pairwise(got)) > 0
    assert got[0][1] == 0
    assert got[-1][1] == pytest.approx(len(got) * 1e9 / 30, abs=1.5e8)
    # The first second of frames arrives at once, and counts.
    assert got[-1][1] < 1.6e9


@pytest.mark.parametrize("by_s", [-3600, -3, 7200])
def test_a_clock_that_is_set_while_it_sends(film: Path, by_s: int) -> None:
    with Loopback(film, loop=True, jump=(15, by_s)) as server:
        (got,) = segments(connect(server.url(), for_s=1))
    assert [number for _, _, number in got] == [n % 90 for n in range(len(got))]
    steps = np.diff([at for _, at, _ in got])
    assert steps.min() > 0
    assert steps.max() < 0.5e9


@pytest.mark.slow
def test_half_a_picture_costs_those_that_build_on_it(tmp_path: Path) -> None:
    images = (numbered(n, 640, 384) for n in range(60))
    film = write_video(tmp_path / "large.mp4", images, options={"g": "15", "bf": "0"})
    with Loopback(film, loop=True, half=15) as server:
        (got,) = segments(connect(server.url(), for_s=1.5))
    assert [number for _, _, number in got][:20] == [*range(15), *range(30, 35)]


@pytest.mark.slow
def test_a_slow_camera_is_not_taken_for_a_silent_one(tmp_path: Path) -> None:
    reported = Reported()
    film = write_video(
        *(tmp_path / "slow.mp4", map(numbered, range(20))),
        ticks=[800 * n for n in range(20)],
        options={"g": "2", "bf": "0"},
    )
    with Loopback(film) as server:
        reader = connect(server.url(), reported, for_s=3.5, read_s=0.5, connect_s=2)
        (got,) = segments(reader)
    assert [number for _, _, number in got] == list(range(len(got)))
    assert len(got) >= 5
    assert reported.warnings == []
    # FFmpeg loses the timestamps of such pictures: their arrival counts.
    assert (got[-1][1] - got[-4][1]) / 3 == pytest.approx(0.8e9, abs=0.25e9)


@pytest.mark.slow
def test_a_long_time_between_pictures_does_not_restart_the_decoder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(Connection, "keyframe_within_s", 0.5)
    film = write_video(
        *(tmp_path / "slow.mp4", map(numbered, range(20))),
        ticks=[800 * n for n in range(20)],
        options={"g": "20", "bf": "0"},
    )
    with Loopback(film) as server:
        (got,) = segments(connect(server.url(), for_s=4.5, read_s=0.5, connect_s=2))
    assert [number for _, _, number in got][:5] == list(range(5))


def damaged_once(folder: Path, reported: Reported) -> list[list[tuple[int, int, int]]]:
    """The segments of a camera whose picture 40 is damaged; the next keyframe is 60."""
    options = {"g": "30", "tune": "zerolatency"}
    film = write_video(folder / "plain.mp4", map(numbered, range(90)), options=options)
    with Loopback(film, loop=True, damage="40") as server:
        return list(segments(connect(server.url(), reported, for_s=2.7)))


@pytest.mark.slow
def test_damage_costs_pictures_up_to_the_next_keyframe_only(tmp_path: Path) -> None:
    reported = Reported()
    (got,) = damaged_once(tmp_path, reported)
    numbers = [number for _, _, number in got]
    assert numbers[:50] == [*range(40), *range(60, 70)]
    # Time goes on under what is missing.
    assert got[40][1] - got[39][1] == pytest.approx(21e9 / 30, abs=1e6)
    assert figures(reported)["damaged_frames"] == 20
    assert "data arrived incomplete or damaged at 1." in reported.warnings[0]


# What goes wrong


@pytest.mark.slow
def test_a_stall_and_a_closed_connection_begin_a_new_segment(film: Path) -> None:
    for fault, why in (
        ({"stall_after": 20}, "it sent nothing for 0.6 s"),
        ({"drop_after": 20}, "the camera closed the connection"),
    ):
        reported = Reported()
        with Loopback(film, loop=True, **fault) as server:
            first, second = segments(connect(server.url(), reported, for_s=3, read_s=0.6))
        assert [first[-1][2], second[0][2]] == [19, 0], "all that was sent comes out"
        assert second[0][0] == first[-1][0] + 1
        assert 0.1e9 < second[0][1] - first[-1][1] < 4e9
        lost, back = reported.warnings
        assert lost.endswith(f"the connection was lost at 0.6 s: {why}")
        assert "was back after" in back
        assert figures(reported)["reconnects"] == 1


@pytest.mark.slow
def test_frames_flow_again_after_the_server_was_killed(film: Path) -> None:
    reported = Reported()
    times = list[int]()
    with Loopback(film, loop=True) as server:
        reader = connect(server.url(), reported)
        for turn in range(3):
            began = time.monotonic()
            for n, picture in enumerate(reader.scan()):
                if n == 0:
                    assert time.monotonic() - began < 5
                times.append(picture.pts_ns)
                if n == 5 and turn < 2:
                    server.kill()
                    server.start()
                if n == 5 and turn == 2:
                    reader.stop()
        reader.close()
    assert min(b - a for a, b in pairwise(times)) > 0
    assert (figures(reported)["segments"], figures(reported)["reconnects"]) == (3, 2)
    assert len(reported.warnings) == 4


@pytest.mark.slow
def test_another_size_after_a_reconnect_is_scaled_to_the_first(film: Path, tmp_path: Path) -> None:
    larger = (numbered(n, 320, 192) for n in range(60))
    other = write_video(tmp_path / "larger.mp4", larger, options={"g": "15"})
    reported = Reported()
    with Loopback(film, other, drop_after=20) as server:
        reader = connect(server.url(), reported, for_s=3)
        first, second = ([p.rgb() for p in reader.scan()] for _ in range(2))
        reader.close()
    assert {image.shape for image in (*first, *second)} == {(96, 160, 3)}
    assert [number_of(image) for image in second[:5]] == list(range(5))
    assert sum("change from 160x96 to 320x192" in warning for warning in reported.warnings) == 1


def test_every_connection_may_have_another_codec(film: Path, tmp_path: Path) -> None:
    """A camera whose settings were changed: HEVC at half the rate, then Motion JPEG."""
    hevc = {"x265-params": "keyint=10:bframes=0:log-level=none"}
    slower = map(numbered, range(20))
    others = [write_video(tmp_path / "b.mp4", slower, codec="libx265", rate=15, options=hevc)]
    images = (numbered(n, 320, 192) for n in range(20))
    options = {"huffman": "default"}
    motion = write_video(
        tmp_path / "c.mkv", images, codec="mjpeg", pix_fmt="yuvj420p", options=options
    )
    with Loopback(film, *others, motion, drop_after=12, faulty=9) as server:
        reader = connect(server.url())
        for rate in (30, 15, 30):
            frames = list(reader.scan())
            assert [number_of(frame.rgb()) for frame in frames[:10]] == list(range(10))
            assert {frame.rgb().shape for frame in frames} == {(96, 160, 3)}
            step = np.median(np.diff([frame.pts_ns for frame in frames]))
            assert step == pytest.approx(1e9 / rate, rel=0.01)
        reader.close()


@pytest.mark.slow
def test_a_camera_without_power_is_back_soon_after_it_returns(film: Path) -> None:
    """Nothing refuses the attempts to connect: they must not be left to the system's patience."""
    with Loopback(film, loop=True) as server:
        reader = connect(server.url(), read_s=0.5, retry_longest_s=1)
        next(iter(reader.scan()))
        server.tell("vanish")
        for _ in reader.scan():
            pass
        time.sleep(3.5)
        server.tell("up")
        began = time.monotonic()
        assert next(iter(reader.scan())).index > 0
        assert time.monotonic() - began < 4
        reader.close()


def test_stopping_while_it_reconnects_is_quick(film: Path) -> None:
    with Loopback(film, loop=True) as server:
        reader = connect(server.url(), retry_first_s=60, retry_longest_s=60)
        next(iter(reader.scan()))
        server.kill()
        for _ in reader.scan():
            pass
        threading.Timer(0.3, reader.stop).start()
        began = time.monotonic()
        assert list(reader.scan()) == []
        assert 0.2 < time.monotonic() - began < 10, "it would wait 60 s"
        reader.close()
        assert time.monotonic() - began < 15


def test_it_can_wait_for_a_camera_that_starts_late(film: Path) -> None:
    reported = Reported()
    with Loopback(film, loop=True, user="u", password="secret") as server:
        began = time.monotonic()
        assert "(401)" in message(server.url("u:hunter2"), wait_s=60)
        assert time.monotonic() - began < 15, "a wrong password was tried again"
        server.kill()
        began = time.monotonic()
        assert "nothing listens there" in message(server.url(), wait_s=0.5)
        assert time.monotonic() - began > 0.5
        late = threading.Timer(0.7, server.start)
        late.start()
        (got,) = segments(connect(server.url("u:secret"), reported, wait_s=60, for_s=0.5))
        late.join()
    assert got[0] == (0, 0, 0)
    (warning,) = reported.warnings
    assert "waiting up to 60 s for the camera: nothing listens there" in warning


@pytest.mark.slow
def test_a_long_gap_of_damaged_pictures_ends_the_segment(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stages.decode._camera.live_reader.GAP_S", 0.5)
    reported = Reported()
    first, second = damaged_once(tmp_path, reported)
    assert [first[-1][2], second[0][2]] == [39, 60]
    assert figures(reported)["reconnects"] == 0


def test_it_can_give_up(film: Path) -> None:
    reported = Reported()
    with Loopback(film, loop=True) as server:
        reader = connect(server.url(), reported, give_up_s=0.8)
        next(iter(reader.scan()))
        server.kill()
        began = time.monotonic()
        list(segments(reader))
        assert time.monotonic() - began < 5
    assert "the stream ends there" in reported.warnings[-1]


@pytest.mark.slow
@pytest.mark.parametrize("reported_breaks", [20, 0])
def test_why_a_camera_stays_away_is_reported_once(
    film: Path, reported_breaks: int, monkeypatch: pytest.MonkeyPatch
) -> None:
    """It comes back with another password, then the old one, and hangs up once at each start."""
    supervisor = "stages.decode._camera.supervisor"
    monkeypatch.setattr(f"{supervisor}.MAX_REPORTED_BREAKS", reported_breaks)
    monkeypatch.setattr(f"{supervisor}.{'' if reported_breaks else 'LONG_'}OUTAGE_S", 0.3)
    monkeypatch.setattr(f"{supervisor}.REFUSED_S", 0.1)
    reported, locked = Reported(), Loopback(film, user="admin", password="new")

    def hang_up_once(port: int) -> None:
        time.sleep(1)
        with socket.create_server(("127.0.0.1", port)) as starting:
            # An attempt first tests whether the port is open.
            starting.accept()[0].close()
            with starting.accept()[0] as link:
                link.recv(4096)

    with Loopback(film) as server, closing(connect(server.url("admin:old"), reported)) as reader:
        server.kill()
        list(reader.scan())
        hang_up_once(server.port)
        locked.port = server.port
        with locked:
            time.sleep(1)
        hang_up_once(server.port)
        server.start()
        assert list(islice(reader.scan(), 5))
    *_, off, password, back = reported.warnings
    assert len(reported.warnings) == 3 + bool(reported_breaks)
    assert re.search(r"no picture for \d+ s, still trying: nothing listens there", off)
    assert "does not accept the user and password (401); check them" in password
    assert "the camera was back after" in back


@pytest.mark.slow
def test_a_connection_that_hangs_for_ever_is_left_behind(
    film: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """FFmpeg's limits cannot be made to fail at will: here the second connection ignores them."""
    opened, release, calls = Connection._open, threading.Event(), list[int]()

    def sometimes(link: Connection) -> Any:
        calls.append(1)
        if len(calls) == 2:
            release.wait()
        return opened(link)

    monkeypatch.setattr(Connection, "_open", sometimes)
    reported = Reported()
    with Loopback(film, loop=True, drop_after=5) as server:
        reader = connect(server.url(), reported, connect_s=0.9)
        assert len(list(reader.scan())) > 0
        after = next(iter(reader.scan()))
        assert len(calls) == 3
        # What was left behind comes back to life, and is not listened to.
        release.set()
        indices = [picture.index for picture, _ in zip(reader.scan(), range(20), strict=False)]
        assert indices == list(range(after.index + 1, after.index + 21))
        reader.close()


@pytest.mark.slow
def test_why_the_first_connection_fails(film: Path) -> None:
    assert "nothing listens there" in message("rtsp://u:hunter2@127.0.0.1:1/live")
    assert "its name is not known" in message("rtsp://u:hunter2@no.such.invalid/live")
    assert "write / ? and # as %2F %3F and %23" in message("rtsp://u:hunter2#1@127.0.0.1/live")
    assert "of the form rtsp://host:port/path" in message("rtsp://u:hunter2@127.0.0.1:x/live")
    for auth in ("digest", "basic"):
        with Loopback(film, user="u", password="secret", auth=auth) as server:
            assert "does not accept the user and password (401)" in message(server.url("u:hunter2"))
            assert "it asks for a user and password (401); write a line" in message(server.url())
            connect(server.url("u:secret")).close()
    with Loopback(film, missing=True) as server:
        assert "no stream of that name (404)" in message(server.url("u:hunter2"))
    with Loopback(film, silent=True) as server:
        began = time.monotonic()
        assert "does not answer within 1 s" in message(server.url("u:hunter2"), connect_s=0.8)
        assert time.monotonic() - began < 15


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (b"HTTP/1.1 400 Bad Request\r\nContent-Length: 0\r\n\r\n", "what it answers is no RTSP"),
        (b"SSH-2.0-OpenSSH_9.2\r\n" * 20, "what it answers is no RTSP"),
        (bytes(range(256)) * 400, "what it answers is no RTSP"),
        (b"", "what it answers is no RTSP"),
        (b"RTSP/1.0 453 Not Enough Bandwidth\r\nCSeq: 1\r\n\r\n", "it refuses this stream (4xx)"),
        (b"RTSP/1.0 503 Busy\r\nCSeq: 1\r\n\r\n", "it reports a fault of its own (5xx)"),
    ],
    ids=["http", "ssh", "garbage", "nothing", "refusal", "fault"],
)
def test_why_what_listens_there_is_no_camera(answer: bytes, why: str) -> None:
    with answering(lambda client: client.recv(4096) and client.sendall(answer)) as port:
        assert why in message(f"rtsp://u:hunter2@127.0.0.1:{port}/live", connect_s=2)


def test_a_camera_with_sound_only(film: Path) -> None:
    with (
        Loopback(film, audio=True) as server,
        pytest.raises(SourceError, match="has no video stream; choose another stream"),
    ):
        connect(server.url())


def test_a_camera_that_never_sends_a_keyframe(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(connection, "KEYFRAME_WITHIN_S", 0.5)
    monkeypatch.setattr(connection, "KEYFRAME_WITHIN_PICTURES", 1)
    options = {"g": "999", "tune": "zerolatency"}
    film = write_video(tmp_path / "one.mp4", map(numbered, range(120)), options=options)
    with Loopback(film, skip=5) as server:
        text = message(server.url("u:hunter2"), read_s=1, connect_s=1)
    assert "it sends, but nothing that decodes to a picture" in text


@pytest.mark.slow
def test_decoding_that_is_too_slow_skips_to_what_is_new(
    server: Loopback, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(backlog, "WINDOW_S", 1.0)
    decode = PictureDecoder.decode

    def slowly(*words: Any, **more: Any) -> Any:
        time.sleep(0.08)
        return decode(*words, **more)

    monkeypatch.setattr(PictureDecoder, "decode", slowly)
    reported = Reported()
    reader = connect(server.url(), reported, for_s=5)
    began = time.monotonic()
    late, dropped = list[float](), list[int]()
    for frame in reader.scan():
        late.append(time.monotonic() - began - frame.pts_ns / 1e9)
        dropped.append(reader.passed().dropped)
    reader.close()
    assert dropped[-6] > 0, "they are counted while the connection lasts"
    assert max(late) < 1.8, "it would be 3 s late"
    said = figures(reported)
    assert said["dropped_frames"] == said["received_frames"] - len(late) > 30
    assert said["damaged_frames"] == 0
    assert "decoding takes longer than the pictures last" in reported.warnings[0]
    counts = f"{said['dropped_frames']:.0f} of {said['received_frames']:.0f} frames were dropped"
    assert counts in reported.warnings[-1]


class Feed:
    """A camera with 60 pictures a second, its connection, and a decoder; they tell the time."""

    def __init__(self, read_s: float, decode_s: float) -> None:
        self.now = self.late_s = 0.0
        self.read_s, self.decode_s = read_s, decode_s
        self.decoded = 0

    def monotonic(self) -> float:
        return self.now

    def packets(self) -> Iterator[Any]:
        for n in range(60 * 60):
            self.now = max(self.now + self.read_s, n / 60)
            yield SimpleNamespace(pts=n, dts=n, time_base=Fraction(1, 60))

    def play(self) -> None:
        packets = backlog.Backlog(self.packets())
        for packet in packets:
            if not packets.grows:
                self.now += self.decode_s
                self.decoded += 1
                self.late_s = max(self.late_s, self.now - packet.pts / 60)


@pytest.mark.parametrize(
    ("read_s", "decode_s", "decoded", "late_s"),
    [
        (0.003, 0.035, 0.33, 2),
        (0.0001, 0.012, 1, 0.1),
        # Here it is the network that is slow, and no picture comes earlier if others are skipped.
        (0.02, 0.003, 0.9, 30),
    ],
    ids=["slow decoder", "all is well", "slow network"],
)
def test_a_backlog_is_skipped_where_that_helps(
    read_s: float, decode_s: float, decoded: float, late_s: float, monkeypatch: pytest.MonkeyPatch
) -> None:
    feed = Feed(read_s, decode_s)
    monkeypatch.setattr(backlog, "time", feed)
    feed.play()
    assert feed.decoded / 3600 >= decoded
    assert feed.late_s < late_s


def test_limits_hold_for_cameras_too(server: Loopback) -> None:
    with pytest.raises(SourceError, match=r"is 160x96: 15360 pixels; at most 9999 are allowed"):
        connect(server.url(), max_pixels=9999)
    with pytest.raises(SourceError, match="must begin with rtsp:// or rtsps://"):
        connect("file:///etc/passwd")
    with pytest.raises(ValueError, match="retry_longest_s"):
        Config(retry_first_s=3, retry_longest_s=1)


def test_a_camera_with_two_lenses(tmp_path: Path) -> None:
    images = [np.concatenate([numbered(n), numbered(n + 200)], axis=1) for n in range(30)]
    film = write_video(tmp_path / "pairs.mp4", images, options={"g": "10", "bf": "0"})
    with Loopback(film, loop=True) as server:
        reader = connect(server.url(), for_s=1, stereo="side_by_side")
        pairs = [(p.rgb(), p.right()) for p in reader.scan()]
        reader.close()
    assert (reader.probe.width, reader.probe.stereo) == (numbered(0).shape[1], "side_by_side")
    assert len(pairs) >= 10
    assert all(number_of(right) == number_of(left) + 200 for left, right in pairs)
