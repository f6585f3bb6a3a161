"""When tracked objects enter and leave."""

from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pytest

import pipeline
from pipeline.contract.encoder import words_of
from pipeline.search.events import Happening, happenings, matching
from tests.support import results


def edges(
    folder: Path, *tracks: tuple[float, float], shot_s: float | None
) -> list[tuple[str, int]]:
    """Return what cars do, and when; without the length of its shot, the camera still runs."""
    car = {"kind": "track", "label": "car", "score": 1.0}
    rows = [{**car, "start_s": a, "end_s": b, "track": n} for n, (a, b) in enumerate(tracks)]
    if shot_s is not None:
        shot = {"kind": "shot", "label": "shot 1", "start_s": 0.0, "end_s": shot_s, "track": None}
        rows.append(car | shot)
    events = pa.Table.from_pylist(rows)
    run: Any = SimpleNamespace(
        parts={"events"}, events=events, places=[], earlier_places=[], finished=bool(shot_s)
    )
    run.folder = folder
    (folder / "config.yaml").write_text("track: {longest_s: 300}")
    found = (one for one in happenings(run) if one.label in ("car enters", "car leaves"))
    return [(one.label[4:], round(one.start_s + 0.5)) for one in found]


def test_a_track_that_was_divided_enters_and_leaves_once(tmp_path: Path) -> None:
    found = edges(tmp_path, (10.0, 310.0), (311.0, 611.0), (612.0, 700.0), shot_s=900.0)
    assert found == [("enters", 10), ("leaves", 700)]


@pytest.mark.parametrize(("end_s", "leaves"), [(45.0, True), (310.0, False)])
def test_in_a_shot_that_goes_on_only_a_short_track_is_known_to_leave(
    tmp_path: Path, end_s: float, leaves: bool
) -> None:
    assert edges(tmp_path, (10.0, end_s), shot_s=None) == [
        ("enters", 10),
        *leaves * [("leaves", end_s)],
    ]


def test_other_tracks_that_follow_each_other_are_different_objects(tmp_path: Path) -> None:
    assert len(edges(tmp_path, (5.0, 40.0), (41.0, 50.0), shot_s=90.0)) == 4
    assert len(edges(tmp_path, (5.0, 305.0), (306.0, 320.0), (306.0, 330.0), shot_s=900.0)) == 4


def test_a_score_of_zero_is_not_a_missing_one(tmp_path: Path) -> None:
    folder, pan = results.finished(tmp_path / "run"), results.actions((0, 1, "pan-left", "camera"))
    results.export("events", folder, [(replace(pan, score=0 * pan.score),)])
    assert [one.score for one in happenings(pipeline.open(folder))] == [0]


@pytest.mark.parametrize(
    ("text", "label", "opposite"),
    [
        ("the camera turns left", "pan-left", "pan-right"),
        ("truck right", "truck-right", "truck-left"),
        ("it tilts up", "tilt-up", "tilt-down"),
        ("Zooming in", "zoom-in", "zoom-out"),
        ("dolly in", "dolly-in", "dolly-out"),
        ("zoom out in the video", "zoom-out", "zoom-in"),
        ("the camera approaches", "dolly-in", "dolly-out"),
    ],
)
def test_the_opposite_direction_is_not_found(text: str, label: str, opposite: str) -> None:
    right, wrong = (Happening(0, 1, n, frozenset(n.split("-")), 1) for n in (label, opposite))
    words = words_of(text)
    assert matching(words, [right, wrong]) == ([right], set(words))
    assert matching(words, [wrong]) == ([], set(words))


def test_not_every_word_of_a_direction_excludes() -> None:
    assert words_of("a doll in a box") == ["doll", "box"]
    both = Happening(0, 1, "from right to left", frozenset({"pushing", "right", "left"}), 1)
    assert matching(["pushing", "left"], [both])[0] == [both]
