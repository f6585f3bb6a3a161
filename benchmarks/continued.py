"""Results of many cases in a file, so that an interrupted benchmark continues."""

from __future__ import annotations

import argparse
import hashlib
import json
from collections.abc import Callable, Iterable
from dataclasses import asdict
from functools import cache
from pathlib import Path
from typing import Any, Protocol, TypeVar

from tests.support.paths import ROOT

__all__ = ["code_version", "measured", "options"]

SOURCES = ("pipeline/**/*.py", "stages/**/*.py", "configs/**/*.yaml", "requirements.lock")
"""Files whose content determines the results."""


class Named(Protocol):
    """A case, or its result."""

    @property
    def kind(self) -> str: ...

    @property
    def name(self) -> str: ...


Result = TypeVar("Result", bound=Named)
Case = TypeVar("Case", bound=Named)


def options(
    about: str, *, rooms: int, results: str, flags: Iterable[str] = ()
) -> argparse.Namespace:
    """Return the number of rooms to render, the file of the results, and further flags."""
    parser = argparse.ArgumentParser(description=about.splitlines()[0])
    parser.add_argument("--rooms", type=int, default=rooms)
    parser.add_argument("--results", type=Path, default=Path(results))
    for flag in flags:
        parser.add_argument(flag, action="store_true")
    return parser.parse_args()


@cache
def code_version(root: Path = ROOT) -> str:
    """Return a short hash of the `SOURCES` of a checkout, committed or not."""
    digest = hashlib.sha256()
    for file in sorted(file for pattern in SOURCES for file in root.glob(pattern)):
        digest.update(hashlib.sha256(file.read_bytes()).digest())
    return digest.hexdigest()[:10]


def measured(
    path: Path,
    kind: Callable[..., Result],
    cases: Iterable[Case],
    measure: Callable[[Case], Result],
) -> list[Result]:
    """Return the results in a file, after measuring the cases that it lacks.

    Results of another `code_version` stay in the file, but do not count.
    """
    code, rows = code_version(), list[dict[str, Any]]()
    if path.exists():
        rows = [json.loads(row) for row in path.read_text().splitlines()]
    results = [kind(**row) for row in rows if row.pop("code_version", None) == code]
    done = {(result.kind, result.name) for result in results}
    with path.open("a") as file:
        for case in cases:
            if (case.kind, case.name) not in done:
                results.append(measure(case))
                file.write(json.dumps(asdict(results[-1]) | {"code_version": code}) + "\n")
                file.flush()
    return results
