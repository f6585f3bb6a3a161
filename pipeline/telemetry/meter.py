"""Counters of a running stage, as plain data that can be sent between processes."""

from __future__ import annotations

import re
import resource
import time
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import Any

from pipeline.contract import Artifact, Event, Loss, Metric, Places, Views, Warn
from pipeline.contract.places import BEGINNING, keeps_beginning

__all__ = ["Meter", "add_loss", "forget_peak", "peak_memory_bytes"]

MOST_POINTS = 500
"""Number of points of a curve from which it is thinned, so that memory stays flat."""
MOST_LOSSES = 1000
"""Number of losses of a stage that are listed one by one; a camera can lose a clip every second."""
MOST_EARLIER = 20
"""Number of warnings about earlier places that are kept: the newest."""


@dataclass
class Meter:
    """Statistics of one stage in one run."""

    items: int = 0
    """Number of work items processed."""
    seconds: float = 0.0
    """Wall time spent inside the stage."""
    warnings: list[str] = field(default_factory=list[str])
    lasting: list[str] = field(default_factory=list[str])
    """The warnings that `forget_reports` keeps."""
    losses: list[Loss] = field(default_factory=list[Loss])
    metrics: dict[str, float] = field(default_factory=dict[str, float])
    curves: dict[str, list[list[float]]] = field(default_factory=dict[str, list[list[float]]])
    """Points [working time in s, value] of metrics that were measured repeatedly."""
    artifacts: dict[str, str] = field(default_factory=dict[str, str])
    """Path of each artifact to its kind."""
    beginning: list[int] = field(default_factory=list[int])
    """Source indices of the first views of the growing place that the warnings are about."""
    span: str = ""
    """Its times, as text."""
    earlier: list[tuple[list[int], str]] = field(default_factory=list[tuple[list[int], str]])
    """Warnings about places that no later one holds, each after the `beginning` of its place."""

    def take(self, event: Event) -> None:
        """Record a warning, a loss or a metric; repeated warnings count once."""
        if isinstance(event, Warn) and event.text not in self.warnings:
            self.warnings.append(event.text)
            if event.lasting:
                self.lasting.append(event.text)
        elif isinstance(event, Loss):
            add_loss(self.losses, event)
        elif isinstance(event, Metric) and event.at_s is not None:
            curve = self.curves.setdefault(event.name, [])
            curve.append([event.at_s, event.value])
            if len(curve) > MOST_POINTS:
                curve[:] = _thinned(curve)
        elif isinstance(event, Metric):
            self.metrics[event.name] = event.value
        elif isinstance(event, Artifact):
            self.artifacts[event.path] = event.kind

    def keep_warnings_if_left(self, views: Views | Places | None) -> None:
        """Keep the warnings about a place until the views of a later call continue it."""
        given = views.messages if isinstance(views, Places) else (views,)
        places = [one for one in given if isinstance(one, Views)]
        known = [*self.lasting, *(text for _, text in self.earlier)]
        new = (text for text in self.warnings if self.beginning and text not in known)
        self.earlier += [(self.beginning, f"in the earlier place of {self.span}, {x}") for x in new]
        for one in places:
            goes_on = partial(
                keeps_beginning, now=one.index.tolist(), dropped_before=one.dropped_before
            )
            self.earlier = [(first, text) for first, text in self.earlier if not goes_on(first)]
        del self.earlier[:-MOST_EARLIER]
        self.beginning, self.span = [], ""
        if isinstance(views, Views) and views.growing and len(views.index) >= BEGINNING:
            self.beginning = views.index[:BEGINNING].tolist()
            self.span = f"{views.pts_ns[0] / 1e9:.1f}-{views.pts_ns[-1] / 1e9:.1f} s"

    def forget_reports(self) -> None:
        """Drop the warnings, losses and metrics that a later call reports again."""
        self.warnings = [*self.lasting, *(text for _, text in self.earlier)]
        self.losses, self.metrics = [], {}

    def timed(self) -> Timed:
        """Return a context manager that adds the wall time spent inside it."""
        return Timed(self)


class Timed:
    """Adds the time spent in its context to a meter."""

    def __init__(self, meter: Meter) -> None:
        self._meter = meter

    def __enter__(self) -> None:
        self._began = time.perf_counter()

    def __exit__(self, *exc: Any) -> None:
        self._meter.seconds += time.perf_counter() - self._began


def _thinned(curve: list[list[float]]) -> list[list[float]]:
    """Return the first point of each of `MOST_POINTS / 2` equal times, and the last point."""
    times = [at_s for at_s, _ in curve]
    start_s = min(times)
    step_s = (max(times) - start_s) / (MOST_POINTS // 2) or 1.0
    first: dict[int, list[float]] = {}
    for point in curve[:-1]:
        first.setdefault(int((point[0] - start_s) / step_s), point)
    return [*first.values(), curve[-1]]


def add_loss(losses: list[Loss], loss: Loss) -> None:
    """Add a loss to those of a stage; beyond `MOST_LOSSES`, a last entry counts them."""
    if len(losses) >= MOST_LOSSES:
        counted = re.match(r"(\d+) more, up to ", losses[-1].what)
        count = 1 + (int(counted[1]) if counted else 0)
        loss = replace(loss, what=f"{count} more, up to {loss.what}")
        if counted:
            losses.pop()
    losses.append(loss)


def peak_memory_bytes() -> int:
    """Return the peak resident set size of this process, without its children."""
    # Not `ru_maxrss`: a process inherits it from its parent, across `exec`.
    status = Path("/proc/self/status").read_text(encoding="ascii", errors="replace")
    for line in status.splitlines():
        if line.startswith("VmHWM:"):
            return int(line.split()[1]) * 1024
    return resource.getrusage(resource.RUSAGE_SELF).ru_maxrss * 1024


def forget_peak() -> None:
    """Reset the peak resident set size if the system supports it."""
    with suppress(OSError):
        Path("/proc/self/clear_refs").write_text("5")


def meter_to_dict(meter: Meter) -> dict[str, Any]:
    return asdict(meter)


def meter_from_dict(tree: dict[str, Any]) -> Meter:
    """Return a meter that was saved in a snapshot or in the ledger."""
    given = dict(tree)
    if "artefacts" in given:
        # The key's name before option names changed; runs interrupted before that can be resumed.
        given["artifacts"] = given.pop("artefacts")
    losses = [Loss(**loss) for loss in given.pop("losses")]
    return Meter(losses=losses, **given)
