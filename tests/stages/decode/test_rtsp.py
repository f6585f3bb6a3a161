"""The way from a camera: lost packets, slow answers, transports, certificates and redirects."""

import itertools
import re
import time
from collections.abc import Iterator
from contextlib import closing, contextmanager
from datetime import datetime
from pathlib import Path
from unittest.mock import patch

import numpy as np
import pytest

from pipeline.errors import SourceError
from stages.decode._camera import backlog
from stages.decode._camera.connection import MAY_DUPLICATE
from stages.decode._camera.duplicates import Duplicates
from stages.decode._camera.network_camera import LONGEST_LOGIN
from stages.decode._camera.pace import Pace
from tests.support.cameras import connect, figures, message, segments
from tests.support.media import Image, Reported, full_decode, number_of, numbered, read, write_video
from tests.support.mediamtx import Ports, mediamtx
from tests.support.rtsp_server import Loopback

CODECS = {
    "h264": {"codec": "libx264", "options": {"g": "15", "bf": "0", "sc_threshold": "0"}},
    "hevc": {
        "codec": "libx265",
        "options": {
            "preset": "ultrafast",
            "qp": "16",
            "x265-params": "log-level=none:keyint=15:scenecut=0:bframes=0:open-gop=0",
        },
    },
}


def noisy(n: int) -> Image:
    """Return a numbered picture that needs several packets."""
    image = numbered(n)
    image[32:] = np.random.default_rng(n).integers(0, 256, (64, 160, 1))
    return image


@pytest.fixture(scope="module")
def films(tmp_path_factory: pytest.TempPathFactory) -> dict[str, Path]:
    """Five seconds at 30 fps with a keyframe every 15 pictures, by codec."""
    folder = tmp_path_factory.mktemp("noisy")
    return {
        name: write_video(folder / f"{name}.mp4", map(noisy, range(150)), **settings)
        for name, settings in CODECS.items()
    }


def intact(url: str, film: Path, last: int, reported: Reported, **options: object) -> list[int]:
    """Return the numbers of a camera's pictures up to `last`; each must be that of the film."""
    true = [frame.to_ndarray(format="rgb24").astype(int) for frame in full_decode(film)]
    numbers: list[int] = []
    # The longest waits allowed: a stall of a busy machine must not end the connection.
    options = {"read_s": 50, "connect_s": 50, **options}
    with (
        # Nor may it count as slow decoding, which skips pictures.
        patch.object(backlog, "WINDOW_S", 1e9),
        closing(connect(url, reported, **options)) as reader,
    ):
        for image in (picture.rgb() for picture in reader.scan()):
            numbers.append(number_of(image))
            # Conversions differ by a few levels; a lost packet changes noise by a hundred.
            assert np.abs(image - true[numbers[-1]]).max() < 16, numbers[-1]
            if numbers[-1] >= last:
                break
    return numbers


@pytest.mark.parametrize("codec", ["hevc", pytest.param("h264", marks=pytest.mark.slow)])
def test_a_lost_packet_costs_pictures_up_to_the_next_keyframe(
    films: dict[str, Path], codec: str, capfd: pytest.CaptureFixture[str]
) -> None:
    reported = Reported()
    with Loopback(films[codec], lose=(50, 60)) as server:
        numbers = intact(server.url(), films[codec], 80, reported)
    assert numbers == [*range(50), *range(75, 81)]
    said = figures(reported)
    assert (said["lost_packets"], said["damaged_frames"], said["failed_frames"]) == (2, 25, 25)
    assert said["received_frames"] == said["processed_frames"] + said["dropped_frames"] + 25
    first, last = reported.warnings
    assert re.search(r"data arrived incomplete or damaged at [1-4]\.\d s", first)
    assert last.endswith("2 packets were lost, and 25 frames were skipped as damaged")
    assert capfd.readouterr().err == ""


@pytest.mark.slow
@pytest.mark.parametrize(
    ("codec", "check", "count"), [("hevc", True, 49), ("hevc", False, 60), ("h264", True, 60)]
)
def test_a_gap_in_the_numbers_although_nothing_is_lost(
    films: dict[str, Path], codec: str, check: bool, count: int
) -> None:
    with Loopback(films[codec], renumber=(50, 1)) as server:
        numbers = intact(server.url(), films[codec], 60, Reported(), check_sequence=check)
    # Picture 49 only ends where the next one begins, after the gap.
    assert numbers == [*range(count), 60]


@pytest.mark.parametrize("end", ["drop_after", pytest.param("stall_after", marks=pytest.mark.slow)])
@pytest.mark.parametrize("codec", ["hevc", pytest.param("h264", marks=pytest.mark.slow)])
def test_a_connection_that_ends_within_a_picture(
    films: dict[str, Path], codec: str, end: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    # On a busy machine, the supervisor could give up before FFmpeg returns the incomplete picture.
    monkeypatch.setattr("stages.decode._camera.supervisor.GRACE_S", 30.0)
    reported = Reported()
    with Loopback(films[codec], half=50, **{end: 51}) as server:
        assert intact(server.url(), films[codec], 50, reported, read_s=3) == [*range(50)]
    assert figures(reported)["failed_frames"] == 1
    assert not any("damaged" in text for text in reported.warnings)


@pytest.fixture(scope="module")
def slow_film(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """HEVC with a picture every second, each of them a keyframe."""
    options = {"preset": "ultrafast", "qp": "16", "x265-params": "log-level=none:keyint=1"}
    path = tmp_path_factory.mktemp("slow") / "hevc.mp4"
    return write_video(path, map(noisy, range(20)), codec="libx265", rate=1, options=options)


@pytest.mark.slow
def test_a_slow_camera_that_pauses_within_a_picture(slow_film: Path) -> None:
    with Loopback(slow_film, pause_in=(5, 2)) as server:
        assert intact(server.url(), slow_film, 7, Reported(), read_s=1.5)[-3:] == [4, 6, 7]


@pytest.mark.slow
def test_the_wait_for_the_next_picture_does_not_delay_times(slow_film: Path) -> None:
    with Loopback(slow_film) as server, closing(connect(server.url())) as reader:
        assert reader.probe.started_at is not None
        started_s = datetime.fromisoformat(reader.probe.started_at).timestamp()
        played_s = server.played_at()
    # FFmpeg itself holds each picture until the next one begins.
    assert started_s - played_s == pytest.approx(1, abs=0.5)


def test_a_packet_that_is_lost_while_the_stream_is_probed(
    films: dict[str, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    # A busy machine takes long to get through the packets that were read ahead.
    pauses_s = iter([1.0])
    monkeypatch.setattr(Pace, "take", lambda *_: time.sleep(next(pauses_s, 0)))
    reported = Reported()
    with Loopback(films["hevc"], lose=20) as server:
        numbers = intact(server.url(), films["hevc"], 0, reported)
    assert numbers[0] >= 30
    assert figures(reported)["lost_packets"] == 1


def test_a_loss_is_reported_while_the_camera_runs(films: dict[str, Path]) -> None:
    reported = Reported()
    with (
        Loopback(films["hevc"], lose=40) as server,
        closing(connect(server.url(), reported)) as reader,
    ):
        assert any(reported.warnings for _ in itertools.islice(reader.scan(), 70))
        assert figures(reported)["lost_packets"] == 1


@pytest.mark.slow
def test_too_many_lost_packets(films: dict[str, Path], monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr("stages.decode._camera.connection.KEYFRAME_WITHIN_S", 0.5)
    monkeypatch.setattr("stages.decode._camera.connection.KEYFRAME_WITHIN_PICTURES", 1)
    with Loopback(films["hevc"], lose=tuple(range(150))) as server:
        assert "so many packets are lost" in message(server.url(), connect_s=2)


@pytest.mark.slow
def test_packet_numbers_that_go_back_cost_one_reconnection(films: dict[str, Path]) -> None:
    with Loopback(films["h264"], renumber=(40, -9000)) as server:
        first, second = segments(connect(server.url(), for_s=4, read_s=0.6))
    assert (first[0][2], second[0][2]) == (0, 0)
    assert len(first) > 35


@pytest.mark.slow
def test_other_sources_in_the_process_do_not_hide_a_loss(films: dict[str, Path]) -> None:
    with Loopback(films["hevc"], lose=140) as server, closing(connect(server.url())) as reader:
        connect(server.url()).close()
        read(films["h264"]).close()
        assert max(number_of(picture.rgb()) for picture in reader.scan()) == 139


@pytest.mark.slow
def test_a_camera_may_take_longer_to_answer_than_it_may_be_silent(films: dict[str, Path]) -> None:
    reported = Reported()
    with (
        Loopback(films["h264"], answer_after=1.2, stall_after=45) as server,
        closing(connect(server.url(), reported, read_s=0.6, connect_s=10, for_s=30)) as reader,
    ):
        first = next(segments(reader))
        again = number_of(next(reader.scan()).rgb())
    assert (first[0][2], again) == (0, 0)
    # Either of two timeouts may notice it first, and a stall of the machine prolongs it.
    assert re.search(r"(it sent nothing|did not run) for (0\.6|[1-4]) s$", reported.warnings[0])


@pytest.mark.slow
def test_a_later_packet_that_arrives_twice(
    films: dict[str, Path], monkeypatch: pytest.MonkeyPatch
) -> None:
    # This server has no UDP, and MediaMTX would turn the duplicate into a gap.
    monkeypatch.setitem(MAY_DUPLICATE, "tcp", MAY_DUPLICATE["udp"])
    with Loopback(films["hevc"], twice=(50, 3)) as server:
        assert intact(server.url(), films["hevc"], 60, Reported()) == [*range(50), 60]


@pytest.mark.parametrize("size", [480, 1000, 1460])
def test_a_duplicate_is_found_anywhere_but_a_pattern_is_none(size: int) -> None:
    data = b"\0\0\1" + np.random.default_rng(size).bytes(6000)
    duplicates = Duplicates()
    # A camera that shows a still image may repeat whole pictures.
    assert duplicates.found_in(data) == duplicates.found_in(data) == (False, False)
    for at in range(3, 6000 - size, 97):
        for copies in (2, 3):
            repeated = data[:at] + copies * data[at : at + size] + data[at + size :]
            assert Duplicates().found_in(repeated) == (False, copies == 2), at


def test_an_address_that_is_too_long_is_not_taken_for_a_wrong_one(films: dict[str, Path]) -> None:
    longest = "hunter2".ljust(LONGEST_LOGIN - len("u:"), "x")
    with Loopback(films["h264"], user="u", password=longest) as server:
        connect(server.url(f"u:{longest}")).close()
        assert "does not accept the user" in message(server.url(f"v:{longest}"))
    with Loopback(films["h264"], user="u", password=f"{longest}x") as server:
        assert "user and password have 128 bytes" in message(server.url(f"u:{longest}x"))
        assert "path and query have 2048 bytes" in message(server.url(query="?".ljust(2043, "x")))


def test_the_scheme_may_be_in_upper_case(films: dict[str, Path]) -> None:
    with Loopback(films["h264"]) as server:
        assert intact(server.url().replace("rtsp", "RTSP"), films["h264"], 0, Reported())


def test_options_that_do_not_fit() -> None:
    with pytest.raises(SourceError, match="UDP is not encrypted"):
        connect("rtsps://127.0.0.1:1/live", transport="udp")
    with pytest.raises(SourceError, match=r"decode\.ca_file /.+/no\.pem is not a file on "):
        connect("rtsps://127.0.0.1:1/live", ca_file="no.pem")


# Through MediaMTX, which starts its camera on demand


@pytest.fixture(scope="module")
def relay(
    films: dict[str, Path], tmp_path_factory: pytest.TempPathFactory
) -> Iterator[tuple[Ports, Path]]:
    """The ports of a server for TCP and TLS, and its certificate."""
    folder, ports = tmp_path_factory.mktemp("mediamtx"), Ports.free()
    with Loopback(films["h264"], loop=True) as camera, Loopback(films["hevc"], lose=80) as lossy:
        pulled = {"rtspTransport": "tcp", "sourceOnDemand": True}
        paths = {
            "live": {"source": camera.url(), **pulled},
            "lossy": {"source": lossy.url(), **pulled},
            "up": {"source": "redirect", "sourceRedirect": f"rtsps://localhost:{ports.rtsps}/live"},
            "down": {"source": "redirect", "sourceRedirect": f"rtsp://localhost:{ports.rtsp}/live"},
        }
        with mediamtx(folder, ports, rtspEncryption="optional", paths=paths):
            yield ports, folder / "server.crt"


@pytest.mark.mediamtx
@pytest.mark.slow
def test_a_packet_that_was_lost_before_the_relay(
    films: dict[str, Path], relay: tuple[Ports, Path]
) -> None:
    reported = Reported()
    numbers = intact(f"rtsp://127.0.0.1:{relay[0].rtsp}/lossy", films["hevc"], 95, reported)
    assert numbers[-8:] == [78, 79, *range(90, 96)], "\n".join(reported.warnings)


@pytest.mark.mediamtx
@pytest.mark.slow
def test_certificates_are_checked(relay: tuple[Ports, Path]) -> None:
    ports, certificate = relay
    url = f"rtsps://localhost:{ports.rtsps}/live"
    assert "certificate is not trusted; name it with decode.ca_file" in message(url)
    by_address = url.replace("localhost", "127.0.0.1")
    assert "certificate is for another name" in message(by_address, ca_file=str(certificate))
    connect(url, ca_file=str(certificate)).close()
    connect(by_address, tls_verify=False).close()
    assert "or try rtsps://" in message(url.replace("rtsps", "rtsp"))


@pytest.mark.mediamtx
@pytest.mark.slow
def test_a_redirect_may_add_encryption_but_not_remove_it(relay: tuple[Ports, Path]) -> None:
    ports, certificate = relay
    up, down = f"rtsp://localhost:{ports.rtsp}/up", f"rtsps://localhost:{ports.rtsps}/down"
    connect(up, ca_file=str(certificate)).close()
    assert "certificate is not trusted" in message(up)
    assert "redirects to another protocol" in message(down, ca_file=str(certificate))


@contextmanager
def over_udp(folder: Path, film: Path, **faults: object) -> Iterator[str]:
    """Relay a camera with some faults over UDP only; yield the address."""
    ports = Ports.free()
    with Loopback(film, **faults) as camera:
        paths = {"live": {"source": camera.url(), "rtspTransport": "tcp", "sourceOnDemand": True}}
        with mediamtx(folder, ports, rtspTransports=["udp"], paths=paths):
            yield f"rtsp://127.0.0.1:{ports.rtsp}/live"


@pytest.mark.mediamtx
@pytest.mark.slow
def test_a_camera_that_only_sends_over_udp(
    films: dict[str, Path], relay: tuple[Ports, Path], tmp_path: Path
) -> None:
    with over_udp(tmp_path, films["hevc"], lose=80) as url:
        # Any request starts the film, also one that is refused.
        numbers = intact(url, films["hevc"], 95, Reported(), transport="udp")
        assert "does not send over TCP (461); set decode.transport=udp" in message(url)
    assert numbers[-8:] == [78, 79, *range(90, 96)]
    tcp_only = f"rtsp://127.0.0.1:{relay[0].rtsp}/live"
    assert "set decode.transport=tcp" in message(tcp_only, transport="udp")


@pytest.mark.mediamtx
@pytest.mark.slow
def test_over_udp_a_gap_counts_even_if_the_decoder_of_h264_notices_nothing(
    films: dict[str, Path], tmp_path: Path
) -> None:
    with over_udp(tmp_path, films["h264"], renumber=(80, 1)) as url:
        numbers = intact(url, films["h264"], 90, Reported(), transport="udp")
    assert numbers[-2:] == [78, 90]


@pytest.mark.mediamtx
@pytest.mark.slow
def test_a_first_packet_that_arrives_twice(films: dict[str, Path], tmp_path: Path) -> None:
    with over_udp(tmp_path, films["hevc"], twice=(80, 1)) as url:
        numbers = intact(url, films["hevc"], 90, Reported(), transport="udp")
    assert numbers[-2:] == [79, 90]
