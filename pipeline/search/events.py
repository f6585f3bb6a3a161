"""Search by label: events, objects that appear and disappear, and static objects."""

from __future__ import annotations

from bisect import bisect_left, bisect_right
from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from typing import Any

import numpy as np
import yaml

from pipeline.api import Run
from pipeline.search.place import places_of

__all__ = ["Happening", "happenings", "matching"]

VERBS = {
    "pan": "turns turn turning rotates pans panning",
    "tilt": "tilts tilting",
    "zoom": "zooms zooming",
    "roll": "",
    "truck": "sideways",
    "dolly": "approaches forward forwards closer",
    "object": "moves move moving rolls rolling walks walking runs running drives driving passes",
    "enters": "enter entering appears appear appearing arrives comes",
    "leaves": "leave leaving disappears disappear exits exit gone goes",
    "shot": "cut cuts scene",
    "static": "still rests",
}
"""Words of labels, and what people type for them."""
MEANINGS = {typed: word for word, others in VERBS.items() for typed in (word, *others.split())}
OPPOSITES = {
    **{"left": "right", "up": "down", "in": "out"},
    **{"right": "left", "down": "up", "out": "in"},
    **dict.fromkeys(("approaches", "forward", "forwards", "closer"), "out"),
}
"""Words with a direction, and the word of the labels that contradict them."""
EDGES = {"enters", "leaves"}
AT_EDGE_S = 0.4
"""An object that is there so soon after the start of a shot did not enter it."""
ENTERS_S = 1.0
"""How long entering and leaving last."""
CONTINUED_S = 2.0
"""Time within which a track of its label continues one that `track.longest_s` has ended."""


@dataclass(frozen=True, slots=True)
class Happening:
    """An event, with the words that describe it."""

    start_s: float
    end_s: float
    label: str
    words: frozenset[str]
    score: float
    track: int | None = None
    place: int | str | None = None
    """`Run.place` of the place in which an object at rest is."""
    position: tuple[float, float, float] | None = None
    """Where it is, world coordinates."""
    radius: float = 0.0
    """Half of the diagonal of its box."""


def happenings(run: Run) -> list[Happening]:
    """Return the events of a run, and the objects that it shows, each time that it does.

    Objects that come and go in the middle of a shot also do that.
    """
    if "events" not in run.parts:
        return _at_rest(run)
    rows = run.events.to_pylist()
    cuts = [(row["start_s"], row["end_s"]) for row in rows if row["kind"] == "shot"]
    found: list[Happening] = []
    for row in rows:
        start_s, end_s = row["start_s"], row["end_s"]
        words = {word for part in row["label"].lower().split("-") for word in part.split()}
        if row["kind"] == "object":
            words |= {"object"}
        score = 0.5 if row["score"] is None else row["score"]
        found.append(Happening(start_s, end_s, row["label"], frozenset(words), score, row["track"]))
    tracks = sorted((one for one in found if one.track is not None), key=lambda one: one.start_s)
    longest_s = _longest_track_s(run)
    divided = [one for one in tracks if one.end_s - one.start_s >= longest_s - CONTINUED_S]
    no_events: set[tuple[Happening, str]] = set()
    for one in divided:
        following = tracks[bisect_left(tracks, one.end_s, key=lambda other: other.start_s) :]
        for other in following:
            if other.start_s > one.end_s + CONTINUED_S:
                break
            if other.label == one.label and (other, "enters") not in no_events:
                no_events |= {(one, "leaves"), (other, "enters")}
                break
    if not run.finished:
        # The last shot has no event yet, and neither has the track that continues a divided one.
        cuts.append((max((end for _, end in cuts), default=0.0), np.inf))
        no_events |= {(one, "leaves") for one in divided if one.end_s > cuts[-1][0]}
    starts, ends = sorted(start for start, _ in cuts), sorted(end for _, end in cuts)
    for one in tracks:
        found += _comings_and_goings(one, starts, ends, no_events)
    return found + _at_rest(run)


def _longest_track_s(run: Run) -> float:
    """Return the `track.longest_s` of a run; infinite if it has none."""
    try:
        config = yaml.safe_load((run.folder / "config.yaml").read_bytes())
        return float(config["track"]["longest_s"])
    except (OSError, yaml.YAMLError, KeyError, TypeError, ValueError):
        return np.inf


def _at_rest(run: Run) -> list[Happening]:
    """Return the objects of all places."""
    found: list[Happening] = []
    for place in places_of(run):
        if (objects := place.objects) is None:
            continue
        for row, label in enumerate(objects.label):
            x, y, z = objects.T_world_box[row, :3, 3].tolist()
            words = frozenset(label.lower().replace("-", " ").split())
            found += [
                Happening(
                    *(start_s, end_s, label, words),
                    score=float(objects.score[row]),
                    place=place.run.place,
                    position=(x, y, z),
                    radius=float(np.linalg.norm(objects.size[row])) / 2,
                )
                for start_s, end_s in objects.seen_s(row)
            ]
    return found


def _comings_and_goings(
    one: Happening,
    starts: Sequence[float],
    ends: Sequence[float],
    no_events: set[tuple[Happening, str]],
) -> Iterable[Happening]:
    """Yield when a thing enters and leaves; `starts` and `ends` are those of the shots, sorted."""
    before, after = bisect_right(starts, one.start_s), bisect_left(ends, one.end_s)
    start_s = starts[before - 1] if before else 0.0
    end_s = ends[after] if after < len(ends) else one.end_s
    for word, at_s, happens in (
        ("enters", one.start_s, one.start_s - start_s > AT_EDGE_S),
        ("leaves", one.end_s, end_s - one.end_s > AT_EDGE_S),
    ):
        if happens and (one, word) not in no_events:
            yield Happening(
                max(at_s - ENTERS_S / 2, start_s),
                min(at_s + ENTERS_S / 2, end_s),
                f"{one.label} {word}",
                one.words | {word},
                one.score,
                one.track,
            )


def matching(words: Sequence[str], events: Sequence[Happening]) -> tuple[list[Any], set[str]]:
    """Return the events that fit all words which fit any, and those words.

    `left` and `right`, for example, narrow down what `turns` finds. Entering and leaving
    match only if the words ask for them.
    """
    vocabulary = {word for event in events for word in event.words}
    wanted = {typed: _word(typed, vocabulary) for typed in words}
    known = {typed for typed, word in wanted.items() if word is not None}
    if not known:
        return [], set()
    needed = {wanted[typed] for typed in known}
    directions = OPPOSITES.keys() & set(words)
    unasked = (EDGES | {OPPOSITES[typed] for typed in directions - needed}) - needed
    found = [e for e in events if needed <= e.words and not e.words & unasked]
    # That no event has a direction is an answer, not a word that could not be searched for.
    return found, known if found else known | directions


def _word(typed: str, vocabulary: set[str]) -> str | None:
    """Return the word of a label that a typed one stands for; None if no label has it."""
    for word in (typed, typed.removesuffix("s"), MEANINGS.get(typed, "")):
        if word in vocabulary:
            return word
    # What could have happened, but did not.
    return MEANINGS.get(typed)
