"""Segments from costs over time: fixed-lag Viterbi decoding with a minimum segment length."""

from __future__ import annotations

import math
from collections.abc import Sequence
from dataclasses import asdict, dataclass, field, replace
from typing import Any

import numpy as np
import numpy.typing as npt

__all__ = ["Decoder", "StateRun", "Step"]

Array = npt.NDArray[Any]

LONGEST_S = 1.0
"""Maximum weight of a step, so that one pair across a gap cannot outvote its neighbors."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Step:
    """A time interval and the cost of each state in it."""

    start_ns: int
    end_ns: int
    costs: Array
    """float64 [S] per second, 0..1 or slightly more."""
    trust: float = 1.0
    """Share of the image that supports the costs, 0..1."""

    @property
    def seconds(self) -> float:
        """Duration of the step, capped at `LONGEST_S`."""
        return min((self.end_ns - self.start_ns) / 1e9, LONGEST_S)


@dataclass(kw_only=True, slots=True)
class StateRun:
    """Consecutive steps of one state."""

    state: int
    start_ns: int
    end_ns: int
    evidence: float = 0.0
    """Sum of seconds * trust * margin over the second-best state."""
    seconds: float = 0.0

    @property
    def score(self) -> float:
        """Confidence, 0..1: twice the mean margin over the second-best state, clipped."""
        return float(np.clip(2 * self.evidence / max(self.seconds, 1e-9), 0, 1))


@dataclass(kw_only=True, slots=True)
class Decoder:
    """Decodes steps into runs of at least `shortest_ns`, each known as soon as its end is certain.

    The best path minimizes each step's cost times its seconds, plus `switch_s` per change of state.
    Paths that cost up to `margin_s` more are plausible. What all of them agree on is final, and so
    is the best path after `lag_ns`.
    """

    switch_s: float
    lag_ns: int
    shortest_ns: int
    longest_ns: int | None = None
    """Longer runs are returned in parts of this length, and a rest of `shortest_ns` or more."""
    margin_s: float = math.inf
    """At `switch_s` and above, no later step can make a path the best that is not plausible."""
    _steps: list[Step] = field(default_factory=list[Step])
    """Steps whose state is not final yet."""
    _final_state: int | None = None
    """Last final state, which precedes the open steps."""
    _pending: StateRun | None = None
    """Last run that is long enough, until its end is certain; it may absorb a short one."""
    _fresh: StateRun | None = None
    """Run after the pending one, still too short to be a segment."""
    _ended: tuple[int, int] | None = None
    """State of the last returned run, and the time (ns) before which it does not come back."""

    def push(self, *steps: Step, ahead: Sequence[Step] = ()) -> list[StateRun]:
        """Add steps and return the runs that have become final.

        Args:
            steps: The next steps.
            ahead: The steps after them, whose costs may still change. They are evidence for the
                states before them, and are passed again with the next call.
        """
        self._steps += steps
        following = [*self._steps, *ahead]
        if not following:
            return []
        final: list[StateRun] = []
        paths = self._plausible(following)
        while self._steps:
            agreed = (paths[0] == paths[0, 0]).all()
            if not agreed and following[-1].end_ns - self._steps[0].end_ns < self.lag_ns:
                break
            final += self._finalize(int(paths[0, 0]))
            paths = paths[1:, paths[0] == paths[0, 0]]
        following = following[len(following) - len(paths) :]
        ends = self._end_of_pending(following, paths)
        if ends is not None and self._pending is not None:
            for _ in range(ends):
                final += self._finalize(self._pending.state)
            final.append(self._pending)
            self._ended = self._pending.state, self._pending.end_ns + max(self.shortest_ns, 1)
            self._pending = None
        return final

    def flush(self) -> list[StateRun]:
        """Finalize and return all remaining runs."""
        final: list[StateRun] = []
        if self._steps:
            for state in self._plausible(self._steps)[:, 0].tolist():
                final += self._finalize(state)
        if self._pending and self._fresh:
            self._absorb()
        final += [run for run in (self._pending or self._fresh,) if run]
        self._final_state = self._pending = self._fresh = self._ended = None
        return final

    def snapshot(self) -> dict[str, Any]:
        """Return the open state as plain data."""
        steps = self._steps
        return {
            "times_ns": np.array([(s.start_ns, s.end_ns) for s in steps], np.int64).reshape(-1, 2),
            "costs": np.array([s.costs for s in steps], np.float64),
            "trust": [float(s.trust) for s in steps],
            "settled": self._final_state,
            "held": self._pending and asdict(self._pending),
            "fresh": self._fresh and asdict(self._fresh),
            "ended": self._ended and list(self._ended),
        }

    def restore(self, state: dict[str, Any]) -> None:
        """Resume from a snapshot."""
        self._steps = [
            Step(start_ns=start, end_ns=end, costs=costs, trust=trust)
            for (start, end), costs, trust in zip(
                state["times_ns"].tolist(), state["costs"], state["trust"], strict=True
            )
        ]
        self._final_state = state["settled"]
        self._pending = state["held"] and StateRun(**state["held"])
        self._fresh = state["fresh"] and StateRun(**state["fresh"])
        self._ended = state["ended"] and tuple(state["ended"])

    def _finalize(self, state: int) -> list[StateRun]:
        """Finalize the state of the first open step."""
        self._final_state = state
        return self._take(self._steps.pop(0), state)

    def _end_of_pending(self, steps: list[Step], paths: Array) -> int | None:
        """Return how many of the next steps belong to the pending run; None if that is uncertain.

        It has ended if all plausible paths leave it at the same time, and for long enough. Which
        state comes next need not be known.
        """
        pending, fresh = self._pending, self._fresh
        if pending is None or not steps:
            return None
        elsewhere = paths != pending.state
        first = 0
        if fresh is None:
            first = int(elsewhere[:, 0].argmax())
            if first >= len(self._steps) or elsewhere[:first].any():
                return None
        until_ns = (fresh or steps[first]).start_ns + max(self.shortest_ns, 1)
        if steps[-1].end_ns < until_ns:
            return None
        near = [step.start_ns < until_ns for step in steps[first:]]
        return first if elsewhere[first:][near].all() else None

    def _plausible(self, steps: Sequence[Step]) -> Array:
        """Return the plausible paths of the next steps, given the last final state (Viterbi).

        Returns:
            States, int64 [T, K]: a path a column, the best one first.
        """
        states = np.arange(len(steps[0].costs))
        total = np.zeros(len(states))
        if self._final_state is not None:
            total[states != self._final_state] = self.switch_s
        came_from: list[Array] = []
        for step in steps:
            best = int(np.argmin(total))
            came_from.append(np.where(total <= total[best] + self.switch_s, states, best))
            total = np.minimum(total, total[best] + self.switch_s) + step.costs * step.seconds
            if self._ended is not None and step.start_ns < self._ended[1]:
                total[self._ended[0]] = math.inf
        last = np.argsort(total, kind="stable")
        margin_s = min(self.margin_s, self.switch_s)
        paths = [last[total[last] <= total[last[0]] + margin_s]]
        for before in came_from[:0:-1]:
            paths.append(before[paths[-1]])
        return np.array(paths[::-1])

    def _take(self, step: Step, state: int) -> list[StateRun]:
        others = np.delete(step.costs, state)
        margin = float(others.min() - step.costs[state]) * step.trust
        piece = StateRun(
            state=state,
            start_ns=step.start_ns,
            end_ns=step.end_ns,
            evidence=margin * step.seconds,
            seconds=step.seconds,
        )
        if self._fresh is not None and self._fresh.state == state:
            _extend(self._fresh, piece)
        elif self._fresh is not None and self._pending is None:
            # Too short, with no run before it: the next run absorbs its time.
            piece.start_ns = self._fresh.start_ns
            self._fresh = piece
        else:
            if self._fresh is not None:
                self._absorb()
            if self._pending is not None and self._pending.state == state:
                _extend(self._pending, piece)
                return self._divide(self._pending)
            self._fresh = piece
        if self._fresh.end_ns - self._fresh.start_ns < self.shortest_ns:
            return []
        final = [self._pending] if self._pending is not None else []
        self._pending, self._fresh = self._fresh, None
        return final

    def _divide(self, run: StateRun) -> list[StateRun]:
        """Take the beginning off a run that is too long; both parts keep its score."""
        length_ns = run.end_ns - run.start_ns
        if self.longest_ns is None or length_ns < self.longest_ns + max(self.shortest_ns, 1):
            return []
        part = replace(run, end_ns=run.start_ns + self.longest_ns)
        share = 1 - self.longest_ns / length_ns
        run.start_ns = part.end_ns
        run.evidence *= share
        run.seconds *= share
        return [part]

    def _absorb(self) -> None:
        assert self._pending is not None
        assert self._fresh is not None
        self._pending.end_ns = self._fresh.end_ns
        self._pending.seconds += self._fresh.seconds
        self._fresh = None


def _extend(run: StateRun, piece: StateRun) -> None:
    run.end_ns = piece.end_ns
    run.evidence += piece.evidence
    run.seconds += piece.seconds
