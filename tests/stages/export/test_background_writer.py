"""Tables that are written while the stream goes on."""

import errno
import threading
from contextlib import closing

import pyarrow.parquet as pq
import pytest

from pipeline.contract import Artifact, Context
from pipeline.errors import OutputError
from stages.export import frames as frames_export
from stages.export._background_writer import BackgroundWriter
from tests.support import results


def test_clips_pass_a_slow_write_which_has_the_rows_from_before(tmp_path, monkeypatch):
    passed, write, rows = threading.Event(), frames_export._write, []

    def slow(*arguments):
        assert passed.wait(20), "the clips waited for the write"
        write(*arguments)
        rows.append(pq.read_table(arguments[-1]).num_rows)

    monkeypatch.setattr(frames_export, "_write", slow)
    stage, heard = results.opened("export", "frames", tmp_path, every_s=0)
    with closing(stage):
        for clip in results.clips():
            stage.process(*clip)
        assert not heard.artifacts
        passed.set()
        stage.finish()
    assert rows == [4, 12]
    assert [path.name for path in tmp_path.iterdir()] == list(heard.artifacts) == ["frames.parquet"]


def test_a_full_disk_is_raised_in_the_stage_and_the_old_file_stays(tmp_path):
    def full(path):
        path.write_text("half")
        raise OSError(errno.ENOSPC, "full")

    (tmp_path / "table").write_text("old")
    artifact = Artifact(path="table", kind="table")
    with closing(BackgroundWriter(Context(folder=tmp_path), artifact, 0)) as writer:
        writer.renew(lambda: full)
    with pytest.raises(OutputError, match="cannot write"):
        writer.renew(lambda: full)
    assert [path.read_text() for path in tmp_path.iterdir()] == ["old"]
