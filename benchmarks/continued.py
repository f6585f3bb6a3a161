"""Results of many cases in a file, so that an interrupted benchmark continues."""

from __future__ import annotations

import argparse
import json
from collections.abc import Callable, Iterable
from dataclasses import asdict
from pathlib import Path
from typing import Any, Protocol, TypeVar

__all__ = ["measured", "options"]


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


def measured(
    path: Path,
    kind: Callable[..., Result],
    cases: Iterable[Case],
    measure: Callable[[Case], Result],
) -> list[Result]:
    """Return the results in a file, after measuring the cases that it lacks."""
    known: list[dict[str, Any]] = []
    if path.exists():
        known = [json.loads(row) for row in path.read_text().splitlines()]
    results = [kind(**row) for row in known]
    done = {(result.kind, result.name) for result in results}
    with path.open("a") as file:
        for case in cases:
            if (case.kind, case.name) not in done:
                results.append(measure(case))
                file.write(json.dumps(asdict(results[-1])) + "\n")
                file.flush()
    return results
