"""Questions to a model: what leaves the machine, what comes back, and what of that is believed."""

from __future__ import annotations

import json
import re
import threading
import time
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any

import pytest

import pipeline
from pipeline.ask.ask import _exists
from pipeline.ask.evidence import evidence
from pipeline.cli.main import main
from stages.chat import _server
from tests.support import results

KEY = "sk-secret-7f3a"


class Model(ThreadingHTTPServer):
    """A server that records what it gets; an answer is a text, or a status with headers."""

    daemon_threads = True

    def __init__(self, *answers: Any) -> None:
        self.answers = list(answers)
        self.got: list[tuple[str, dict[str, str], bytes]] = []
        super().__init__(("127.0.0.1", 0), Handler)


class Handler(BaseHTTPRequestHandler):
    server: Model

    def do_POST(self) -> None:
        body = self.rfile.read(int(self.headers["Content-Length"]))
        self.server.got.append((self.path, dict(self.headers.items()), body))
        answer = self.server.answers.pop(0) if self.server.answers else "nothing"
        if isinstance(answer, float):
            time.sleep(answer)
            return
        status, headers, content = answer if isinstance(answer, tuple) else (200, {}, None)
        if content is None:
            of_openai = {"choices": [{"message": {"content": answer}}]}
            of_anthropic = {"content": [{"type": "text", "text": answer}]}
            content = json.dumps(of_openai | of_anthropic).encode()
        self.send_response(status)
        for name, value in headers.items():
            self.send_header(name, value)
        self.send_header("Content-Length", str(len(content)))
        self.end_headers()
        self.wfile.write(content)

    def log_message(self, format: str, *words: Any) -> None:
        """Be quiet."""


@pytest.fixture(scope="module")
def run(tmp_path_factory: pytest.TempPathFactory) -> Path:
    return results.finished(tmp_path_factory.mktemp("ask") / "run")


@pytest.fixture(params=["openai", "anthropic"])
def asked(
    request: pytest.FixtureRequest,
    run: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> Any:
    """Ask a stand-in server; return it, the exit code, and what was printed."""
    monkeypatch.setattr(_server, "FIRST_PAUSE_S", 0.01)
    name = request.param

    @contextmanager
    def serving(*answers: Any) -> Iterator[Model]:
        server = Model(*answers)
        threading.Thread(target=server.serve_forever, daemon=True).start()
        try:
            yield server
        finally:
            server.shutdown()
            server.server_close()

    def ask(*words: str, answers: tuple[Any, ...] = ()) -> tuple[Model, int, str, str]:
        with serving(*answers) as server:
            address = f"http://127.0.0.1:{server.server_address[1]}"
            monkeypatch.setenv(f"{name.upper()}_BASE_URL", address)
            monkeypatch.setenv(f"{name.upper()}_API_KEY", KEY)
            code = main(["ask", str(run), *words, f"chat.model={name}", "chat.name=any"])
            out, err = capsys.readouterr()
        assert KEY not in out + err
        return server, code, out, err

    return ask


def test_exactly_what_a_dry_run_shows_is_sent(asked: Any, run: Path) -> None:
    question = "Where is the dog?"
    server, code, shown, _ = asked(question, "--dry-run")
    assert code == 0
    assert server.got == []
    server, code, out, _ = asked(question, answers=("By the wall [0.3-0.5 s].",))
    assert (code, out) == (0, "By the wall [0.3-0.5 s].\n")
    ((path, headers, body),) = server.got
    assert json.loads(body) == json.loads(shown)
    assert path in ("/chat/completions", "/v1/messages")
    assert KEY in (headers.get("Authorization", "") + headers.get("x-api-key", ""))
    text = body.decode()
    assert "object: dog, object number 1" in text
    assert str(run.parent) not in text
    # The key is nowhere on disk.
    assert not any(KEY.encode() in p.read_bytes() for p in run.rglob("*") if p.is_file())


def test_a_request_that_may_cost_too_much_is_not_sent(asked: Any) -> None:
    prices = ("chat.input_usd=1000", "chat.output_usd=500", "chat.most_tokens=1000")
    _, code, _, err = asked("Dog?", "--dry-run")
    assert "$" not in err
    _, code, _, err = asked("Dog?", "--dry-run", *prices, "chat.most_usd=0.1")
    assert code == 0
    tokens = int(re.search(r"about ([\d,]+) tokens", err)[1].replace(",", ""))  # type: ignore[index]
    cost_usd = tokens * 1000 / 1e6 + 0.5
    assert f"tokens (up to ${cost_usd:.2g} with the answer), for http://127.0.0.1" in err
    server, code, out, err = asked("Dog?", *prices, f"chat.most_usd={cost_usd - 0.001}")
    assert (server.got, code, out) == ([], 2, "")
    assert f"the request may cost ${cost_usd:.2g}, and chat.most_usd allows $" in err
    answer = "By the wall [0.3-0.5 s]."
    assert asked("Dog?", *prices, f"chat.most_usd={cost_usd}", answers=(answer,))[1] == 0


@pytest.mark.parametrize("given", ["chat.input_usd=1", "chat.output_usd=1", "chat.most_usd=1"])
def test_a_cost_needs_both_prices(asked: Any, given: str) -> None:
    server, code, _, err = asked("Dog?", given)
    assert (server.got, code) == ([], 2)
    assert "needs both prices of the server" in err


def test_a_moment_that_does_not_exist_is_taken_out(asked: Any) -> None:
    answer = "It barks [0.3-0.4 s] and sleeps [55.0-60.0 s], then [0.5 s]."
    _, code, out, err = asked("What does the dog do?", answers=(answer,))
    assert code == 0
    assert out == "It barks [0.3-0.4 s] and sleeps , then [0.5 s].\n"
    assert "named [55.0-60.0 s], which the video does not have" in err


def test_an_answer_without_a_moment_is_marked(asked: Any) -> None:
    assert "cannot be checked" in asked("Is there a dog?", answers=("Yes.",))[3]


def test_a_server_that_is_busy_is_asked_again(asked: Any) -> None:
    busy = (429, {"Retry-After": "0.01"}, b'{"error": {"message": "too fast"}}')
    server, code, out, err = asked("Dog?", answers=(busy, (503, {}, b""), "Yes [0.3-0.4 s]."))
    assert (code, len(server.got)) == (0, 3)
    assert out.startswith("Yes")
    assert "answers 429: too fast; it is asked again" in err


@pytest.mark.parametrize(
    ("answers", "message"),
    [
        (((401, {}, b'{"error": {"message": "wrong key"}}'),), "answers 401: wrong key"),
        (((200, {}, b"<html>hello</html>"),), "does not answer in JSON"),
        (((200, {}, b'{"odd": 1}'),), "holds no text"),
        (("  ",), "the model answered nothing"),
        (((500, {}, b""),) * 4, "answers 500"),
        (((302, {"Location": "http://127.0.0.1:9/"}, b""),), "answers 302"),
    ],
)
def test_answers_that_are_none(asked: Any, answers: tuple[Any, ...], message: str) -> None:
    _, code, out, err = asked("Dog?", answers=answers)
    assert (code, out) == (2, "")
    assert message in err.replace("\n", " ")


def test_a_server_that_hangs(asked: Any) -> None:
    _, code, _, err = asked("Dog?", "chat.timeout_s=0.2", answers=(1.0,))
    assert code == 2
    assert "does not answer within 0.2 s" in err


SUMMARY = {
    "title": "A dog",
    "scenes": [{"start_s": 0.2, "end_s": 0.6, "what": "a wall"}],
    "events": [],
    "things": ["wall"],
    "people": [],
}


def test_a_summary_is_repaired_once(asked: Any) -> None:
    wrong = json.dumps({**SUMMARY, "scenes": [{"start_s": 0, "end_s": 99, "what": "space"}]})
    right = f"Here it is:\n```json\n{json.dumps(SUMMARY)}\n```"
    server, code, out, _ = asked("--summary", answers=(wrong, right))
    assert code == 0
    assert json.loads(out) == SUMMARY
    assert "0-99 s is not in the video" in server.got[1][2].decode()
    _, code, out, err = asked("--summary", answers=("no", '{"title": ""}'))
    assert (code, out) == (2, "")
    assert "does not fit the schema, twice" in err


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ([], "ask a question"),
        (["Dog?", "--summary"], "ask a question"),
        (["Dog?", "--pictures", "-1"], "--pictures must be between 0 and 50"),
        (["Dog?", "chat.model=openai"], "name the model of the server"),
        (["Dog?", "chat.model=openai", "chat.name=x"], "OPENAI_API_KEY"),
        (["Dog?", "chat.model=opnai"], "did you mean 'openai'"),
        (["Dog?", "chat.checkpoint=./none"], "none"),
    ],
)
def test_what_cannot_be_asked(
    run: Path,
    words: list[str],
    message: str,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    for name in ("OPENAI_API_KEY", "OPENAI_BASE_URL"):
        monkeypatch.delenv(name, raising=False)
    assert main(["ask", str(run), *words]) == 2
    assert message in capsys.readouterr().err.replace("\n", " ")


def test_objects_at_rest_are_part_of_what_is_known(tmp_path: Path) -> None:
    folder = results.finished(tmp_path / "run")
    results.export("objects", folder, [(results.objects("chair", (0.1, 0.2, 3.0)),)])
    known = evidence(pipeline.open(folder), "", most_pictures=0)
    assert "chair at (0.1, 0.2, 3.0), seen [0.1-0.2 s]" in known.text
    assert (0.1, 0.2) in known.spans


def test_a_day_at_rest_does_not_hide_what_happened(tmp_path: Path) -> None:
    folder = results.finished(tmp_path / "run")
    rest = [(300.0 * n, 300.0 * (n + 1), "static", "camera") for n in range(288)]
    cars = [(400.0 * n, 400.0 * n + 60, "car", "action") for n in range(200)]
    people = [(4000.0 * n, 4000.0 * n + 2, "person", "action") for n in range(20)]
    results.export("events", folder, [(results.actions(*sorted(rest + cars + people)),)])
    text = evidence(pipeline.open(folder), "", most_pictures=0).text
    assert "[0.0-86400.0 s] camera: static" in text
    assert text.count("] action: person") == 20
    assert text.count("] action: car") == 99
    assert "200 of action: car; 20 of action: person" in text


def test_a_time_in_an_outage_does_not_exist(tmp_path: Path) -> None:
    folder = results.finished(tmp_path / "run")
    shots = results.actions((0.0, 60.0, "shot", "shot"), (900.0, 960.0, "shot", "shot"))
    results.export("events", folder, [(shots,)])
    known = evidence(pipeline.open(folder), "", most_pictures=0)
    cited = [(10, 20), (400, 405), (10, 950)]
    assert [_exists(*span, known) for span in cited] == [True, False, True]
