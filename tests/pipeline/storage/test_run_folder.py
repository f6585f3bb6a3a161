"""The run folder: names, fingerprints, kept messages, the ledger."""

import errno
import json
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import numpy as np
import pytest

from pipeline.atomic import WRITING, replacing, replacing_folder
from pipeline.contract import Actions, Keyframes, Loss
from pipeline.errors import DiskFull, OutputError, UsageError
from pipeline.storage import Snapshots
from pipeline.storage.run_folder import Entry, RunFolder, clean_name, fingerprint, free_folder
from pipeline.telemetry import Meter
from pipeline.worker_process import end_unused, prestart, take_process
from tests.support import results


@pytest.mark.parametrize(
    ("name", "cleaned"),
    [
        ("holiday", "holiday"),
        ("my film (1)", "my_film_1"),
        ("../../etc/passwd", "etc_passwd"),
        (".hidden", "hidden"),
        ("line\nbreak\t'\"", "line_break"),
        ("übung", "übung"),
        ("🎬", "source"),
        ("", "source"),
        ("a" * 300, "a" * 80),
    ],
)
def test_names_are_cleaned(name: str, cleaned: str) -> None:
    assert clean_name(name) == cleaned


def test_a_free_folder_is_found(tmp_path: Path) -> None:
    assert free_folder(tmp_path, "a") == tmp_path / "a"
    (tmp_path / "a").mkdir()
    (tmp_path / "a-2").symlink_to("nowhere")
    assert free_folder(tmp_path, "a") == tmp_path / "a-3"


def test_a_fingerprint_follows_the_content_and_not_the_name(tmp_path: Path) -> None:
    one, two = tmp_path / "one", tmp_path / "two"
    content = bytearray(np.random.default_rng(0).integers(0, 255, 9_000_000, np.uint8))
    one.write_bytes(content)
    two.write_bytes(content)
    assert fingerprint(one) == fingerprint(two)
    content[-1] ^= 1
    two.write_bytes(content)
    assert fingerprint(one) != fingerprint(two)
    two.write_bytes(content + b"x")
    assert fingerprint(one) != fingerprint(two)


def test_a_folders_fingerprint_follows_names_and_files(tmp_path: Path) -> None:
    (tmp_path / "a").write_text("1")
    (tmp_path / "b").write_text("2")
    first = fingerprint(tmp_path)
    (tmp_path / "b").rename(tmp_path / "c")
    second = fingerprint(tmp_path)
    (tmp_path / "a").write_text("3")
    assert len({first, second, fingerprint(tmp_path)}) == 3


def test_a_disk_that_fails_is_one_line(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    def fail(*_: object) -> None:
        raise OSError(errno.EIO, os.strerror(errno.EIO))

    monkeypatch.setattr(os, "fsync", fail)
    monkeypatch.setattr(os, "unlink", fail)
    with pytest.raises(OutputError, match="its disk fails"), replacing(tmp_path / "a"):
        pass


def test_errors_stay_clear_without_a_usable_temporary_folder(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("tempfile.tempdir", None)
    monkeypatch.setattr("tempfile._candidate_tempdir_list", list)
    with pytest.raises(DiskFull), replacing(tmp_path / "a"):
        raise OSError(errno.ENOSPC, os.strerror(errno.ENOSPC))
    end_unused()
    prestart()
    with pytest.raises(OutputError, match="let TMPDIR name another folder"):
        take_process()


def test_a_failed_write_leaves_the_old_file_and_no_rest(tmp_path: Path) -> None:
    path = tmp_path / "a.txt"
    path.write_text("old")

    def write_half() -> None:
        with replacing(path) as temporary:
            temporary.write_text("half")
            raise RuntimeError

    with pytest.raises(RuntimeError):
        write_half()
    assert path.read_text() == "old"
    assert list(tmp_path.iterdir()) == [path]


def test_writing_follows_the_umask_without_changing_it(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    umask = os.umask
    monkeypatch.setattr(os, "umask", lambda _: pytest.fail("all threads share the umask"))
    before = umask(0o027)
    try:
        with replacing(tmp_path / "file") as temporary, replacing_folder(tmp_path / "folder"):
            temporary.chmod(0o600)
    finally:
        umask(before)
    modes = {path.name: path.stat().st_mode & 0o777 for path in tmp_path.iterdir()}
    assert modes == {"file": 0o640, "folder": 0o750}


def test_a_folder_is_replaced_whole(tmp_path: Path) -> None:
    (tmp_path / "f").mkdir()
    (tmp_path / "f" / "stale").touch()
    with replacing_folder(tmp_path / "f") as temporary:
        (temporary / "fresh").touch()
    assert [p.name for p in (tmp_path / "f").iterdir()] == ["fresh"]


@pytest.mark.parametrize("growing", [False, True])
def test_results_are_on_the_disk_before_they_get_their_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, growing: bool
) -> None:
    """After a power failure, a file that was renamed earlier may be empty."""
    flushed: set[tuple[int, int]] = set()
    fsync = os.fsync

    def state(file: Path | int) -> tuple[int, int]:
        return os.stat(file).st_ino, os.stat(file).st_size

    def record(handle: int) -> None:
        fsync(handle)
        temporary = WRITING in os.readlink(f"/proc/self/fd/{handle}")
        if temporary or state(handle) == state(tmp_path):
            flushed.add(state(handle))

    monkeypatch.setattr(os, "fsync", record)
    results.export("colmap", tmp_path, [(results.views(growing=growing),)])
    RunFolder(tmp_path).complete({})
    files = [path for path in tmp_path.rglob("*") if path.is_file()]
    assert {path.suffix for path in files} == {".bin", ".jpg", ".json"}
    assert [path for path in (*files, tmp_path) if state(path) not in flushed] == []


Opener = Callable[..., RunFolder]


@pytest.fixture
def opened(tmp_path: Path) -> Iterator[Opener]:
    """Open `tmp_path/run`, as often as a test wants; each is closed before the next."""
    folders: list[RunFolder] = []

    def open_(*, resume: bool) -> RunFolder:
        for folder in folders:
            folder.close()
        folders.append(RunFolder.create(tmp_path / "run", resume=resume))
        return folders[-1]

    yield open_
    for folder in folders:
        folder.close()


def actions() -> Actions:
    return Actions(
        start_ns=np.array([1, 5], np.int64),
        end_ns=np.array([4, 9], np.int64),
        score=np.array([0.5, 1], np.float32),
        label=("pan-left", "static"),
        kind=("camera", "camera"),
        model=("action/motion",) * 2,
    )


def test_a_kept_message_comes_back_equal(opened: Opener) -> None:
    folder = opened(resume=False)
    again = folder.kept(folder.keep("action/motion", "k" * 64, actions()))
    assert isinstance(again, Actions)
    assert again.label == ("pan-left", "static")
    np.testing.assert_array_equal(again.end_ns, [4, 9])


def test_the_ledger_survives_and_a_changed_file_counts_as_undone(opened: Opener) -> None:
    folder = opened(resume=False)
    (folder.path / "a.txt").write_text("x")
    meter = Meter(items=3, losses=[Loss(what="clip", why="poison")])
    made = Entry("key", "made", meter, [], [folder.describe("a.txt", "text")])
    folder.record("export/a", made)
    again = opened(resume=True)
    entry = again.done("export/a", "key")
    assert entry == made
    assert again.done("export/a", "another key") is None
    (folder.path / "a.txt").write_text("y")
    assert again.done("export/a", "key") is None
    again.forget("export/a")
    assert not (folder.path / "a.txt").exists()


def test_a_ledger_and_manifest_of_before_the_new_spelling_are_read(
    opened: Opener, tmp_path: Path
) -> None:
    folder = opened(resume=False)
    (folder.path / "a.txt").write_text("x")
    meter = Meter(items=3, artifacts={"a.txt": "text"})
    made = Entry("key", "made", meter, [], [folder.describe("a.txt", "text")])
    folder.record("export/a", made)
    folder.write_json("manifest.json", {"artifacts": made.artifacts, "exit_code": 0})
    assert not opened(resume=True).has_old_names
    for file in (tmp_path / "run" / ".reel3d" / "ledger.json", tmp_path / "run" / "manifest.json"):
        file.write_text(file.read_text().replace('"artifacts"', '"artefacts"'))
    again = opened(resume=True)
    assert again.has_old_names
    assert again.done("export/a", "key") == made
    assert again.manifest() == {"artifacts": made.artifacts, "exit_code": 0}


@pytest.mark.parametrize("text", ["", "{", "[]", '{"x": 1}', '{"x": {"meter": {"losses": 3}}}'])
def test_a_damaged_ledger_proves_nothing(opened: Opener, tmp_path: Path, text: str) -> None:
    opened(resume=False)
    (tmp_path / "run" / ".reel3d" / "ledger.json").write_text(text)
    assert opened(resume=True).entries == {}


def test_the_ledger_cannot_delete_outside_the_folder(opened: Opener, tmp_path: Path) -> None:
    victim = tmp_path / "victim"
    victim.write_text("mine")
    opened(resume=False)
    evil = {"path": "../victim", "kind": "x", "bytes": 1, "sha256": "0"}
    entry = {"key": "k", "state": "made", "meter": {"losses": []}, "kept": [], "artifacts": [evil]}
    ledger = tmp_path / "run" / ".reel3d" / "ledger.json"
    ledger.write_text(json.dumps({"export/x": entry}))
    folder = opened(resume=True)
    folder.forget("export/x")
    assert victim.read_text() == "mine"


def test_what_a_killed_run_was_writing_is_removed(opened: Opener) -> None:
    run = opened(resume=False).path
    kept = {path.name for path in run.rglob("*")} | {"config.yaml", "sparse"}
    with suppress(OSError), replacing(run / "a"), replacing_folder(run / "sparse" / "0") as folder:
        (folder / "images.bin").touch()
        opened(resume=True).begin("{}")
        found = {path.name for path in run.rglob("*")}
    assert found == kept


def test_a_folder_that_is_no_run_is_refused(tmp_path: Path) -> None:
    (tmp_path / "run").mkdir()
    (tmp_path / "run" / "mine").touch()
    with pytest.raises(OutputError, match="exists and is not empty"):
        RunFolder.create(tmp_path / "run", resume=False)
    with pytest.raises(OutputError, match="holds no run to resume"):
        RunFolder.create(tmp_path / "run", resume=True)


def test_what_is_written_with_every_clip_interns_no_new_names(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    """The table of interned strings would grow for as long as a camera runs."""
    interned: set[str] = set()
    monkeypatch.setattr(sys, "intern", lambda text: interned.add(text) or text)
    snapshots = Snapshots(tmp_path / "snapshots")
    counts = []
    for number in range(1, 20):
        snapshots.save(number, {"image": np.zeros(10_000)}, needed_from=number)
        with replacing(tmp_path / "a.jpg") as one, replacing(tmp_path / "b.jpg") as other:
            assert one != other
        counts.append(len(interned))
    assert counts[-1] == counts[2]
    assert len(list(snapshots.folder.iterdir())) == 2


def test_several_places_need_no_links(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, caplog: pytest.LogCaptureFixture
) -> None:
    def refuse(*_: object) -> None:
        """As exFAT does."""
        raise OSError(errno.EPERM, os.strerror(errno.EPERM))

    monkeypatch.setattr(os, "symlink", refuse)
    artifacts = [{"path": "sparse/0"}, {"path": "places/1/sparse/0"}]
    assert RunFolder(tmp_path).link_first_place(artifacts) == []
    assert not (tmp_path / "places" / "0").exists()
    assert "places/0 is left out" in caplog.text


def test_a_file_that_a_user_adds_to_a_folder_leaves_it_done(tmp_path: Path) -> None:
    folder = RunFolder.create(tmp_path, resume=False)
    folder.close()
    (images := tmp_path / "images").mkdir()
    for name in ("0.jpg", "1.jpg"):
        (images / name).write_text(name)
    artifact = folder.describe("images", "images")
    assert artifact["files"] == ["0.jpg", "1.jpg"]
    folder.record("export/a", Entry("key", "made", artifacts=[artifact]))
    (images / "mine.png").write_text("mine")
    assert folder.done("export/a", "key")
    (images / "1.jpg").unlink()
    assert not folder.done("export/a", "key")


def test_an_interrupted_camera_run_is_resumed_if_its_keyframes_are_saved(tmp_path: Path) -> None:
    folder = RunFolder.create(tmp_path, resume=False)
    folder.write_facts({"probe": {"kind": "camera"}})
    folder.close()
    (tmp_path / "transforms.json").touch()
    with pytest.raises(UsageError, match=r"images pose\.model=given"):
        RunFolder.finished(tmp_path)
    keyframes = Keyframes(
        images=np.zeros((1, 16, 16, 3), np.uint8),
        pts_ns=np.zeros(1, np.int64),
        index=np.zeros(1, np.int64),
        sharpness=np.ones(1, np.float32),
        shot=np.zeros(1, np.int32),
    )
    folder.keep("keyframe/parallax", "key", keyframes)
    with pytest.raises(UsageError, match="--resume --config"):
        RunFolder.finished(tmp_path)
