"""Where an interrupted run with a place continues."""

from collections.abc import Iterator
from pathlib import Path

import pytest

from tests.pipeline.scheduling.test_scheduler import GROWING
from tests.support.faulty_run import FaultyRun, film, outcome
from tests.support.on_ray import misbehaving


@pytest.fixture(autouse=True)
def scripted_stages() -> Iterator[None]:
    with misbehaving():
        yield


@pytest.mark.parametrize("grows", [False, True])
def test_only_a_place_that_grows_begins_again(grows: bool, tmp_path: Path) -> None:
    source, out, words = film(tmp_path, frames=90), tmp_path / "out", GROWING[1 - grows :]
    first = FaultyRun([source], out, None, *words)
    while len(first.shown.get("film", [])) < 20:
        assert first.scheduler.busy
        first.scheduler.step(2.0)
    first.go(until_s=0)
    second = FaultyRun([source], out, None, *words, resume=True)
    second.go()
    assert (second.shown["film"][0] == first.shown["film"][0]) == grows
    assert outcome(out / "film")["exit"] == 0
