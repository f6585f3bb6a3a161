"""Several places of one stream, and the messages about each of them.

A place is one connected reconstruction. A video with cuts may show several: `pose` then returns one
`Views` per place, and the runner calls every later stage once for each, with its own folder, share
of the budget and messages. A stage only ever sees one place.
"""

from __future__ import annotations

import json
from collections.abc import Iterable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import numpy as np

from pipeline.contract.events import Artifact, Event, Loss, Metric, Progress, Serving, Warn
from pipeline.contract.messages import Array, DepthMaps, Message, Points, Splats, Views
from pipeline.contract.stage import Context
from pipeline.contract.wall_clock import FACTS

__all__ = [
    "ARCHIVE_NEEDS",
    "BEGINNING",
    "CUT_SHORT",
    "DROPPED",
    "EARLIER",
    "JOINED",
    "MOST_PLACES",
    "PLACES",
    "SPLAT_FILES",
    "SURFACE_FILES",
    "Places",
    "absences",
    "by_type",
    "context_of_place",
    "earlier_places",
    "folder_of_place",
    "further_places",
    "keeps_beginning",
    "lacks_surface",
    "other_places_note",
    "overlaps_at",
    "run_of_place",
    "with_names",
]

PLACE_LEVEL = (Views, DepthMaps, Points, Splats)
"""Message types that concern a single place."""

MOST_PLACES = 8
"""Largest number of places per stream."""

PLACES = "places"
"""Subfolder of the run folder for all places except the first."""

EARLIER = "earlier-"
"""Beginning of the name of a folder in it that holds a place which a camera has left."""

JOINED = "joined"
"""Subfolder of a place for cloud and trajectory of all stretches of the long way that it ends."""

SURFACE_FILES = "points.ply", "mesh.ply", "objects.json"
SPLAT_FILES = "splats.ply", "splats.spz", "splats.splat", "splats.compressed.ply", "splats.glb"
"""Files of the surface and of the splats that are written while a place grows."""

ARCHIVE_NEEDS = ("export/transforms", "export/trajectory")
"""Exporters by whose files earlier places are recognized and joined."""
DROPPED = "dropped_keyframes_count"
"""Metric of the step `keyframe`: number of old keyframes that its last message no longer holds."""

CUT_SHORT = "the end of an earlier place"
"""What is lost if a stage makes nothing of the last state of a place or a stretch."""

BRIEF_S = 1.5
"""Time between two keyframes of a place up to which the camera has stayed in it."""
BEGINNING = 8
"""Number of first keyframes of a place of which thinning leaves at least one."""


@dataclass(frozen=True)
class Places:
    """Messages of one type, one per place, the largest place first."""

    kind: type[Message]
    messages: tuple[Message | None, ...]
    """Message of each place; None if a stage failed on that place."""

    @property
    def nbytes(self) -> int:
        """Bytes held by the arrays."""
        return sum(message.nbytes for message in self.messages if message is not None)


def by_type(messages: Iterable[Message | Places]) -> dict[type, Any]:
    """Group the messages of one call by type.

    Several messages of a place-level type are one per place; of other types the last one is used.
    """
    found: dict[type, list[Message | Places]] = {}
    for message in messages:
        kind = message.kind if isinstance(message, Places) else type(message)
        found.setdefault(kind, []).append(message)
    return {
        kind: Places(kind, tuple(several))  # pyright: ignore[reportArgumentType]
        if kind in PLACE_LEVEL and len(several) > 1
        else several[-1]
        for kind, several in found.items()
    }


def folder_of_place(place: int | str) -> str:
    """Return the folder of a place (1, `earlier-1`) relative to the run folder, `.` for place 0."""
    return f"{PLACES}/{place}" if place else "."


def run_of_place(folder: Path) -> Path:
    """Return the run folder that holds a further or earlier place; any other folder as it is."""
    full = with_names(folder)
    named = full.parent.name == PLACES and full.name.removeprefix(EARLIER).isdecimal()
    # A run folder may have any name, and lie in a folder of any name.
    return full.parents[1] if named and not (full / "config.yaml").exists() else folder


def with_names(folder: Path) -> Path:
    """Return a path that ends with the names of a folder and its parent, unlike `.` or a link."""
    last = folder.parts[-2:]
    named = len(last) == 2 and ".." not in last and not folder.is_symlink()
    return folder if named else folder.resolve()


def keeps_beginning(before: Iterable[int], now: Iterable[int], dropped_before: int = 0) -> bool:
    """Return whether a state continues the whole of an earlier one, by their source indices.

    It does not if it is another place, or if the oldest keyframes were dropped. Without its
    `Views.dropped_before`, a drop of only a few of them passes for thinning.
    """
    first = sorted(before)[:BEGINNING]
    return not set(first).isdisjoint(now) and first[0] >= dropped_before


def lacks_surface(makes: Iterable[type], views: int) -> bool:
    """Return whether it is a loss if a stage cannot make these messages of a place that is left.

    A place of fewer than `BEGINNING` views may be a false start.
    """
    return views >= BEGINNING and not {DepthMaps, Points}.isdisjoint(makes)


def overlaps_at(keyframes: Array, others: Array, at: float) -> bool:
    """Return whether a place spans a moment, and is a stretch of the same way as another one.

    Args:
        keyframes: Times or source indices of its keyframes, [K], ascending.
        others: Those of the other place.
        at: The moment, in the same unit.
    """
    return bool(np.isin(keyframes, others).any() and keyframes[0] <= at <= keyframes[-1])


def absences(times_s: Array, elsewhere_s: Iterable[Array]) -> Array:
    """Return between which keyframes of a place the source shows another one, bool [K - 1].

    Args:
        times_s: Times of its keyframes, [K], ascending.
        elsewhere_s: Those of each other place. One that shares keyframes with this place does not
            count: it is another stretch of the same way, and may have more keyframes in between.
    """
    apart = (one for one in elsewhere_s if not np.isin(one, times_s).any())
    others = np.sort(np.concatenate([np.zeros(0), *apart]))
    first = np.searchsorted(others, times_s[:-1], side="right")
    return (np.searchsorted(others, times_s[1:]) > first) & (np.diff(times_s) > BRIEF_S)


def further_places(folder: Path) -> list[Path]:
    """Return the folders of the finished places of a run, except the first.

    A resumed run keeps what `reel3d export` had added, also of places that it no longer has.
    """
    places = _numbered(folder, "")
    added = {path.parts[:3] for path in (_exported(folder) if places else ())}

    def is_left_over(place: Path) -> bool:
        held = {path.relative_to(folder).parts for path in place.glob("*")}
        return bool(held) and held <= added

    return [place for place in places if not is_left_over(place)]


def other_places_note(folder: Path) -> str:
    """Return the line that names what else of a run there is to see; empty if there is nothing."""
    notes: list[str] = []
    if others := further_places(folder):
        named = ", ".join(map(str, others))
        notes.append(f"this is the largest of {len(others) + 1} places; the others: {named}")
    if joined := (folder / JOINED).is_dir():
        notes.append(f"this is the last stretch of a long way; all of it: {folder / JOINED}")
    if ways := [str(one / JOINED) for one in others if (one / JOINED).is_dir()]:
        notes.append(f"the long ways that end in other places: {', '.join(ways)}")
    if not (joined or ways) and earlier_places(folder):
        notes.append(f"what the camera has left is in {folder / PLACES / EARLIER}*")
    return "; ".join(notes)


def earlier_places(folder: Path) -> list[Path]:
    """Return the folders of the places that the camera of a run has left."""
    return _numbered(folder, EARLIER)


def _exported(folder: Path) -> list[Path]:
    try:
        facts = json.loads((folder / FACTS).read_text(encoding="utf-8"))
        return [Path(path) for path in facts["exported"]]
    except (OSError, ValueError, TypeError, KeyError):
        return []


def _numbered(folder: Path, prefix: str) -> list[Path]:
    found = (folder / PLACES).glob(f"{prefix}[1-9]*")
    numbered = (path for path in found if path.name.removeprefix(prefix).isdecimal())
    return sorted(numbered, key=lambda path: int(path.name.removeprefix(prefix)))


def context_of_place(context: Context, number: int, arguments: Mapping[str, Any]) -> Context:
    """Return the context in which a stage processes one of several places.

    Args:
        context: Context of the stream.
        number: Number of the place, from 0.
        arguments: All messages of the call, by parameter.
    """
    sizes = [
        [len(message.images) if isinstance(message, Views) else 0 for message in several.messages]
        for several in arguments.values()
        if isinstance(several, Places) and several.kind is Views
    ]
    share = sizes[0][number] / sum(sizes[0]) if sizes else 1.0
    if number == 0:
        return replace(context, share=share)
    prefix = folder_of_place(number)

    def report(event: Event) -> None:
        match event:
            case Artifact():
                event = replace(event, path=f"{prefix}/{event.path}")
            case Warn():
                event = replace(event, text=f"place {number}: {event.text}")
            case Loss():
                event = replace(event, what=f"{event.what} of place {number}")
            case Metric():
                event = replace(event, name=f"place_{number}_{event.name}")
            case Progress():
                event = replace(event, note=f"place {number} {event.note}".rstrip())
            case Serving():
                # Of viewers, which show one place anyway.
                pass
        context.report(event)

    return replace(
        context,
        folder=None if context.folder is None else context.folder / prefix,
        scratch=None if context.scratch is None else context.scratch / str(number),
        share=share,
        report=report,
    )
