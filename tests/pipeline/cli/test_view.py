"""The page of a run: beside a live one, on its own, and what it says to a slip."""

import fcntl
import os
import signal
import subprocess
import sys
import time
from collections.abc import Callable
from pathlib import Path
from typing import Any

import pytest

from pipeline.cli.live_view import live_view
from pipeline.cli.main import main
from pipeline.storage import RunFolder
from tests.support import results
from tests.support.paths import ROOT

pytest.importorskip("viser", reason="viser is an extra: pip install 'reel3d[web]'")

from tests.support.browser import fetch, look


def has(kind: str) -> Callable[[list[dict[str, Any]]], bool]:
    return lambda seen: any(message["type"] == kind for message in seen)


def is_gone(address: str) -> bool:
    for _ in range(100):
        try:
            fetch(address)
        except OSError:
            return True
        time.sleep(0.1)
    return False


@pytest.mark.slow
def test_a_run_that_has_not_begun_is_followed_and_late_viewers_see_all(tmp_path: Path) -> None:
    folder = tmp_path / "run"
    with live_view(folder) as address:
        seen = look(address, lambda seen: "Waiting for the run to begin" in str(seen))
        assert not has("PointCloudMessage")(seen)
        folder.mkdir()
        for model in ("points", "transforms"):
            results.export(model, folder, [(results.views(), results.points())])
        for _ in range(2):
            seen = look(address, has("PointCloudMessage"))
    assert is_gone(address)


@pytest.mark.slow
def test_a_run_that_is_not_finished_shows_its_present_state(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.delenv("DISPLAY", raising=False)
    monkeypatch.delenv("WAYLAND_DISPLAY", raising=False)
    run = tmp_path / "run"
    (run / ".reel3d").mkdir(parents=True)
    with (run / ".reel3d" / "lock").open("w") as held:
        fcntl.flock(held, fcntl.LOCK_EX)
        assert main(["view", str(run)]) == 2
        assert "has no place yet; --web shows it when there is one" in capsys.readouterr().err
        results.export("points", run, [(results.points(),)])
        assert main(["view", str(run)]) == 2
        said = capsys.readouterr().err
        assert main(["view", str(run), "--turntable", str(tmp_path / "turn.mp4")]) == 0
        assert (tmp_path / "turn.mp4").stat().st_size > 10_000
    assert "the run is not finished; this is its present state" in said
    assert "no display to open a window on: add --screenshot FILE.png" in said

    # Its process has died.
    for kind, text in ("video", "--resume` finishes it"), ("camera", "no display to open a window"):
        RunFolder(run).write_facts({"probe": {"kind": kind}})
        assert main(["view", str(run)]) == 2
        said = capsys.readouterr().err
        assert text in said
        assert ("the run was interrupted" in said) == (kind == "camera")
    results.export("points", run / "places" / "1", [(results.points(),)])
    assert main(["view", str(run / "places" / "1")]) == 2
    assert "no display to open a window" in capsys.readouterr().err


@pytest.mark.slow
def test_the_page_ends_with_a_run_that_is_killed(tmp_path: Path) -> None:
    code = (
        "import os, pathlib; from pipeline.cli.live_view import live_view\n"
        f"with live_view(pathlib.Path({str(tmp_path)!r})) as address:\n"
        "    print(address, flush=True); os.kill(os.getpid(), 9)"
    )
    done = subprocess.run(
        [sys.executable, "-c", code], cwd=ROOT, capture_output=True, text=True, check=False
    )
    assert done.returncode == -signal.SIGKILL
    assert done.stdout.startswith("http://127.0.0.1:")
    assert is_gone(done.stdout.strip())


@pytest.mark.slow
def test_watch_names_the_address_before_the_camera_answers(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    monkeypatch.chdir(tmp_path)
    assert main(["watch", "rtsp://u:pw@127.0.0.1:1/x", "--view", "--quiet"]) == 3
    page, error = capsys.readouterr().err.strip().splitlines()
    assert page.startswith("live view of 127.0.0.1_x: http://127.0.0.1:")
    assert "nothing listens" in error


def test_the_page_of_a_finished_run_names_its_way_through_ssh(tmp_path: Path) -> None:
    (tmp_path / "manifest.json").write_text('{"exit_code": 0}')
    process = subprocess.Popen(
        [sys.executable, "-m", "pipeline.cli", "view", str(tmp_path), "--web", "--port", "18400"],
        env={
            **os.environ,
            **{"PYTHONPATH": os.pathsep.join(sys.path), "USER": "ann"},
            "SSH_CONNECTION": "192.0.2.7 50000 192.0.2.9 2222",
        },
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stdout is not None
    address = process.stdout.readline().strip()
    assert fetch(address)[0] == 200
    process.send_signal(signal.SIGINT)
    _, said = process.communicate(timeout=10)
    assert process.returncode == 0, said
    port = address.split(":")[2].split("/")[0]
    forward, opened = said.splitlines()
    assert forward.endswith(f": ssh -N -L {port}:127.0.0.1:{port} -p 2222 ann@192.0.2.9")
    assert opened == "open this address in a browser; Ctrl-C ends the page"


@pytest.mark.parametrize(
    ("words", "says"),
    [
        (["--port", "99999"], "'99999' is not allowed; give a whole number, 1 to 65535"),
        (["--port", "9000"], "--port is for the page of --web; add --web"),
        (["--no-token"], "--no-token is for the page of --web; add --web"),
        (["--web", "--cloud"], "--cloud is not for --web: the page has a switch"),
        (["--web", "--screenshot", "a.png"], "not allowed with argument"),
        (["--web"], "is not a run folder; `reel3d run` prints the one it made"),
    ],
)
def test_a_slip_is_one_line(
    words: list[str], says: str, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["view", str(tmp_path), *words]) == 2
    (line,) = capsys.readouterr().err.strip().splitlines()
    assert says in line
