"""A place that grows: its states on their way through the reconstruction, beside the clips.

While the stream runs, a stage may return a state of the place with a clip: messages that hold the
whole place as known so far. A state passes through the stages of the reconstruction one after the
other, then through those of the splats. Each of these two parts of the chain works on one state,
while another may wait. For a camera a newer one replaces it, so there are at most four states,
whatever the delay, and no clip waits for them. While none waits, splats receive the last one again,
as long as they improve. For a file all are reconstructed, in order, so that the result does not
depend on the speed of the workers; splats are trained once, at the end.
"""

from __future__ import annotations

from collections import deque
from collections.abc import Iterable, Sequence
from dataclasses import dataclass, field

from pipeline.scheduling.decisions import Decision, Ready, Release
from pipeline.scheduling.tasks import Outputs, StageState, StreamInfo, Task, WorkItem
from pipeline.worker import MessageRef

__all__ = ["GrowingPlace", "grows"]


def grows(stages: Iterable[StageState]) -> bool:
    """Return whether the place is reconstructed while the stream runs."""
    return any(stage.runs and stage.planned.link.stage.grows for stage in stages)


@dataclass(eq=False)
class _Part:
    """A part of the chain, and the state that it works on."""

    stages: tuple[StageState, ...]
    waiting: deque[Outputs] = field(default_factory=deque[Outputs])
    """States that it has not begun."""
    messages: Outputs = field(default_factory=Outputs)
    """The state that it works on; empty for none."""
    left: deque[StageState] = field(default_factory=deque[StageState])
    """Stages that have not received this state."""
    task: Task | None = None
    repeats: bool = False
    """Whether this state passes through the stages again, unless another one waits by then."""

    @property
    def idle(self) -> bool:
        """Whether there is nothing to do."""
        return not (self.messages or self.waiting)


class GrowingPlace:
    """The states of one stream's place."""

    def __init__(
        self, stages: Sequence[StageState], info: StreamInfo, decisions: deque[Decision]
    ) -> None:
        """See `StreamGraph` for the arguments."""
        self.info = info
        self._decisions = decisions
        self._reconstruction, self._splats = (
            _Part(tuple(s for s in stages if s.runs and s.planned.link.part == part))
            for part in (1, 2)
        )
        self._newest = -1
        """Number of the clip that the newest state came with."""
        self._tasks = 0
        self._ended = False

    @property
    def behind(self) -> bool:
        """Whether the source must wait for the reconstruction; a camera cannot."""
        return not self.info.live and bool(self._reconstruction.waiting)

    def add(self, item: WorkItem, messages: Outputs) -> None:
        """Add the state that a stage returned with a clip."""
        if self._ended or item.number <= self._newest:
            # The stage was restarted, and returns it again.
            self._release(messages)
            return
        self._newest = item.number
        self._enter(self._reconstruction, messages)

    def done(self, task: Task, outputs: Outputs) -> None:
        """Add what a stage made of a state, and pass it on."""
        part = self._part_of(task)
        if part is None:
            self._release(outputs)
            return
        part.task = None
        self._release({kind: part.messages.pop(kind, None) for kind in outputs})
        part.messages |= outputs
        needed = self._needed(part)
        unneeded = part.messages.keys() - needed
        self._release({kind: part.messages.pop(kind) for kind in unneeded})
        self._advance(part)

    def repeat(self, task: Task) -> None:
        """Note that the state of a task is worth another pass; call it before `done`."""
        part = self._part_of(task)
        if part is not None and not self._ended:
            part.repeats = True

    def lost(self, task: Task) -> None:
        """Give up the state of a task: its messages were lost with a machine."""
        part = self._part_of(task)
        if part is not None:
            part.left.clear()
            part.task, part.repeats = None, False
            self._release(part.messages)
            part.messages = {}
            self._advance(part)

    def leave_out(self, stage: StageState) -> None:
        """Continue without a stage that has been given up."""
        for part in (self._reconstruction, self._splats):
            if part.task is not None and part.task.stage is stage:
                self.done(part.task, {})

    def feeds(self, stage: StageState) -> bool:
        """Return whether a stage makes the states."""
        return any(consumer in self._reconstruction.stages for consumer in stage.consumers)

    def may_end(self) -> bool:
        """Return whether the last message about the place may be made now.

        The newest state reaches the files first: refining the finished place takes longer.
        """
        if not self._reconstruction.idle:
            return False
        self.close()
        return True

    def close(self) -> None:
        """Drop all states, except for the arguments of tasks that run."""
        self._ended = True
        for part in (self._reconstruction, self._splats):
            while part.waiting:
                self._release(part.waiting.popleft())
            part.left.clear()
            part.repeats = False

    def abandon(self) -> list[MessageRef]:
        """Return all messages that are still held, after the stream has ended."""
        parts = (self._reconstruction, self._splats)
        held = [messages for part in parts for messages in (part.messages, *part.waiting)]
        for part in parts:
            part.messages, part.task = {}, None
            part.waiting.clear()
        return [message for messages in held for message in messages.values() if message]

    # ------------------------------------------------------------------------------------------

    def _part_of(self, task: Task) -> _Part | None:
        parts = (self._reconstruction, self._splats)
        return next((part for part in parts if part.task is task), None)

    def _enter(self, part: _Part, messages: Outputs) -> None:
        while self.info.live and part.waiting:
            self._release(part.waiting.pop())
        part.waiting.append(messages)
        self._advance(part)

    def _advance(self, part: _Part) -> None:
        """Offer the next task, unless one is under way."""
        while part.task is None and not part.idle:
            if not part.messages:
                part.messages, part.left = part.waiting.popleft(), deque(part.stages)
            elif part.left:
                self._offer(part, part.left.popleft())
            elif part.repeats and not part.waiting:
                part.left, part.repeats = deque(part.stages), False
            else:
                self._leave(part)

    def _offer(self, part: _Part, stage: StageState) -> None:
        taken = None if stage.stopped else stage.planned.link.ports.take(part.messages)
        if taken is not None:
            stage.opened = True
            self._tasks += 1
            part.task = Task(self.info, stage, "grow", arguments=taken, place=self._tasks)
            self._decisions.append(Ready(part.task))

    def _leave(self, part: _Part) -> None:
        """Pass a state on to the splats."""
        messages, part.messages, part.repeats = part.messages, {}, False
        if part is self._reconstruction and self._needed(part):
            self._enter(self._splats, messages)
        else:
            self._release(messages)

    def _needed(self, part: _Part) -> set[type]:
        """Return the types of message that later stages read."""
        later = list(part.stages if part.repeats else part.left)
        if part is self._reconstruction and self.info.live and not self._ended:
            later += self._splats.stages
        return {kind for stage in later for kind in stage.planned.link.ports.reads}

    def _release(self, messages: Outputs) -> None:
        for message in messages.values():
            if message is not None:
                self._decisions.append(Release(message))
