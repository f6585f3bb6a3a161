"""Search of runs: encodes the question, scores what was encoded, and joins what matches."""

from __future__ import annotations

import os
import time
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from dataclasses import dataclass, field, replace
from functools import cached_property, lru_cache
from pathlib import Path

import numpy as np

from pipeline.api import Run
from pipeline.api import open as open_run
from pipeline.contract import Array, Embeddings, Encoder, Query, Tracks
from pipeline.contract.encoder import words_of
from pipeline.contract.places import folder_of_place
from pipeline.contract.read_back import read_back
from pipeline.errors import UsageError
from pipeline.search.encoders import Encoders, Question
from pipeline.search.events import Happening, happenings, matching
from pipeline.search.library import FILE, SCANNED, Index, encoder_of
from pipeline.search.moments import Match, Moment, moments, rank
from pipeline.search.place import Place, breaks_of, by_nearness, places_of
from pipeline.search.things import things
from pipeline.storage import RunFolder

__all__ = ["Answer", "Filters", "Question", "search"]

MOST_BOXES = 40
"""Largest number of boxes of an object from which its position is determined."""
MOST_LOCATED = 300
"""Largest number of matches of a run whose position is looked up, and of faint ones."""
STALE_S = 60.0
"""Age of a running run's features from which it is reported; they are saved less often as they
grow, every few minutes after a day."""
FAINT = 0.15
"""Share of the threshold from which a match counts where something has been found before."""


@dataclass(frozen=True, kw_only=True, slots=True)
class Filters:
    """Which moments count."""

    threshold: float = 0.5
    """Least score."""
    start_s: float = 0.0
    """Start of the time searched, seconds of the source; longer moments are cut to it."""
    end_s: float = float("inf")
    """End of the time searched."""
    event: str = ""
    """Only while an event with this label goes on."""
    track: int | None = None
    """Only while this object is seen."""
    near: tuple[float, float, float] | None = None
    """Only what is near a point of the place, world coordinates."""
    within: float = 1.0
    """How near, world units."""
    place: int | str = 0
    """`Run.place` of the place to whose world that point belongs."""


@dataclass(kw_only=True)
class Answer:
    """What was found."""

    moments: list[Moment] = field(default_factory=list[Moment])
    """The best first."""
    notes: list[str] = field(default_factory=list[str])
    """What could not be searched for, or not everywhere, and why."""
    runs: int = 0
    """Number of runs that were searched."""


def search(
    runs: Iterable[Path],
    question: Question,
    filters: Filters = Filters(),
    *,
    limit: int = 10,
    listed: bool = False,
) -> Answer:
    """Search run folders, each by the model that encoded it.

    A run that is still being written, or that of a camera that was interrupted, is searched as far
    as it is, which a note says. If the runs were `listed` and not named by the user, one that has
    failed or vanished since is left out.

    Raises:
        UsageError: There is no run, it must be resumed first, or a model cannot be loaded.
    """
    answer = Answer()
    folders = list(runs)
    if question.image is not None:
        folders = _encoded(folders, answer.notes)
    unfinished: list[Run] = []
    with Encoders(answer.notes.append) as encoders:
        promising = _promising(folders, question, encoders)
        for folder in folders:
            try:
                run = open_run(folder, or_running=True)
            except UsageError as error:
                if not listed:
                    raise
                answer.notes.append(f"left out: {error}")
                continue
            if not run.finished:
                unfinished.append(run)
            answer.runs += 1
            answer.moments += _search_run(
                run, folder in promising, question, filters, encoders, answer.notes
            )
            answer.moments.sort(key=rank)
            del answer.moments[limit:]
        places_in = lru_cache(maxsize=2)(_places_in)
        answer.moments = [_with_view(moment, places_in) for moment in answer.moments]
    answer.notes = [*dict.fromkeys(answer.notes), *so_far(unfinished)]
    return answer


def so_far(runs: Sequence[Run]) -> list[str]:
    """Return the notes on those of some runs that were not finished when they were opened."""
    notes: list[str] = []
    running = [run.folder for run in runs if run.running]
    if len(running) == 1:
        notes.append(f"{running[0]} is still being written: the answer covers what it has so far")
    elif running:
        notes.append(
            f"{len(running)} runs are still being written: the answer covers what they have so far"
        )
    if (age_s := max(map(_age_of_features_s, running), default=0.0)) > STALE_S:
        notes.append(f"frames of the last {age_s / 60:.0f} min may not be searchable yet")
    if ended := [run.folder for run in runs if run.interrupted]:
        named = f"{ended[0]} was" if len(ended) == 1 else f"{len(ended)} runs were"
        notes.append(f"{named} interrupted: the last moments may be missing from the answer")
    return notes


def _age_of_features_s(folder: Path) -> float:
    try:
        return time.time() - (folder / FILE).stat().st_mtime
    except OSError:
        return 0.0


def _encoded(folders: Sequence[Path], notes: list[str]) -> list[Path]:
    """Leave out the runs in which no image can be searched for.

    Raises:
        UsageError: That holds for all of them.
    """
    found = [folder for folder in folders if (folder / FILE).is_file()]
    left_out = sorted(set(folders) - set(found))
    if left_out:
        first = left_out[0]
        why = (
            f"no frame of {first} has been encoded yet; search again in some seconds"
            if _awaits_features(open_run(first, or_running=True))
            else f"{first} was not encoded, so that no image can be searched for; {_advice(first)}"
        )
        if not found:
            raise UsageError(why)
        notes.append(f"{len(left_out)} of {len(folders)} runs were left out: {why}")
    return found


def _advice(folder: Path) -> str:
    """Return how to encode the video of a run with a learned model."""
    how = RunFolder(folder).advice("embed.model=dual_encoder")
    return f"any other search needs a learned encoding; {how}"


def _awaits_features(run: Run) -> bool:
    """Return whether a run is still being written and will hold features."""
    if not run.running or (run.folder / FILE).is_file():
        return False
    try:
        return "export/embeddings" in run.metrics
    except UsageError:
        # Nothing has been processed yet.
        return True


def _promising(folders: Sequence[Path], question: Question, encoders: Encoders) -> Collection[Path]:
    """Return the runs whose frames may match; in a large library, the index names them."""
    finished = [folder for folder in folders if (folder / "manifest.json").is_file()]
    if len(finished) <= SCANNED:
        return folders
    # The features of a running run change all the time: they are never indexed.
    found = set(folders) - set(finished)
    root = Path(os.path.commonpath([folder.resolve() for folder in finished]))
    by_model: dict[tuple[str, str], list[Path]] = {}
    for folder in finished:
        if (model := encoder_of(folder)) is not None:
            by_model.setdefault(model, []).append(folder)
    for model, mine in by_model.items():
        query = encoders.encode(model, question)
        if not np.any(query.feature):
            continue
        index = Index(root, model)
        index.update([folder.resolve() for folder in mine])
        nearest = set(index.nearest(query.feature)[:SCANNED])
        found |= {folder for folder in mine if folder.resolve() in nearest}
    return found


def _search_run(
    run: Run,
    promising: bool,
    question: Question,
    filters: Filters,
    encoders: Encoders,
    notes: list[str],
) -> list[Moment]:
    """Return the moments of one run, the best first."""
    if filters.near is not None:
        names = [place.run.place for place in places_of(run)]
        if filters.place not in names:
            listed = ", ".join(map(str, names))
            notes.append(f"{run.folder} has no place {filters.place}, only {listed}")
            return []
    words = words_of(question.text)
    events, tracks = _Events(run), TrackedObjects(run)
    by_sight: list[Moment] = []
    unknown: Sequence[str] = words
    sighted = False
    model = _model_of(run)
    if model is not None:
        query = encoders.encode(model, question)
        unknown = query.unknown
        sighted = bool(np.any(query.feature))
        if sighted and promising:
            rows = read_back("embeddings", Embeddings, run.folder)
            by_sight = _by_sight(run, rows, encoders.of(model), query, filters)
    happened, known = matching(unknown if sighted and unknown else words, events.all)
    if model is not None and not unknown:
        # The whole text was understood: an event must fit all of it.
        happened = happened if len(known) == len(words) else []
        found = [*by_sight, *_of_events(run, happened, tracks)]
    else:
        missing = [word for word in unknown if word not in known]
        if missing and _awaits_features(run):
            notes.append(
                f"not searched for in {run.folder}: {', '.join(missing)}. None of its frames has "
                "been encoded yet; search again in some seconds"
            )
        elif missing:
            notes.append(
                f"not searched for: {', '.join(missing)}. Without a learned model, only colors, "
                "shapes and the labels of events are known; " + _advice(run.folder)
            )
        found = _together(by_sight, happened) if sighted and known else by_sight
        if not sighted:
            found = _of_events(run, happened, tracks)
    return [moment for moment in _cut(found, filters) if events.admits(moment, filters)]


def _cut(found: list[Moment], filters: Filters) -> Iterator[Moment]:
    """Yield the parts of moments that lie in the time searched."""
    for moment in found:
        start_s, end_s = max(moment.start_s, filters.start_s), min(moment.end_s, filters.end_s)
        if (start_s, end_s) == (moment.start_s, moment.end_s):
            yield moment
        elif start_s < end_s:
            frame_s = (start_s + end_s) / 2 if moment.frame is None else moment.frame_s
            yield replace(moment, start_s=start_s, end_s=end_s, frame_s=frame_s)


def _model_of(run: Run) -> tuple[str, str] | None:
    """Return the model that encoded a run; None if none did.

    Raises:
        UsageError: Its features are damaged.
    """
    model = encoder_of(run.folder)
    if model is None and (run.folder / FILE).is_file():
        # The error says what is wrong with them.
        read_back("embeddings", Embeddings, run.folder)
    return model


def _by_sight(
    run: Run, rows: Embeddings, encoder: Encoder, query: Query, filters: Filters
) -> list[Moment]:
    """Return the moments whose frames match."""
    scores = encoder.scores(rows, query)
    points = _points(rows, scores)
    during = (rows.end_ns / 1e9 >= filters.start_s) & (rows.start_ns / 1e9 <= filters.end_s)
    sure = scores >= filters.threshold
    if not (sure & during).any():
        return []
    places = places_of(run)
    breaks_s = breaks_of(run, places)
    # Also at other times: a camera that rests has no poses, and located the thing when it moved.
    after_break = np.searchsorted(breaks_s, rows.start_ns / 1e9, side="right")
    sure &= np.isin(after_break, after_break[during])
    chosen = _apart(rows, scores, np.flatnonzero(sure))
    faint = np.flatnonzero(during & (scores >= FAINT * filters.threshold) & ~sure)
    # In the order of the frames, since each is projected once.
    best = np.sort(faint[np.argsort(-scores[faint], kind="stable")][:MOST_LOCATED])
    chosen = np.concatenate([chosen, best])
    best = chosen[np.lexsort((-scores[chosen], ~during[chosen]))][: 2 * MOST_LOCATED]
    located = set(best.tolist())
    matches = []
    for row in chosen.tolist():
        frame, at_s = int(rows.index[row]), float(rows.start_ns[row]) / 1e9
        number, sighting, part = 0, None, points[row]
        left, top, right, bottom = rows.box[part].tolist()
        box = left, top, right, bottom
        if row in located and np.isfinite(rows.point[part]).all():
            nearest = by_nearness(places, at_s)
            looks = ((p, p.look(frame, at_s, rows.point[part], box)) for p in nearest)
            place, sighting = next(((p, s) for p, s in looks if s is not None), (places[0], None))
            number = place.run.place
        end_s = float(rows.end_ns[row]) / 1e9
        score = float(scores[row])
        matches.append(Match(at_s, end_s, score, frame, box, number, sighting, faint=not sure[row]))
    times = np.unique(rows.start_ns) / 1e9
    spacing_s = float(np.median(np.diff(times))) if len(times) > 1 else 1.0
    during_s = filters.start_s, filters.end_s
    return moments(run.folder, matches, spacing_s, breaks_s.tolist(), during_s)


def _apart(rows: Embeddings, scores: Array, chosen: Array) -> Array:
    """Leave out matching parts of a frame that overlap a better one: they show the same thing."""
    kept: list[int] = []
    boxes: dict[int, list[Array]] = {}
    # A whole frame counts through its best part, if that matches.
    area = np.prod(rows.box[:, 2:] - rows.box[:, :2], axis=1)
    for row in chosen[np.lexsort((area[chosen], -scores[chosen]))].tolist():
        others = boxes.setdefault(int(rows.index[row]), [])
        box = rows.box[row]
        if not any(
            (box[:2] <= other[2:]).all() and (other[:2] <= box[2:]).all() for other in others
        ):
            kept.append(row)
        others.append(box)
    return np.array(sorted(kept), np.int64)


def _points(rows: Embeddings, scores: Array) -> Array:
    """Return for each row the one that says where in the frame it is, int64 [N].

    That of a whole frame is its part that matches best.
    """
    of_part = np.isfinite(rows.point[:, 0])
    order = np.lexsort((scores, of_part, rows.index))
    last = np.searchsorted(rows.index[order], rows.index, side="right") - 1
    return np.where(of_part, np.arange(len(scores)), order[last])


def _of_events(run: Run, events: list[Happening], tracks: TrackedObjects) -> list[Moment]:
    """Return a moment for each event; a tracked object at rest is found once, where it rests."""
    rest = [event for event in events if event.position is not None]
    found: list[Moment] = []
    for event in events:
        moment = _of_event(run, event, tracks)
        if event.track is None or not any(_shows(moment, other) for other in rest):
            found.append(moment)
    return found


def _shows(moment: Moment, thing: Happening) -> bool:
    """Return whether a moment shows an object at rest."""
    if moment.position is None or thing.position is None or moment.place != thing.place:
        return False
    away = float(np.linalg.norm(np.subtract(moment.position, thing.position)))
    return thing.label in moment.events and away <= thing.radius


def _of_event(run: Run, event: Happening, tracks: TrackedObjects) -> Moment:
    moment = Moment(
        run=run.folder,
        start_s=event.start_s,
        end_s=event.end_s,
        score=event.score,
        frame_s=(event.start_s + event.end_s) / 2,
        events=(event.label,),
        place=event.place,
        position=event.position,
    )
    return moment if event.track is None else tracks.located(moment, event.track)


class TrackedObjects:
    """Where tracked objects are, from the boxes in which they were seen."""

    def __init__(self, run: Run) -> None:
        self._run = run

    @cached_property
    def _tracks(self) -> Tracks | None:
        try:
            found = RunFolder.finished(self._run.folder, or_running=True).last_kept(Tracks)
        except (UsageError, OSError, ValueError, TypeError, KeyError):
            # Of an older version: its objects are found without a position.
            return None
        return found if isinstance(found, Tracks) else None

    @cached_property
    def _by_track(self) -> tuple[Array, Array]:
        """Rows of the observations, sorted by their track, and these tracks."""
        assert self._tracks is not None
        order = np.argsort(self._tracks.observed_track, kind="stable")
        return order, self._tracks.observed_track[order]

    @cached_property
    def _places(self) -> list[Place]:
        return places_of(self._run)

    def located(self, moment: Moment, track: int) -> Moment:
        """Add the position of an object that rests; one that moves has none."""
        if self._tracks is None:
            return moment
        order, numbers = self._by_track
        rows = order[np.searchsorted(numbers, track) : np.searchsorted(numbers, track, "right")]
        rows = rows[:: max(1, len(rows) // MOST_BOXES)]
        for place in by_nearness(self._places, moment.frame_s):
            if place.cameras is None:
                continue
            size = np.array([place.cameras.width, place.cameras.height] * 2)
            seen = []
            for row in rows[np.argsort(self._tracks.observed_ns[rows])].tolist():
                left, top, right, bottom = (self._tracks.observed_box[row] / size).tolist()
                middle = np.array([left + right, top + bottom]) / 2
                at_s = float(self._tracks.observed_ns[row]) / 1e9
                frame = int(self._tracks.observed_index[row])
                seen.append(place.look(frame, at_s, middle, (left, top, right, bottom)))
            known = [one for one in seen if one is not None]
            found = things(known)
            # The same position for most of the time: it rests.
            if found and 2 * len(found[0].rows) > len(known):
                x, y, z = found[0].position.tolist()
                return replace(moment, place=place.run.place, position=(x, y, z))
            if known:
                # It moves there; another place only has poses for its first or last moments.
                break
        return moment


def _together(moments: list[Moment], happened: list[Happening]) -> list[Moment]:
    """Return the parts of the moments in which something happened."""
    found = []
    for moment in moments:
        for event in happened:
            start_s = max(moment.start_s, event.start_s)
            end_s = min(moment.end_s, event.end_s)
            if start_s < end_s:
                found.append(replace(moment, start_s=start_s, end_s=end_s, events=(event.label,)))
    return found


class _Events:
    """The events of a run, read when they are needed."""

    def __init__(self, run: Run) -> None:
        self._run = run

    @cached_property
    def all(self) -> list[Happening]:
        """All events."""
        return happenings(self._run)

    def admits(self, moment: Moment, filters: Filters) -> bool:
        """Return whether a moment passes the filters of position, event and track."""
        if filters.near is not None:
            if moment.position is None or moment.place != filters.place:
                return False
            away = float(np.linalg.norm(np.subtract(moment.position, filters.near)))
            if away > filters.within:
                return False
        if filters.event or filters.track is not None:
            return any(
                event.start_s < moment.end_s
                and event.end_s > moment.start_s
                and filters.event in (event.label, "")
                and filters.track in (event.track, None)
                for event in self.all
            )
        return True


def _places_in(folder: Path) -> list[Place]:
    try:
        return places_of(open_run(folder, or_running=True))
    except UsageError:
        # It has failed or was deleted since it was searched.
        return []


def _with_view(moment: Moment, places_in: Callable[[Path], list[Place]] = _places_in) -> Moment:
    """Add the pose and a picture of the best frame."""
    places = [one for one in places_in(moment.run) if moment.place in (None, one.run.place)]
    for place in by_nearness(places, moment.frame_s):
        name = place.run.place
        k, cameras = place.nearest(moment.frame_s), place.cameras
        if k is not None and cameras is not None:
            picture = Path(folder_of_place(name), cameras.names[k]).as_posix()
            T = place.pose_at(moment.frame_s)
            return replace(moment, place=name, T_world_camera=T, picture=picture)
    return moment
