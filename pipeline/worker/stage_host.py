"""Runs inside a worker: opens stages and processes requests, independent of Ray.

A host runs the stage of a pool, the decoder and sampler of a stream, a stream-scoped stage, or a
stream's exporters. Messages arrive and leave as headers and arrays
(`pipeline.worker.serialization`). An exception of a stage becomes a reply; only a crash ends the
worker.
"""

from __future__ import annotations

import shutil
import time
from collections.abc import Callable, Sequence
from copy import deepcopy
from dataclasses import replace
from pathlib import Path
from typing import Any

from pipeline.chain import STREAM_LEVEL
from pipeline.contract import (
    Actions,
    Array,
    Context,
    DepthMaps,
    Event,
    Keyframes,
    Message,
    Places,
    Probe,
    Progress,
    RunSummary,
    Stage,
    Views,
    Warn,
)
from pipeline.contract.places import by_type, context_of_place
from pipeline.contract.stage import find, iterate, options_of, ports
from pipeline.storage import RunFolder, Snapshots
from pipeline.telemetry import Meter, meter_from_dict, meter_to_dict, peak_memory_bytes
from pipeline.worker.clip_metadata import ClipMetadata
from pipeline.worker.clip_source import ClipSource
from pipeline.worker.event_log import EventLog
from pipeline.worker.places import continues, process_once, process_places
from pipeline.worker.protocol import (
    ClipDecoded,
    EndOfStream,
    Failed,
    Failure,
    Finished,
    FinishStream,
    LoadMessages,
    MakeReport,
    NextClip,
    Opened,
    OpenFailed,
    Outcome,
    Persisted,
    PersistMessages,
    Processed,
    ProcessItem,
    ProducedMessage,
    RedecodeClip,
    Reply,
    Request,
    RunLocation,
    StageSpec,
)
from pipeline.worker.rollback import can_roll_back, process_or_roll_back
from pipeline.worker.serialization import ForwardedArray, MessageHeader, pack, unpack

__all__ = ["StageHost"]


class StageHost:
    """The stages of one worker."""

    def __init__(self, progress: Callable[[str, Progress | Warn], None] | None = None) -> None:
        """Create a host without stages.

        `progress` receives the progress of long calls, and the warnings of a camera: no call
        returns while that is away.
        """
        self._progress = progress
        self._stages: dict[str, Stage[Any]] = {}
        self._specs: dict[str, StageSpec] = {}
        self._snapshots: dict[str, Snapshots] = {}
        self._scratch: dict[str, Path] = {}
        self._meters: dict[str, Meter] = {}
        self._events: list[tuple[str, Event]] = []
        self._own = False
        """Whether the stages belong to a single stream and keep their own meters."""
        self._clips: ClipSource | None = None
        self._event_logs: dict[str, EventLog] = {}
        self._growing: set[str] = set()
        """Stages whose last call was about a state of a growing place."""
        self._rolls_back: set[str] = set()
        """Stages that `can_roll_back`."""
        self._makes_depth: set[str] = set()
        self._delay_s = 0.0
        """Of the stream of the last request."""
        self._sequence: dict[str, int] = {}
        """Stage name to the number of requests received."""
        self._folders: dict[str, RunFolder | None] = {}
        """Run folders by their mark."""

    def open(
        self,
        specs: tuple[StageSpec, ...],
        context: Context,
        location: RunLocation | None,
        places: dict[str, int],
    ) -> Reply:
        """Build and open the stages; those of a single stream continue from their snapshots.

        Args:
            specs: Decode and sample, one stage, or a stream's exporters.
            context: Seed and threads.
            location: Location of the stream that the stages belong to; None for a pool.
            places: Stage name to the snapshot to continue from, 0 for none; for the sampler the
                number of the clip, -1 if clips are only decoded again.
        """
        began = time.perf_counter()
        self._own = location is not None
        snapshots: dict[str, int] = {}
        probe: Probe | None = None
        name = None
        try:
            for spec in specs:
                name = spec.name
                config = options_of(spec.step, spec.model).model_validate(spec.options)
                stage = find(spec.step, spec.model)(config)
                self._stages[name], self._specs[name] = stage, spec
                self._meters[name] = Meter()
                wiring = ports(type(stage))
                if can_roll_back(type(stage), wiring):
                    self._rolls_back.add(name)
                if DepthMaps in wiring.makes:
                    self._makes_depth.add(name)
                own = replace(
                    context,
                    grows=spec.grows,
                    report=self._reporter(name),
                    delay_s=lambda: self._delay_s,
                )
                folder = location.run_folder() if location else None
                if location is not None and folder is not None:
                    own = replace(own, folder=folder.path, scratch=folder.scratch(name))
                    self._scratch[name] = folder.scratch(name)
                    where = folder.scratch(name).parent.parent / "snapshots"
                    where = where / name.replace("/", ".") / spec.key[:16]
                    self._snapshots[name] = Snapshots(where)
                    if not places.get(name):
                        self._discard(name)
                stage.fetch()
                stage.open(own)
                if spec.preload:
                    stage.compile_kernels()
                if location is not None and spec.step not in ("decode", "sample"):
                    snapshots[name] = self._restore(name, places.get(name, 0))
                if spec.meter is not None and spec.meter.items:
                    # Not every stage has a snapshot, and no later state repeats all that it said.
                    self._meters[name] = deepcopy(spec.meter)
                    self._growing.add(name)
            if location is not None and specs and specs[0].step == "decode":
                name = None
                decode, sample = (spec.name for spec in specs)
                self._clips = ClipSource(
                    self._stages[decode], self._stages[sample], location.source
                )
                probe = self._clips.open(
                    places.get(sample, 0), self._snapshots.get(sample), self._meters, decode, sample
                )
        except Exception as error:
            return self._reply(began, OpenFailed(stage=name, failure=Failure.of(error)))
        return self._reply(began, Opened(snapshots=snapshots, probe=probe))

    def handle(self, request: Request, arrays: tuple[Array, ...]) -> tuple[Reply, list[Array]]:
        """Process a request; return the reply and the new arrays."""
        began = time.perf_counter()
        try:
            messages, outcome = self._carry_out(request, arrays)
        except Exception as error:
            return self._reply(began, Failed(failure=Failure.of(error))), []
        produced: list[ProducedMessage] = []
        fresh: list[Array] = []
        for message in by_type(messages).values():
            header, found = pack(message, arrays)
            places: list[ForwardedArray | int] = []
            sizes: list[int] = []
            for array in found:
                if isinstance(array, ForwardedArray):
                    places.append(array)
                    sizes.append(arrays[array.place].nbytes)
                else:
                    places.append(len(fresh))
                    sizes.append(array.nbytes)
                    fresh.append(array)
            produced.append(
                ProducedMessage(header=header, arrays=tuple(places), sizes=tuple(sizes))
            )
        return self._reply(began, outcome, tuple(produced)), fresh

    def end(self) -> None:
        """End a camera; callable from any thread."""
        if self._clips is not None:
            self._clips.stop()

    def close(self) -> None:
        """Close the stages."""
        if self._clips is not None:
            self._clips.close()
        for stage in reversed(self._stages.values()):
            stage.close()

    # ------------------------------------------------------------------------------------------

    def _carry_out(
        self, request: Request, arrays: tuple[Array, ...]
    ) -> tuple[Sequence[Message | Places], Outcome]:
        match request:
            case NextClip():
                assert self._clips is not None
                clip = self._clips.next()
                if clip is None:
                    return [], EndOfStream()
                self._clips.save(request.safe)
                return [clip], ClipDecoded(clip=ClipMetadata.of(clip))
            case RedecodeClip():
                assert self._clips is not None
                return [self._clips.redecode(request.clip)], Processed()
            case LoadMessages():
                folder = self._folder(request)
                return [folder.kept(file) for file in request.files], Processed()
            case PersistMessages():
                folder = self._folder(request)
                given = _unpacked(request.messages, arrays).values()
                files = [folder.keep(request.stage, request.key, message) for message in given]
                return [], Persisted(files=tuple(files))
            case MakeReport():
                summary = RunSummary(manifest=request.manifest)
                return self._call(request, lambda stage: stage.process(summary)), Processed()
            case FinishStream():
                self._check_sequence(request)
                messages = self._call(request, lambda stage: stage.finish())
                return messages, Finished(files=self._persist(request, messages))
            case ProcessItem():
                self._check_sequence(request)
                given = _unpacked(request.messages, arrays)
                self._begin_call(request, given)
                messages = self._process(request, given)
                if self._own:
                    self._collect_events(request, messages)
                views = [one for one in messages if isinstance(one, Keyframes | Views)]
                return messages, Processed(
                    snapshot_saved=self._own and self._save(request),
                    growing=any(getattr(message, "growing", False) for message in messages),
                    archived=any(getattr(message, "archived", False) for message in messages),
                    index=tuple(views[-1].index.tolist()) if views else (),
                    dropped_before=getattr(views[-1], "dropped_before", 0) if views else 0,
                    improving=any(getattr(message, "improving", False) for message in messages),
                )

    def _begin_call(self, request: ProcessItem, given: dict[str, Message | Places]) -> None:
        meter = self._meters[request.stage]
        meter.items += 1
        self._delay_s = request.delay_s
        if self._own and request.stage in self._makes_depth:
            meter.keep_warnings_if_left(by_type(given.values()).get(Views))
        if request.stage in self._growing:
            # Only what is reported about the latest state of a place counts.
            meter.forget_reports()
            self._growing.discard(request.stage)
        if request.growing:
            self._growing.add(request.stage)

    def _check_sequence(self, request: ProcessItem | FinishStream) -> None:
        """Reject a request if the previous one did not arrive.

        The arguments of one request may be lost with a machine while later requests still arrive;
        the state of a stage must never skip a clip.
        """
        if self._own and request.sequence is not None:
            expected = self._sequence.get(request.stage, 0)
            if request.sequence != expected:
                raise ValueError(
                    f"{request.stage} has got {expected} requests and this one is "
                    f"{request.sequence}"
                )
            self._sequence[request.stage] = expected + 1

    def _call(self, request: Request, call: Callable[[Stage[Any]], Any]) -> list[Message]:
        """Call a stage; a shared one is first given the run folder of the stream."""
        stage = self._stages[request.stage]
        if not self._own:
            folder = self._seen(request.location)
            stage.context = replace(
                stage.context,
                folder=folder.path if folder else None,
                scratch=folder.scratch(request.stage) if folder else None,
            )
        with self._meters[request.stage].timed():
            return list(iterate(call(stage)))

    def _process(
        self, request: ProcessItem, given: dict[str, Message | Places]
    ) -> Sequence[Message | Places]:
        """Call `process`; several places each get a new stage, unless this one `continues`."""
        name = request.stage
        if request.live and name in self._rolls_back:
            with self._meters[name].timed():
                self._stages[name], messages = process_or_roll_back(self._stages[name], name, given)
            return messages
        if not any(isinstance(message, Places) for message in given.values()):
            return self._call(request, lambda stage: stage.process(**given))
        spec, folder = self._specs[request.stage], self._seen(request.location)
        config = options_of(spec.step, spec.model).model_validate(spec.options)
        model = find(spec.step, spec.model)
        context = replace(
            self._stages[request.stage].context,
            folder=folder.path if folder else None,
            scratch=folder.scratch(request.stage) if folder else None,
        )

        def process(number: int, of_place: dict[str, Any]) -> list[Message]:
            first = self._stages[request.stage] if self._own else None
            if first is not None and continues(ports(model), number):
                return list(iterate(first.process(**of_place)))
            there = context_of_place(context, number, given)
            return process_once(model(config), there, of_place, first)

        with self._meters[request.stage].timed():
            return list(process_places(ports(model), given, process, context.report))

    def _collect_events(
        self, request: ProcessItem | FinishStream, messages: Sequence[Message | Places]
    ) -> None:
        """Collect events until the end of the stream."""
        for message in messages:
            if isinstance(message, Actions):
                self._folder(request)  # Raises a clear error if this machine cannot access it.
                self._event_log(request.stage).add(message)

    def _persist(
        self, request: FinishStream, messages: Sequence[Message | Places]
    ) -> tuple[str, ...]:
        """Save messages about the whole stream."""
        if not self._own:
            return ()
        self._collect_events(request, messages)
        spec = self._specs[request.stage]
        files: list[str] = []
        for kind, message in by_type(messages).items():
            if kind in STREAM_LEVEL and not issubclass(kind, Actions):
                files.append(self._folder(request).keep(spec.name, spec.key, message))
        if request.stage in self._event_logs:
            joined = self._event_logs[request.stage].joined()
            if joined is not None:
                files.append(self._folder(request).keep(spec.name, spec.key, joined))
        return tuple(files)

    def _event_log(self, name: str) -> EventLog:
        if name not in self._event_logs:
            folder = self._snapshots[name].folder
            self._event_logs[name] = EventLog(folder.with_name(folder.name + ".actions.jsonl"))
        return self._event_logs[name]

    def _save(self, request: ProcessItem) -> bool:
        """Save the state of a stage; return whether there is a snapshot.

        Stages of the reconstruction have a state only while their place grows, and exporters none
        of it.
        """
        name = request.stage
        snapshots = self._snapshots.get(name)
        if snapshots is None or request.growing != (self._stages[name].scope == "clip"):
            return False
        state = self._stages[name].snapshot()
        if state is None:
            return False
        length = self._event_logs[name].length if name in self._event_logs else 0
        beside = {"meter": meter_to_dict(self._meters[name]), "actions": length}
        snapshots.save(request.place + 1, state, beside, needed_from=request.safe)
        return True

    def _restore(self, name: str, place: int) -> int:
        """Restore a stage from a snapshot; return the snapshot's number, or 0 if that fails."""
        snapshots = self._snapshots.get(name)
        if snapshots is None or not place:
            return 0
        try:
            state, beside = snapshots.load(place)
            self._stages[name].restore(state)
            self._meters[name] = meter_from_dict(beside["meter"])
            if beside["actions"]:
                self._event_log(name).cut(beside["actions"])
        except Exception as error:
            # A damaged file may hold anything; the clips are still available and are reprocessed.
            self._rebuild(name)
            why = f"its stream was processed again, since its snapshot cannot be used: {error}"
            self._stages[name].warn(why)
            return 0
        return place

    def _rebuild(self, name: str) -> None:
        """Replace a stage that a damaged snapshot may have left in an inconsistent state."""
        stage, spec = self._stages[name], self._specs[name]
        context = stage.context
        stage.close()
        self._discard(name)
        config = options_of(spec.step, spec.model).model_validate(spec.options)
        self._stages[name] = find(spec.step, spec.model)(config)
        self._meters[name] = Meter()
        self._stages[name].open(context)

    def _discard(self, name: str) -> None:
        """Remove the output of an earlier worker for a stage that restarts its stream."""
        if name in self._snapshots:
            self._snapshots[name].clear()
            self._event_logs.pop(name, None)
        scratch = self._scratch.get(name)
        if scratch is not None:
            shutil.rmtree(scratch, ignore_errors=True)

    def _seen(self, location: RunLocation) -> RunFolder | None:
        if location.mark not in self._folders:
            self._folders[location.mark] = location.run_folder()
        return self._folders[location.mark]

    def _folder(self, request: Request) -> RunFolder:
        folder = self._seen(request.location)
        if folder is None:
            raise FileNotFoundError(
                f"this machine does not see the run folder {request.location.folder}"
            )
        return folder

    def _reporter(self, name: str) -> Callable[[Event], None]:
        def report(event: Event) -> None:
            if isinstance(event, Progress):
                if self._progress is not None:
                    self._progress(name, event)
                return
            stage = self._stages.get(name)
            if isinstance(event, Warn) and self._progress is not None and stage and stage.live:
                self._progress(name, event)
            self._meters[name].take(event)
            self._events.append((name, event))

        return report

    def _reply(
        self, began: float, outcome: Outcome, messages: tuple[ProducedMessage, ...] = ()
    ) -> Reply:
        events, self._events = tuple(self._events), []
        return Reply(
            outcome=outcome,
            messages=messages,
            events=events,
            seconds=time.perf_counter() - began,
            meters=dict(self._meters) if self._own else None,
            peak_memory_bytes=peak_memory_bytes(),
        )


def _unpacked(
    messages: tuple[tuple[str, MessageHeader], ...], arrays: tuple[Array, ...]
) -> dict[str, Message | Places]:
    """Return the messages by parameter name, rebuilt with their arrays."""
    given: dict[str, Message | Places] = {}
    at = 0
    for name, header in messages:
        count = len(header.array_fields)
        given[name] = unpack(header, arrays[at : at + count])
        at += count
    return given
