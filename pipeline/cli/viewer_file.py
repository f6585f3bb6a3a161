"""Image and video files written by viewers."""

from __future__ import annotations

from collections.abc import Mapping
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.markup import escape

from pipeline.contract import Context, Event, Progress, Warn
from pipeline.contract.stage import options_of
from pipeline.contract.viewer import VIEW, find_viewer
from pipeline.machine import cpu_count
from pipeline.telemetry.progress_bar import ProgressBars

__all__ = ["write_viewer_file"]


def write_viewer_file(
    viewer: str, options: Mapping[str, Any], source: Path, out: Path, console: Console
) -> None:
    """Let a viewer write a file; show progress and warnings on the console, and print the path."""
    config = options_of(VIEW, viewer).model_validate(options)
    with ProgressBars(console) as bars:

        def hear(event: Event) -> None:
            if isinstance(event, Progress):
                bars.on_progress(out.name, event.done, event.total, event.note)
            elif isinstance(event, Warn):
                console.print(f"[yellow]![/] {escape(event.text)}", soft_wrap=True)

        context = Context(threads=cpu_count(), report=hear)
        find_viewer(viewer)(config, context).show(source, out)
    print(out)
