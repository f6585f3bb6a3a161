"""The parts of a camera run: what is deleted, and what never is."""

import fcntl
import json
import os
import shutil
import time
from pathlib import Path

import pytest

from pipeline.contract.recording import NEWEST, newest_part
from pipeline.errors import DiskFull, OutputError
from pipeline.storage import Limit, Recording, RunFolder, part_files
from pipeline.storage import recording as module
from pipeline.storage.recording import LATEST

CAMERA = "rtsp://***@gate/live"
SMALL = Limit("1MB", bytes=1_000_000)


@pytest.fixture
def yard(tmp_path: Path):
    recording = Recording(tmp_path / "yard", CAMERA)
    yield recording
    recording.close()


def make(recording: Recording, size: int = 400_000) -> Path:
    """A part as a run leaves it."""
    part = recording.new_part()
    (part / ".reel3d").mkdir(parents=True)
    (part / ".reel3d" / "lock").touch()
    (part / "images").mkdir()
    (part / "images" / "0.jpg").write_bytes(bytes(size))
    images = RunFolder(part).describe("images", "images")
    (part / "manifest.json").write_text(json.dumps({"artifacts": [images]}))
    return part


def names(recording: Recording) -> list[str]:
    return sorted(p.name for p in recording.path.iterdir() if not p.name.startswith("."))


def test_the_oldest_go_until_the_rest_is_within_the_limit(yard: Recording) -> None:
    parts = [make(yard) for _ in range(5)]
    assert len({part.name for part in parts}) == 5, "even if they begin in the same second"
    pruned = list(yard.prune(SMALL, ()))
    assert [one.path for one in pruned] == parts[:3]
    assert all(400_000 <= one.bytes < 430_000 for one in pruned)
    assert names(yard) == [part.name for part in parts[3:]]
    assert list(yard.prune(SMALL, ())) == []


def test_hard_links_count_once(yard: Recording) -> None:
    part = make(yard)
    os.link(part / "images" / "0.jpg", part / "images" / "1.jpg")
    assert 400_000 <= yard.size() < 430_000


def test_what_is_written_is_kept(yard: Recording) -> None:
    parts = [make(yard, 2_000_000) for _ in range(3)]
    with (parts[1] / ".reel3d" / "lock").open("w") as held:
        # By a process of an earlier supervisor.
        fcntl.flock(held, fcntl.LOCK_EX)
        pruned = list(yard.prune(SMALL, {parts[0].name}))
    assert [one.path for one in pruned] == [parts[2]]


def test_what_no_run_made_is_kept(yard: Recording, tmp_path: Path) -> None:
    treasure = tmp_path / "treasure"
    treasure.mkdir()
    (treasure / "gold").write_bytes(bytes(3_000_000))
    foreign = yard.path / "2001-01-01T00-00-00Z"
    foreign.mkdir()
    (foreign / "gold").write_bytes(bytes(3_000_000))
    linked, moved, noted, inner = (make(yard) for _ in range(4))
    # A part that was moved to another disk, with a link in its place.
    linked.rename(tmp_path / "elsewhere")
    linked.symlink_to(tmp_path / "elsewhere")
    moved.rename(tmp_path / "moved")
    (inner / "link").symlink_to(treasure)
    yard.end_part(inner)
    # The end of this one was not seen.
    (noted / "notes.txt").write_text("keep me")
    pruned = list(yard.prune(Limit("1MB", bytes=0), ()))
    assert [(one.path, one.left) for one in pruned] == [(noted, 1), (inner, 0)]
    assert [path.name for path in noted.iterdir()] == ["notes.txt"]
    assert (treasure / "gold").is_file()
    assert (foreign / "gold").is_file()
    assert (tmp_path / "elsewhere" / "images" / "0.jpg").is_file()
    assert (tmp_path / "moved" / "images" / "0.jpg").is_file()


@pytest.mark.parametrize("listed_by", ["part", "manifest"])
def test_added_files_stay_in_any_folder_and_do_not_count(yard: Recording, listed_by: str) -> None:
    first, second = make(yard), make(yard)
    for part in (first, second):
        yard.end_part(part)
    if listed_by == "part":
        (first / "manifest.json").write_text(json.dumps({"artifacts": [{"path": "images"}]}))
    else:
        (first / part_files.LISTING).unlink()
    for name in ("edit.mp4", "images/mine.png"):
        (first / name).write_bytes(bytes(2_000_000))
    # As after an export, and a copy that does not keep the times.
    for name in ("manifest.json", "images/0.jpg"):
        (first / name).touch()
    assert list(yard.prune(SMALL, ())) == []
    (pruned,) = yard.prune(Limit("0.5MB", bytes=500_000), ())
    assert 400_000 <= pruned.bytes < 430_000
    left = sorted(str(path.relative_to(first)) for path in first.rglob("*"))
    assert left == ["edit.mp4", "images", "images/mine.png"]


def test_a_later_export_counts_and_is_deleted(yard: Recording) -> None:
    yard.end_part(part := make(yard))
    before = yard.size()
    (part / "kitti").mkdir()
    (part / "kitti" / "poses.txt").write_bytes(bytes(100_000))
    time.sleep(0.02)
    RunFolder(part).relist({"kitti": "poses"})
    assert yard.size() - before >= 100_000
    # A resumed run lists only its own results.
    (part / "manifest.json").write_text(json.dumps({"artifacts": []}))
    assert [one.left for one in yard.prune(Limit("0MB", bytes=0), ())] == [0]


def test_what_was_added_after_a_power_failure_stays(
    yard: Recording, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(part_files, "SAME_RUN_S", 0.02)
    part = make(yard)
    (part / "manifest.json").unlink()
    (part / ".reel3d" / "feed.jsonl").touch()
    time.sleep(0.1)
    (part / ".reel3d" / "lock").touch()
    (part / "rescued").mkdir()
    (part / "rescued" / "old.txt").touch()
    os.utime(part / "rescued" / "old.txt", (0, 0))
    assert [one.left for one in yard.prune(Limit("0MB", bytes=0), ())] == [1]
    assert [path.name for path in part.rglob("*")] == ["rescued", "old.txt"]


@pytest.mark.parametrize("meanwhile", [0, 1])
def test_parts_still_count_after_their_drive_was_away(
    yard: Recording, tmp_path: Path, meanwhile: int
) -> None:
    parts = [make(yard) for _ in range(3)]
    yard.path.rename(tmp_path / "away")
    assert list(yard.prune(SMALL, ())) == []
    for _ in range(meanwhile):
        make(yard)
        yard.path.rename(tmp_path / "hidden")
    (tmp_path / "away").rename(yard.path)
    make(yard)
    assert [one.path for one in yard.prune(SMALL, ())] == parts[:2]


def test_a_folder_that_the_user_has_made_is_not_removed(tmp_path: Path) -> None:
    (tmp_path / "disk").mkdir()
    (tmp_path / "link").symlink_to("disk")
    for name in ("link", "disk"):
        Recording(tmp_path / name, CAMERA).close()
        assert list((tmp_path / name).iterdir()) == []


def test_parts_are_kept_for_some_time(yard: Recording) -> None:
    old = [make(yard) for _ in range(3)]
    tree = json.loads((yard.path / ".reel3d" / "recording.json").read_text())
    days = ["2026-01-01T00-00-00Z", "2026-01-02T00-00-00Z", old[2].name]
    for part, name in zip(old, days, strict=True):
        part.rename(yard.path / name)
    tree["parts"] = dict.fromkeys(days)
    (yard.path / ".reel3d" / "recording.json").write_text(json.dumps(tree))
    yard.close()
    yard = Recording(yard.path, CAMERA)
    # The second one lasted until the third one began, which is now.
    assert [p.path.name for p in yard.prune(Limit("1h", seconds=3600), ())] == days[:1]
    yard.close()


def test_a_part_before_a_pause_is_as_old_as_its_end(yard: Recording) -> None:
    old, _ = make(yard), make(yard)
    os.utime(old / "manifest.json", (0, time.time() - 7200))
    assert [p.path for p in yard.prune(Limit("1h", seconds=3600), ())] == [old]


def test_a_nearly_full_disk_costs_the_oldest_parts(
    yard: Recording, monkeypatch: pytest.MonkeyPatch
) -> None:
    parts = [make(yard) for _ in range(3)]

    class Usage:
        free = 10_000_000

    monkeypatch.setattr(module.shutil, "disk_usage", lambda _: Usage)
    pruned = yard.prune(Limit("1TB", bytes=10**12), ())
    first = next(pruned)
    assert (first.path, first.no_space) == (parts[0], True)
    Usage.free = 200_000_000
    assert next(pruned, None) is None


def test_a_recording_goes_on_where_the_disk_is_full(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    first = Recording(tmp_path / "yard", CAMERA)
    part = make(first)
    first.close()

    def full(path: Path, text: str) -> None:
        raise DiskFull(f"{path}: {text}")

    monkeypatch.setattr(module, "write_text", full)
    again = Recording(tmp_path / "yard", CAMERA)
    with pytest.raises(DiskFull):
        again.new_part()
    pruned = again.prune_oldest(())
    assert pruned is not None
    assert pruned.path == part
    assert not part.exists()
    again.close()


def test_a_folder_without_parts_is_removed(tmp_path: Path) -> None:
    Recording(tmp_path / "yard", CAMERA).close()
    assert list(tmp_path.iterdir()) == []


def test_a_folder_whose_parts_were_moved_away_can_be_used_again(tmp_path: Path) -> None:
    first = Recording(tmp_path / "yard", CAMERA)
    first.point_to(part := make(first))
    part.rename(tmp_path / "archive")
    first.close()
    Recording(tmp_path / "yard", CAMERA).close()


def test_a_secret_that_an_earlier_version_has_saved_is_masked(tmp_path: Path) -> None:
    first = Recording(tmp_path / "yard", "rtsp://gate/user=me&password=secret")
    make(first)
    first.close()
    camera = "rtsp://gate/user=me&password=***"
    assert Recording.is_of(first.path, camera)
    Recording(first.path, camera).close()


def test_the_link_leads_to_the_newest(yard: Recording) -> None:
    for part in (make(yard), make(yard)):
        assert yard.point_to(part)
        assert newest_part(yard.path) == part == (yard.path / LATEST).resolve()
    (yard.path / LATEST).unlink()
    (yard.path / LATEST).mkdir()
    assert not yard.point_to(part := make(yard))
    assert newest_part(yard.path) == part
    for name in ("..", "/etc", "a/../..", ""):
        (yard.path / NEWEST).write_text(name)
        assert newest_part(yard.path) == yard.path


def test_a_folder_belongs_to_one_camera_and_process(tmp_path: Path) -> None:
    first = Recording(tmp_path / "yard", CAMERA)
    make(first)
    with pytest.raises(OutputError, match="another reel3d records into"):
        Recording(tmp_path / "yard", CAMERA)
    first.close()
    with pytest.raises(OutputError, match=r"holds the parts of rtsp://\*\*\*@gate/live, not of"):
        Recording(tmp_path / "yard", "rtsp://other/live")
    again = Recording(tmp_path / "yard", CAMERA)
    assert len(list(again.prune(Limit("0MB", bytes=0), ()))) == 1, "earlier parts count"
    again.close()
    (tmp_path / "photos").mkdir()
    (tmp_path / "photos" / "a.jpg").touch()
    with pytest.raises(OutputError, match="is not the folder of a camera run with --split"):
        Recording(tmp_path / "photos", CAMERA)


def test_a_recording_that_was_deleted_is_locked_again(yard: Recording) -> None:
    make(yard)
    shutil.rmtree(yard.path)
    make(yard)
    with pytest.raises(OutputError, match="another reel3d records"):
        Recording(yard.path, CAMERA)


def test_a_recording_that_was_replaced_is_left_to_its_new_process(tmp_path: Path) -> None:
    first = Recording(tmp_path / "yard", CAMERA)
    shutil.rmtree(first.path)
    second = Recording(first.path, "rtsp://door/live")
    with pytest.raises(OutputError, match="another reel3d records"):
        first.new_part()
    first.close()
    assert Recording.is_of(second.path, "rtsp://door/live")
    second.close()
