"""Locks of folders."""

import fcntl
import threading
from pathlib import Path

import pytest

from pipeline.contract.recording import STATE
from pipeline.errors import OutputError
from pipeline.storage import RunFolder
from pipeline.storage.run_folder import RECORDING


def test_a_reader_that_tests_the_lock_refuses_no_run(tmp_path: Path) -> None:
    RunFolder.create(tmp_path, resume=True).close()
    with (tmp_path / STATE / "lock").open() as reader:
        fcntl.flock(reader, fcntl.LOCK_SH)
        threading.Timer(0.01, fcntl.flock, [reader, fcntl.LOCK_UN]).start()
        folder = RunFolder.create(tmp_path, resume=True)
    with pytest.raises(OutputError, match="another reel3d is working"):
        RunFolder.create(tmp_path, resume=True)
    folder.close()


def test_the_locked_folder_of_parts_is_no_run(tmp_path: Path) -> None:
    folder = RunFolder.create(tmp_path, resume=True)
    assert RunFolder(tmp_path).readable
    (tmp_path / STATE / RECORDING).touch()
    assert not RunFolder(tmp_path).readable
    folder.close()
