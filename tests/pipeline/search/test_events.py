"""When tracked objects enter and leave."""

from types import SimpleNamespace
from typing import Any

import pyarrow as pa
import pytest

from pipeline.search.events import happenings


def edges(*tracks: tuple[float, float], shot_s: float | None) -> list[tuple[str, int]]:
    """Return what cars do, and when; without the length of its shot, the camera still runs."""
    car = {"kind": "track", "label": "car", "score": 1.0}
    rows = [{**car, "start_s": a, "end_s": b, "track": n} for n, (a, b) in enumerate(tracks)]
    if shot_s is not None:
        shot = {"kind": "shot", "label": "shot 1", "start_s": 0.0, "end_s": shot_s, "track": None}
        rows.append(car | shot)
    events = pa.Table.from_pylist(rows)
    run: Any = SimpleNamespace(parts={"events"}, events=events, places=[], finished=bool(shot_s))
    found = (one for one in happenings(run) if one.label in ("car enters", "car leaves"))
    return [(one.label[4:], round(one.start_s + 0.5)) for one in found]


def test_a_track_that_was_divided_enters_and_leaves_once() -> None:
    found = edges((10.0, 310.0), (311.0, 611.0), (612.0, 700.0), shot_s=900.0)
    assert found == [("enters", 10), ("leaves", 700)]


@pytest.mark.parametrize(("end_s", "leaves"), [(20.0, True), (310.0, False)])
def test_in_a_shot_that_goes_on_only_a_short_track_is_known_to_leave(
    end_s: float, leaves: bool
) -> None:
    assert edges((10.0, end_s), shot_s=None) == [("enters", 10), *leaves * [("leaves", end_s)]]
