"""Whatever a webhook does, events are sent in order or counted, and nothing waits for it."""

import json
import socket
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any

import pytest

from pipeline.errors import UsageError
from pipeline.telemetry import webhook as module
from pipeline.telemetry.webhook import Webhook


@pytest.fixture(autouse=True)
def quick(monkeypatch: pytest.MonkeyPatch, tmp_path: Any) -> None:
    monkeypatch.setattr(module, "TIMEOUT_S", 0.3)
    monkeypatch.setattr(module, "RETRY_FIRST_S", 0.01)
    monkeypatch.setattr(module, "CLOSE_S", 1.0)
    monkeypatch.setenv("HOME", str(tmp_path))


class Server(ThreadingHTTPServer):
    """Answers with the codes that it is given, then 200; 0 is no answer, 1 one without an end."""

    daemon_threads = True

    def __init__(self, codes: list[int], port: int = 0) -> None:
        self.codes = codes
        self.got: list[Any] = []
        self.headers: list[Any] = []
        self.closing = threading.Event()
        super().__init__(("127.0.0.1", port), Handler)


class Handler(BaseHTTPRequestHandler):
    server: Server

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        code = self.server.codes.pop(0) if self.server.codes else 200
        self.server.got.append(body)
        self.server.headers.append(self.headers)
        if not code:
            self.server.closing.wait(5)
            return
        if code == 1:
            with suppress(OSError):
                self.wfile.write(b"HTTP/1.1 200 OK\r\nX: ")
                while not self.server.closing.wait(0.05):
                    self.wfile.write(b"x")
            return
        self.send_response(code)
        if self.path == "/slowly":
            self.send_header("Retry-After", "1")
        self.send_header("Location", "/elsewhere")
        self.end_headers()

    def log_message(self, *words: Any) -> None:
        """Be quiet."""


@contextmanager
def serving(*codes: int, port: int = 0) -> Iterator[Server]:
    with Server(list(codes), port) as server:
        threading.Thread(target=server.serve_forever, args=(0.02,), daemon=True).start()
        yield server
        server.closing.set()
        server.shutdown()


def send(url: str, count: int = 3) -> tuple[Webhook, list[str]]:
    said: list[str] = []
    with Webhook(url, said.append) as hook:
        for n in range(count):
            began = time.monotonic()
            hook.put(json.dumps(n))
            assert time.monotonic() - began < 0.1
    return hook, said


def test_events_arrive_in_order_with_the_login_of_the_address() -> None:
    with serving() as server:
        hook, said = send(f"http://me:a%20b@127.0.0.1:{server.server_port}/x?token=pw")
    assert server.got == [0, 1, 2]
    assert server.headers[0]["Authorization"] == "Basic bWU6YSBi"
    assert server.headers[0]["Content-Type"] == "application/json"
    assert (hook.lost, said) == (0, [])


@pytest.mark.parametrize(
    ("codes", "got", "lost", "why"),
    [
        ((500, 429), [0, 0, 0, 1, 2], 0, "it answers 500 Internal Server Error"),
        ((500,) * 5, [0] * 5 + [1, 2], 1, "it answers 500 Internal Server Error"),
        ((503, 429) * 3, [0] * 7 + [1, 2], 0, "it answers 503 Service Unavailable"),
        ((502,) * 5, [0] * 5 + [1, 2], 1, "it answers 502 Bad Gateway"),
        ((404,), [0, 1, 2], 1, "it answers 404 Not Found"),
        ((301,), [0, 1, 2], 1, "it answers 301 Moved Permanently; give the new address"),
        ((0,), [0, 0, 1, 2], 0, "it does not answer within 0.3 s"),
        ((1,), [0, 0, 1, 2], 0, "it does not answer within 0.3 s"),
    ],
)
def test_what_is_refused_is_sent_again_where_that_may_help(
    codes: tuple[int, ...], got: list[int], lost: int, why: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(module, "CLOSE_S", 5.0)
    with serving(*codes) as server:
        shown = f"http://127.0.0.1:{server.server_port}/***"
        hook, said = send(f"http://u:hunter2@127.0.0.1:{server.server_port}/hunter2")
    assert server.got == got
    assert hook.lost == lost
    assert said[0] == f"events do not reach {shown}: {why}; the run continues"
    assert ("1 of 3 events did not reach" in said[-1]) == bool(lost)
    assert "hunter2" not in "".join(said)


def test_a_receiver_is_left_alone_for_as_long_as_it_asks() -> None:
    with (
        serving(429) as server,
        Webhook(f"http://127.0.0.1:{server.server_port}/slowly", print) as hook,
    ):
        began = time.monotonic()
        hook.put("0")
        while hook.lost and time.monotonic() < began + 10:
            time.sleep(0.02)
        assert 1 <= time.monotonic() - began < 10
    assert server.got == [0, 0]


def test_the_end_of_a_run_does_not_shorten_what_a_receiver_asks_for(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "CLOSE_S", 0.9)
    with serving(429) as server:
        hook, _ = send(f"http://127.0.0.1:{server.server_port}/slowly")
        time.sleep(0.3)
    assert (server.got, hook.lost) == ([0], 3)


def test_a_failing_event_cannot_ask_for_a_wait() -> None:
    with (
        serving(*[500] * 4) as server,
        Webhook(f"http://127.0.0.1:{server.server_port}/slowly", print) as hook,
    ):
        began = time.monotonic()
        hook.put("0")
        while hook.lost and time.monotonic() < began + 3.5:
            time.sleep(0.02)
        assert not hook.lost, "four waits take 4 s"


def test_events_wait_until_the_receiver_is_there() -> None:
    with socket.create_server(("127.0.0.1", 0)) as free:
        port = free.getsockname()[1]
    said: list[str] = []
    with Webhook(f"http://127.0.0.1:{port}", said.append) as hook:
        for n in range(3):
            hook.put(json.dumps(n))
        time.sleep(0.6)
        # A server that starts is often not ready at once.
        with serving(503, port=port) as server:
            end = time.monotonic() + 10
            while hook.lost and time.monotonic() < end:
                time.sleep(0.02)
    assert server.got == [0, 0, 1, 2]
    why = "nothing listens there (connection refused)"
    assert said[:-1] == [f"events do not reach http://127.0.0.1:{port}: {why}; the run continues"]


def test_one_that_hangs_costs_the_oldest_events_and_little_time(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr(module, "MOST_WAITING", 10)
    monkeypatch.setattr(module, "TIMEOUT_S", 60)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        began = time.monotonic()
        hook, said = send(f"http://127.0.0.1:{silent.getsockname()[1]}", 50)
        assert time.monotonic() - began < 3
    assert hook.lost == 50
    assert "more than 10 wait, and the oldest are dropped" in said[0]
    assert said[1].startswith("50 of 50 events did not reach http://127.0.0.1:")


def test_what_does_not_speak_the_protocol_is_named() -> None:
    with socket.create_server(("127.0.0.1", 0)) as other:

        def answer() -> None:
            while True:
                try:
                    client, _ = other.accept()
                except OSError:
                    return
                client.recv(4096)
                client.sendall(b"SSH-2.0-OpenSSH_9.2\r\n")
                client.close()

        threading.Thread(target=answer, daemon=True).start()
        port = other.getsockname()[1]
        _, said = send(f"http://127.0.0.1:{port}", 1)
        assert "it closes the connection, or does not speak HTTP" in said[0]
        _, said = send(f"https://127.0.0.1:{port}", 1)
        assert "there is no secure connection to it (" in said[0]
        other.shutdown(socket.SHUT_RDWR)
    _, said = send("http://no.such.invalid/x", 1)
    assert "its name is not known" in said[0]


@pytest.mark.parametrize(
    "url",
    [
        "hook",
        "ftp://u:pw@host/x",
        "https://",
        "http://u:p/w@host:x",
        "http://h/a b",
        "",
        "http://a..b",
    ],
)
def test_what_is_no_address_is_refused_at_once(url: str) -> None:
    with pytest.raises(UsageError, match="takes an address such as https://host/path") as caught:
        Webhook(url, print)
    assert "p/w" not in str(caught.value)
    assert "pw" not in str(caught.value)


@pytest.mark.parametrize("password", ["h@unter2#z", "h@unter2/z", "h@unter2?z", "1#unter2"])
def test_a_part_of_a_password_is_not_taken_for_the_host(password: str) -> None:
    with pytest.raises(UsageError, match="as %40 %2F %3F and %23") as caught:
        Webhook(f"http://bob:{password}@host/x", print)
    assert "unter2" not in str(caught.value)


def test_a_path_may_hold_an_at_sign() -> None:
    with serving() as server:
        assert send(f"http://127.0.0.1:{server.server_port}/a@b")[1] == []


@pytest.fixture
def proxied(monkeypatch: pytest.MonkeyPatch) -> pytest.MonkeyPatch:
    for name in ("no_proxy", "NO_PROXY"):
        monkeypatch.delenv(name, raising=False)
    monkeypatch.setattr(module, "CLOSE_S", 0.5)
    return monkeypatch


def test_only_other_machines_are_reached_through_a_proxy(proxied: pytest.MonkeyPatch) -> None:
    with serving() as proxy, serving() as server:
        proxied.setenv("http_proxy", f"http://127.0.0.1:{proxy.server_port}")
        send(f"http://127.0.0.1:{server.server_port}", 1)
        send(f"http://localhost:{server.server_port}", 1)
        send("http://no.such.invalid/x", 3)
    assert (server.got, proxy.got) == ([0, 0], [0, 1, 2])


def test_trouble_with_a_proxy_names_it_without_its_password(proxied: pytest.MonkeyPatch) -> None:
    start = "events do not reach https://a.invalid through the proxy in https_proxy: "
    with serving() as proxy:
        for address, why in (
            ("http:/bob:hunter2@proxy:3128", "its address is not of the form http://host:port"),
            (f"http://bob:hunter2@127.0.0.1:{proxy.server_port}", "it answers 501 Not Implemented"),
        ):
            proxied.setenv("https_proxy", address)
            assert send("https://a.invalid", 1)[1][0] == f"{start}{why}; the run continues"
