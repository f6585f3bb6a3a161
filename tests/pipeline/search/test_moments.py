"""To which matches the position of a thing is carried."""

from pathlib import Path
from typing import Any

import numpy as np

from pipeline.search.moments import Match, moments
from pipeline.search.things import Sighting

BALL = np.array([0.0, 0.0, 2.0])


def found(**options: Any) -> list[tuple[float, float, Any]]:
    """Return start, end and place: a camera passes a ball for 4 s, then has no pose for 16 s."""
    matches = []
    for second in range(20):
        origin = np.array([0.3 * second, 0.0, 0.0])
        ray = (BALL - origin) / np.linalg.norm(BALL - origin)
        seen = Sighting(frame=second, at_s=second, origin=origin, ray=ray, radius=0.1, surface=BALL)
        where = (1, seen) if second < 4 else (0, None)
        matches.append(Match(second, second, 0.6 + second / 100, second, (0, 0, 1, 1), *where))
    made = moments(Path(), matches, 1.0, **options)
    assert all((one.position is None) == (one.place is None) for one in made)
    return sorted((one.start_s, one.end_s, one.place) for one in made)


def test_a_position_names_the_place_in_which_it_was_found() -> None:
    assert found() == [(0, 19.5, 1)]


def test_a_position_is_not_carried_to_where_the_camera_may_be_elsewhere() -> None:
    assert found(breaks_s=[9.5]) == [(0, 9.5, 1), (9.5, 19.5, None)]


def test_a_position_is_known_from_before_the_time_searched() -> None:
    assert found(during_s=(10, 15)) == [(9.5, 15.5, 1)]
