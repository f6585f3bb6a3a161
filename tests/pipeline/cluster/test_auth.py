"""A cluster without a token. Since Ray 2.61, it refuses clients that send one, as Ray's own do."""

import os
from collections.abc import Iterator
from pathlib import Path

import pytest

from pipeline.cli.main import main
from tests.support.ray_head import Head, joining, ray_head

pytestmark = pytest.mark.slow


@pytest.fixture(scope="module")
def head() -> Iterator[Head]:
    with ray_head(token="") as started:
        yield started


@pytest.fixture(params=["", "of-another-cluster"])
def home(request: pytest.FixtureRequest, tmp_path: Path) -> Path:
    """A home folder without a token, and with one, as any `ray.init()` leaves it."""
    if request.param:
        (tmp_path / ".ray").mkdir()
        (tmp_path / ".ray" / "auth_token").write_text(request.param)
    return tmp_path


def test_a_driver_joins(head: Head, home: Path) -> None:
    assert joining(head, home) == "2.0 cores"


def test_its_jobs_are_listed(head: Head, home: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    for name in [name for name in os.environ if name.startswith("RAY_")]:
        monkeypatch.delenv(name)
    monkeypatch.setenv("HOME", str(home))
    assert main(["status", "--address", head.address]) == 0
