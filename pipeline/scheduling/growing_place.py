"""A place that grows: its states on their way through the reconstruction, beside the clips.

While the stream runs, a stage may return a state of the place with a clip: messages that hold the
whole place as known so far. A state passes through the parts of the chain one after the other: the
`sections` of the reconstruction (poses, depth, surface), then the splats. Each part works on one
state, while another may wait. For a camera a newer one replaces it, so there are at most two states
a part, whatever the delay, and no clip waits for them. Only the last state of a place or a stretch
is kept; where several of these wait, the part before them pauses. While none waits, splats receive
the last one again, as long as they improve. For a file all are reconstructed, in order, so that the
result does not depend on the speed of the workers; splats are trained once, at the end.
"""

from __future__ import annotations

import logging
from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from pipeline.chain import PARTS, sections
from pipeline.config import BEHIND_S, BEHIND_WARNING
from pipeline.contract import Loss
from pipeline.contract.places import keeps_beginning, lacks_surface
from pipeline.scheduling.decisions import Decision, PlaceCutShort, Ready, Release
from pipeline.scheduling.tasks import Outputs, StageState, StreamInfo, Task, WorkItem
from pipeline.worker import MessageRef, Processed

__all__ = ["GrowingPlace", "grows"]

log = logging.getLogger(__name__)

MOST_WAITING = 2
"""Number of states that may wait for a part; with one more, the part before it pauses."""


def grows(stages: Iterable[StageState]) -> bool:
    """Return whether the place is reconstructed while the stream runs."""
    return any(stage.runs and stage.planned.link.stage.grows for stage in stages)


@dataclass(eq=False)
class _State:
    """The place as it was known at one time."""

    messages: Outputs = field(default_factory=Outputs)
    archived: bool = False
    """Whether later states may lack its views, so that none replaces it before the splats."""
    index: tuple[int, ...] = ()
    """Source indices of its views; before the poses, of its keyframes."""
    dropped_before: int = 0
    """See `Views.dropped_before`."""


@dataclass(eq=False)
class _Part:
    """A part of the chain, and the state that it works on."""

    stages: tuple[StageState, ...]
    waiting: deque[_State] = field(default_factory=deque[_State])
    """States that it has not begun."""
    state: _State = field(default_factory=_State)
    """The state that it works on; without messages for none."""
    left: deque[StageState] = field(default_factory=deque[StageState])
    """Stages that have not received this state."""
    task: Task | None = None
    missed: tuple[StageState, tuple[int, ...], Loss | None] | None = None
    """Stage for which the last state was lost, and its `_State.index`."""
    repeats: bool = False
    """Whether this state passes through the stages again, unless another one waits by then."""
    seconds: float = 0.0
    """Time that the stages have taken for this state."""
    delay_s: float = 0.0
    """Time that they took for the last one, if the next one waited then."""

    @property
    def idle(self) -> bool:
        """Whether there is nothing to do."""
        return not (self.state.messages or self.waiting)


class GrowingPlace:
    """The states of one stream's place."""

    def __init__(
        self, stages: Sequence[StageState], info: StreamInfo, decisions: deque[Decision]
    ) -> None:
        """See `StreamGraph` for the arguments."""
        self.info = info
        self._decisions = decisions
        running = [stage for stage in stages if stage.runs]
        self._reconstruction = [
            _Part(tuple(running[n] for n in section))
            for section in sections([stage.planned.link for stage in running])
        ]
        self._splats = _Part(tuple(stage for stage in running if stage.planned.link.part == 2))
        self._parts = [*self._reconstruction, self._splats]
        self._newest = -1
        """Number of the clip that the newest state came with."""
        self._tasks = 0
        self._ended = self._fell_behind = False

    @property
    def stages(self) -> list[StageState]:
        """Stages that receive the states; none if the place does not grow."""
        stages = [stage for part in self._route for stage in part.stages]
        return [stage for stage in stages if not stage.stopped] if grows(stages) else []

    @property
    def behind(self) -> bool:
        """Whether the source must wait for the reconstruction; a camera cannot."""
        return not self.info.live and any(part.waiting for part in self._reconstruction)

    @property
    def delay_s(self) -> float:
        """See `Context.delay_s`; always 0 for a file."""
        if self._ended or not self.info.live:
            return 0.0
        return max((part.delay_s for part in self._reconstruction), default=0.0)

    def add(self, item: WorkItem, messages: Outputs, index: tuple[int, ...]) -> None:
        """Add the state that a stage returned with a clip; see `Processed.index`."""
        if self._ended or item.number <= self._newest:
            # The stage was restarted, and returns it again.
            self._release(messages)
            return
        self._newest = item.number
        self._enter(self._parts[0], _State(messages, index=index))

    def done(self, task: Task, outputs: Outputs) -> None:
        """Add what a stage made of a state, and pass it on."""
        part = self._part_of(task)
        if part is None:
            self._release(outputs)
            return
        part.task, messages = None, part.state.messages
        self._release({kind: messages.pop(kind, None) for kind in outputs})
        messages |= outputs
        self._release({kind: messages.pop(kind) for kind in messages.keys() - self._needed(part)})
        if not messages:
            self._leave(part)
        self._advance(part)

    def record(self, task: Task, outcome: Processed, seconds: float) -> None:
        """Record what a stage said about a state, and how long it took; call it before `done`."""
        part = self._part_of(task)
        if part is not None:
            part.repeats |= outcome.improving and not self._ended
            part.state.archived |= outcome.archived
            if outcome.index:
                part.state.index, part.state.dropped_before = outcome.index, outcome.dropped_before
            part.seconds += seconds

    def missed(self, task: Task, failure: Loss | None = None) -> None:
        """Note that a stage made nothing of a state; a loss, unless the next one holds it."""
        part = self._part_of(task)
        if part is None or part is self._splats:
            return
        if part.state.archived and failure is None:
            self._decisions.append(PlaceCutShort(self.info, task.stage))
        elif part in self._reconstruction[1:] or not self.info.live:
            # The poses of a camera report what they miss. A file must not depend on faults.
            part.missed = task.stage, part.state.index, failure
        if task.stage.planned.link.stage.archives:
            # Its files would replace those of a place that has not been kept yet.
            self._release(part.state.messages)
            part.state.messages.clear()

    def not_made(self, task: Task, why: Loss) -> None:
        """Note that a state does not allow what a stage makes; the next one may."""
        part = self._part_of(task)
        if part and lacks_surface(task.stage.planned.link.ports.makes, len(part.state.index)):
            self.missed(task, why)

    def finished(self, outcome: Processed) -> None:
        """Report the missed states that the finished place lacks, given its poses' outcome."""
        for part in self._reconstruction[1:]:
            self._check_missed(part, outcome)

    def lost(self, task: Task) -> None:
        """Give up the state of a task: its messages were lost with a machine."""
        part = self._part_of(task)
        if part is not None:
            self.missed(task)
            self._release(part.state.messages)
            part.task, part.state = None, _State()
            self._leave(part)
            self._advance(part)

    def leave_out(self, stage: StageState) -> None:
        """Continue without a stage that has been given up."""
        for part in self._parts:
            if part.task is not None and part.task.stage is stage:
                self.done(part.task, {})

    def feeds(self, stage: StageState) -> bool:
        """Return whether a stage makes the states."""
        return any(set(part.stages) & set(stage.consumers) for part in self._reconstruction)

    def may_end(self) -> bool:
        """Return whether the last message about the place may be made now.

        The newest state reaches the files first: refining the finished place takes longer.
        """
        if not all(part.idle for part in self._reconstruction):
            return False
        self.close()
        return True

    def close(self) -> None:
        """Drop all states, except for the arguments of tasks that run."""
        self._ended = True
        for part in self._parts:
            while part.waiting:
                self._release(part.waiting.popleft().messages)
            part.left.clear()
            part.repeats = False

    def abandon(self) -> list[MessageRef]:
        """Return all messages that are still held, after the stream has ended."""
        held = [state.messages for part in self._parts for state in (part.state, *part.waiting)]
        for part in self._parts:
            part.state, part.task = _State(), None
            part.waiting.clear()
        return [message for messages in held for message in messages.values() if message]

    # ------------------------------------------------------------------------------------------

    @property
    def _route(self) -> list[_Part]:
        """Parts that a state passes through."""
        return self._parts if self.info.live else self._reconstruction

    def _part_of(self, task: Task) -> _Part | None:
        return next((part for part in self._parts if part.task is task), None)

    def _enter(self, part: _Part, state: _State) -> None:
        if self.info.live and part.waiting and not self._keeps_last(part, state):
            self._release(part.waiting.pop().messages)
        part.waiting.append(state)
        self._advance(part)

    def _keeps_last(self, part: _Part, newer: _State) -> bool:
        """Return whether a newer state must not replace the last one that waits for a part."""
        # No clip may wait for the poses. They report what they miss.
        if part is self._splats or (part is self._parts[0] and len(part.waiting) >= MOST_WAITING):
            return False
        last = part.waiting[-1]
        return last.archived or not keeps_beginning(last.index, newer.index)

    def _advance(self, part: _Part) -> None:
        """Offer the next task, unless one is under way."""
        while part.task is None and not part.idle:
            if not part.state.messages:
                if any(len(after.waiting) > MOST_WAITING for after in self._after(part)[:1]):
                    return
                part.state, part.left = part.waiting.popleft(), deque(part.stages)
                self._check_missed(part, part.state)
                if len(part.waiting) == MOST_WAITING and part is not self._parts[0]:
                    self._advance(self._parts[self._parts.index(part) - 1])
            elif part.left:
                self._offer(part, part.left.popleft())
            elif part.repeats and not part.waiting:
                part.left, part.repeats = deque(part.stages), False
            else:
                self._leave(part)

    def _check_missed(self, part: _Part, following: _State | Processed) -> None:
        """Report a state that a part has missed, unless the following one continues it."""
        if part.missed is not None:
            (stage, index, failure), part.missed = part.missed, None
            if not keeps_beginning(index, following.index, following.dropped_before):
                self._decisions.append(PlaceCutShort(self.info, stage, failure))

    def _offer(self, part: _Part, stage: StageState) -> None:
        taken = None if stage.stopped else stage.planned.link.ports.take(part.state.messages)
        if taken is not None:
            stage.opened = True
            self._tasks += 1
            part.task = Task(self.info, stage, "grow", arguments=taken, place=self._tasks)
            self._decisions.append(Ready(part.task))

    def _leave(self, part: _Part) -> None:
        """End the work on a state, and pass it on if anything was made of it."""
        state, part.state, part.repeats = part.state, _State(), False
        part.left.clear()
        part.delay_s, part.seconds = part.seconds if part.waiting else 0.0, 0.0
        if self.delay_s > BEHIND_S and not self._fell_behind:
            self._fell_behind = True
            log.warning("%s: %s", self.info.name, BEHIND_WARNING)
        later = self._after(part)
        if later and state.messages.keys() & PARTS.keys() & self._needed(part):
            self._enter(later[0], state)
        else:
            self._release(state.messages)

    def _after(self, part: _Part) -> list[_Part]:
        """Return the parts that a state reaches after one."""
        parts = self._route
        return [] if self._ended or part is self._splats else parts[parts.index(part) + 1 :]

    def _needed(self, part: _Part) -> set[type]:
        """Return the types of message that later stages read."""
        later = list(part.stages if part.repeats else part.left)
        later += [stage for other in self._after(part) for stage in other.stages]
        return {kind for stage in later for kind in stage.planned.link.ports.reads}

    def _release(self, messages: Outputs) -> None:
        for message in messages.values():
            if message is not None:
                self._decisions.append(Release(message))
