"""Jobs on disk, which several servers share."""

from __future__ import annotations

import os
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest

from pipeline.server import jobs as jobs_module
from pipeline.server.job_runner import MOST_LOST_SERVERS, JobRunner
from pipeline.server.jobs import ABANDONED_S, Job, Jobs


def ended(jobs: Jobs, id: str, wait_s: float = 30) -> Job:
    end = time.monotonic() + wait_s
    while time.monotonic() < end:
        job = jobs.get(id)
        if job is not None and job.over and not (jobs.folder / job.name).exists():
            return job
        time.sleep(0.05)
    raise AssertionError(f"{id} has not ended")


def test_every_job_is_claimed_once(tmp_path: Path) -> None:
    servers = [Jobs(tmp_path) for _ in range(4)]
    with ThreadPoolExecutor(16) as pool:
        submitted = list(
            pool.map(lambda n: servers[n % 4].submit("x", "clip", "default", {}).id, range(40))
        )
        claims = list(pool.map(lambda n: servers[n % 4].claim(), range(60)))
    claimed = Counter(claim[0].id for claim in claims if claim)
    assert claimed == Counter(submitted)
    # A job whose lock is released, as by a crash of its server, can be claimed again.
    for claim in claims:
        if claim:
            claim[1].close()
    again = servers[0].claim()
    assert again is not None
    assert again[0].id == min(submitted)
    again[1].close()
    names = {job.name for job in servers[1].all()}
    assert names == {"clip", *(f"clip-{n}" for n in range(2, 41))}


def test_another_server_sees_events_and_cancels(tmp_path: Path) -> None:
    one, other = Jobs(tmp_path), Jobs(tmp_path)
    job = one.submit("x", "clip", "default", {})
    one.tell(job, {"event": "stage", "stage": "flow/dis"})
    events, position = other.events(job.id)
    assert events == [{"event": "stage", "stage": "flow/dis"}]
    assert other.events(job.id, position) == ([], position)
    assert not one.is_cancelled(job.id)
    cancelled = other.cancel(job.id)
    assert cancelled is not None
    assert cancelled.state == "cancelled"
    assert one.is_cancelled(job.id)


def test_a_job_survives_a_power_failure(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    jobs, flushed = Jobs(tmp_path), list[int]()
    monkeypatch.setattr(os, "fsync", lambda handle: flushed.append(os.fstat(handle).st_ino))
    upload = jobs.uploads / "a.mp4"
    upload.write_bytes(b"film")
    job = jobs.submit(str(upload), "clip", "default", {})
    (file,) = tmp_path.rglob(f"{job.id}.json")
    inodes = [path.stat().st_ino for path in (upload, jobs.uploads, file, file.parent)]
    assert (set(flushed[:2]), flushed[2:]) == (set(inodes[:2]), inodes[2:])
    # Events are not flushed.
    file.with_suffix(".events").write_bytes(b'{"n": 0}\n{"n\0\0\n')
    jobs.tell(job, {"n": 2})
    assert jobs.events(job.id)[0] == [{"n": 0}, {"n": 2}]


def test_the_events_of_a_long_run_start_over(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(jobs_module, "MOST_EVENTS_BYTES", 100)
    jobs = Jobs(tmp_path)
    job = jobs.submit("x", "clip", "default", {})
    position, seen = 0, []
    for n in range(50):
        jobs.tell(job, {"n": n})
        new, position = jobs.events(job.id, position)
        seen += [event["n"] for event in new]
    assert seen == list(range(50))
    assert (tmp_path / ".reel3d-server" / "jobs" / f"{job.id}.events").stat().st_size < 120


def test_uploads_are_deleted_when_nothing_needs_them(tmp_path: Path) -> None:
    jobs = Jobs(tmp_path)
    old, waiting, new = (jobs.uploads / name for name in ("old", "waiting", "new"))
    for path in (old, waiting, new):
        path.write_bytes(b"video")
    for path in (old, waiting):
        os.utime(path, (0, time.time() - 2 * ABANDONED_S))
    job = jobs.submit(str(waiting), "clip", "default", {})
    jobs.delete_abandoned_uploads()
    assert sorted(jobs.uploads.iterdir()) == [new, waiting]
    job.state = "failed"
    jobs.end(job)
    assert list(jobs.uploads.iterdir()) == [new]


def test_a_video_that_kills_servers_is_given_up(tmp_path: Path) -> None:
    jobs = Jobs(tmp_path)
    job = jobs.submit("x", "clip", "default", {})
    job.state, job.lost_servers = "running", MOST_LOST_SERVERS - 1
    jobs.save(job)
    runner = JobRunner(jobs, 1)
    runner.start()
    try:
        assert ended(jobs, job.id).error == "3 servers died while they ran it"
    finally:
        runner.close()


@pytest.mark.parametrize(
    ("source", "reached_s", "left"),
    [("rtsp://gate/live", 601, 0), ("rtsp://gate/live", 5, 2), ("https://host/a.mp4", 601, 2)],
)
def test_crashes_are_forgotten_once_a_camera_has_run_for_long(
    tmp_path: Path, source: str, reached_s: float, left: int
) -> None:
    jobs = Jobs(tmp_path)
    job = jobs.submit(source, "gate", "understand", {})
    job.lost_servers = 2
    JobRunner(jobs, 1)._heard(job, {"event": "position", "reached_s": reached_s, "total_s": None})
    assert job.lost_servers == left
