"""The local runner: one process, a chain of generators, bounded prefetching after clip stages.

Work items pass through the chain: the source yields a clip's `Frames`, and every stage adds its
results. At the end of the stream, `finish` is called on each stage in turn, and its messages
continue as a separate item. Stages that may crash run in child processes
(`pipeline.worker.ChildProcess`).
"""

from __future__ import annotations

import logging
import math
import time
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field
from typing import Any

from pipeline.chain import HEAD, STREAM_LEVEL, sections
from pipeline.config import BEHIND_S, BEHIND_WARNING, HEAD_DEADLINE_S, SPLAT_PATIENCE_S, RunOptions
from pipeline.contract import (
    Actions,
    Context,
    DepthMaps,
    Event,
    Frames,
    Keyframes,
    Loss,
    Message,
    Places,
    Probe,
    Progress,
    Source,
    Splats,
    Stage,
    Views,
)
from pipeline.contract.places import by_type, context_of_place, lacks_surface
from pipeline.contract.stage import LATE_S, iterate
from pipeline.errors import PartNotMade, Reel3dError, WorkerDied
from pipeline.local.items import (
    EVENTS,
    Items,
    Messages,
    MissedStates,
    after_first,
    ahead_of_clip,
    close_items,
    is_events,
    is_finished,
    is_growing,
    keeps_last,
    only,
    repeated,
)
from pipeline.local.prefetch import Prefetch
from pipeline.storage import PlannedStage, RunFolder
from pipeline.storage.plan import taint_archives
from pipeline.telemetry import LiveWarnings, ProgressListener
from pipeline.telemetry.meter import add_loss
from pipeline.worker import (
    ChildProcess,
    EventLog,
    Failure,
    StageBug,
    can_roll_back,
    continues,
    judge_source,
    judge_stage,
    no_frames,
    one_line,
    process_once,
    process_or_roll_back,
    process_places,
)

__all__ = ["LocalRunner"]

log = logging.getLogger(__name__)

POSES_NICENESS, NICENESS = 5, 10
"""Of the poses while a camera runs, and of the rest of the reconstruction. Events come first; depth
and surface catch up faster than poses, since they skip states."""

FEW_CORES = 4
"""Number of cores up to which the splats pause while the place is late. Their low priority is not
enough: Linux moves a waiting thread at once only to a core that runs nothing. Measured on two busy
cores: in a tenth of the time, the splats had one while the place waited for the other."""
MANY_PAUSES = 75
"""Number of pauses (15 s in total) after which a warning is logged."""

FIRST_PAUSE_S, LONGEST_PAUSE_S = 1.0, 60.0
"""Pauses of a stage that fails again and again while the place grows; each doubles the last."""


@dataclass
class LocalRunner:
    """Runs the stages of one source in this process."""

    planned_stages: list[PlannedStage]
    source: Source
    folder: RunFolder
    options: RunOptions
    listener: ProgressListener
    probe: Probe | None = None
    workers_peak_bytes: int = 0
    finished: bool = False
    """Whether the poses of a finished place have reached a stage."""
    _place: list[Prefetch[Messages]] = field(default_factory=list[Prefetch[Any]])
    """What waits for the parts of the chain that a growing place passes through."""
    _splats: Prefetch[Messages] | None = None
    """What waits for the last part."""
    _pauses: int = 0
    """Number of times that the splats had to pause."""
    _fell_behind: bool = False
    """Whether the place was ever `BEHIND_S` behind the camera."""
    _finished_at: float = math.inf
    """When the finished place of a camera reached the splats (`time.monotonic`, s); -inf once an
    error has ended the run."""

    def __post_init__(self) -> None:
        self.warnings = LiveWarnings(self.listener, live=self.live)

    def run(self) -> None:
        """Run the planned stages; on return every stage has its state and meter.

        Raises:
            SourceError: The source cannot be used.
            OutputError: The disk is full.
        """
        items: Items = iter(())
        head = [planned for planned in self.planned_stages if planned.link.step in HEAD]
        if all(planned.action == "run" for planned in head):
            items = Prefetch(self._head(head), self.options.prefetch, "decode")
        body = [planned for planned in self.planned_stages if planned.link.step not in HEAD]
        first, *later = self._parts(body)
        runners = {p.name: _StageRunner(p, self) for p in body if p.action == "run"}
        items = self._chain(first, items, runners)
        opened, niceness = False, 0
        while later:
            # What happens is known while the place is still being reconstructed, and a place that
            # grows does not wait for its splats. Those of a file are trained once, at its end.
            wanted = {kind for part in later for one in part for kind in one.link.ports.reads}
            items = only(items, wanted, growing=self.live or len(later) > 1)
            if self.live and len(later) == 1:
                items = self._noting_the_end(items)
            kept = keeps_last if len(later) > 1 else None
            rules: dict[str, Any] = {"replaced": is_growing, "kept": kept, "small": is_events}
            items = Prefetch(items, 1, "place", niceness=niceness, **(rules if self.live else {}))
            if len(later) > 1:
                # Splats take all the time that is left.
                self._place.append(items)
            else:
                self._splats = items
                items = repeated(items)
            if self.live:
                niceness = NICENESS if opened else POSES_NICENESS
            if not opened:
                items, opened = self._opening(items, list(runners.values())), True
            items = self._chain(later.pop(0), items, runners)
        try:
            for _ in items:
                pass
        finally:
            close_items(items)

    @property
    def live(self) -> bool:
        """Whether the source is a camera."""
        return any(planned.link.stage.live for planned in self.planned_stages)

    @property
    def _events_alone(self) -> bool:
        """Whether no stage takes events together with the clip in which they became known."""
        reads = (set(planned.link.ports.reads) for planned in self.planned_stages)
        return all(kinds <= EVENTS for kinds in reads if kinds & EVENTS)

    def _parts(self, body: list[PlannedStage]) -> list[list[PlannedStage]]:
        """Return the parts of the chain, each of which may lag behind the one before."""
        events, splats = ([p for p in body if p.link.part == part] for part in (0, 2))
        place = sections([planned.link for planned in body])
        return [events, *([body[n] for n in section] for section in place), splats]

    def _chain(
        self, planned_stages: list[PlannedStage], items: Items, runners: dict[str, _StageRunner]
    ) -> Items:
        """Pass the items through some of the stages."""
        for planned in planned_stages:
            if planned.action == "skip":
                continue
            if planned.action == "replay":
                items = self._replay(planned, items)
                continue
            items = runners[planned.name].pump(items)
            makes = set(planned.link.ports.makes)
            if self.live and makes & EVENTS and self._events_alone:
                items = ahead_of_clip(items, EVENTS)
            if Keyframes in makes:
                items = ahead_of_clip(items, {Keyframes})
            if planned.link.stage.scope == "clip" and Frames in planned.link.ports.reads:
                items = Prefetch(items, self.options.prefetch, planned.name)
        return items

    def _opening(self, items: Items, runners: list[_StageRunner]) -> Items:
        """Open the stages of the place ahead: libraries and kernels take a second to load.

        All are opened with the first keyframes, long before there is a place; for a file, the
        process of the first one loads beside the decoding of the first clips.
        """
        if self.live:
            return after_first(items, lambda: [runner.prepare() for runner in runners])
        ahead = [runner for runner in runners if runner.opens_ahead]
        for runner in ahead[:1]:
            runner.open()
        return after_first(items, lambda: [runner.open() for runner in ahead[1:]])

    def _noting_the_end(self, items: Items) -> Items:
        """Pass the states of a place on, and record when it no longer grows."""
        try:
            for item in items:
                if is_finished(item):
                    self._finished_at = min(self._finished_at, time.monotonic())
                yield item
            self._finished_at = min(self._finished_at, time.monotonic())
        except Exception:
            # The error waits behind the splats, which would pause for the place for ever.
            self._finished_at = -math.inf
            raise
        finally:
            close_items(items)

    def overdue(self) -> bool:
        """Return whether the finished place has waited too long for earlier states."""
        return time.monotonic() > self._finished_at + SPLAT_PATIENCE_S

    def short_of_time(self) -> bool:
        """Return whether the growing place needs every core, and does not wait for the splats."""
        waits = self._splats is not None and self._splats.blocks
        short = self.options.threads <= FEW_CORES and self._delay_s() > LATE_S and not waits
        self._pauses += short
        if short and self._pauses == MANY_PAUSES:
            log.warning(
                "the splats wait, since poses and surface need all cores; they go on when the "
                "camera moves more slowly, rests or stops"
            )
        return short

    def context(self, name: str, report: Callable[[Event], None]) -> Context:
        """Return the context of a stage that starts from its initial state."""
        self.folder.clear_scratch(name)
        return Context(
            seed=self.options.seed,
            threads=self.options.threads,
            grows=self.planned_stages[0].grows,
            folder=self.folder.path,
            scratch=self.folder.scratch(name),
            delay_s=self._delay_s,
            report=report,
        )

    def _delay_s(self) -> float:
        return max((part.delay_s for part in self._place), default=0.0)

    def _warn_if_behind(self) -> None:
        if not self._fell_behind and self._delay_s() > BEHIND_S:
            self._fell_behind = True
            log.warning(BEHIND_WARNING)

    def report_of(self, planned: PlannedStage) -> Callable[[Event], None]:
        """Return the receiver of a stage's events."""

        def report(event: Event) -> None:
            if isinstance(event, Progress):
                self.listener.on_progress(planned.name, event.done, event.total, event.note)
            self.warnings.take(planned.name, event)
            planned.meter.take(event)

        return report

    def _head(self, head: list[PlannedStage]) -> Items:
        """Decode and sample in one child process; yield an item per clip."""
        decode, sample = head
        stages = [planned.link.stage(planned.link.choice.options) for planned in head]
        child = ChildProcess(
            stages,
            [(planned.link.choice.step, planned.link.choice.model) for planned in head],
            silence_s=HEAD_DEADLINE_S,
        )
        self.listener.on_stage_start(decode.name)
        try:
            child.open(
                self.context(sample.name, _forget), [self.report_of(planned) for planned in head]
            )
            with decode.meter.timed():
                for frames in self._clips(child, live=decode.link.stage.live):
                    sample.meter.items += len(frames.images) - frames.overlap
                    decode.meter.items = sample.meter.items
                    self.folder.check_in_place()
                    self._warn_if_behind()
                    yield {Frames: frames}
                    total = self.probe.duration_s if self.probe else None
                    self.listener.on_position(float(frames.pts_ns[-1]) / 1e9, total)
        except (Reel3dError, StageBug) as error:
            verdict = judge_source(_failure_of(error), self.source.shown, sample.meter.items)
            if isinstance(verdict, Reel3dError):
                raise verdict from error
            decode.meter.losses.append(verdict)
            decode.tainted = True
        finally:
            self.workers_peak_bytes = max(self.workers_peak_bytes, child.peak_memory_bytes)
            child.close()
        self.warnings.end()
        if not sample.meter.items:
            raise no_frames(self.source.shown, live=decode.link.stage.live)
        for planned in head:
            planned.state = "made"
            planned.finalize(self.folder)
            self.listener.on_stage_end(planned.name, planned.state, planned.meter)

    def _clips(self, child: ChildProcess, *, live: bool) -> Iterator[Frames]:
        """Yield the clips of the source; if the process of a camera dies, start another one."""
        clips = deaths = 0
        while True:
            try:
                if deaths:
                    child.restart()
                for message in child.process({"source": self.source, "place": clips}):
                    if isinstance(message, Probe):
                        if self.probe is None:
                            self.probe = message
                            facts = {**self.folder.facts(), "probe": message.as_dict()}
                            self.folder.write_facts(facts)
                        continue
                    assert isinstance(message, Frames)
                    clips += 1
                    deaths = 0
                    yield message
                return
            except WorkerDied as error:
                deaths += 1
                if not live or not clips or deaths >= self.options.attempts:
                    raise
                log.warning("%s; it is started again", error)

    def _replay(self, planned: PlannedStage, items: Items) -> Items:
        """Add messages saved by an earlier run to the item to which the stage would add them."""
        assert planned.entry is not None
        messages = by_type(self.folder.kept(file) for file in planned.entry.kept)
        handed = not messages
        try:
            for item in items:
                # Some of its inputs may be left out as well, since no other stage needs them.
                beside = any(wanted in item for wanted in planned.link.ports.reads)
                if not handed and beside and Frames not in item:
                    item.update(messages)
                    handed = True
                yield item
            if not handed:
                yield messages
        finally:
            close_items(items)


class _StageRunner:
    """One stage of the chain."""

    def __init__(self, planned: PlannedStage, runner: LocalRunner) -> None:
        self._planned = planned
        self._runner = runner
        self._stage: Stage[Any] | None = None
        self._child: ChildProcess | None = None
        self._events = EventLog(runner.folder.scratch(planned.name) / "messages.jsonl")
        self._persisted: list[str] = []
        self._missed = MissedStates(planned.link, live=runner.live)
        self._started = False
        self._stopped = False
        self._end_reported = False
        self._growing = False
        """Whether the last item belongs to a place that still grows."""
        self._deaths = 0
        """Number of deaths of its process in a row."""
        self._died = False
        """Whether its process must be started again."""
        self._pause_s = FIRST_PAUSE_S
        self._again_at = 0.0
        """When it takes a state of a growing place again (`time.monotonic`, s)."""

    @property
    def opens_ahead(self) -> bool:
        """Whether its process is started before it is needed; that of the splats can wait."""
        return self._planned.link.part == 1 and self._planned.link.stage.isolated

    def prepare(self) -> None:
        """Open a stage of the place and load its kernels, or start the process of the splats.

        That start takes 0.7 CPU s, which the first states of the surface cannot spare.
        """

        def ready() -> Iterator[Any]:
            self.open()
            if not self._planned.link.stage.isolated:
                self._planned.link.stage.compile_kernels()
            return iter(())

        if self._planned.link.part == 1 or Splats in self._planned.link.ports.makes:
            self._attempt({}, "the stream", ready)

    def pump(self, items: Items) -> Items:
        """Process every item, add the stage's results, and pass it on."""
        try:
            for item in items:
                self._feed(item)
                # Its files would replace those of a place that has not been kept yet.
                if not (self._planned.link.stage.archives and self._missed.last and Views in item):
                    yield item
                # The next state of a place may take minutes, and as much memory again.
                del item
            last: Messages = {}
            if self._stage is not None and not self._stopped:
                self._attempt(last, "the end of the stream", self._finish)
            self._finalize()
            if last:
                yield last
        finally:
            self._close()
            close_items(items)

    def _feed(self, item: Messages) -> None:
        arguments = None if self._stopped else self._planned.link.ports.take(item)
        if arguments is None:
            return
        clip = item[Frames].clip if Frames in item else "the stream"
        if not self._started:
            self._started = True
            self._runner.listener.on_stage_start(self._planned.name)
        several = any(isinstance(message, Places) for message in arguments.values())
        was_growing = self._growing
        self._growing = self._planned.link.part > 0 and any(
            getattr(message, "growing", False) for message in item.values()
        )
        if cut_short := self._missed.before(item):
            self._planned.tainted = True
            if not self._runner.live:
                taint_archives(self._runner.planned_stages)
            self._runner.warnings.take(self._planned.name, cut_short)
        if self._growing and time.monotonic() < self._again_at:
            self._missed.note(item)
            return
        if self._growing and self._runner.overdue():
            return
        exports_splats = self._planned.link.part == 2 and not self._planned.link.ports.makes
        if self._growing and self._runner.finished and exports_splats:
            # They are in another world than the files that are about to be written.
            return
        if is_finished(item):
            self._runner.finished = True
        if DepthMaps in self._planned.link.ports.makes:
            self._planned.meter.keep_warnings_if_left(item.get(Views))
        if was_growing:
            # Only what is said of the latest state of the place counts.
            self._planned.meter.forget_reports()
        if self._stage is None and not several:
            self._attempt({}, clip, self._opened)
            if self._stage is None or self._stopped:
                return
        self._planned.meter.items += 1
        if not self._growing:
            self._deaths = 0
        process = self._process_places if several else self._process
        began = time.monotonic()
        self._attempt(item, clip, lambda: process(arguments))
        link = self._planned.link
        if Frames in item and link.part == 0:
            lasts_s = float(item[Frames].pts_ns[-1] - item[Frames].pts_ns[0]) / 1e9
            self._runner.warnings.timed(link.name, time.monotonic() - began, lasts_s)
        if not (Frames in link.ports.reads or self._growing or link.finishes):
            # The stage has processed its whole stream, so it has ended, whatever follows.
            self._end_reported = True
            state = self._planned.state if self._stopped else "made"
            self._runner.listener.on_stage_end(self._planned.name, state, self._planned.meter)

    def _opened(self) -> Iterator[Any]:
        self.open()
        return iter(())

    def open(self) -> None:
        """Open the stage; a process of its own does so while this one goes on."""
        link, runner = self._planned.link, self._runner
        report = runner.report_of(self._planned)
        self._stage = link.stage(link.choice.options)
        if link.stage.isolated:
            self._child = ChildProcess([self._stage], [(link.choice.step, link.choice.model)])
            self._child.open(runner.context(self._planned.name, _forget), [report])
        else:
            self._stage.open(runner.context(self._planned.name, report))

    def _process(self, arguments: dict[str, Any]) -> Iterator[Any]:
        if self._child is not None:
            runner, splats = self._runner, Splats in self._planned.link.ports.makes
            return self._living_child(self._child).process(
                arguments,
                give_up=runner.overdue if self._growing else None,
                pause=runner.short_of_time if self._growing and splats else None,
            )
        assert self._stage is not None
        link = self._planned.link
        if self._runner.live and can_roll_back(link.stage, link.ports):
            self._stage, messages = process_or_roll_back(self._stage, link.name, arguments)
            return iter(messages)
        return iterate(self._stage.process(**arguments))

    def _process_places(self, arguments: dict[str, Any]) -> Iterator[Any]:
        """Process every place with a new stage, unless this one `continues` with it."""
        link, runner = self._planned.link, self._runner
        base = runner.context(self._planned.name, runner.report_of(self._planned))

        def process(number: int, of_place: dict[str, Any]) -> list[Message]:
            if self._stage is not None and continues(link.ports, number):
                return list(self._process(of_place))
            context = context_of_place(base, number, arguments)
            stage = link.stage(link.choice.options)
            if not link.stage.isolated:
                return process_once(stage, context, of_place, self._stage)
            child = ChildProcess([stage], [(link.choice.step, link.choice.model)])
            try:
                child.open(context, [context.report])
                return [*child.process(of_place), *child.finish()]
            finally:
                runner.workers_peak_bytes = max(runner.workers_peak_bytes, child.peak_memory_bytes)
                child.close()

        return iter(process_places(link.ports, arguments, process, base.report))

    def _finish(self) -> Iterator[Any]:
        if self._child is not None:
            return self._living_child(self._child).finish()
        assert self._stage is not None
        return iterate(self._stage.finish())

    def _living_child(self, child: ChildProcess) -> ChildProcess:
        if self._died:
            child.restart()
            self._died = False
        return child

    def _start_later(self, why: str) -> None:
        """Start the stage again with a later state of the growing place.

        That holds the same as those before, and more, so the stage is never given up.
        """
        log.warning("%s: %s; it is tried again in %g s", self._planned.name, why, self._pause_s)
        self._again_at = time.monotonic() + self._pause_s
        self._pause_s = min(2 * self._pause_s, LONGEST_PAUSE_S)
        if self._child is not None:
            self._died = True
        else:
            self._close()
            self._stage = None

    def _attempt(self, item: Messages, where: str, call: Callable[[], Iterator[Any]]) -> None:
        """Call the stage; add its messages to the item, and turn an exception into a loss."""
        planned = self._planned
        made: list[Any] = []
        try:
            with planned.meter.timed():
                for message in call():
                    made.append(message)
                self._take(item, made)
            self._deaths, self._pause_s = 0, FIRST_PAUSE_S
        except Exception as error:
            if isinstance(error, WorkerDied):
                self._deaths += 1
                self._died = self._child is not None
                if self._deaths == 1:
                    log.warning("%s; it is started again", error)
                    self._attempt(item, where, call)
                    return
            self._take(item, made)
            if self._growing and isinstance(error, PartNotMade):
                loss = Loss(what=planned.makes_shown, why=str(error))
                self._runner.warnings.not_yet(planned.name, loss)
                if Views in item and lacks_surface(
                    planned.link.ports.makes, len(item[Views].index)
                ):
                    self._missed.note(item, loss)
                return
            one_clip = planned.link.stage.scope == "clip" and Frames in item
            verdict = judge_stage(_failure_of(error), planned.name, one_clip=one_clip)
            if verdict.costs == "run":
                raise
            what = f"clip {where}" if verdict.costs == "clip" else planned.makes_shown
            add_loss(planned.meter.losses, Loss(what=what, why=verdict.why, detail=verdict.detail))
            if self._growing:
                self._missed.note(item, planned.meter.losses[-1])
                self._start_later(verdict.why)
                return
            self._runner.warnings.take(planned.name, planned.meter.losses[-1])
            planned.tainted = planned.tainted or verdict.taints
            if verdict.costs == "stage":
                self._stopped = True
                planned.state = verdict.state

    def _take(self, item: Messages, made: list[Any]) -> None:
        """Add messages to the item, and save those about the whole stream."""
        planned = self._planned
        for message in made:
            if isinstance(message, Actions):
                self._events.add(message)
        for kind, message in by_type(made).items():
            item[kind] = message
            growing = self._growing or getattr(message, "growing", False)
            if kind in STREAM_LEVEL and not issubclass(kind, Actions) and not growing:
                self._persisted.append(self._runner.folder.keep(planned.name, planned.key, message))

    def _finalize(self) -> None:
        planned = self._planned
        if not self._stopped and (joined := self._events.joined()) is not None:
            self._persisted.append(self._runner.folder.keep(planned.name, planned.key, joined))
        if self._started and not self._stopped:
            planned.state = "made"
        planned.meter.losses += self._missed.losses
        planned.finalize(self._runner.folder, self._persisted)
        if not self._end_reported:
            self._runner.listener.on_stage_end(planned.name, planned.state, planned.meter)

    def _close(self) -> None:
        if self._child is not None:
            runner, peak = self._runner, self._child.peak_memory_bytes
            runner.workers_peak_bytes = max(runner.workers_peak_bytes, peak)
            self._child.close()
        elif self._stage is not None:
            try:
                self._stage.close()
            except Exception as error:
                # Closing only releases resources; an error here must not hide an earlier one.
                log.warning("%s did not close: %s", self._planned.name, one_line(Failure.of(error)))


def _failure_of(error: Exception) -> Failure:
    return error.failure if isinstance(error, StageBug) else Failure.of(error)


def _forget(event: Event) -> None:
    del event
