"""`reel3d watch --split`: a camera run of days, as parts that follow one another.

Each part is a run folder made by a process of its own: memory stays flat, and a crash costs one
part. The next one connects to the camera before the last one lets it go, so no frame is missed; if
the camera takes one connection only, it waits for that. What was recorded is finished with low
priority meanwhile.
"""

from __future__ import annotations

import argparse
import math
import threading
import time
from collections import deque
from collections.abc import Callable, Generator, Sequence
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass
from itertools import dropwhile
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.filesize import decimal
from rich.markup import escape

from pipeline.api import RUNS, Launch
from pipeline.atomic import disk_errors
from pipeline.cli.graceful_end import GracefulEnd
from pipeline.cli.live_view import live_views
from pipeline.cli.part_process import PartProcess
from pipeline.config import ConfigFile, is_override
from pipeline.contract.wall_clock import utc_text
from pipeline.errors import (
    DiskFull,
    OutputError,
    PartNotMade,
    Reel3dError,
    SourceError,
    StoppedEarly,
    UsageError,
)
from pipeline.sources import scheme
from pipeline.storage import Limit, Recording, free_folder
from pipeline.storage.part_files import disk_bytes
from pipeline.storage.recording import Pruned
from pipeline.telemetry import EventFollower, Receiver
from pipeline.worker_process import end_unused

__all__ = ["PartSchedule", "Recorder", "record_command"]

STEP_S = 0.1
REVIEW_S = 10.0
"""Interval between two looks at the sizes of the parts, s."""
MOST_UNFINISHED = 2
"""Number of recorded parts that may be finished at the same time; each takes memory."""
RETRY_FIRST_S, RETRY_LONGEST_S = 1.0, 60.0
WELL_S = 60.0
"""A part recorded for so long shows that the camera works."""
RECENT_S = 3.0
"""Age of a clip up to which it shows that the camera is there."""


@dataclass(frozen=True)
class PartSchedule:
    """When parts begin, and what is kept."""

    split: Limit
    """Length or size of a part."""
    keep: Limit | None = None
    """Age or total size from which the oldest parts are deleted."""
    for_s: float | None = None
    """When to stop; None for never."""


class Recorder:
    """Supervises the parts of one camera until `ending` is set."""

    def __init__(
        self,
        recording: Recording,
        source: str,
        arguments: dict[str, Any],
        schedule: PartSchedule,
        *,
        one_connection: bool,
        say: Callable[[str], None],
        warn: Callable[[str], None],
    ) -> None:
        """Prepare; nothing runs yet.

        Args:
            recording: Folder of the parts.
            source: Name of the camera, for its events.
            arguments: See `PartProcess`.
            schedule: When parts begin, and what is kept.
            one_connection: Whether only one process can read the camera at a time.
            say: Receives what happens, as lines for the user.
            warn: Receives what goes wrong.
        """
        self._recording = recording
        self._source = source
        self._arguments = arguments
        self._schedule = schedule
        self._one_connection = one_connection
        self._say, self._warn = say, warn
        self.ending = threading.Event()
        """Set this event to end the camera and finish the parts."""
        self._running: list[PartProcess] = []
        self._current: PartProcess | None = None
        """The part that is being recorded."""
        self._next: PartProcess | None = None
        """The part that begins, until its first frame has come."""
        self._latest: deque[PartProcess] = deque(maxlen=8)
        self._followers: list[EventFollower] = []
        self._exit_code = 0
        self._first_at: float | None = None
        self._next_at = self._began_at = self._reviewed_at = 0.0
        self._start_takes_s = 0.0
        self._bytes = 0
        self._retry_s = RETRY_FIRST_S
        self._retry_at = 0.0
        self._refused_at = -math.inf
        """When the next part failed to connect beside the current one."""
        self._waits_in_line = False
        """Whether the next part waits until the camera is free."""
        self._newest = ""
        """Name of the last part that has had a frame."""
        self._had_no_room: list[PartProcess] = []
        """The parts that were running when one was last deleted because the disk was full."""
        self._warned: set[str] = set()

    def run(self, receivers: Sequence[Receiver]) -> int:
        """Record until the end; return the exit code.

        Args:
            receivers: Take every event as a line of JSON, and the folder of each finished part as
                another line.

        Raises:
            SourceError: The camera never gave a picture.
            UsageError: An option is invalid, or the disk is full and nothing can be deleted.
        """
        with ExitStack() as stack:
            for receiver in receivers:
                # Each has its own, since standard output may block.
                follower = EventFollower({}, receiver, self._is_no_repeat)
                self._followers.append(stack.enter_context(follower))
            try:
                while self._step():
                    time.sleep(STEP_S)
            finally:
                for part in self._running:
                    part.kill()
        lost = any(follower.lost for follower in self._followers)
        return max(self._exit_code, PartNotMade.exit_code) if lost else self._exit_code

    def _step(self) -> bool:
        """Do what is due; return whether anything is left to do."""
        for part in list(self._running):
            self._look_at(part)
        now = time.monotonic()
        for_s = self._schedule.for_s
        if for_s is not None and self._first_at is not None and now - self._first_at >= for_s:
            self.ending.set()
        # Parts grow most while they are finished, so the last step reviews them too.
        if now - self._reviewed_at >= REVIEW_S or (self.ending.is_set() and not self._running):
            self._reviewed_at = now
            try:
                self._review()
            except OSError as error:
                why = error.strerror or type(error).__name__
                self._warn_once(f"the parts cannot be examined ({why}); it is tried again")
        if self.ending.is_set():
            for part in self._running:
                part.end_camera()
            return bool(self._running)
        if self._next is not None:
            self._hand_over(self._next)
        elif self._is_due(now):
            self._start()
        return True

    def _is_due(self, now: float) -> bool:
        """Return whether the next part should be started."""
        if self._current is None or now < self._retry_at:
            return now >= self._retry_at
        clip_at, refused_at = self._current.clip_at, self._refused_at
        silent = clip_at < max(now - RECENT_S, refused_at + RECENT_S)
        may_hang = now - max(clip_at, refused_at, self._began_at) >= RETRY_LONGEST_S
        if silent and (self._one_connection or not may_hang):
            # During an outage, the current part is the first to reconnect. Only a second
            # connection can show that it hangs instead.
            return False
        split = self._schedule.split
        if split.seconds is not None:
            ahead_s = min(self._start_takes_s, split.seconds / 2)
            due = now - self._began_at >= split.seconds - ahead_s
        else:
            assert split.bytes is not None
            due = self._bytes >= split.bytes
        if due and len(self._running) > MOST_UNFINISHED:
            self._warn_once(
                f"parts take longer to finish than {split.text} lasts, so this one goes on; choose "
                "a longer --split, or splat.model=none"
            )
            return False
        return due

    def _start(self) -> None:
        arguments = self._arguments
        if self._first_at is not None:
            # Only its failure shows that it cannot connect beside the current part.
            arguments = {**arguments, "overrides": [*arguments["overrides"], "decode.wait_s=0"]}
        try:
            with disk_errors(self._recording.path):
                folder = self._recording.new_part()
        except DiskFull as error:
            self._make_room(error)
            return
        except OutputError as error:
            if not self._running:
                raise
            # Raising it would end the parts that are still written.
            self._back_off()
            self._warn_once(f"the next part cannot begin ({error}); it is tried again")
            return
        self._next = PartProcess(folder, arguments)
        self._next_at = time.monotonic()
        self._running.append(self._next)
        if self._latest and self._latest[-1].started_ns is None:
            # Failed attempts must not displace the current part.
            self._latest.pop()
        self._latest.append(self._next)
        for follower in self._followers:
            follower.follow(folder, source=self._source, part=folder.name)

    def _hand_over(self, part: PartProcess) -> None:
        """Let the next part begin as soon as it can; once it has a frame, it is the current one."""
        current = self._current
        if not part.begun:
            if current is None or not (self._one_connection or self._waits_in_line):
                part.begin()
            elif part.ready:
                current.end_camera()
            return
        if part.started_ns is None:
            return
        if current is not None:
            current.end_camera()
        now = time.monotonic()
        self._start_takes_s = now - self._next_at
        self._first_at = self._first_at or now
        self._current, self._next, self._began_at, self._bytes = part, None, now, 0
        self._refused_at, self._waits_in_line, self._newest = -math.inf, False, part.folder.name
        if not self._recording.point_to(part.folder):
            self._warn_once(f"no link to the newest part can be made in {self._recording.path}")
        self._say(f"recording {part.folder}")

    def _look_at(self, part: PartProcess) -> None:
        """Notice that a part has released the camera, or ended."""
        if part.closed and not part.gives_way and not self.ending.is_set():
            part.give_way()
        code = part.poll()
        while part.problems:
            text, lost = part.problems.popleft()
            (self._warn if lost else self._say)(f"{part.folder.name}: {text}")
        if part is self._current and (part.closed or code is not None):
            self._current = None
            if not part.ends:
                # The camera went away, or the process died.
                self._back_off(well=time.monotonic() - self._began_at >= WELL_S)
        if code is None:
            return
        self._running.remove(part)
        self._recording.end_part(part.folder)
        if part is self._next:
            self._next = None
        finished = code in (0, PartNotMade.exit_code) and part.started_ns is not None
        for follower in self._followers:
            follower.leave(part.folder, str(part.folder) if finished else None)
        if finished:
            self._exit_code = max(self._exit_code, code)
        elif code:
            self._failed(part, code)

    def _failed(self, part: PartProcess, code: int) -> None:
        why = part.failure or f"its process ended with code {code}, see above"
        if code == StoppedEarly.exit_code:
            if self._first_at is None:
                raise StoppedEarly(why)
            return
        if part.disk_full:
            # All running parts fail on a full disk; one deletion answers them all.
            if part not in self._had_no_room:
                self._make_room(DiskFull(why))
            why = why.partition("; ")[0]
        if part.started_ns is not None:
            self._exit_code = PartNotMade.exit_code
            self._warn(f"{part.folder} is incomplete: {why}")
        elif part.disk_full:
            return
        elif code == UsageError.exit_code:
            if not self._running:
                raise UsageError(why)
            # Such as a file of weights that was removed. The other parts must not be killed.
            self._back_off()
            then = "; it is tried again" if self._current is None else ", so this one goes on"
            self._warn_once(f"the next part cannot begin ({why}){then}")
        elif self._current is not None:
            # It may be an outage, unless frames have come between two refusals.
            self._waits_in_line = -math.inf < self._refused_at + RECENT_S < self._current.clip_at
            self._refused_at = time.monotonic()
            if self._waits_in_line:
                self._warn_once(
                    f"the next part cannot connect beside this one ({why}), so it begins after its "
                    "end, and some seconds are missing between them"
                )
        elif self._first_at is None:
            raise (SourceError if code == SourceError.exit_code else Reel3dError)(why)
        elif not self.ending.is_set():
            self._back_off()
            self._warn_once(f"{why}; it is tried again until it works")

    def _back_off(self, *, well: bool = False) -> None:
        self._retry_s = RETRY_FIRST_S if well else min(2 * self._retry_s, RETRY_LONGEST_S)
        self._retry_at = time.monotonic() + self._retry_s

    def _make_room(self, error: DiskFull) -> None:
        """Delete the oldest part, if the user allows it, and go on."""
        keep = self._schedule.keep
        pruned = None if keep is None else self._recording.prune_oldest(self._live())
        if pruned is None:
            raise error
        self._had_no_room = list(self._running)
        self._tell_pruned(pruned, "the disk is full")

    def _review(self) -> None:
        """Measure the parts, and delete the oldest if there is too much."""
        if self._current is not None:
            self._bytes = disk_bytes(self._current.folder)
        keep = self._schedule.keep
        if keep is None:
            return
        for one in self._recording.prune(keep, self._live()):
            why = "the disk is nearly full" if one.no_space else f"--keep {keep.text}"
            self._tell_pruned(one, why)
        if keep.bytes is not None and self._recording.size(self._live()) > keep.bytes:
            self._warn_once(f"the parts that are still written take more than --keep {keep.text}")

    def _live(self) -> set[str]:
        """Return the names of the parts that are written, of the newest, and the last try."""
        parts = (*self._running, *list(self._latest)[-1:])
        return {self._newest, *(part.folder.name for part in parts)}

    def _tell_pruned(self, pruned: Pruned, why: str) -> None:
        if pruned.error:
            self._warn(
                f"cannot delete all of {pruned.path} ({pruned.error}); --keep no longer counts it"
            )
            return
        path, size, left = pruned.path, pruned.bytes, pruned.left
        rest = f"; {left} files that no run had made are still there" if left else ""
        self._say(f"deleted {path}, {decimal(size)} ({why}){rest}")

    def _warn_once(self, text: str) -> None:
        if text not in self._warned:
            self._warned.add(text)
            self._warn(text)

    def _is_no_repeat(self, event: dict[str, Any]) -> bool:
        """Return False for an event that a later part has too: it begins after its first frame."""
        # Not by their names, since the clock may have been set back.
        since = dropwhile(lambda part: part.folder.name != event["part"], list(self._latest))
        own = next(since, None)
        # Both tests are needed: a part follows forward steps of the clock, but not backward ones.
        return own is None or not any(
            later.started_ns is not None
            and event.get("start_utc", "") >= utc_text(later.started_ns)
            and own.started_ns is not None
            and event["start_s"] >= later.first_frame_at - own.first_frame_at
            for later in since
        )


def record_command(
    options: argparse.Namespace, console: Console, receivers: Sequence[Receiver]
) -> int:
    """Record one camera in parts, as `reel3d watch --split` says; return the exit code."""
    overrides = [word for word in options.words if is_override(word)]
    uris = [word for word in options.words if not is_override(word)]
    if len(uris) > 1 or options.runner != "local":
        raise UsageError("--split is for one camera and the local runner; start one watch for each")
    if options.address is not None:
        raise UsageError("--address is for the cluster runner, which --split does not use")
    # Each part starts its own decoder.
    end_unused()
    # Invalid options are reported before the first part is started.
    file = options.config and ConfigFile.read(options.config)
    launch = Launch(uris, preset=options.preset, config=file, overrides=overrides)
    (source,), (config,) = launch.sources, launch.configs
    # It is the length of the whole recording, also if it comes from the file of an earlier run.
    for_s = options.for_s or config.as_tree()["decode"].get("for_s")
    arguments = {
        **{"source": uris[0], "preset": options.preset},
        "overrides": [*overrides, "decode.for_s=null"] if for_s else overrides,
        # With its text: it may be the file of an earlier part, which --keep deletes.
        "config": file,
    }
    path = options.out or _folder_of(source.name, source.shown)

    def warn(text: str) -> None:
        console.print(f"[yellow]reel3d:[/] {escape(text)}", soft_wrap=True)

    def say(text: str) -> None:
        if not options.quiet:
            console.print(escape(text), soft_wrap=True)

    with _advising(options.keep):
        recording = Recording(path, source.shown)
    recorder = Recorder(
        recording,
        source.name,
        arguments,
        PartSchedule(options.split, options.keep, for_s),
        one_connection=not scheme(source.uri),
        say=say,
        warn=warn,
    )
    with closing(recording), ExitStack() as stack:
        if options.view:
            stack.enter_context(live_views({source.name: path}, console))
        stack.enter_context(GracefulEnd(recorder.ending.set))
        stack.enter_context(_advising(options.keep))
        return recorder.run(receivers)


@contextmanager
def _advising(keep: Limit | None) -> Generator[None]:
    """Advise what helps a recording if its disk is full."""
    try:
        yield
    except DiskFull as error:
        raise error.advising(
            "free some, or add --keep, such as 50GB, to delete the oldest parts"
            if keep is None
            else "free some: there is no finished part that could be deleted"
        ) from None


def _folder_of(name: str, camera: str) -> Path:
    """Return the default folder of a camera: that of its earlier parts, or a new one."""
    earlier = (path for path in sorted(RUNS.glob("*")) if Recording.is_of(path, camera))
    return next(earlier, None) or free_folder(RUNS, name)
