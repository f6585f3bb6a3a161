"""`reel3d watch`: events while it runs, the whole folder when it stops, the login nowhere."""

import json
import os
import signal
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from typing import Any, ClassVar

import numpy as np
import psutil
import pyarrow.parquet as pq
import pytest

import pipeline
from pipeline.cli.main import main
from pipeline.errors import PartNotMade, UsageError
from pipeline.storage import RunFolder
from tests.conftest import ROOT
from tests.support.paths import MISBEHAVING
from tests.support.rtsp_server import Loopback
from tests.support.scenes import alone, encode
from tests.support.scenes.colored_things import furnished

SECRET = f"hunter2secret{os.getpid()}"
"""Other runs of these tests on this machine show theirs on their command lines."""
UNDERSTAND = ("--preset", "understand", "export.flow_video=none", "decode.read_s=1")


@pytest.fixture(scope="module")
def film(tmp_path_factory: pytest.TempPathFactory) -> Path:
    """A camera that moves to the right and back again, 320x180: what it does changes."""
    path = tmp_path_factory.mktemp("films") / "to-and-fro.mp4"
    images = alone("truck-right", seed=1).images
    encode(path, np.concatenate([images, images[::-1]]))
    return path


@contextmanager
def command(cwd: Path, *words: str, **more: str) -> Iterator[subprocess.Popen[str]]:
    """Start the command as a person does; it is killed where the test ends before it."""
    process = subprocess.Popen(
        [sys.executable, "-m", "pipeline.cli", *words],
        cwd=cwd,
        env={**os.environ, "PYTHONPATH": str(ROOT), **more},
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
        process_group=0,
    )
    try:
        yield process
    finally:
        process.kill()
        process.communicate()


def until(happens: Callable[[], Any], process: subprocess.Popen[str], limit_s: float = 150) -> Any:
    """Wait for something while the command runs."""
    end = time.monotonic() + limit_s
    while time.monotonic() < end:
        if found := happens():
            return found
        assert process.poll() is None, process.stderr.read() if process.stderr else ""
        time.sleep(0.05)
    raise AssertionError(f"it did not happen within {limit_s} s")


def command_lines() -> str:
    """What everybody on this machine can read of the processes of this user."""
    found: list[str] = []
    for folder in Path("/proc").iterdir():
        try:
            found.append((folder / "cmdline").read_text(errors="replace"))
            found.append((folder / "comm").read_text(errors="replace"))
        except OSError:
            continue
    return "\n".join(found)


def clips_in(out: Path) -> list[Any]:
    return json.loads((out / "manifest.json").read_text())["stages"]


@pytest.mark.slow
def test_the_last_events_come_although_the_camera_never_returns(film: Path, tmp_path: Path) -> None:
    events = tmp_path / "out" / "events.jsonl"
    with (
        Loopback(film, loop=True) as server,
        command(tmp_path, "watch", server.url(), "--out", "out", *UNDERSTAND) as process,
    ):
        until(lambda: events.is_file() and events.read_text().strip(), process)
        assert '"shot"' not in events.read_text()
        server.kill()
        until(lambda: '"shot"' in events.read_text(), process, limit_s=60)


@pytest.mark.slow
def test_a_camera_from_start_to_end(film: Path, tmp_path: Path) -> None:
    out = tmp_path / "out"
    logins = tmp_path / "logins"
    logins.write_text(f"machine 127.0.0.1 login adm password {SECRET}\n")
    logins.chmod(0o600)
    seen = 0
    with (
        Loopback(film, loop=True, user="adm", password=SECRET) as server,
        command(
            tmp_path, "watch", server.url(), "--for", "12", "--out", str(out), *UNDERSTAND,
            REEL3D_CREDENTIALS=str(logins),
        ) as process,
    ):  # fmt: skip
        events = out / "events.jsonl"
        until(lambda: events.is_file() and events.read_text().strip(), process)
        assert not (out / "manifest.json").exists(), "events must come while the camera runs"
        # The server's own command line has it; that of nobody else may.
        server.kill()
        assert SECRET not in command_lines()
        assert "pipeline.worker" in command_lines()
        # Longer than the time between two sampled frames, so that the gap can be found below.
        time.sleep(0.5)
        server.start()
        stdout, stderr = process.communicate(timeout=150)
        assert process.returncode == 0, stderr
    *lines, last = stdout.splitlines()
    assert last == str(out)
    printed = [json.loads(line) for line in lines]
    assert {event.pop("source") for event in printed} == {"127.0.0.1_live"}
    written = [json.loads(line) for line in events.read_text().splitlines()]
    assert sorted(printed, key=str) == sorted(written, key=str), "each event once"
    decode = clips_in(out)[0]
    assert decode["model"] == "camera"
    assert decode["metrics"]["segments"] == 2
    assert decode["metrics"]["dropped_share"] < 0.2
    assert "the connection was lost at" in decode["warnings"][0]
    table = pq.read_table(out / "frames.parquet").to_pydict()
    assert table["pts_s"] == sorted(set(table["pts_s"]))
    # No clip and no shot reaches across the gap.
    gap = int(np.argmax(np.diff(table["pts_s"])))
    assert table["shot"][gap + 1] > table["shot"][gap]
    folder = RunFolder(out)
    manifest = folder.manifest()
    assert manifest is not None
    assert all(folder.describe(a["path"], a["kind"]) == a for a in manifest["artifacts"])
    assert {"events", "frame table", "report"} <= {a["kind"] for a in manifest["artifacts"]}
    for file in out.rglob("*"):
        seen += file.is_file()
        assert not file.is_file() or SECRET.encode() not in file.read_bytes(), file
    assert seen > 8
    assert SECRET not in stdout + stderr


@pytest.mark.slow
def test_a_camera_is_searched_while_it_runs(
    tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    room, out = tmp_path / "room.mp4", tmp_path / "runs" / "yard"
    encode(room, furnished(2, [("red", "ball")], width=192, fps=5).film.images, fps=5)

    def search(*words: str) -> tuple[int, str, str]:
        return main(["search", *words]), *capfd.readouterr()

    with (
        Loopback(room, loop=True) as server,
        command(
            tmp_path, "watch", server.url(), "--out", str(out), "report.model=none", *UNDERSTAND
        ) as process,
    ):
        until(lambda: (out / "events.jsonl").is_file(), process)
        code, _, stderr = search(str(out), "a red ball")
        assert code == 4
        assert "None of its frames has been encoded yet; search again in some seconds" in stderr
        until(lambda: (out / "embeddings.parquet").is_file(), process)
        code, stdout, stderr = until(
            lambda: (s := search(str(out.parent), "a red ball"))[0] == 0 and s, process
        )
        assert str(out) in stdout
        assert stderr == f"– {out} is still being written: the answer covers what it has so far\n"
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=100)
    code, stdout, stderr = search(str(out.parent), "a red ball")
    assert (code, stderr) == (0, "")


@pytest.mark.slow
def test_one_signal_ends_the_camera_and_the_run_is_finished(film: Path, tmp_path: Path) -> None:
    out = tmp_path / "out"
    words = ("run", "--out", str(out), *UNDERSTAND, "report.model=none")
    with Loopback(film, loop=True, user="u", password=SECRET) as server:
        address = server.url(f"u:{SECRET}")
        with command(tmp_path, *words, address) as process:
            until(lambda: (out / "events.jsonl").is_file(), process)
            # Also while there is no connection, and the decoder has been started again.
            server.kill()
            (decoder,) = workers_of(process)
            decoder.kill()
            until(lambda: workers_of(process) not in ([], [decoder]), process)
            time.sleep(1)
            process.send_signal(signal.SIGINT)
            _, stderr = process.communicate(timeout=100)
    assert process.returncode == 0, stderr
    assert "once more to abort" in stderr
    assert SECRET not in stderr
    assert [stage["state"] for stage in clips_in(out)] == ["made"] * len(clips_in(out))
    assert not [f for f in out.rglob("*") if f.is_file() and SECRET.encode() in f.read_bytes()]


def workers_of(process: subprocess.Popen[str]) -> list[psutil.Process]:
    children = psutil.Process(process.pid).children()
    alive = [child for child in children if child.status() != psutil.STATUS_ZOMBIE]
    return [child for child in alive if "pipeline.worker" in " ".join(child.cmdline())]


@pytest.mark.slow
def test_a_signal_before_the_first_picture_leaves_nothing(film: Path, tmp_path: Path) -> None:
    with (
        Loopback(film, silent=True) as server,
        command(tmp_path, "watch", server.url(), "decode.connect_s=50", *UNDERSTAND) as process,
    ):
        until(lambda: any(worker.net_connections() for worker in workers_of(process)), process)
        process.send_signal(signal.SIGTERM)
        stdout, stderr = process.communicate(timeout=20)
    assert (process.returncode, stdout) == (130, "")
    assert stderr.splitlines()[-1].endswith("was stopped before its first frames were processed")
    assert list((tmp_path / "runs").iterdir()) == []


@pytest.mark.slow
@pytest.mark.parametrize("options", [(), ("--split", "1h")], ids=["one folder", "parts"])
def test_a_signal_to_every_process_finishes_the_run(
    film: Path, tmp_path: Path, options: tuple[str, ...]
) -> None:
    """That is how systemd stops a service."""
    words = ("--out", str(tmp_path / "out"), *options, "report.model=none", *UNDERSTAND)
    with (
        Loopback(film, loop=True) as server,
        command(tmp_path, "watch", server.url(), *words) as process,
    ):
        assert process.stdout is not None
        assert process.stdout.readline()
        parent = psutil.Process(process.pid)
        for one in (*parent.children(recursive=True), parent):
            one.terminate()
        stdout, stderr = process.communicate(timeout=100)
    assert process.returncode == 0, stderr
    assert "SIGTERM" not in stderr
    assert {stage["state"] for stage in clips_in(Path(stdout.splitlines()[-1]))} == {"made"}


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["local", "cluster"])
def test_a_signal_to_the_group_finishes_the_run_without_a_reader(
    film: Path, tmp_path: Path, runner: str
) -> None:
    """A closed terminal does the same, and so does Ctrl-C with `2>&1 | tee`."""
    out = tmp_path / "out"
    words = ("--out", str(out), "--runner", runner, "report.model=none", *UNDERSTAND)
    with (
        Loopback(film, loop=True) as server,
        command(tmp_path, "watch", server.url(), *words) as process,
    ):
        assert process.stdout is not None
        assert process.stderr is not None
        assert process.stdout.readline()
        process.stdout.close()
        process.stderr.close()
        process.stdout = process.stderr = None
        os.killpg(process.pid, signal.SIGTERM)
        assert process.wait(100) == 0
    assert {stage["state"] for stage in clips_in(out)} == {"made"}


@pytest.mark.slow
def test_a_run_needs_no_standard_streams(film: Path, tmp_path: Path) -> None:
    out = tmp_path / "out"
    words = ("watch", "--as-live", str(film), "--for", "2", "--out", str(out), *UNDERSTAND)
    closed = ["sh", "-c", '"$@" <&- >&- 2>&-', "sh", sys.executable, "-m", "pipeline.cli", *words]
    assert subprocess.run(closed, cwd=ROOT, check=False, timeout=150).returncode == 0
    assert clips_in(out)[0]["state"] == "made"


@pytest.mark.slow
def test_the_second_signal_aborts_and_the_folder_stays_readable(
    film: Path, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path / "out"
    with (
        Loopback(film, loop=True) as server,
        command(tmp_path, "watch", server.url(), "--out", str(out)) as process,
    ):
        until(lambda: (out / "events.jsonl").is_file(), process)
        process.send_signal(signal.SIGTERM)
        # Reconstruction takes longer than this.
        time.sleep(1)
        process.send_signal(signal.SIGINT)
        _, stderr = process.communicate(timeout=100)
    assert process.returncode == 130, stderr
    assert not (out / "manifest.json").exists()

    run = pipeline.open(out, or_running=True)
    assert (run.interrupted, run.running, run.finished) == (True, False, False)
    assert "interrupted" in repr(run)
    assert run.events.num_rows
    with pytest.raises(UsageError, match="was interrupted"):
        _ = run.exit_code
    with pytest.raises(PartNotMade, match="the run was interrupted"):
        _ = run.objects
    main(["search", str(tmp_path), "moving"])
    assert f"{out} was interrupted" in capfd.readouterr().err
    assert main(["export", str(out), "--to", "spz"]) == 2
    assert "was interrupted; `reel3d view`" in capfd.readouterr().err


def test_a_cluster_that_is_not_there_leaves_no_folder(tmp_path: Path) -> None:
    words = ("--runner", "cluster", "--address", "127.0.0.1:1", "--out", str(tmp_path))
    assert main(["watch", "rtsp://one/live", "rtsp://two/live", *words, *UNDERSTAND]) == 2
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize(
    ("words", "code", "says"),
    [
        (
            ["film.mp4"],
            2,
            "film.mp4 is not a camera: watch takes addresses that begin with rtsp://",
        ),
        (["film.mp4"], 2, "--as-live plays a video file"),
        (["film.mp4", "--as-live"], 3, "cannot read film.mp4: there is no such file"),
        ([".", "--as-live"], 2, ". is a folder; --as-live plays video files"),
        (["x/*.jpg", "--as-live"], 2, "x/*.jpg names images; --as-live plays video files"),
        (["me:pw@host/x"], 2, "***@host/x is not a camera"),
        (["rtsp:/me:pw@host/x"], 2, "***@host/x is not a camera"),
        (["host/user=me&password=pw&channel=1"], 2, "password=***&channel=1 is not a camera"),
        (["rtsp://me:pw[@host/x"], 3, "rtsp://***@host/x is not a valid address; in a password"),
        (["/dev/video987"], 3, "cannot read /dev/video987: there is no such device"),
        (["rtsp://a/x", "--webhook", "hook?pw=1"], 2, "such as https://host/path, got 'hook…'"),
        (["rtsp://a/x", "--webhook", "http://h", "export.events=none"], 2, "which is left out"),
        (["http://u:pw@host/x"], 2, "http://***@host/x is not a camera"),
        (["splat.model=none"], 2, "no camera given"),
        (["rtsp://a/x", "rtsp://b/x"], 2, "2 cameras at once need --runner cluster"),
        (["rtsp://a/x", "--for", "0"], 2, "'0' is not a duration above 0; give seconds, or such"),
        (["rtsp://a/x", "--for", "soon"], 2, "'soon' is not a duration above 0"),
        (["rtsp://a/x", "--split", "50"], 2, "'50' is not allowed; give a duration such as 1h30m"),
        (["rtsp://a/x", "--split", "2s"], 2, "at least 10s, or a size such as 500MB or 50GB"),
        (["rtsp://a/x", "--keep", "50GB"], 2, "--keep deletes the oldest parts of a run in parts"),
        (["a.mp4", "--as-live", "--split", "1h"], 2, "--split is for cameras"),
        (["rtsp://a/x", "--out", "/usr"], 2, "/usr exists and is not empty; choose another folder"),
        (["rtsp://a/x", "--split", "1h", "--out", "/usr"], 2, "is not the folder of a camera run"),
        (
            ["rtsp://a/x", "--split", "1h", "--out", "/dev/null/x"],
            2,
            "cannot write /dev/null/x: Not a directory; choose another folder with --out",
        ),
        (["rtsp://a/x", "--out", "bad\udcff"], 2, "is not UTF-8; choose another folder"),
        (["rtsp://a/x", "--split", "1h", "--address", "auto"], 2, "--address is for the cluster"),
        (["rtsp://a/x", "--split", "1h", "depth.nearby=3"], 2, "depth has no option 'nearby'"),
        (["rtsp://127.0.0.1:1/x", "--split", "1h"], 3, "cannot read rtsp://127.0.0.1:1/x: nothing"),
        (["rtsp://a/x", "decode.fps=3"], 2, "decode has no option 'fps'"),
        (["rtsp://u:pw@127.0.0.1:1/x"], 3, "cannot read rtsp://***@127.0.0.1:1/x: nothing listens"),
    ],
)
def test_mistakes_are_one_line(
    words: list[str],
    code: int,
    says: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["watch", *words, "--quiet"]) == code
    stderr = capsys.readouterr().err
    assert says in stderr
    assert stderr.count("\n") == 1
    assert "pw" not in stderr
    runs = tmp_path / "runs"
    assert not runs.is_dir() or not list(runs.iterdir())


class Hook(BaseHTTPRequestHandler):
    """Receives events, and does not take the first one at once."""

    got: ClassVar[list[tuple[float, dict[str, Any]]]] = []

    def do_POST(self) -> None:
        body = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        self.got.append((time.monotonic(), body))
        self.send_response(503 if len(self.got) == 1 else 204)
        self.end_headers()

    def log_message(self, *words: Any) -> None:
        """Be quiet."""


def test_a_film_played_as_a_camera_posts_its_events(film: Path, tmp_path: Path) -> None:
    out = tmp_path / "out"
    with ThreadingHTTPServer(("127.0.0.1", 0), Hook) as hook:
        threading.Thread(target=hook.serve_forever, daemon=True).start()
        url = f"http://127.0.0.1:{hook.server_port}/{SECRET}"
        words = ("watch", str(film), "--as-live", "--quiet", "--out", str(out), *UNDERSTAND)
        with command(tmp_path, *words, REEL3D_WEBHOOK=url) as process:
            stdout, stderr = process.communicate(timeout=150)
        hook.shutdown()
    assert process.returncode == 0, stderr
    assert stdout == f"{out}\n"
    assert stderr.count("\n") == 1, stderr
    assert "events do not reach http://127.0.0.1:" in stderr
    assert "/***: it answers 503 Service Unavailable; the run continues" in stderr
    posted = [body for _, body in Hook.got]
    assert posted[0] == posted[1], "what was refused is sent again"
    written = [json.loads(line) for line in (out / "events.jsonl").read_text().splitlines()]
    expected = [{"source": "to-and-fro", **event} for event in written]
    assert sorted(posted[1:], key=str) == sorted(expected, key=str)
    assert not [f for f in out.rglob("*") if f.is_file() and SECRET.encode() in f.read_bytes()]
    decode = clips_in(out)[0]
    assert (decode["model"], decode["metrics"]["dropped_frames"]) == ("camera", 0)


@pytest.mark.parametrize("runner", ["local", "cluster"])
def test_a_missing_gpu_is_refused_before_the_recording(
    runner: str, tmp_path: Path, capsys: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("torch.cuda.is_available", lambda: False)
    out = tmp_path / "out"
    words = ["rtsp://127.0.0.1:1/live", "--runner", runner, "--out", str(out), "splat.model=cuda"]
    assert main(["watch", *words]) == 2
    assert "splat/cuda is set to run on a GPU" in capsys.readouterr().err
    assert not out.exists()


@pytest.mark.parametrize(("how", "step"), [("watch", "pose"), ("submit", "depth")])
def test_a_model_that_needs_more_than_images_is_refused_before_the_recording(
    how: str, step: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path / "out"
    assert main([how, "rtsp://127.0.0.1:1/live", "--out", str(out), f"{step}.model=given"]) == 2
    assert f"{step}/given needs {step}" in capsys.readouterr().err
    assert not out.exists()


def test_a_sampler_that_must_know_all_frames_is_refused(
    film: Path, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    out = tmp_path / "out"
    with Loopback(film, loop=True) as server:
        words = [server.url(), "--out", str(out), "sample.model=uniform", "--quiet"]
        assert main(["watch", *words]) == 3
    assert "sample.model must be adaptive, fps or dense" in capsys.readouterr().err
    assert not out.exists()


@pytest.mark.slow
def test_events_do_not_wait_for_the_masks_of_their_clip(
    here: Callable[..., Any], film: Path, tmp_path: Path
) -> None:
    """The segmenter waits until they are written."""
    words = ("flow.model=scripted", "action.model=scripted", "segment.model=patient")
    words = (*words, "sample.clip_s=0.4", "report.model=none")
    done = here("watch", film, "--as-live", "--out", "out", *UNDERSTAND, *words, models=MISBEHAVING)
    assert done.returncode == 0, done.stderr
    segment = next(made for made in clips_in(tmp_path / "out") if made["step"] == "segment")
    assert (segment["state"], segment["losses"]) == ("made", [])
    assert segment["items"] > 3


@pytest.mark.slow
def test_a_lost_clip_leaves_no_working_files(
    here: Callable[..., Any], film: Path, tmp_path: Path
) -> None:
    words = ("flow.model=scripted", "flow.fault=bug", "flow.at=0", "sample.clip_s=0.4")
    done = here("watch", film, "--as-live", "--out", "out", *UNDERSTAND, *words, models=MISBEHAVING)
    assert done.returncode == 4, done.stderr
    assert (tmp_path / "out" / "events.jsonl").read_text()
    assert not list(tmp_path.glob("out/.reel3d/scratch/*/*"))


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["local", "cluster"])
def test_events_go_on_after_a_bug_in_their_stage(runner: str, film: Path, tmp_path: Path) -> None:
    words = ("flow.model=scripted", "action.model=scripted", "action.bug_at=0", "sample.clip_s=0.4")
    words = (*words, "segment.model=none", "report.model=none", "--runner", runner)
    words = (str(film), "--as-live", "--out", "out", *UNDERSTAND, *words)
    path = os.pathsep.join(map(str, (ROOT, MISBEHAVING)))
    with command(tmp_path, "watch", *words, PYTHONPATH=path) as process:
        _, said = process.communicate(timeout=150)
    assert process.returncode == 4, said
    action = next(made for made in clips_in(tmp_path / "out") if made["step"] == "action")
    (loss,) = action["losses"]
    assert loss["what"].startswith("clip ")
    assert "a poisonous clip" in loss["why"]
    assert action["state"] == "made"
    assert action["metrics"]["clips_count"] == action["items"] - 1 > 2
    assert "sum-" in (tmp_path / "out" / "events.jsonl").read_text()


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["local", "cluster"])
def test_what_goes_wrong_is_reported_while_the_camera_runs(
    runner: str, film: Path, tmp_path: Path
) -> None:
    words = ["--runner", runner, "--out", "out", "splat.model=none", "report.model=none"]
    words += ["depth.model=stereo", "embed.model=failing"]
    # On a busy machine, keyframes pile up meanwhile, and all of them get a pose after Ctrl-C.
    words += ["keyframe.max_keyframes=16", "pose.refine=false"]
    path, lines = os.pathsep.join(map(str, (ROOT, MISBEHAVING))), list[str]()
    with (
        Loopback(film, loop=True) as server,
        command(tmp_path, "watch", server.url(), *words, PYTHONPATH=path) as process,
    ):
        reader = threading.Thread(target=lines.extend, args=(process.stderr,), daemon=True)
        reader.start()

        def count(text: str) -> int:
            return sum(text in line for line in lines)

        until(lambda: count("not made: it has given up"), process)
        assert count("it has doubts about frame") == 1
        until(lambda: count("yet: no right views came with the source"), process)
        server.kill()
        until(lambda: count("the connection was lost"), process)
        process.send_signal(signal.SIGINT)
        assert process.wait(150) == 4
        reader.join()
    assert count("not made: no right views") == 1
    assert count("the connection was lost") == count("yet: no right views") == 1


@pytest.mark.slow
def test_a_cluster_reports_a_lost_camera_although_no_clip_follows(
    film: Path, tmp_path: Path
) -> None:
    # Each frame completes a clip, so that none is left over.
    words = [*UNDERSTAND, "sample.model=fps", "sample.clip_frames=2", "sample.fps=5"]
    events, lines = tmp_path / "out" / "events.jsonl", list[str]()
    with (
        Loopback(film, loop=True) as server,
        command(
            tmp_path, "watch", server.url(), "--runner=cluster", "--out=out", *words
        ) as process,
    ):
        reader = threading.Thread(target=lines.extend, args=(process.stderr,), daemon=True)
        reader.start()
        until(lambda: events.is_file() and events.read_text().strip(), process)
        server.kill()
        until(lambda: "the connection was lost" in "".join(lines), process, 60)
        process.send_signal(signal.SIGINT)
        assert process.wait(150) == 0
        reader.join()


@pytest.mark.slow
def test_a_cluster_says_that_it_waits_for_a_camera(film: Path, tmp_path: Path) -> None:
    words, lines = ["--runner=cluster", "--for=2", "decode.wait_s=200", *UNDERSTAND], list[str]()
    with Loopback(film, loop=True) as server:
        server.kill()
        with command(tmp_path, "watch", server.url(), "--out=out", *words) as process:
            reader = threading.Thread(target=lines.extend, args=(process.stderr,), daemon=True)
            reader.start()
            until(lambda: "waiting up to 200 s" in "".join(lines), process, 90)
            server.start()
            assert process.wait(150) == 0
            reader.join()
    assert "".join(lines).count("waiting up to") == 1


@pytest.mark.slow
@pytest.mark.parametrize("runner", ["local", "cluster"])
def test_a_run_ends_when_its_folder_is_moved(film: Path, tmp_path: Path, runner: str) -> None:
    out, words = tmp_path / "out", (f"--runner={runner}", "--out=out", *UNDERSTAND)
    with (
        Loopback(film, loop=True) as server,
        command(tmp_path, "watch", server.url(), *words) as process,
    ):
        until(lambda: (out / "events.jsonl").is_file(), process)
        out.rename(tmp_path / "moved")
        _, stderr = process.communicate(timeout=60)
    assert process.returncode == 2, stderr
    assert "was deleted or moved during the run" in " ".join(stderr.split())
    assert "Traceback" not in stderr
    assert not (out / "manifest.json").exists()
