"""Wall-clock time of a live source, so that events of several cameras can be compared.

Stream time counts from the first frame of each run. When that was is known to the decoder
(`Probe.started_at`); the runner writes it to the run folder before the first clip is processed.
"""

from __future__ import annotations

import datetime
import json
from pathlib import Path
from typing import Any

from pipeline.contract.recording import STATE

__all__ = ["FACTS", "is_live", "started_at", "utc_text"]

FACTS = f"{STATE}/facts.json"
"""File in the run folder with the properties of the source, written as soon as it is open."""

EPOCH = datetime.datetime(1970, 1, 1, tzinfo=datetime.UTC)


def utc_text(time_ns: int) -> str:
    """Return a time in ns since 1970 as ISO 8601 in UTC, such as `2026-01-31T08:00:00.125Z`."""
    when = EPOCH + datetime.timedelta(milliseconds=round(time_ns / 1e6))
    return when.isoformat(timespec="milliseconds").replace("+00:00", "Z")


def started_at(folder: Path) -> int | None:
    """Return when stream time 0 of a run was, ns since 1970 in UTC; None unless it is live."""
    try:
        when = datetime.datetime.fromisoformat(_of_source(folder, "started_at")) - EPOCH
    except (ValueError, TypeError):
        return None
    return when // datetime.timedelta(microseconds=1) * 1000


def is_live(folder: Path) -> bool:
    """Return whether the source of a run is a camera, or a file that is played like one."""
    return _of_source(folder, "kind") == "camera"


def _of_source(folder: Path, name: str) -> Any:
    try:
        return json.loads((folder / FACTS).read_text(encoding="utf-8"))["probe"][name]
    except (OSError, ValueError, TypeError, KeyError):
        return None
