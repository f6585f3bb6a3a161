"""The server from outside: a process of its own that is asked, overloaded, misused and killed."""

from __future__ import annotations

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import httpx
import psutil
import pytest

from pipeline.cli.main import main
from pipeline.storage import RunFolder
from tests.support import results
from tests.support.paths import ROOT
from tests.support.rtsp_server import Loopback

TOKEN = "a-token-for-the-tests"


def soon(holds: Callable[[], bool], wait_s: float = 20) -> bool:
    """Return whether a condition holds within some seconds."""
    end = time.monotonic() + wait_s
    while not holds():
        if time.monotonic() > end:
            return False
        time.sleep(0.05)
    return True


class Served:
    """`reel3d serve` over a folder."""

    def __init__(self, folder: Path, *words: str) -> None:
        self.folder, self._words = folder, words
        self.start()

    def start(self) -> None:
        self.process = subprocess.Popen(
            [
                *(sys.executable, "-m", "pipeline.cli", "serve", str(self.folder)),
                *("--port", "0", *self._words),
            ],
            env={**os.environ, "PYTHONPATH": str(ROOT), "REEL3D_TOKEN": TOKEN},
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE,
            text=True,
            process_group=0,
        )
        assert self.process.stdout is not None
        line = self.process.stdout.readline()
        assert f"?token={TOKEN}" in line, self.process.stderr and self.process.stderr.read()
        self.address = line.partition("/?")[0]
        self.client = httpx.Client(
            base_url=self.address, headers={"Authorization": f"Bearer {TOKEN}"}, timeout=60
        )
        while True:
            try:
                self.client.get("/health")
                return
            except httpx.ConnectError:
                assert self.process.poll() is None, self.process.communicate()[1]
                time.sleep(0.05)

    def stop(self, how: int = signal.SIGINT) -> None:
        self.client.close()
        self.process.send_signal(how)
        self.process.communicate(timeout=30)

    def job(self, id: str, *states: str, wait_s: float = 90) -> dict[str, Any]:
        """Return a job once it is in one of these states."""
        end = time.monotonic() + wait_s
        while time.monotonic() < end:
            job = self.client.get(f"/api/jobs/{id}").json()
            if job["state"] in states:
                return job
            time.sleep(0.1)
        raise AssertionError(f"{id} is {job['state']}, not {' or '.join(states)}: {job}")


@pytest.fixture(scope="module")
def served(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Served]:
    folder = tmp_path_factory.mktemp("served")
    results.finished(folder / "wall")
    (folder / "secret.txt").write_text("secret")
    server = Served(folder, "--max-upload-mb", "1")
    yield server
    server.stop()


@pytest.mark.slow
def test_a_video_is_processed_followed_and_read(served: Served, short_film: Path) -> None:
    content = short_film.read_bytes()
    answer = served.client.post(
        "/api/uploads", params={"name": "über den Hof.mp4", "preset": "understand"}, content=content
    )
    assert answer.status_code == 201
    job = answer.json()
    events = []
    with served.client.stream("GET", f"/api/jobs/{job['id']}/events") as stream:
        for line in stream.iter_lines():
            if line.startswith("data: "):
                events.append(json.loads(line.removeprefix("data: ")))
    assert {"event": "stage", "stage": "flow/dis", "state": "made"} in events
    assert any(event.get("event") == "position" for event in events)
    assert events[-1]["state"] == "done"
    name = events[-1]["name"]
    assert name in served.client.get("/api/runs").json()
    run = served.client.get(f"/api/runs/{name}").json()
    assert "report.html" in run["files"]
    assert not any((served.folder / ".reel3d-server" / "uploads").iterdir())
    address = f"/api/runs/{name}/files/report.html"
    whole = served.client.get(address).content
    assert whole == (served.folder / name / "report.html").read_bytes()
    viewer = served.client.get(run["viewer"], follow_redirects=True)
    assert viewer.content == whole
    assert viewer.url.fragment == "place"
    at = served.client.get(run["viewer"], params={"time_s": 1.5})
    assert at.headers["location"].endswith("report.html#t=1.50")
    part = served.client.get(address, headers={"Range": "bytes=10-19"})
    assert (part.status_code, part.content) == (206, whole[10:20])
    again = served.client.get(address, headers={"If-None-Match": part.headers["etag"]})
    assert (again.status_code, again.content) == (304, b"")


@pytest.mark.slow
def test_a_file_that_is_no_video_fails_with_the_reason(served: Served) -> None:
    params = {"name": "notes.mp4", "preset": "understand"}
    job = served.client.post("/api/uploads", params=params, content=b"no video" * 99).json()
    failed = served.job(job["id"], "failed")
    assert failed["error"]
    assert str(served.folder) not in failed["error"]


@pytest.mark.slow
def test_who_has_no_token_gets_nothing(served: Served) -> None:
    with httpx.Client(base_url=served.address) as stranger:
        assert stranger.get("/health").json() == {"status": "ok"}
        for path in ("/", "/api/jobs", "/api/runs/wall/files/events.jsonl", "/?token=wrong"):
            assert stranger.get(path).status_code == 401
        wrong = {"Authorization": "Bearer wrong"}
        assert stranger.post("/api/search", json={"text": "x"}, headers=wrong).status_code == 401
        # The page's cookie opens the API to the page alone, not to forms of others.
        assert stranger.get(f"/?token={TOKEN}", follow_redirects=True).status_code == 200
        assert stranger.get("/api/jobs").status_code == 200
        body = {"text": "a red ball"}
        assert stranger.post("/api/search", json=body).status_code == 401
        other = {"Origin": "http://elsewhere.example"}
        assert stranger.post("/api/search", json=body, headers=other).status_code == 401
        own = {"Origin": served.address}
        assert stranger.post("/api/search", json=body, headers=own).status_code == 200


@pytest.mark.parametrize(
    "path",
    [
        "wall/files/../../secret.txt",
        "wall/files/%2e%2e/%2e%2e/secret.txt",
        "wall/files//etc/passwd",
        "../files/secret.txt",
        "%2e%2e/files/secret.txt",
        "wall/files/.reel3d/ledger.json",
        "wall/files/%00",
        ".reel3d-server/files/jobs",
        "wall/files",
    ],
)
def test_nothing_beside_the_runs_is_read(served: Served, path: str) -> None:
    with socket.create_connection(served.address.removeprefix("http://").split(":")) as plain:
        request = f"GET /api/runs/{path} HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n"
        plain.sendall(f"{request}Connection: close\r\n\r\n".encode())
        answer = b"".join(iter(lambda: plain.recv(65536), b""))
    assert answer.split()[1] in (b"404", b"400", b"307"), answer
    assert b"secret" not in answer.partition(b"\r\n\r\n")[2]


def test_uploads_that_are_refused(served: Served) -> None:
    large = b"x" * (1 << 20) + b"x"
    uploads = list((served.folder / ".reel3d-server" / "uploads").glob("*"))
    params = {"name": "large.mp4"}
    assert served.client.post("/api/uploads", params=params, content=large).status_code == 413

    def pieces() -> Iterator[bytes]:
        # Without a length in the header.
        for _ in range(20):
            yield b"x" * 100_000

    assert served.client.post("/api/uploads", params=params, content=pieces()).status_code == 413
    assert served.client.post("/api/uploads", params=params, content=b"").status_code == 422
    odd = {"name": "a.mp4", "preset": "none"}
    assert served.client.post("/api/uploads", params=odd, content=b"x").status_code == 422
    for source in ("/etc/passwd", "file:///etc/passwd", "runs/a", "ftp://host/a.mp4"):
        assert served.client.post("/api/jobs", json={"source": source}).status_code == 422
    assert list((served.folder / ".reel3d-server" / "uploads").glob("*")) == uploads


@pytest.mark.slow
def test_many_at_once(served: Served) -> None:
    """200 requests in parallel and 20 uploads: every one is answered, and nothing is lost."""
    before = len(served.client.get("/api/jobs").json())

    def upload(n: int) -> int:
        params = {"name": f"clip {n}.mp4", "preset": "understand"}
        answer = served.client.post("/api/uploads", params=params, content=b"%d" % n * 1000)
        return answer.status_code

    def read(n: int) -> int:
        if n % 2:
            return served.client.get("/api/runs/wall/files/events.jsonl").status_code
        return served.client.post("/api/search", json={"text": "truck right"}).status_code

    with ThreadPoolExecutor(64) as pool:
        uploads = pool.map(upload, range(20))
        reads = pool.map(read, range(200))
        assert set(uploads) == {201}
        assert set(reads) == {200}
    jobs = served.client.get("/api/jobs").json()
    assert len(jobs) == before + 20
    assert len({job["name"] for job in jobs}) == len(jobs)
    for job in jobs:
        served.client.post(f"/api/jobs/{job['id']}/cancel")


def test_a_search_gives_moments_with_pictures(served: Served) -> None:
    found = served.client.post("/api/search", json={"text": "truck right", "runs": ["wall"]}).json()
    (moment,) = found["moments"]
    assert moment["events"] == ["truck-right"]
    assert served.client.get(moment["picture"]).headers["content-type"] == "image/jpeg"
    assert served.client.post("/api/search", json={"text": " "}).status_code == 422
    none = served.client.post("/api/search", json={"text": "x", "runs": ["none"]})
    assert none.status_code == 404


def test_a_run_that_is_still_written_is_listed_and_searched(served: Served) -> None:
    folder = results.finished(served.folder / "camera")
    held = RunFolder.create(folder, resume=True)
    held.begin("{}")
    assert "camera" in served.client.get("/api/runs").json()
    about = served.client.get("/api/runs/camera").json()
    assert about["exit_code"] is None
    assert "events.jsonl" in about["files"]
    wanted = {"text": "truck right", "runs": ["camera"]}
    found = served.client.post("/api/search", json=wanted).json()
    assert [one["run"] for one in found["moments"]] == ["camera"]
    assert "still being written" in found["notes"][0]
    assert served.client.get(found["moments"][0]["picture"]).status_code == 200
    held.close()
    assert served.client.get("/api/runs/camera").status_code == 404
    # Unlike that of a file, the run of a camera will not be resumed.
    held.write_facts({"probe": {"kind": "camera"}})
    assert served.client.get("/api/runs/camera").json() == about
    shutil.rmtree(folder)


def test_a_server_without_a_model_says_so(served: Served) -> None:
    answer = served.client.post("/api/runs/wall/ask", json={"question": "Who?"})
    assert answer.status_code == 409
    assert "chat.model" in answer.json()["detail"]


@pytest.mark.slow
def test_killed_and_started_again_it_goes_on(tmp_path: Path, short_film: Path) -> None:
    server = Served(tmp_path)
    content = short_film.read_bytes()
    params = {"name": "a.mp4", "preset": "understand"}
    first, second = (
        server.client.post("/api/uploads", params=params, content=content).json()["id"]
        for _ in range(2)
    )
    server.job(first, "running", "done")
    server.stop(signal.SIGKILL)
    server.start()
    try:
        assert [server.job(id, "done")["name"] for id in (first, second)] == ["a", "a-2"]
    finally:
        server.stop()


@pytest.mark.slow
def test_a_camera_goes_on_after_a_restart_and_its_recording_is_kept(
    tmp_path: Path, short_film: Path
) -> None:
    with Loopback(short_film) as camera:
        run = tmp_path / "yard"
        options = {"decode": {"for_s": 2}}
        wanted = {"source": camera.url(), "preset": "understand"}
        old = RunFolder.create(run, resume=False)
        old.write_facts({"probe": {"kind": "camera"}})
        old.close()
        (run / "events.jsonl").write_text("recorded")
        wanted |= {"out": str(run), "options": options, "address": None, "camera_worked": True}
        words = [sys.executable, "-m", "pipeline.server.job_process"]
        pipe = subprocess.PIPE
        with subprocess.Popen(words, cwd=ROOT, stdin=pipe, stdout=pipe, text=True) as job:
            assert job.stdout is not None
            print(json.dumps(wanted), file=job.stdin, flush=True)
            assert "is kept as the run yard-interrupted" in job.stdout.read()
    assert (tmp_path / "yard-interrupted" / "events.jsonl").read_text() == "recorded"
    assert (run / "manifest.json").is_file()


@pytest.mark.slow
def test_a_camera_outlasts_a_stop_of_all_processes_and_may_return_later(
    tmp_path: Path, short_film: Path
) -> None:
    server = Served(tmp_path)
    try:
        with Loopback(short_film, loop=True) as camera:
            source = f"{camera.url()}/user=me_password=S3CRET_channel=1.sdp"
            wanted = {"source": source, "preset": "understand"}
            job = server.client.post("/api/jobs", json=wanted).json()
            assert "S3CRET" not in job["name"]
            while server.job(job["id"], "running")["reached_s"] < 1:
                time.sleep(0.1)
            # As systemd does.
            server.client.close()
            whole = psutil.Process(server.process.pid)
            for process in (*whole.children(recursive=True), whole):
                process.terminate()
                time.sleep(0.3)
            assert "is not finished" in server.process.communicate(timeout=30)[1]
        server.start()
        events = tmp_path / ".reel3d-server" / "jobs" / f"{job['id']}.events"
        assert soon(lambda: "connection refused" in events.read_text(), 60)
        time.sleep(1)
        server.job(job["id"], "running", wait_s=1)
        server.client.post(f"/api/jobs/{job['id']}/cancel")
        server.job(job["id"], "cancelled")
    finally:
        server.stop()


@pytest.mark.slow
def test_a_job_is_cancelled(tmp_path: Path, short_film: Path) -> None:
    server = Served(tmp_path)
    try:
        params = {"name": "a.mp4"}
        job = server.client.post(
            "/api/uploads", params=params, content=short_film.read_bytes()
        ).json()
        server.job(job["id"], "running")
        assert server.client.post(f"/api/jobs/{job['id']}/cancel").json()["state"] == "cancelled"
        time.sleep(0.5)
        assert server.client.get(f"/api/jobs/{job['id']}").json()["state"] == "cancelled"
        assert not (tmp_path / "a" / "manifest.json").exists()
    finally:
        server.stop()


@pytest.mark.slow
def test_a_canceled_camera_is_finished_and_its_login_is_not_kept(
    tmp_path: Path, short_film: Path
) -> None:
    server = Served(tmp_path)
    try:
        with Loopback(short_film) as camera:
            source = camera.url().replace("://", "://me:S3CRET@")
            wanted = {"source": source, "name": "yard", "preset": "understand"}
            id = server.client.post("/api/jobs", json=wanted).json()["id"]
            while server.job(id, "running")["reached_s"] < 1:
                time.sleep(0.1)
            children = psutil.Process(server.process.pid).children(recursive=True)
            assert not any("S3CRET" in " ".join(child.cmdline()) for child in children)
            assert "not finished" in server.client.get("/api/runs/yard/view").text
            assert server.client.post(f"/api/jobs/{id}/cancel").json()["state"] == "running"
            assert server.job(id, "cancelled")["error"] == ""
        assert server.client.get("/api/runs/yard").json()["exit_code"] == 0
        jobs = tmp_path / ".reel3d-server" / "jobs"
        assert "S3CRET" not in (jobs / f"{id}.json").read_text()
        assert not jobs.stat().st_mode & 0o007
        with Loopback(short_film) as camera:
            id = server.client.post("/api/jobs", json={"source": camera.url()}).json()["id"]
            while server.job(id, "running")["reached_s"] < 1:
                time.sleep(0.1)
            assert server.job(id, "running")["preset"] == "live"
            children = psutil.Process(server.process.pid).children()
            assert any(one.environ().get("MALLOC_ARENA_MAX") == "1" for one in children)
            for _ in range(2):
                server.client.post(f"/api/jobs/{id}/cancel")
            assert "interrupted" in server.job(id, "cancelled")["error"]
    finally:
        server.stop()


@pytest.mark.slow
def test_the_api_keeps_its_description(served: Served) -> None:
    """No error 500, no undocumented answer, no valid request refused."""
    done = subprocess.run(
        [
            *(sys.executable, "-m", "schemathesis.cli", "run", f"{served.address}/openapi.json"),
            *(
                "-H",
                f"Authorization: Bearer {TOKEN}",
                "--max-examples",
                "5",
                "--phases",
                "coverage,fuzzing",
            ),
            *("--exclude-path-regex", "events"),
        ],
        capture_output=True,
        text=True,
        cwd=served.folder,
        check=False,
    )
    for job in served.client.get("/api/jobs").json():
        served.client.post(f"/api/jobs/{job['id']}/cancel")
    assert done.returncode == 0, done.stdout[-4000:]


@pytest.mark.parametrize(
    ("words", "token", "message"),
    [
        (["runs"], "short", "REEL3D_TOKEN must have at least 16"),
        (["runs", "--host", "203.0.113.9"], TOKEN, "cannot listen on 203.0.113.9"),
        (["runs", "depth.model=none"], TOKEN, "only options of chat apply here"),
        (["runs", "chat.model=none"], TOKEN, "chat has no model 'none'"),
        (["file.txt"], TOKEN, "cannot write"),
    ],
)
def test_what_cannot_be_served(
    words: list[str],
    token: str,
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("REEL3D_TOKEN", token)
    (tmp_path / "file.txt").write_text("a file")
    assert main(["serve", *words]) == 2
    assert message in capsys.readouterr().err.replace("\n", " ")


def test_a_run_without_a_report_has_no_viewer(served: Served) -> None:
    assert served.client.get("/api/runs/wall").json()["viewer"] is None
    answer = served.client.get("/api/runs/wall/view")
    assert answer.status_code == 404
    assert "report.model=none" in answer.json()["detail"]


@pytest.mark.slow
def test_many_who_follow_a_job_hold_nobody_up(tmp_path: Path) -> None:
    server = Served(tmp_path)
    # Nothing answers there, so that the job runs until it is cancelled or gives up.
    with socket.create_server(("127.0.0.1", 0)) as silent, ThreadPoolExecutor(100) as pool:
        source = f"http://127.0.0.1:{silent.getsockname()[1]}/a.mp4"
        id = server.client.post("/api/jobs", json={"source": source}).json()["id"]
        server.job(id, "running")
        connected = threading.Barrier(101, timeout=60)

        def follow(_: int) -> bytes:
            headers = {"Authorization": f"Bearer {TOKEN}"}
            address = f"{server.address}/api/jobs/{id}/events"
            with httpx.stream("GET", address, headers=headers, timeout=60) as stream:
                parts = stream.iter_raw()
                first = next(parts)
                connected.wait()
                return first + b"".join(parts)

        following = [pool.submit(follow, n) for n in range(100)]
        connected.wait()
        start = time.monotonic()
        assert server.client.get("/api/jobs").status_code == 200
        # It took 40 s when each of them held a thread; other tests share the processor.
        answered_s = time.monotonic() - start
        # An open page or an upload does not keep the server from ending either.
        address = server.address.removeprefix("http://").split(":")
        with socket.create_connection(address) as upload:
            head = f"POST /api/uploads?name=a HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}"
            upload.sendall(f"{head}\r\nContent-Length: 1000\r\n\r\nabc".encode())
            server.stop()
        assert all(b'"running"' in one.result() for one in following)
    assert answered_s < 15


def test_a_client_that_stalls_does_not_hold_others_up(served: Served) -> None:
    process = psutil.Process(served.process.pid)
    before = process.num_fds()
    host, port = served.address.removeprefix("http://").split(":")
    stalled = [socket.create_connection((host, int(port))) for _ in range(50)]
    head = f"POST /api/uploads?name=a.mp4 HTTP/1.1\r\nHost: x\r\nAuthorization: Bearer {TOKEN}\r\n"
    for one in stalled:
        one.sendall(f"{head}Content-Length: 1000\r\n\r\nabc".encode())
    start = time.monotonic()
    assert served.client.get("/api/runs").status_code == 200
    assert time.monotonic() - start < 2
    # A connection and a file each; the server may have closed some of earlier tests since.
    assert soon(lambda: process.num_fds() >= before + 2 * len(stalled) - 5)
    for one in stalled:
        one.close()
    assert soon(lambda: process.num_fds() <= before + 5), "connections or files stay open"
    uploads = (served.folder / ".reel3d-server" / "uploads").glob("*-a.mp4")
    assert [path for path in uploads if path.read_bytes() == b"abc"] == []
