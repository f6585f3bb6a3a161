"""WebVTT, the format of chapters and preview thumbnails in video players."""

from __future__ import annotations

import heapq
from collections.abc import Iterable, Iterator
from typing import Any

__all__ = ["chapters", "timestamp"]


def chapters(events: Iterable[dict[str, Any]]) -> Iterator[str]:
    """Yield a file of WebVTT chapters piece by piece, from events in order of their start.

    Chapters must nest (HTML, "WebVTT file using only nested cues"): an event that extends past the
    end of one that began before it is split there into two cues.
    """
    yield "WEBVTT\n"
    cues = (
        (_milliseconds(e["start_s"]), -_milliseconds(e["end_s"]), n, _cue_text(e["label"]))
        for n, e in enumerate(events)
    )
    queue: list[tuple[int, int, int, str]] = []
    enclosing: list[int] = []
    following = next(cues, None)
    while queue or following:
        while following and (not queue or following[0] <= queue[0][0]):
            heapq.heappush(queue, following)
            following = next(cues, None)
        start, minus_end, n, text = heapq.heappop(queue)
        end = max(-minus_end, start + 1)
        while enclosing and enclosing[-1] <= start:
            enclosing.pop()
        if enclosing and end > enclosing[-1]:
            heapq.heappush(queue, (enclosing[-1], -end, n, text))
            end = enclosing[-1]
        enclosing.append(end)
        yield f"\n{timestamp(start)} --> {timestamp(end)}\n{text}\n"


def _milliseconds(time_s: float) -> int:
    return max(0, round(time_s * 1000))


def timestamp(time_ms: int) -> str:
    """Format a time as `HH:MM:SS.mmm`."""
    seconds, ms = divmod(time_ms, 1000)
    return f"{seconds // 3600:02d}:{seconds // 60 % 60:02d}:{seconds % 60:02d}.{ms:03d}"


def _cue_text(label: str) -> str:
    """Escape a label: one line, no tags, and no arrow, which would start another cue."""
    line = " ".join(label.split()) or "unnamed"
    return line.replace("&", "&amp;").replace("<", "&lt;").replace(">", "&gt;")
