"""Matching rows joined to moments: what belongs to one thing, and follows in time."""

from __future__ import annotations

from bisect import bisect
from collections.abc import Sequence
from dataclasses import dataclass, field
from pathlib import Path

import numpy as np
import numpy.typing as npt

from pipeline.search.things import Sighting, shows, things

__all__ = ["Match", "Moment", "moments", "rank"]

GAP = 5.0
"""Longest pause in a moment, as a multiple of the time between encoded frames."""
LONGEST_GAP_S = 3.0
BEST = 3
"""Number of best rows whose mean is the score of a moment."""


@dataclass(frozen=True, slots=True)
class Match:
    """A row of the encoded frames that matches."""

    start_s: float
    end_s: float
    score: float
    frame: int
    """Number of the frame in the source."""
    box: tuple[float, float, float, float]
    """Part of the frame, as shares of its size."""
    place: int | str = 0
    """`Run.place` of the place that shows it."""
    sighting: Sighting | None = None
    """Where it is; None where that is not known."""
    faint: bool = False
    """Whether it counts only where another match has found something: a ball that is half hidden is
    not round."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Moment:
    """A stretch of time in which something was found."""

    run: Path
    """The run folder."""
    start_s: float
    """Start, seconds of the source."""
    end_s: float
    """End, seconds of the source."""
    score: float
    """How well it matches, 0..1; above 0.5 it shows what was searched for."""
    frames: int = 0
    """Number of encoded frames that show it; 0 if only an event matched."""
    frame: int | None = None
    """Number of the frame that shows it best; None if only an event matched."""
    frame_s: float
    """Time of that frame, or the middle of the event."""
    box: tuple[float, float, float, float] | None = None
    """Part of that frame: left, top, right, bottom, as shares of its size."""
    events: tuple[str, ...] = ()
    """Labels of the events that matched."""
    place: int | str | None = None
    """Place of `position` and `T_world_camera`: its number from 0, or a name such as `earlier-1`;
    None if neither is known."""
    position: tuple[float, float, float] | None = None
    """Where it is, in the world coordinates of the place."""
    T_world_camera: npt.NDArray[np.float64] | None = field(default=None, repr=False)
    """Pose of the camera at that frame, [4, 4]; None if it is not known."""
    picture: str | None = None
    """A picture of about that time, relative to the run folder."""


@dataclass(frozen=True, slots=True)
class _Group:
    """Matches that show the same thing, and where it is if that is known."""

    matches: list[Match]
    place: int | str | None = None
    position: npt.NDArray[np.float64] | None = None


def moments(
    run: Path,
    matches: Sequence[Match],
    spacing_s: float,
    breaks_s: Sequence[float] = (),
    during_s: tuple[float, float] = (-np.inf, np.inf),
) -> list[Moment]:
    """Join matches of one run, the best first.

    Args:
        run: The run folder.
        matches: Matching rows, in any order.
        spacing_s: Time between two encoded frames.
        breaks_s: Times across which no position is carried, ascending.
        during_s: Start and end of the time searched; other matches only help to locate things.
    """
    gap_s = min(GAP * spacing_s, max(LONGEST_GAP_S, spacing_s))
    found = []
    for thing in _things(matches, gap_s, breaks_s):
        rows = [m for m in thing.matches if m.end_s >= during_s[0] and m.start_s <= during_s[1]]
        if not rows:
            continue
        rows.sort(key=lambda match: match.start_s)
        ends = np.maximum.accumulate([match.end_s for match in rows])
        starts = np.array([match.start_s for match in rows])
        cuts = np.flatnonzero(starts[1:] - ends[:-1] > gap_s) + 1
        for start, end in zip([0, *cuts], [*cuts, len(rows)], strict=True):
            found.append(_moment(run, rows[start:end], thing, spacing_s))
    return sorted(found, key=rank)


def rank(moment: Moment) -> tuple[float, float]:
    """Return the sort key of a moment: a match in a single frame may be chance."""
    chance = 0.5 / moment.frames if moment.frames else 0.0
    return -moment.score * (1 - chance), moment.start_s


def _things(matches: Sequence[Match], gap_s: float, breaks_s: Sequence[float]) -> list[_Group]:
    """Group matches by the thing that they show."""
    groups: list[_Group] = []
    grouped: set[int] = set()
    faint = [match for match in matches if match.faint]
    matches = [match for match in matches if not match.faint]
    for place in sorted({match.place for match in matches}, key=str):
        rows = [n for n, m in enumerate(matches) if m.place == place and m.sighting is not None]
        for thing in things([s for n in rows if (s := matches[n].sighting) is not None]):
            mine = [rows[row] for row in thing.rows]
            grouped.update(mine)
            same = [
                match
                for match in faint
                if match.place == place and match.sighting and shows(match.sighting, thing.position)
            ]
            groups.append(_Group([*(matches[n] for n in mine), *same], place, thing.position))
    rest = []
    located = [len(group.matches) for group in groups]
    others = (match for n, match in enumerate(matches) if n not in grouped)
    for match in sorted(others, key=lambda match: match.start_s):
        # Where the position is not known, the thing seen just before or after is the same. Of the
        # matches that were added so, only the last one can be the nearest.
        known = ([*g.matches[:n], g.matches[-1]] for g, n in zip(groups, located, strict=True))
        after = bisect(breaks_s, match.start_s)
        start_s = breaks_s[after - 1] if after else -np.inf
        end_s = breaks_s[after] if after < len(breaks_s) else np.inf
        unbroken = ([m for m in some if start_s <= m.start_s < end_s] for some in known)
        apart_s = [_apart_s(match, some) for some in unbroken]
        near = min(apart_s, default=np.inf) <= gap_s
        (groups[int(np.argmin(apart_s))].matches if near else rest).append(match)
    return [*groups, _Group(rest)] if rest else groups


def _apart_s(match: Match, thing: Sequence[Match]) -> float:
    apart_s = (max(m.start_s - match.end_s, match.start_s - m.end_s, 0.0) for m in thing)
    return min(apart_s, default=np.inf)


def _moment(run: Path, rows: Sequence[Match], thing: _Group, spacing_s: float) -> Moment:
    best = max(rows, key=lambda match: match.score)
    scores = sorted((match.score for match in rows), reverse=True)[:BEST]
    # Each frame stands for the time around it.
    start_s = max(rows[0].start_s - spacing_s / 2, 0.0)
    return Moment(
        run=run,
        start_s=start_s,
        end_s=max(match.end_s for match in rows) + spacing_s / 2,
        score=float(np.mean(scores)),
        frames=len({match.frame for match in rows}),
        frame=best.frame,
        frame_s=best.start_s,
        box=best.box,
        place=thing.place,
        position=None if thing.position is None else tuple(thing.position.tolist()),
    )
