"""Other processes of a run import what the command does, whatever lies in the current folder."""

import os
import subprocess
import sys
from pathlib import Path

import pytest

from pipeline.interpreter import PYTHON, search_path
from tests.support.media import numbered, write_video
from tests.support.paths import ROOT


@pytest.mark.parametrize("runner", ["local", pytest.param("cluster", marks=pytest.mark.slow)])
def test_python_files_beside_a_video_are_not_executed(tmp_path: Path, runner: str) -> None:
    write_video(tmp_path / "film.mp4", map(numbered, range(10)))
    for name in ("pipeline", "random", "secrets", "numpy", "ray"):
        (tmp_path / f"{name}.py").write_text(f"open('{name}.ran', 'w').close()")
    # As the installed command, which does not search the current folder.
    words = [sys.executable, "-P", "-m", "pipeline.cli", "run", "film.mp4", "--runner", runner]
    done = subprocess.run(
        [*words, "--preset", "understand", "report.model=none"],
        cwd=tmp_path,
        env=os.environ | {"PYTHONPATH": str(ROOT)},
        capture_output=True,
        text=True,
        check=False,
    )
    assert (done.returncode, list(tmp_path.glob("*.ran"))) == (0, []), done.stderr


def test_an_interactive_session_passes_its_current_folder_on(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    (tmp_path / "own_model.py").touch()
    monkeypatch.setattr("sys.path", ["", *sys.path])
    env = os.environ | search_path()
    subprocess.run([*PYTHON, "-c", "import own_model"], cwd=tmp_path, env=env, check=True)
