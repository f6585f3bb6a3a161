"""`reel3d watch`: processes live cameras until they are stopped.

The same chain as `reel3d run`: while the camera runs, events are written, printed and sent, and
the place grows. The first Ctrl-C (or SIGTERM, which stops containers) stops the camera and lets the
run finish; the second one aborts the run.
"""

from __future__ import annotations

import argparse
import os
import sys
from collections.abc import Callable, Sequence
from pathlib import Path
from typing import Any

from rich.console import Console
from rich.markup import escape

from pipeline.cli.argument_types import duration, limit
from pipeline.cli.recorder import record_command
from pipeline.cli.run import run_command
from pipeline.cli.shared_options import add_license_option, add_runner_options
from pipeline.cli.standard_streams import print_line
from pipeline.config import is_override, load, presets
from pipeline.errors import OutputError, PartNotMade, UsageError
from pipeline.sources import IMAGE_SUFFIXES, is_camera, mask, plain_path
from pipeline.telemetry import Receiver

__all__ = ["add_watch"]

ADDRESSES = "addresses that begin with rtsp:// or rtsps://, and USB cameras (/dev/video0)"
PART_MISSING = PartNotMade.exit_code

WATCH_HELP = """\
examples:
  reel3d watch rtsp://camera.local/stream
  reel3d watch /dev/video0 decode.usb_format=mjpeg decode.usb_size=1280x720
  reel3d watch rtsp://camera.local/stream --for 60 --out runs/yard splat.model=none
  reel3d watch rtsp://one/live rtsp://two/live --runner cluster
  reel3d watch rtsp://camera.local/stream --view
  reel3d watch rtsp://camera.local/stream --split 1h --keep 50GB
  reel3d watch clip.mp4 --as-live

Every event is printed to standard output as it comes: a line of JSON, which begins with {. The last
lines are the run folders, one a camera, as for `reel3d run`. --webhook posts the same JSON.

Ctrl-C ends the camera, refines the place and finishes the run folder; a second one aborts.
An address on a command line can be read by others on this machine: keep the login in a file in
netrc's form (~/.netrc, or the one named by REEL3D_CREDENTIALS), and the address of a webhook in
REEL3D_WEBHOOK.
"""

Command = Callable[[argparse.Namespace, Console, Sequence[Receiver]], int]
"""`run_command` or `record_command`."""


def add_watch(commands: Any) -> None:
    """Add the command to the parser's subcommands."""
    watch = commands.add_parser(
        "watch",
        help="follow live cameras: events at once, and a place that grows",
        epilog=WATCH_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    watch.add_argument(
        "words",
        nargs="+",
        metavar="rtsp://…|/dev/video0|step.option=value",
        help="addresses of cameras; options of the stages",
    )
    watch.add_argument(
        "--as-live",
        action="store_true",
        help="take video files as well, and play them at their real speed",
    )
    watch.add_argument(
        "--for",
        dest="for_s",
        metavar="TIME",
        type=duration,
        help="stop by itself after so long: seconds, or such as 15m or 1h30m",
    )
    watch.add_argument(
        "--split",
        metavar="TIME|SIZE",
        type=limit(least_s=10, least_bytes=10**6),
        help="begin a new run folder after so long, such as 1h, or so much data, such as 2GB",
    )
    watch.add_argument(
        "--keep",
        metavar="TIME|SIZE",
        type=limit(least_s=10, least_bytes=10**6),
        help="of these folders, delete the oldest: those before the last 7d, or beyond 50GB",
    )
    watch.add_argument("--out", type=Path, help="run folder (default: runs/<name of the camera>)")
    preset = watch.add_mutually_exclusive_group()
    preset.add_argument("--preset", default="live", help=f"one of {', '.join(presets())}")
    preset.add_argument("--config", type=Path, help="YAML file; a run's config.yaml repeats it")
    add_runner_options(watch, "this process (default, one camera), or Ray actors")
    watch.add_argument(
        "--view", action="store_true", help="show the run in the browser while it is going on"
    )
    watch.add_argument(
        "--webhook",
        metavar="URL",
        default=os.environ.get("REEL3D_WEBHOOK") or None,
        help="post every event to this address, as JSON (default: REEL3D_WEBHOOK)",
    )
    watch.add_argument("--quiet", action="store_true", help="print the run folder and errors only")
    add_license_option(watch)
    watch.set_defaults(command=_watch, resume=False, priority=0, share=1.0)


def _watch(options: argparse.Namespace, console: Console) -> int:
    sources = [plain_path(word) for word in options.words if not is_override(word)]
    if not sources:
        raise UsageError(f"no camera given; name its address: {ADDRESSES}")
    for uri in sources:
        _check(uri, as_live=options.as_live)
    if len(sources) > 1 and options.runner == "local":
        raise UsageError(
            f"{len(sources)} cameras at once need --runner cluster; the local runner follows one"
        )
    if options.keep is not None and options.split is None:
        raise UsageError(
            "--keep deletes the oldest parts of a run in parts; add --split, such as 1h"
        )
    if options.split is not None and options.as_live:
        raise UsageError("--split is for cameras; a file would begin again with every part")
    printer = EventPrinter(console, folders_only=options.quiet)
    if options.split is not None:
        code = _with_webhook(options, console, record_command, [printer])
    else:
        if options.as_live:
            options.words = [*options.words, "decode.model=camera"]
        if options.for_s is not None:
            options.words = [*options.words, f"decode.for_s={options.for_s!r}"]
        code = _with_webhook(options, console, run_command, [] if options.quiet else [printer])
    return max(code, PART_MISSING) if printer.failed else code


def _with_webhook(
    options: argparse.Namespace, console: Console, run: Command, receivers: Sequence[Receiver]
) -> int:
    """Run, and send the events to the webhook as well, if there is one."""
    if options.webhook is None:
        return run(options, console, receivers)
    # It needs libraries for the web, which no other command does.
    from pipeline.telemetry.webhook import Webhook

    overrides = [word for word in options.words if is_override(word)]
    config = load(preset=options.preset, file=options.config, overrides=overrides, uri="rtsp://")
    if not any(choice.name == "export/events" for choice in config.choices):
        raise UsageError("--webhook sends what export.events writes, which is left out; turn it on")

    def send(line: str) -> None:
        if line.startswith("{"):
            webhook.put(line)

    with Webhook(options.webhook, lambda text: _report(console, text)) as webhook:
        code = run(options, console, [*receivers, send])
    return max(code, PART_MISSING) if webhook.lost else code


def _check(uri: str, *, as_live: bool) -> None:
    """Raise an error unless a source can be watched."""
    if is_camera(uri):
        return
    if not as_live:
        raise UsageError(
            f"{mask(uri)} is not a camera: watch takes {ADDRESSES}; --as-live plays a video file, "
            "and `reel3d run` reads files and folders"
        )
    if Path(uri).is_dir():
        raise UsageError(f"{uri} is a folder; --as-live plays video files")
    if Path(uri).suffix.lower() in IMAGE_SUFFIXES:
        raise UsageError(f"{mask(uri)} names images; --as-live plays video files")


def _report(console: Console, text: str) -> None:
    console.print(f"[yellow]reel3d:[/] {escape(text)}", soft_wrap=True)


class EventPrinter:
    """Prints events to standard output, for as long as it is read."""

    def __init__(self, console: Console, *, folders_only: bool = False) -> None:
        """Remember standard output, which progress bars replace while they are shown.

        With `folders_only`, lines that hold an event are left out.
        """
        self._console = console
        self._folders_only = folders_only
        self._out = sys.stdout
        self.failed = False
        """Whether a write failed for any reason other than a closed reader."""

    def __call__(self, event: str) -> None:
        """Print a line."""
        if self._folders_only and event.startswith("{"):
            return
        if sys.stdout is not self._out and self._out.isatty():
            # Above the progress bars.
            self._console.out(event, highlight=False)
            return
        try:
            if print_line(event, self._out):
                return
            why = "nothing reads standard output any more"
        except OutputError as error:
            why, self.failed = str(error), True
        _report(self._console, f"{why}; events are still written to events.jsonl")
