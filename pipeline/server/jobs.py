"""The jobs of a folder of runs, kept on disk.

Several servers can share them, and a restart loses none. A job consists of these files in
`.reel3d-server/jobs`:

- `ID.json`: the job, as last written by the server that runs it;
- `ID.events`: its latest events, one JSON object per line;
- `ID.cancel`: exists once it has been cancelled, until it has ended;
- `ID.abort`: the same once it has been cancelled twice;
- `ID.lock`: locked by the server that runs it and by the process of its run.
"""

from __future__ import annotations

import fcntl
import json
import os
import re
import secrets
import stat
import time
from collections.abc import Iterator
from contextlib import suppress
from datetime import UTC, datetime
from pathlib import Path
from typing import IO, Any, Literal

from pydantic import BaseModel, ConfigDict, Field

from pipeline.atomic import creating, disk_errors, flush_to_disk, write_text
from pipeline.errors import OutputError
from pipeline.sources import is_camera, mask
from pipeline.storage import clean_name

__all__ = ["Job", "Jobs", "State"]

FOLDER = ".reel3d-server"
"""Folder of the servers in the folder of runs."""
ID = r"^[0-9a-z-]{1,40}$"
MOST_EVENTS_BYTES = 1 << 20
"""Size at which the file of events starts over; a camera may run for months."""
ABANDONED_S = 3600.0
"""Age at which an upload without a job is deleted: its server was killed while receiving it."""

State = Literal["waiting", "running", "done", "incomplete", "failed", "cancelled"]
OVER: tuple[State, ...] = ("done", "incomplete", "failed", "cancelled")


class Job(BaseModel):
    """A video that was submitted."""

    model_config = ConfigDict(extra="forbid")

    id: str = Field(pattern=ID)
    """Identifier; later jobs sort after earlier ones."""
    name: str
    """Name of the run, which is also the name of its folder."""
    source: str = Field(exclude=True)
    """File or address; not shown, since it may hold a login."""
    preset: str
    options: dict[str, dict[str, Any]]
    state: State = "waiting"
    submitted: datetime
    reached_s: float = 0.0
    """Time of the source up to which it has been decoded."""
    total_s: float | None = None
    """Duration of the source, if it is known."""
    stage: str = ""
    """The stage that began last."""
    error: str = ""
    """Why it failed."""
    lost_servers: int = Field(default=0, exclude=True)
    """Number of servers that died while they ran it."""

    @property
    def over(self) -> bool:
        """Whether the job has ended."""
        return self.state in OVER


class Jobs:
    """The jobs of a folder of runs.

    Args:
        folder: Folder of runs.
    """

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        self.uploads = folder / FOLDER / "uploads"
        """Folder of uploaded videos; each is deleted when its job is over."""
        self._jobs = folder / FOLDER / "jobs"
        for path in (self.uploads, self._jobs):
            with creating(path):
                path.mkdir(parents=True, exist_ok=True)
            # An address may hold a login. Only the owner of the folder may change this.
            with suppress(OSError):
                path.chmod(path.stat().st_mode & ~stat.S_IRWXO)
        self._over: dict[str, Job] = {}
        """Jobs that have ended, which never change again."""

    def check(self) -> None:
        """Raise if the folder cannot be read.

        Raises:
            OutputError: Its disk was disconnected, for example.
        """
        try:
            os.listdir(self.uploads)
        except OSError as error:
            raise OutputError(f"{self.folder} cannot be read: {error.strerror}") from None

    def without_folder(self, text: str) -> str:
        """Remove the path of the folder from a message for clients."""
        return re.sub(re.escape(str(self.folder)) + r"/?", "", text)

    def submit(self, source: str, name: str, preset: str, options: dict[str, Any]) -> Job:
        """Add a job, and create the folder of its run.

        Raises:
            OutputError: The disk is full or not writable.
        """
        now = datetime.now(UTC)
        job = Job(
            id=f"{now:%Y%m%d-%H%M%S-%f}-{secrets.token_hex(2)}",
            name=self._reserve(clean_name(name)),
            source=source,
            preset=preset,
            options=options,
            submitted=now,
        )
        # A job that was accepted survives a power failure.
        if Path(source).parent == self.uploads:
            with disk_errors(self.uploads):
                flush_to_disk(source, self.uploads)
        self.save(job)
        with disk_errors(self._jobs):
            flush_to_disk(self._jobs)
        return job

    def all(self) -> list[Job]:
        """Return all jobs, the newest first."""
        return [job for id in reversed(self._ids()) if (job := self.get(id))]

    def get(self, id: str) -> Job | None:
        """Return a job; None if there is none with this identifier."""
        if not re.match(ID, id):
            return None
        # In this order, since that file is deleted after the state was written.
        cancelled = id not in self._over and self.is_cancelled(id)
        job = self._read(id)
        # The run of a camera is finished first.
        finishes = job is not None and job.state == "running" and is_camera(job.source)
        if job is not None and not job.over and cancelled and not finishes:
            job.state = "cancelled"
        return job

    def cancel(self, id: str) -> Job | None:
        """Cancel a job; the files that it has written are kept.

        Raises:
            OutputError: The disk is full or not writable.
        """
        job = self.get(id)
        if job is not None and not job.over:
            with disk_errors(self._jobs):
                again = self.is_cancelled(id)
                (self._jobs / f"{id}.{'abort' if again else 'cancel'}").touch()
            return self.get(id)
        return job

    def is_cancelled(self, id: str) -> bool:
        """Return whether a job that has not ended yet was cancelled."""
        return (self._jobs / f"{id}.cancel").exists()

    def is_aborted(self, id: str) -> bool:
        """Return whether it was cancelled twice."""
        return (self._jobs / f"{id}.abort").exists()

    def events(self, id: str, start: int = 0) -> tuple[list[dict[str, Any]], int]:
        """Return the events of a job from a position in its file on, and the next position."""
        try:
            with (self._jobs / f"{id}.events").open("rb") as file:
                if start > os.fstat(file.fileno()).st_size:
                    # The file has started over.
                    start = 0
                file.seek(start)
                lines, _, _ = file.read().rpartition(b"\n")
        except FileNotFoundError:
            return [], start
        events: list[dict[str, Any]] = []
        for line in lines.splitlines():
            # A crash or a full disk may have cut a line short.
            with suppress(ValueError):
                events.append(json.loads(line))
        return events, start + len(lines) + bool(lines)

    def claim(self) -> tuple[Job, IO[bytes]] | None:
        """Return the oldest job that no server runs, and its locked file; None if there is none.

        The job belongs to the caller until the file is closed, here and in every process that
        inherited it.
        """
        for id in self._open_ids():
            if (job := self._unfinished(id)) is None:
                continue
            held = (self._jobs / f"{id}.lock").open("ab")
            try:
                fcntl.flock(held, fcntl.LOCK_EX | fcntl.LOCK_NB)
            except BlockingIOError:
                held.close()
                continue
            # Another server may have finished it just before.
            if (job := self._unfinished(id)) is not None:
                return job, held
            held.close()
        return None

    def save(self, job: Job) -> None:
        """Write a job; only for its submitter and the server that has claimed it.

        Raises:
            OutputError: The disk is full or not writable.
        """
        values = job.model_dump(mode="json")
        values |= {"source": job.source, "lost_servers": job.lost_servers}
        write_text(self._jobs / f"{job.id}.json", json.dumps(values))

    def tell(self, job: Job, event: dict[str, Any]) -> None:
        """Add an event of a job; only for the server that has claimed it."""
        path = self._jobs / f"{job.id}.events"
        line = json.dumps(event, ensure_ascii=False) + "\n"
        with path.open("ab") as file:
            if file.tell() > MOST_EVENTS_BYTES:
                file.truncate(0)
            file.write(line.encode())

    def end(self, job: Job) -> None:
        """Write a job that is over, and delete what only its run needed."""
        # In this order, so that all events are there once the job is over.
        self.tell(job, {"event": "state", "state": job.state, "error": job.error})
        self.save(job.model_copy(update={"source": mask(job.source)}))
        leftovers = [self._jobs / f"{job.id}.{kind}" for kind in ("cancel", "abort", "lock")]
        if Path(job.source).parent == self.uploads:
            leftovers.append(Path(job.source))
        for path in leftovers:
            with suppress(OSError):
                path.unlink(missing_ok=True)
        with suppress(OSError):
            # Only a folder in which nothing was made is empty.
            (self.folder / job.name).rmdir()

    def delete_abandoned_uploads(self) -> None:
        """Delete old uploads that no job needs any more."""
        old = [path for path in self.uploads.iterdir() if _age_s(path) > ABANDONED_S]
        needed = {job.source for id in self._open_ids() if (job := self._unfinished(id))}
        for path in old:
            if str(path) not in needed:
                with suppress(OSError):
                    path.unlink()

    def _ids(self) -> list[str]:
        """Return the identifiers of all jobs, the oldest first."""
        names = (name[:-5] for name in os.listdir(self._jobs) if name.endswith(".json"))
        # Files that are being written have hidden names.
        return sorted(name for name in names if name[0] != ".")

    def _open_ids(self) -> list[str]:
        """Return the identifiers of the jobs that are not known to be over, the oldest first."""
        return [id for id in self._ids() if id not in self._over]

    def _unfinished(self, id: str) -> Job | None:
        job = self._read(id)
        return None if job is None or job.over else job

    def _read(self, id: str) -> Job | None:
        """Return a job as its server wrote it."""
        if id in self._over:
            return self._over[id].model_copy()
        try:
            job = Job.model_validate_json((self._jobs / f"{id}.json").read_bytes())
        except (OSError, ValueError):
            return None
        if job.over:
            self._over[id] = job.model_copy()
        return job

    def _reserve(self, name: str) -> str:
        """Create the folder of a run; return its name, with a number if `name` is taken."""
        for free in _numbered(name):
            try:
                with disk_errors(self.folder):
                    (self.folder / free).mkdir()
            except FileExistsError:
                continue
            return free
        raise AssertionError("there is always another number")


def _numbered(name: str) -> Iterator[str]:
    yield name
    number = 2
    while True:
        yield f"{name}-{number}"
        number += 1


def _age_s(path: Path) -> float:
    try:
        return time.time() - path.stat().st_mtime
    except OSError:
        return 0.0
