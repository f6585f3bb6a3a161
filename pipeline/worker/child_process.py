"""Child process for isolated stages: their libraries may crash, hang or corrupt memory.

The parent sends the messages of a work item and reads back the stages' results one by one; arrays
are sent as raw buffers. A crash or a missed deadline ends the child, not the run: `restart` starts
another one, which continues from the last snapshot. The child runs `python -m pipeline.worker <fd>
<fd> [<module> ...]`; the second descriptor signals it to stop or pause, and the modules are
imported first. Both ends are the same program, so the pickles between them are trusted.
"""

from __future__ import annotations

import ctypes
import faulthandler
import functools
import gc
import math
import os
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from dataclasses import dataclass, replace
from importlib import import_module
from multiprocessing.connection import Connection
from typing import Any, NoReturn

from pipeline.contract import Context, Event, Source, Stage
from pipeline.contract.stage import find, iterate, options_of
from pipeline.errors import NAMED, WorkerDied
from pipeline.running_time import running_s
from pipeline.storage import Snapshots
from pipeline.telemetry import Meter, configure, peak_memory_bytes
from pipeline.worker.allocator import keep_freed
from pipeline.worker.clip_source import ClipSource
from pipeline.worker.protocol import Failure
from pipeline.worker.transfer import receive, send
from pipeline.worker_process import WorkerProcess, take_process

__all__ = ["ChildProcess", "StageBug", "keep_stopping_sources", "stop_sources"]

CHILD_GRACE_S = 5.0
"""Time for a child to close its stages, s."""
ASK_S = 0.2
"""Time between two checks whether a call is to pause, or no longer worth waiting for, s."""
PAUSE_S = 1.5 * ASK_S
"""Length of a pause, s. It ends by itself: a child that a signal stops could outlive its parent."""
STOP, PAUSE = b"s", b"p"
SNAPSHOTS = "snapshots"
"""Folder of the snapshots in the scratch folder of a stage."""


class StageBug(Exception):
    """An unexpected exception of a stage in a child process, not an error message for the user."""

    def __init__(self, failure: Failure) -> None:
        super().__init__(f"{failure.kind}: {failure.text}")
        self.failure = failure


@dataclass(frozen=True)
class _Model:
    """Everything the child needs to build a stage."""

    step: str
    model: str
    options: dict[str, Any]


class ChildProcess:
    """One child process that runs one stage, or decode and sample together."""

    def __init__(
        self,
        stages: list[Stage[Any]],
        specs: list[tuple[str, str]],
        silence_s: float | None = None,
    ) -> None:
        """Prepare a child for `stages`, whose (step, model) names are `specs`.

        `silence_s` is the deadline if the stages define none.
        """
        self._specs = [
            _Model(step, model, stage.config.model_dump())
            for (step, model), stage in zip(specs, stages, strict=True)
        ]
        self._name = "+".join(f"{step}/{model}" for step, model in specs)
        limits = [stage.deadline_s for stage in stages if stage.deadline_s is not None]
        self._deadline_s = max(limits) if limits else silence_s
        self._worker: WorkerProcess | None = None
        self._connection: Connection | None = None
        self._busy = False
        self._opening = False
        """Whether the reply to `open` is still to come."""
        self._context = Context()
        self._reports: list[Callable[[Event], None]] = []
        self.stopped = False
        """Whether it was asked to stop reading the source."""
        self.peak_memory_bytes = 0

    def open(self, context: Context, reports: list[Callable[[Event], None]]) -> None:
        """Start the child, which opens its stages while the parent goes on.

        The next call waits for them, and raises their errors. The events of each stage go to its
        own callback.
        """
        self._worker = take_process()
        self._connection = Connection(self._worker.connection.detach())
        if len(self._specs) > 1:
            _heads.add(self)
        # Its functions belong to this process.
        here = {name: getattr(Context(), name) for name in ("report", "delay_s")}
        self._context, self._reports = replace(context, **here), reports
        self._busy = self._opening = True
        try:
            send(self._connection, ("open", (self._specs, self._context)))
        except (ConnectionError, BrokenPipeError):
            raise WorkerDied(self._death_reason()) from None

    def restart(self) -> None:
        """Start another process in place of one that has died."""
        self._end()
        self.open(self._context, self._reports)
        if self.stopped:
            self.stop()

    def process(
        self,
        messages: dict[str, Any],
        *,
        give_up: Callable[[], bool] | None = None,
        pause: Callable[[], bool] | None = None,
    ) -> Iterator[Any]:
        """Call `process` with messages by parameter name, and yield the results.

        Args:
            messages: Arguments of the call.
            give_up: Asked while the call takes long. If it returns True, the call ends without
                further results, and another process continues from the last snapshot.
            pause: Asked as well. As long as it returns True, the child takes no CPU time, once its
                running calls of compiled code have returned.
        """
        yield from self._call("process", messages, give_up, pause)

    def finish(self) -> Iterator[Any]:
        """Signal the end of the stream and yield the results."""
        yield from self._call("finish", None)

    def stop(self) -> None:
        """Ask the child to stop reading the source; clips already read are still delivered.

        Callable from any thread and from a signal handler, even during a call.
        """
        self.stopped = True
        self._signal(STOP)

    def _signal(self, request: bytes) -> None:
        if self._worker is not None:
            with suppress(OSError):
                self._worker.stopper.send(request, socket.MSG_DONTWAIT)

    def close(self) -> None:
        """Close the stages and end the child, by force if it does not respond."""
        _heads.discard(self)
        self._end()

    def _end(self) -> None:
        if self._busy:
            # Interrupted in the middle of a call: the state of the child is useless.
            self._kill()
        worker, connection = self._worker, self._connection
        self._worker = self._connection = None
        self._busy = False
        if connection is not None:
            with suppress(OSError, ValueError):
                send(connection, ("close", None))
            connection.close()
        if worker is not None:
            with suppress(subprocess.TimeoutExpired):
                worker.process.wait(CHILD_GRACE_S)
            worker.end()

    def _call(
        self,
        verb: str,
        payload: Any,
        give_up: Callable[[], bool] | None = None,
        pause: Callable[[], bool] | None = None,
    ) -> Iterator[Any]:
        connection = self._connection
        if connection is None:
            raise WorkerDied(f"{self._name}: its process has ended")
        try:
            if self._opening:
                self._opening = False
                yield from self._replies(connection)
            self._busy = True
            send(connection, (verb, payload))
            yield from self._replies(connection, give_up, pause)
        except (EOFError, ConnectionError, BrokenPipeError):
            raise WorkerDied(self._death_reason()) from None

    def _replies(
        self,
        connection: Connection,
        give_up: Callable[[], bool] | None = None,
        pause: Callable[[], bool] | None = None,
    ) -> Iterator[Any]:
        """Yield the results of one call."""
        limit_s = self._deadline_s or math.inf
        while True:
            since = running_s()
            while not connection.poll(min(ASK_S, limit_s)):
                if give_up is not None and give_up():
                    self.restart()
                    return
                if pause is not None and pause():
                    self._signal(PAUSE)
                    since = running_s()
                if running_s() - since >= limit_s:
                    self._kill()
                    raise WorkerDied(
                        f"{self._name} gave no sign of life for {limit_s:g} s and was ended"
                    )
            kind, value = receive(connection)
            if kind == "message":
                if len(self._specs) > 1:
                    # If the child has died since, the next reply shows it.
                    with suppress(OSError):
                        send(connection, ("received", None))
                yield value
            elif kind == "event":
                stage, event = value
                self._reports[stage](event)
            elif kind == "done":
                self.peak_memory_bytes = value
                self._busy = False
                return
            else:
                self._busy = False
                self._raise(value)

    def _raise(self, failure: Failure) -> None:
        if failure.kind in NAMED:
            raise NAMED[failure.kind](failure.text)
        raise StageBug(failure)

    def _kill(self) -> None:
        if self._worker is not None:
            self._worker.process.kill()
            self._worker.process.wait()

    def _death_reason(self) -> str:
        assert self._worker is not None
        process = self._worker.process
        try:
            code = process.wait(CHILD_GRACE_S)
        except subprocess.TimeoutExpired:
            self._kill()
            code = process.wait()
        if code < 0:
            how = f"ended by signal {-code} ({signal.Signals(-code).name})"
            if -code == signal.SIGKILL:
                how += ", perhaps for lack of memory"
        else:
            how = f"ended with code {code}"
        last = self._worker.last_line()
        return f"{self._name}: its process {how}{f'; its last words: {last[:200]}' if last else ''}"


STOP_AGAIN_S = 0.1

_heads: set[ChildProcess] = set()
"""Child processes that read a source."""


def stop_sources() -> None:
    """Stop all sources that this process reads; what was read so far is processed."""
    for worker in list(_heads):
        worker.stop()


def keep_stopping_sources() -> NoReturn:
    """Stop the sources of this process, also those that it opens later; for a daemon thread."""
    while True:
        stop_sources()
        time.sleep(STOP_AGAIN_S)


class _Stopping:
    """In the child: stops the reader or pauses on the parent's request, even during a call."""

    def __init__(self, pipe: socket.socket) -> None:
        self._pipe = pipe
        self._lock = threading.Lock()
        self._reader: Any = None
        self._heard = False
        threading.Thread(target=self._listen, name="stop-listener", daemon=True).start()

    def _listen(self) -> None:
        with suppress(OSError):
            while requests := self._pipe.recv(4096):
                if STOP in requests:
                    with self._lock:
                        self._heard = True
                        if self._reader is not None:
                            self._reader.stop()
                if PAUSE in requests:
                    # Calls through PyDLL keep the GIL, so that all other threads wait.
                    ctypes.PyDLL(None).usleep(round(1e6 * PAUSE_S))

    def watch(self, reader: Any) -> None:
        """Set the reader to stop on request; None for no reader."""
        with self._lock:
            self._reader = reader
            if reader is not None and self._heard:
                reader.stop()


def _serve(connection: Connection, stopping: _Stopping) -> None:
    stages: list[Stage[Any]] = []
    snapshots: Snapshots | None = None

    def report(stage: int, event: Event) -> None:
        send(connection, ("event", (stage, event)))

    while True:
        verb, payload = receive(connection)
        if verb == "close":
            for stage in reversed(stages):
                stage.close()
            return
        try:
            if verb == "open":
                specs, context = payload
                for spec in specs:
                    config = options_of(spec.step, spec.model).model_validate(spec.options)
                    stages.append(find(spec.step, spec.model)(config))
                    own = functools.partial(report, len(stages) - 1)
                    stages[-1].open(replace(context, report=own))
                snapshots = Snapshots(context.scratch / SNAPSHOTS) if context.scratch else None
                if len(stages) == 1:
                    _continue(stages[0], snapshots)
                # Exclude everything imported so far from garbage collection.
                gc.freeze()
            elif verb == "process":
                for message in _process(stages, payload, stopping, snapshots):
                    send(connection, ("message", message))
                    if len(stages) > 1:
                        # Clips in shared memory hardly fill the socket, which would hold dozens.
                        receive(connection)
            else:
                for message in iterate(stages[-1].finish()):
                    send(connection, ("message", message))
            send(connection, ("done", peak_memory_bytes()))
        except OSError as error:
            if isinstance(error, ConnectionError | BrokenPipeError):
                return
            send(connection, ("error", Failure.of(error)))
        except Exception as error:
            send(connection, ("error", Failure.of(error)))


def _process(
    stages: list[Stage[Any]],
    messages: dict[str, Any],
    stopping: _Stopping,
    snapshots: Snapshots | None = None,
) -> Iterator[Any]:
    """Call the single stage, or open the source and yield its clips."""
    if len(stages) > 1:
        yield from _clips(stages, stopping, snapshots, **messages)
        return
    (stage,) = stages
    yield from iterate(stage.process(**messages))
    growing = any(getattr(message, "growing", False) for message in messages.values())
    state = stage.snapshot() if growing and snapshots is not None else None
    if state is not None and snapshots is not None:
        number = max(snapshots.numbers, default=0) + 1
        snapshots.save(number, state, needed_from=number)


def _continue(stage: Stage[Any], snapshots: Snapshots | None) -> None:
    """Continue from what an earlier process knew of a growing place."""
    if snapshots is not None and snapshots.numbers:
        try:
            stage.restore(snapshots.load(snapshots.numbers[-1])[0])
        except ValueError:
            # Each message holds the whole place, so this costs only time.
            snapshots.clear()


def _clips(
    stages: list[Stage[Any]],
    stopping: _Stopping,
    snapshots: Snapshots | None,
    source: Source,
    place: int = 0,
) -> Iterator[Any]:
    """Yield the probe, then the clips after the first `place` ones."""
    decode, sample = stages
    clips = ClipSource(decode, sample, source)
    meters = {"decode": Meter(), "sample": Meter()}
    try:
        stopping.watch(clips)
        kept = snapshots if decode.live else None
        probe = clips.open(place, kept, meters, "decode", "sample")
        if probe is not None:
            yield probe
        while (clip := clips.next()) is not None:
            place += 1
            clips.save(safe=place - 1)
            yield clip
    finally:
        stopping.watch(None)
        clips.close()


def _end_with_parent() -> None:
    """Exit with the parent: a long computation must not outlive a killed parent."""
    parent = os.getppid()

    def watch() -> None:
        while os.getppid() == parent:
            time.sleep(0.5)
        os._exit(1)

    threading.Thread(target=watch, daemon=True, name="parent-watch").start()


def serve_parent() -> None:
    """Run the child: serve the parent through the file descriptors in argv."""
    faulthandler.enable()
    configure()
    keep_freed()
    _end_with_parent()
    connection_fd, stopper_fd, *modules = sys.argv[1:]
    for module in modules:
        # What fails now fails again when a stage needs it, and is reported then.
        with suppress(Exception):
            import_module(module)
    connection = Connection(int(connection_fd))
    stopping = _Stopping(socket.socket(fileno=int(stopper_fd)))
    with suppress(EOFError, ConnectionError, BrokenPipeError):
        _serve(connection, stopping)
    # Otherwise the exit takes up to 0.4 s.
    gc.freeze()
