"""Encrypted cameras: a TLS session does not survive a read that times out."""

import shutil
import socket
import ssl
from contextlib import closing, suppress
from itertools import islice
from pathlib import Path

import pytest

from tests.support.cameras import Answer, answering, connect, message, segments
from tests.support.media import Reported, number_of, numbered, write_video
from tests.support.rtsp_server import Loopback, certify, tls_context

PATIENT = {"read_s": 0.5, "connect_s": 30, "tls_verify": False}


@pytest.fixture(scope="module")
def certificate(tmp_path_factory: pytest.TempPathFactory) -> Path:
    if not shutil.which("openssl"):
        pytest.skip("openssl is not installed")
    return certify(tmp_path_factory.mktemp("tls"))


@pytest.fixture(scope="module")
def film(tmp_path_factory: pytest.TempPathFactory) -> Path:
    path = tmp_path_factory.mktemp("tls") / "numbered.mp4"
    return write_video(path, map(numbered, range(90)), options={"g": "15", "bf": "0"})


@pytest.fixture(scope="module")
def slow_film(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A picture every second."""
    path = tmp_path_factory.mktemp("tls") / "slow.mp4"
    return write_video(path, map(numbered, range(60)), rate=1, options={"g": "2", "bf": "0"})


def redirect(url: str) -> Answer:
    moved = f"RTSP/1.0 302 Moved\r\nCSeq: 1\r\nLocation: {url}\r\n\r\n".encode()
    return lambda client: client.recv(4096) and client.sendall(moved)


def first_numbers(url: str, reported: Reported, count: int, *, segment: int = 0) -> list[int]:
    """Return those of some pictures of one connection."""
    with closing(connect(url, reported, **PATIENT)) as reader:
        for _ in range(segment):
            assert len(list(islice(reader.scan(), count))) < count
        return [number_of(picture.rgb()) for picture in islice(reader.scan(), count)]


@pytest.mark.slow
def test_a_slow_camera_keeps_its_connection(slow_film: Path, certificate: Path) -> None:
    reported = Reported()
    with Loopback(slow_film, tls=certificate) as server:
        assert first_numbers(server.url(), reported, 5) == list(range(5))
    assert reported.warnings == []


@pytest.mark.slow
def test_a_slow_camera_behind_a_redirect_loses_it_once(slow_film: Path, certificate: Path) -> None:
    reported = Reported()
    with Loopback(slow_film, tls=certificate) as server, answering(redirect(server.url())) as port:
        numbers = first_numbers(f"rtsp://127.0.0.1:{port}/live", reported, 4, segment=1)
    assert numbers == list(range(4))
    assert "the encrypted connection broke off" in reported.warnings[0]


@pytest.mark.slow
@pytest.mark.parametrize("redirected", [False, True])
def test_a_pause_before_the_first_picture(film: Path, certificate: Path, redirected: bool) -> None:
    # Without the first keyframe, nothing is decoded before the pause.
    with (
        Loopback(film, tls=certificate, skip=1, pause_in=(3, 1)) as server,
        answering(redirect(server.url())) as port,
    ):
        url = f"rtsp://127.0.0.1:{port}/live" if redirected else server.url()
        assert first_numbers(url, Reported(), 1) == [0 if redirected else 15]


@pytest.mark.slow
def test_silence_is_noticed_long_before_a_read_times_out(film: Path, certificate: Path) -> None:
    reported = Reported()
    with (
        Loopback(film, tls=certificate, stall_after=45) as server,
        closing(connect(server.url(), reported, **PATIENT)) as reader,
    ):
        before = next(segments(reader))
        again = next(reader.scan())
    assert (before[0][2], number_of(again.rgb())) == (0, 0)
    assert again.pts_ns - before[-1][1] < 10e9


@pytest.mark.parametrize(
    ("answer", "why"),
    [
        (lambda client: client.recv(4096), "what it answers is no TLS"),
        (
            lambda client: client.recv(4096) and client.sendall(b"HTTP/1.1 400 No\r\n\r\n"),
            "what it answers is no TLS",
        ),
        (lambda client: list(iter(lambda: client.recv(4096), b"")), "it does not answer within"),
    ],
    ids=["closes", "http", "waits"],
)
def test_a_port_without_tls(answer: Answer, why: str) -> None:
    with answering(answer) as port:
        text = message(f"rtsps://u:hunter2@127.0.0.1:{port}/live", connect_s=1, read_s=1)
    assert why in text
    assert text.endswith("check the port (that of RTSPS is often 322), or try rtsp://")


def test_a_camera_that_asks_for_a_client_certificate(certificate: Path) -> None:
    context = tls_context(certificate)
    context.verify_mode = ssl.CERT_REQUIRED

    def answer(client: socket.socket) -> None:
        # Closing with unread data would reset the connection before the alert is read.
        with suppress(ssl.SSLError):
            context.wrap_socket(client.dup(), server_side=True).close()
        while client.recv(4096):
            pass

    with answering(answer) as port:
        text = message(f"rtsps://127.0.0.1:{port}/live", tls_verify=False)
    assert "refuses the encrypted connection" in text


def test_a_camera_that_redirects_to_itself() -> None:
    with answering(lambda client: redirect(url)(client)) as port:
        url = f"rtsp://127.0.0.1:{port}/live"
        assert "it redirects in a loop" in message(url, connect_s=2)
