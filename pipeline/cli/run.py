"""`reel3d run`: sources, configuration, choice of runner, summary."""

from __future__ import annotations

import argparse
import sys
from collections.abc import Generator, Iterable, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager, nullcontext
from pathlib import Path
from typing import Any, TypeVar

from rich.console import Console
from rich.filesize import decimal
from rich.markup import escape
from rich.table import Table

from pipeline.api import Launch, Run
from pipeline.api.display import TerminalDisplay
from pipeline.cli.graceful_end import GracefulEnd
from pipeline.cli.index import write_index
from pipeline.cli.live_view import live_views
from pipeline.cli.standard_streams import print_line
from pipeline.config import is_override
from pipeline.contract import Source
from pipeline.contract.wall_clock import is_live
from pipeline.errors import DiskFull, OutputError, PartNotMade, Reel3dError, UsageError
from pipeline.telemetry import EventFollower, ProgressListener, Receiver, RunListener

T = TypeVar("T")

WITHOUT_RESUME = (
    "what was written before is kept. To delete the oldest instead, record each camera in parts "
    "with the local runner: `reel3d watch --split 1h --keep 50GB`"
)

RUN_HELP = """\
examples:
  reel3d run holiday.mp4
  reel3d run frames/ --out runs/kitchen decode.fps=30
  reel3d run drive.mp4 --preset understand sample.model=fps sample.fps=5
  reel3d run rtsp://camera.local/live decode.for_s=60
  reel3d run holiday.mp4 --out runs/holiday --resume fuse.voxel=0.02

An option of a stage is written step.option=value; step.model=NAME chooses its model and
step.model=none leaves it out; export.FORMAT=on or =none adds or leaves out a format.
`reel3d options` lists all of them.
"""


class _CommandDisplay(TerminalDisplay):
    """Terminal output of the command; the first Ctrl-C stops a camera."""

    def __init__(
        self,
        console: Console,
        launch: Launch,
        *,
        quiet: bool,
        view: bool,
        receivers: Sequence[Receiver],
    ) -> None:
        super().__init__(console, quiet=quiet)
        self._view = view
        configured = zip(launch.sources, launch.configs, strict=True)
        self._live = {source.name for source, config in configured if config.live}
        self._receivers = receivers

    def for_source(self, source: Source, folder: Path) -> AbstractContextManager[ProgressListener]:
        """Return the progress bar of the source."""
        bar = super().for_source(source, folder)
        if source.name not in self._live:
            # Only live sources can be stopped; a file's run is interrupted and resumed.
            return bar
        # No camera is opened for the folder of an earlier run.
        end = nullcontext() if is_live(folder) else GracefulEnd()
        return _within([*self._beside({source.name: folder}), end], bar)

    def for_all(self, folders: Mapping[str, Path]) -> AbstractContextManager[RunListener]:
        """Return the table of all sources."""
        return _within(self._beside(folders), super().for_all(folders))

    def _beside(self, folders: Mapping[str, Path]) -> Iterable[AbstractContextManager[Any]]:
        """Yield what follows the run folders while they are written."""
        if self._view:
            yield live_views(folders, self._console)
        for receiver in self._receivers:
            # Each has its own, since standard output may block.
            yield EventFollower(folders, receiver)


@contextmanager
def _within(
    around: Iterable[AbstractContextManager[Any]], inner: AbstractContextManager[T]
) -> Generator[T]:
    with ExitStack() as stack:
        for context in around:
            stack.enter_context(context)
        yield stack.enter_context(inner)


def run_command(
    options: argparse.Namespace, console: Console, receivers: Sequence[Receiver] = ()
) -> int:
    """Run all sources of the command line; return the exit code.

    Args:
        options: The parsed command line.
        console: Standard error.
        receivers: Take the events as they come; see `EventFollower`.
    """
    overrides = [word for word in options.words if is_override(word)]
    uris = [word for word in options.words if not is_override(word)]
    if not uris:
        raise UsageError("no source given; name a video file or a folder of images")
    launch = Launch(
        uris,
        preset=options.preset,
        config=options.config,
        overrides=overrides,
        out=options.out,
        resume=options.resume,
        runner=options.runner,
        address=options.address,
        priority=options.priority,
        share=options.share,
    )
    live = any(config.live for config in launch.configs)
    display = _CommandDisplay(
        console, launch, quiet=options.quiet, view=options.view, receivers=receivers
    )
    code, runs = 0, 0
    cameras = live and launch.runner == "cluster"
    with GracefulEnd(launch.end_cameras.set) if cameras else nullcontext():
        for outcome in _outcomes(launch, display, live=live):
            if isinstance(outcome, Reel3dError):
                console.print(f"[bold red]reel3d:[/] {escape(str(outcome))}", soft_wrap=True)
            else:
                runs += 1
                if not options.quiet:
                    if len(launch.sources) > 1:
                        console.print(f"[bold]{escape(str(outcome.folder))}[/]", soft_wrap=True)
                    _summarize(outcome, console)
                try:
                    print_line(outcome.folder, sys.stdout)
                except OutputError as error:
                    said = f"{error}; the run is in {outcome.folder}"
                    console.print(f"[yellow]reel3d:[/] {escape(said)}", soft_wrap=True)
                    code = max(code, PartNotMade.exit_code)
            code = max(code, outcome.exit_code)
    if len(launch.sources) > 1 and runs:
        page = write_index(launch.parent)
        if not options.quiet:
            console.print(f"all runs on one page: {escape(str(page))}", soft_wrap=True)
    return code


def _outcomes(
    launch: Launch, display: TerminalDisplay, *, live: bool
) -> Generator[Run | Reel3dError]:
    """Run the sources; after a full disk, advise what helps with a live one."""
    try:
        for outcome in launch.run(display):
            if live and isinstance(outcome, DiskFull):
                outcome = outcome.advising(WITHOUT_RESUME)
            yield outcome
    except DiskFull as error:
        if not live:
            raise
        raise error.advising(WITHOUT_RESUME) from None


def _summarize(run: Run, console: Console) -> None:
    table = Table(box=None, show_header=False, padding=(0, 2, 0, 0))
    for artifact in run.manifest["artifacts"]:
        if artifact["kind"] in ("configuration", "metrics", "errors"):
            continue
        size = decimal(artifact["bytes"])
        table.add_row(f"[cyan]{escape(artifact['path'])}[/]", artifact["kind"], size)
    console.print(table)
    for name, why in run.manifest.get("left_out", {}).items():
        console.print(f"[yellow]–[/] {escape(name)} was left out: {escape(why)}", soft_wrap=True)
    if run.did_nothing:
        console.print("nothing had to be done: this run was complete with these options")
    else:
        seconds, memory = run.manifest["seconds"], run.manifest["peak_memory_bytes"]
        console.print(f"{seconds:.1f} s, {decimal(memory)} of memory at most")
    stages = run.manifest["stages"]
    ran = {stage["step"] for stage in stages if stage["state"] != "skipped"}
    skipped = [stage["step"] for stage in stages if stage["step"] not in ran]
    if run.exit_code:
        console.print(
            f"[yellow]{len(run.losses)} part(s) could not be made[/]"
            + (f"; left out with them: {', '.join(dict.fromkeys(skipped))}" if skipped else "")
        )
    console.print(f"look at it: reel3d view {escape(str(run.folder))}", soft_wrap=True)
