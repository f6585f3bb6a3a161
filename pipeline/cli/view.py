"""`reel3d view`: shows a run in a window or in the browser, or its report."""

from __future__ import annotations

import argparse
import os
import shlex
from contextlib import suppress
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from rich.console import Console
from rich.markup import escape

from pipeline.api import open as open_run
from pipeline.cli.argument_types import whole
from pipeline.cli.viewer_file import write_viewer_file
from pipeline.contract import Context, Event, Serving, Warn
from pipeline.contract.places import EARLIER, JOINED, other_places_note, run_of_place, with_names
from pipeline.contract.recording import newest_part
from pipeline.contract.stage import options_of
from pipeline.contract.viewer import VIEW, find_viewer
from pipeline.errors import UsageError
from pipeline.storage import RunFolder

__all__ = ["add_view"]

VIEW_HELP = """\
examples:
  reel3d view runs/holiday
  reel3d view runs/holiday --screenshot kitchen.png
  reel3d view runs/holiday --turntable kitchen.mp4
  reel3d view runs/yard --web                   # also while the run is still going on
  reel3d view runs/a --web --compare runs/b     # two runs of one video, in the same coordinates
  reel3d view runs/yard --web --host 0.0.0.0    # for others in the network; not encrypted

--web serves a page and prints its address, which contains a token: anyone who has it can view the
run. Ctrl-C ends it.
"""

LOOPBACK = ("127.0.0.1", "localhost", "::1")


def add_view(commands: Any) -> None:
    """Add the command to the parser's subcommands."""
    view = commands.add_parser(
        "view",
        help="look at a run in Open3D, in the browser, or at its report",
        epilog=VIEW_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    view.add_argument("folder", type=Path, metavar="RUN", help="a run folder")
    how = view.add_mutually_exclusive_group()
    how.add_argument("--screenshot", type=Path, metavar="FILE.png", help="write a picture instead")
    how.add_argument(
        "--turntable", type=Path, metavar="FILE.mp4", help="write a video that turns the place once"
    )
    how.add_argument("--web", action="store_true", help="serve a page for the browser")
    view.add_argument(
        "--cloud", action="store_true", help="show the point cloud (or mesh) where there are splats"
    )
    view.add_argument(
        "--compare", type=Path, metavar="RUN2", help="of the page: another run of the same source"
    )
    view.add_argument("--host", help="of the page: address to listen on (default: 127.0.0.1)")
    view.add_argument(
        "--port",
        type=whole(1, 65535),
        metavar="N",
        help="of the page: the first to try (default: 8080)",
    )
    view.add_argument(
        "--no-token", action="store_true", help="of the page: admit everyone who reaches it"
    )
    view.set_defaults(command=_view)


def _view(options: argparse.Namespace, console: Console) -> int:
    """Show a run; return the exit code."""

    def hear(event: Event) -> None:
        if isinstance(event, Warn):
            console.print(f"[yellow]![/] {escape(event.text)}", soft_wrap=True)
        elif isinstance(event, Serving):
            print(event.address, flush=True)
            console.print(_advice(event.address), highlight=False, markup=False, soft_wrap=True)

    shown = newest_part(options.folder)
    folder = RunFolder(run_of_place(shown))
    if interrupted := folder.interrupted:
        advice = folder.advice_on_finishing()
        hear(Warn(text=f"the run was interrupted; this is its last state{advice}"))
    if options.web:
        return _serve(options, Context(report=hear))
    # Only the page follows later parts.
    options.folder = shown
    for name in ("compare", "host", "port", "no_token"):
        if getattr(options, name):
            raise UsageError(f"--{name.replace('_', '-')} is for the page of --web; add --web")
    busy = folder.busy
    if busy:
        if not any((options.folder / name).is_file() for name in ("points.ply", "splats.ply")):
            raise UsageError(f"{options.folder} has no place yet; --web shows it when there is one")
        hear(Warn(text="the run is not finished; this is its present state, and --web follows it"))
    if note := other_places_note(options.folder):
        hear(Warn(text=note))
    look = {"cloud": options.cloud}
    if options.turntable is not None:
        write_viewer_file("turntable", look, options.folder, options.turntable, console)
        return 0
    if busy or interrupted or _is_part(options.folder):
        config = options_of(VIEW, "open3d").model_validate(look)
        find_viewer("open3d")(config, Context(report=hear)).show(options.folder, options.screenshot)
        return 0
    run = open_run(options.folder)
    shown = run.view(options.screenshot, cloud=options.cloud, report=hear)
    if shown is None:
        return 0
    if options.screenshot is None:
        console.print("there is no display; open the report in a browser:")
        print(shown.resolve().as_uri())
    else:
        print(shown)
    return 0


def _is_part(folder: Path) -> bool:
    """Return whether a folder in a run holds a place that `pipeline.open` does not read."""
    name = with_names(folder).name
    named = name == JOINED or name.startswith(EARLIER)
    return named and not (folder / "config.yaml").exists()


def _serve(options: argparse.Namespace, context: Context) -> int:
    if options.cloud:
        raise UsageError("--cloud is not for --web: the page has a switch for splats and cloud")
    chosen = {
        "compare": options.compare,
        "host": options.host,
        "port": options.port,
        "token": not options.no_token,
    }
    given = {name: value for name, value in chosen.items() if value is not None}
    config = options_of(VIEW, "web").model_validate(given)
    with suppress(KeyboardInterrupt):
        find_viewer("web")(config, context).show(options.folder)
    return 0


def _advice(address: str) -> str:
    """Return how to reach the page; over SSH, a port on loopback must be forwarded."""
    parts = urlsplit(address)
    advice = "open this address in a browser; Ctrl-C ends the page"
    remote = os.environ.get("SSH_CONNECTION", "").split()
    if len(remote) != 4 or parts.hostname not in LOOPBACK:
        return advice
    host, ssh_port = remote[2:]
    user = f"{os.environ['USER']}@" if os.environ.get("USER") else ""
    at = f" -p {ssh_port}" if ssh_port != "22" else ""
    target = "[::1]" if parts.hostname == "::1" else "127.0.0.1"
    forward = shlex.quote(f"{parts.port}:{target}:{parts.port}")
    return f"on your own computer, first: ssh -N -L {forward}{at} {user}{host}\n{advice}"
