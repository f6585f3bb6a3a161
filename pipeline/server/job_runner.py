"""Runs the jobs of a folder, each in a process of its own."""

from __future__ import annotations

import json
import logging
import os
import signal
import subprocess
import threading
import time
from contextlib import suppress
from typing import IO, Any

from pipeline.errors import Reel3dError, WorkerDied
from pipeline.native_threads import LIVE_SETTINGS
from pipeline.server.jobs import Job, Jobs, State
from pipeline.signals import start_child
from pipeline.sources import is_camera

__all__ = ["JobRunner"]

STOP_S = 10.0
"""Time for a run to end after it was interrupted."""
LOOK_EVERY_S = 0.25
"""Interval at which new and cancelled jobs are looked for."""
CLEAN_EVERY_S = 600.0
SAVE_EVERY_S = 0.5
"""Shortest interval at which the position of a job is written."""
MOST_LOST_SERVERS = 3
"""Number of server crashes after which a job fails, for example if it runs out of memory."""
STABLE_S = 600.0
"""Recording time after which a camera job's crash count is reset, s; it may run for years."""
STATES: dict[int, State] = {0: "done", 4: "incomplete"}

log = logging.getLogger(__name__)


class JobRunner:
    """Runs jobs, the oldest first.

    Args:
        jobs: The jobs; other servers may run some of them.
        parallel: Number of jobs that run at once.
        address: Address of the Ray cluster that the runs use; None: this machine alone.
    """

    def __init__(self, jobs: Jobs, parallel: int, address: str | None = None) -> None:
        self._jobs = jobs
        self._address = address
        self._closing = threading.Event()
        self._processes: dict[str, _Process] = {}
        self._begun: set[str] = set()
        """Jobs that this server has run."""
        self._threads = [
            threading.Thread(target=self._work, name=f"job-{n}", daemon=True)
            for n in range(parallel)
        ]
        self._threads.append(threading.Thread(target=self._watch, name="jobs", daemon=True))

    def start(self) -> None:
        """Begin to run jobs."""
        for thread in self._threads:
            thread.start()

    def close(self) -> None:
        """Interrupt what runs; the next server continues it."""
        self._closing.set()
        for thread in self._threads:
            thread.join(2 * STOP_S)

    def check(self) -> None:
        """Check that jobs can be read and are being run.

        Raises:
            OutputError: The folder of runs cannot be read.
        """
        self._jobs.check()
        dead = [thread.name for thread in self._threads if not thread.is_alive()]
        if dead and not self._closing.is_set():
            raise WorkerDied(f"threads of the server have ended: {', '.join(dead)}")

    def _watch(self) -> None:
        """End the processes of cancelled jobs, and all when the server closes."""
        cleaned, closing = -CLEAN_EVERY_S, False
        while not closing or self._processes:
            closing = self._closing.wait(LOOK_EVERY_S)
            for id, process in list(self._processes.items()):
                if closing or self._jobs.is_aborted(id):
                    process.end()
                elif self._jobs.is_cancelled(id):
                    process.cancel()
            if closing:
                time.sleep(LOOK_EVERY_S)
            elif time.monotonic() - cleaned > CLEAN_EVERY_S:
                cleaned = time.monotonic()
                with suppress(OSError):
                    self._jobs.delete_abandoned_uploads()

    def _work(self) -> None:
        while not self._closing.is_set():
            try:
                claimed = self._jobs.claim()
                if claimed is not None:
                    job, held = claimed
                    with held:
                        self._run(job, held)
                    continue
            except (OSError, Reel3dError) as error:
                # For example, the disk is full or disconnected; try again later.
                log.warning("the jobs cannot be run at present: %s", error)
            self._closing.wait(LOOK_EVERY_S)

    def _run(self, job: Job, held: IO[bytes]) -> None:
        if job.state == "running" and job.id not in self._begun:
            job.lost_servers += 1
        self._begun.add(job.id)
        if self._jobs.is_cancelled(job.id):
            job.state = "cancelled"
        elif job.lost_servers >= MOST_LOST_SERVERS:
            job.state = "failed"
            job.error = f"{job.lost_servers} servers died while they ran it"
        else:
            job.state = "running"
            self._jobs.save(job)
            self._jobs.tell(job, {"event": "state", "state": job.state})
            code = self._process(job, held)
            if self._jobs.is_cancelled(job.id):
                job.state = "cancelled"
            elif self._closing.is_set():
                if self._is_unfinished_recording(job):
                    log.warning(
                        "the run of camera %s is not finished: its events are kept, and another "
                        "run begins with the next start; to finish a run, cancel its job first",
                        job.name,
                    )
                job.state = "waiting"
                self._jobs.save(job)
                return
            else:
                job.state = STATES.get(code, "failed")
                if job.state == "failed" and not job.error:
                    job.error = f"its process ended with code {code}"
        if job.state == "cancelled" and self._is_unfinished_recording(job):
            job.error = job.error or "its run was interrupted before it was finished"
        self._jobs.end(job)

    def _is_unfinished_recording(self, job: Job) -> bool:
        """Return whether a job has recorded a camera, and its run is not finished."""
        finished = (self._jobs.folder / job.name / "manifest.json").is_file()
        return is_camera(job.source) and job.reached_s > 0 and not finished

    def _process(self, job: Job, held: IO[bytes]) -> int:
        """Run a job and write what it reports; return the exit code."""
        live = is_camera(job.source)
        wanted = {
            "source": job.source,
            "out": str(self._jobs.folder / job.name),
            "preset": job.preset,
            "options": job.options,
            "address": self._address,
            "camera_worked": live and job.reached_s > 0,
        }
        process = start_child(
            "pipeline.server.job_process",
            # Signals for the server must not fail its jobs. It interrupts them with SIGINT.
            blocked=(signal.SIGTERM, signal.SIGHUP),
            process_group=0,
            # The process ends itself when this pipe is closed, as it is when the server dies.
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            stderr=subprocess.DEVNULL,
            text=True,
            env={**(LIVE_SETTINGS if live else {}), **os.environ},
            # While it lives, no other server runs the job.
            pass_fds=[held.fileno()],
        )
        running = _Process(process, live=live)
        # Not as an argument, which every user could read: the address may hold a login.
        running.send(json.dumps(wanted))
        self._processes[job.id] = running
        if self._closing.is_set():
            running.end()
        saved = 0.0
        with process:
            assert process.stdout is not None
            for line in process.stdout:
                # The run goes on if its progress cannot be written.
                with suppress(ValueError, OSError, Reel3dError):
                    self._heard(job, json.loads(line))
                    if time.monotonic() - saved > SAVE_EVERY_S:
                        saved = time.monotonic()
                        self._jobs.save(job)
        self._processes.pop(job.id, None)
        return process.returncode

    def _heard(self, job: Job, event: dict[str, Any]) -> None:
        match event:
            case {"event": "position", "reached_s": reached_s, "total_s": total_s}:
                job.reached_s, job.total_s = reached_s, total_s
                if reached_s > STABLE_S and is_camera(job.source):
                    job.lost_servers = 0
            case {"event": "stage", "stage": stage, "state": "running"}:
                job.stage = stage
            case {"event": "error", "text": text}:
                job.error = self._jobs.without_folder(text)
                event = {**event, "text": job.error}
            case _:
                pass
        self._jobs.tell(job, event)


class _Process:
    """The process of a job."""

    def __init__(self, process: subprocess.Popen[str], *, live: bool) -> None:
        self._process, self._live = process, live
        self._interrupted: float | None = None
        self._camera_ended = False

    def send(self, line: str) -> None:
        """Write a line to its standard input, unless it has ended."""
        assert self._process.stdin is not None
        with suppress(OSError, ValueError):
            os.write(self._process.stdin.fileno(), f"{line}\n".encode())

    def cancel(self) -> None:
        """End it; a camera is only stopped, since its run could not be finished later."""
        if not self._live:
            self.end()
        elif not self._camera_ended:
            self._camera_ended = True
            self.send("")

    def end(self) -> None:
        """Interrupt it; kill it if it still runs when called again after `STOP_S`."""
        if self._interrupted is None:
            self._interrupted = time.monotonic()
            self._process.send_signal(signal.SIGINT)
        elif time.monotonic() - self._interrupted > STOP_S:
            self._process.kill()
