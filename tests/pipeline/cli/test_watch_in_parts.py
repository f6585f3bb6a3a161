"""`reel3d watch --split` from outside, with a camera in a process of its own."""

import json
import os
import signal
from contextlib import closing
from datetime import datetime, timedelta
from pathlib import Path

import pyarrow.parquet as pq
import pytest

from pipeline.storage import Limit, Recording
from tests.pipeline.cli.test_watch import SECRET, UNDERSTAND, clips_in, command, command_lines, film
from tests.support.rtsp_server import Loopback

__all__ = ["film"]


@pytest.mark.slow
def test_a_run_in_parts_prints_the_problems_of_its_stages(film: Path, tmp_path: Path) -> None:
    """`decode.for_s` is the length of the whole recording."""
    words = ("--split", "1h", "--out", "yard", "report.model=none", "decode.for_s=6")
    with (
        Loopback(film, loop=True, drop_after=40) as server,
        command(tmp_path, "watch", server.url(), *words, *UNDERSTAND) as process,
    ):
        _, stderr = process.communicate(timeout=150)
    part = (tmp_path / "yard" / "latest").resolve().name
    (lost,) = (line for line in stderr.splitlines() if "closed the connection" in line)
    assert lost.startswith(f"{part}: decode/camera: ")


@pytest.mark.slow
def test_parts_outlast_their_configuration_file_and_are_deleted_whole(
    film: Path, tmp_path: Path
) -> None:
    (config := tmp_path / "mine.yaml").write_text("extends: understand\nreport: {model: none}\n")
    words = ("--split", "10s", "--out", "yard", "--config", "mine.yaml")
    with (
        Loopback(film, loop=True) as server,
        command(tmp_path, "watch", server.url(), *words) as process,
    ):
        assert process.stdout is not None
        first = json.loads(process.stdout.readline())["part"]
        config.unlink()
        assert process.stderr is not None
        said = (line for line in process.stderr if first not in line)
        assert next(line for line in said if "recording" in line or "cannot" in line).startswith(
            "recording"
        )
        process.send_signal(signal.SIGINT)
        process.communicate(timeout=150)
    assert process.returncode == 0
    camera = json.loads((tmp_path / "yard/.reel3d/recording.json").read_text())["camera"]
    with closing(Recording(tmp_path / "yard", camera)) as yard:
        assert {one.left for one in yard.prune(Limit("0MB", bytes=0), ())} == {0}


@pytest.mark.slow
def test_a_run_in_parts_survives_the_death_of_one(film: Path, tmp_path: Path) -> None:
    logins = tmp_path / "logins"
    logins.write_text(f"machine 127.0.0.1 login adm password {SECRET}\n")
    logins.chmod(0o600)
    yard = tmp_path / "yard"
    with (
        Loopback(film, loop=True, user="adm", password=SECRET) as server,
        command(
            tmp_path, "watch", server.url(), "--split", "1h", "--keep", "50GB",
            "--out", str(yard), "report.model=none", *UNDERSTAND,
            REEL3D_CREDENTIALS=str(logins),
        ) as process,
    ):  # fmt: skip
        assert process.stdout is not None
        first = json.loads(process.stdout.readline())
        os.killpg(part_of(process.pid), signal.SIGKILL)
        while (event := json.loads(process.stdout.readline()))["part"] == first["part"]:
            pass
        # The server's own command line has it.
        assert SECRET not in command_lines().replace("\0".join(server._words), "")
        process.send_signal(signal.SIGINT)
        stdout, stderr = process.communicate(timeout=150)
    assert process.returncode == 4, stderr
    assert f"{yard / first['part']} is incomplete: it was ended by SIGKILL" in stderr
    second = yard / event["part"]
    assert stdout.splitlines()[-1] == str(second)
    assert (yard / "latest").resolve() == second.resolve()
    assert [stage["state"] for stage in clips_in(second)] == ["made"] * len(clips_in(second))
    # Both parts have the same clock.
    started, ended = (datetime.fromisoformat(e["start_utc"]) for e in (first, event))
    assert timedelta(seconds=first["end_s"]) < ended - started < timedelta(seconds=120)
    source = json.loads((second / "manifest.json").read_text())["source"]
    offset = datetime.fromisoformat(event["start_utc"]) - datetime.fromisoformat(
        source["started_at"]
    )
    assert offset.total_seconds() == pytest.approx(event["start_s"], abs=0.002)
    table = pq.read_table(second / "frames.parquet").to_pylist()
    assert abs((table[0]["utc"] - datetime.fromisoformat(source["started_at"])).total_seconds()) < 1


def part_of(parent: int) -> int:
    """The process of the part that a recorder makes, which leads a group of its own."""
    for folder in Path("/proc").glob("[0-9]*"):
        try:
            words = (folder / "cmdline").read_text()
            fields = (folder / "stat").read_text().rpartition(")")[2].split()
        except OSError:
            continue
        if "part_process" in words and int(fields[1]) == parent:
            return int(folder.name)
    raise AssertionError("there is no part")
