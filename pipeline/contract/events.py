"""Events that stages and viewers report: progress, warnings, losses, metrics, artifacts, pages."""

from __future__ import annotations

from dataclasses import dataclass


@dataclass(frozen=True, kw_only=True)
class Progress:
    """Progress of a long call, in any unit."""

    done: float
    total: float
    note: str = ""
    """Short status text, such as `12400 splats, 27.3 dB`."""


@dataclass(frozen=True, kw_only=True)
class Warn:
    """A warning about a fallback or a doubtful result."""

    text: str
    lasting: bool = False
    """Whether it also holds for all later states of a growing place."""


@dataclass(frozen=True, kw_only=True)
class Loss:
    """A piece of the source, or a part of the result, that is missing."""

    what: str
    why: str
    detail: str = ""
    """Traceback, written only to `errors.jsonl`."""


@dataclass(frozen=True, kw_only=True)
class Metric:
    """A quality metric, with the unit in its name."""

    name: str
    value: float
    at_s: float | None = None
    """Working time after which a metric was measured that changes, s: a point of a curve."""


@dataclass(frozen=True, kw_only=True)
class Artifact:
    """A file or folder in the run folder that is complete."""

    path: str
    """Path relative to the run folder."""
    kind: str
    """Kind of the artifact, such as `point cloud`."""


@dataclass(frozen=True, kw_only=True)
class Serving:
    """A viewer's page is ready to be opened in a browser."""

    address: str
    """Complete URL, including a token if there is one."""


Event = Progress | Warn | Loss | Metric | Artifact | Serving
