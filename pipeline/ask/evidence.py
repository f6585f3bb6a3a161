"""Collects what is sent to the model about a run: its events, camera path and some pictures."""

from __future__ import annotations

import io
from collections import Counter
from dataclasses import dataclass
from itertools import zip_longest
from typing import Any

import numpy as np

from pipeline.api import Run
from pipeline.contract import Array, Objects
from pipeline.contract.places import absences
from pipeline.errors import UsageError
from pipeline.search import Moment, Question, search
from pipeline.search.pictures import picture_at, picture_times
from pipeline.search.place import Place, places_of

__all__ = ["RunEvidence", "evidence"]

MOST_EVENTS = 120
"""Number of events that are listed; of more, the longest of each label."""
MOST_LABELS = 40
"""Number of labels whose events are counted then."""
SEAM_S = 0.05
"""Longest time between two parts of one event; a camera reports long ones in parts."""
MOST_GAPS = 10
"""Number of absences from a place that are listed."""
MOST_OBJECTS = 60
"""Number of objects of a place that are listed, the largest first."""
PICTURE_PX = 640
QUALITY = 80


@dataclass(frozen=True, kw_only=True, slots=True)
class RunEvidence:
    """What is known about a run."""

    text: str
    """One line for each event and moment, with its time."""
    spans: tuple[tuple[float, float], ...]
    """Start and end of each of them, of each shot and of each picture, seconds."""
    pictures: tuple[tuple[str, bytes], ...]
    """Caption and JPEG."""
    duration_s: float


def evidence(run: Run, question: str, most_pictures: int) -> RunEvidence:
    """Collect what helps to answer a question; without one, what the whole run shows.

    Args:
        run: A finished run, or one that is still being written.
        question: Words of the user, or nothing.
        most_pictures: Number of pictures.
    """
    duration_s = _duration_s(run)
    moments: list[Moment] = []
    if question:
        moments = search([run.folder], Question(text=question), limit=max(most_pictures, 5)).moments
    lines = [f"The video lasts {duration_s:.1f} s."]
    if run.running:
        lines = [f"The video is still being processed; this is about its first {duration_s:.1f} s."]
    events = run.events.to_pylist() if "events" in run.parts else []
    spans = [(event["start_s"], event["end_s"]) for event in events if event["kind"] == "shot"]
    # The last shot is only reported when it ends.
    spans.append((max((end_s for _, end_s in spans), default=0.0), duration_s))
    if len(events) > MOST_EVENTS:
        events, note = _shortened(events)
        lines += note
    lines.append("Events (what the camera did, cuts, objects and actions):")
    for event in events:
        track = "" if event["track"] is None else f", object number {event['track']}"
        lines.append(f"[{_span(event)}] {event['kind']}: {event['label']}{track}")
        spans.append((event["start_s"], event["end_s"]))
    if moments:
        lines.append("Moments that a search for the question found:")
    for moment in moments:
        where = ""
        if moment.position is not None:
            where = " at (" + ", ".join(f"{value:.1f}" for value in moment.position) + ")"
            where += f" in place {moment.place}" if moment.place else ""
        what = ", ".join(moment.events) or "matches"
        lines.append(f"[{moment.start_s:.1f}-{moment.end_s:.1f} s] {what}{where}")
        spans.append((moment.start_s, moment.end_s))
    places = places_of(run)
    posed_s = [place.times_s for place in places]
    for place in places:
        lines += _way(place, posed_s)
        if (objects := place.objects) is not None:
            seen_s = [objects.seen_s(row) for row in range(len(objects.label))]
            lines += _listed(objects, seen_s)
            spans += [span for spans_of_one in seen_s for span in spans_of_one]
    pictures = _pictures(run, [moment.frame_s for moment in moments], duration_s, most_pictures)
    spans += [(at_s, at_s) for at_s, _ in pictures]
    return RunEvidence(
        text="\n".join(lines),
        spans=tuple(spans),
        pictures=tuple((f"Picture at {at_s:.1f} s:", jpeg) for at_s, jpeg in pictures),
        duration_s=duration_s,
    )


def _shortened(events: list[dict[str, Any]]) -> tuple[list[dict[str, Any]], list[str]]:
    """Return at most `MOST_EVENTS` events, and the lines that say what is left out."""
    by_label: dict[str, list[dict[str, Any]]] = {}
    last: dict[tuple[str, int | None], dict[str, Any]] = {}
    for event in sorted(events, key=lambda event: event["start_s"]):
        shot = event["kind"] == "shot"
        label = "shot" if shot else f"{event['kind']}: {event['label']}"
        before = last.get((label, event["track"]))
        if before and not shot and event["start_s"] - before["end_s"] <= SEAM_S:
            before["end_s"] = max(before["end_s"], event["end_s"])
        else:
            last[label, event["track"]] = event
            by_label.setdefault(label, []).append(event)
    longest = (sorted(some, key=lambda e: e["start_s"] - e["end_s"]) for some in by_label.values())
    in_turn = [event for turn in zip_longest(*longest) for event in turn if event]
    listed = sorted(in_turn[:MOST_EVENTS], key=lambda event: event["start_s"])
    if len(listed) == len(in_turn):
        return listed, []
    counts = Counter({label: len(some) for label, some in by_label.items()})
    counted = "; ".join(f"{count} of {label}" for label, count in counts.most_common(MOST_LABELS))
    return listed, [
        f"Of its {len(in_turn)} events, only the {MOST_EVENTS} longest are listed, of each label "
        f"in turn. In all, there are {counted}."
    ]


def _span(event: dict[str, Any]) -> str:
    return f"{event['start_s']:.1f}-{event['end_s']:.1f} s"


def _duration_s(run: Run) -> float:
    """Return the time of the last known frame or event."""
    times = [0.0]
    if "frames" in run.parts:
        times += run.frames["pts_s"][-1:].to_pylist()
    if "events" in run.parts:
        times += run.events["end_s"].to_pylist()
    return max(times)


def _way(place: Place, posed_s: list[Array]) -> list[str]:
    """Describe the path of the camera, if it is known, given the keyframe times of all places."""
    cameras = place.cameras
    if cameras is None or cameras.pts_ns is None or len(cameras) < 2:
        return []
    way = cameras.T_world_camera[:, :3, 3]
    times_s = place.times_s
    away = absences(times_s, posed_s)
    length = float(np.linalg.norm(np.diff(way, axis=0), axis=1)[~away].sum())
    gaps = [f"{times_s[k]:.1f}-{times_s[k + 1]:.1f} s" for k in np.flatnonzero(away)]
    without = f", except for other places at {', '.join(gaps[:MOST_GAPS])}" if gaps else ""
    without += " and later" if len(gaps) > MOST_GAPS else ""
    start, end = (", ".join(f"{value:.1f}" for value in way[k]) for k in (0, -1))
    return [
        f"Place {place.run.place}: the camera moved {length:.1f} units from ({start}) to ({end}) "
        f"between {times_s[0]:.1f} and {times_s[-1]:.1f} s{without} (x right, y down, z ahead)."
    ]


def _listed(objects: Objects, seen_s: list[list[tuple[float, float]]]) -> list[str]:
    """List the objects of a place, where they are, and when they were seen."""
    lines = ["Static objects in it:"]
    for row, spans in enumerate(seen_s[:MOST_OBJECTS]):
        at = ", ".join(f"{value:.1f}" for value in objects.T_world_box[row, :3, 3])
        seen = ", ".join(f"[{start:.1f}-{end:.1f} s]" for start, end in spans)
        lines.append(f"{objects.label[row]} at ({at}), seen {seen}")
    return lines


def _pictures(
    run: Run, wanted_s: list[float], duration_s: float, most: int
) -> list[tuple[float, bytes]]:
    """Return pictures of some times, then of others spread over the video, in order of time."""
    times = picture_times(run)
    chosen: list[float] = []
    for at_s in [*wanted_s, *np.linspace(0, duration_s, max(most, 1)).tolist()]:
        left = [time for time in times if time not in chosen]
        if left and len(chosen) < most:
            chosen.append(min(left, key=lambda time: abs(time - at_s)))
    found = [(at_s, _jpeg(run, at_s)) for at_s in sorted(chosen)]
    return [(at_s, jpeg) for at_s, jpeg in found if jpeg is not None]


def _jpeg(run: Run, at_s: float) -> bytes | None:
    from PIL import Image

    try:
        picture = picture_at(run, at_s)
    except UsageError:
        return None
    if picture is None:
        return None
    small = Image.fromarray(picture)
    small.thumbnail((PICTURE_PX, PICTURE_PX))
    out = io.BytesIO()
    # Nothing but pixels: neither position nor camera.
    small.save(out, "JPEG", quality=QUALITY)
    return out.getvalue()
