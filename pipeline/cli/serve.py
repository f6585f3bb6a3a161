"""`reel3d serve`: an HTTP API and a page over a folder of runs."""

from __future__ import annotations

import argparse
import os
import secrets
import socket
import time
from collections.abc import Callable
from pathlib import Path
from typing import TYPE_CHECKING, Any

from rich.console import Console

from pipeline.atomic import creating
from pipeline.cli.argument_types import whole
from pipeline.cli.shared_options import add_runner_options
from pipeline.errors import UsageError, require

if TYPE_CHECKING:
    from pipeline.server.app import Settings

__all__ = ["add_serve"]

SERVE_HELP = """\
examples:
  reel3d serve runs
  reel3d serve runs --host 0.0.0.0 --port 9000        # for others in the network; not encrypted
  reel3d serve runs chat.model=openai chat.name=qwen3-vl
  reel3d serve /shared/runs --runner cluster --address auto --replicas 3

Prints the URL of a page for uploading videos. The URL contains a token that grants full access to
the server. Other clients send the token as `Authorization: Bearer TOKEN`; /openapi.json describes
the API. A new token is generated on every start unless REEL3D_TOKEN is set. Ctrl-C stops the
server; interrupted jobs resume on the next start. That of a camera begins another run: to finish
the present one, cancel it first. An uploaded file is deleted when its job is over.

With --runner cluster, Ray Serve replaces replicas that fail, and the runs use the whole cluster.
All machines must be able to access FOLDER.
"""
CHECK_EVERY_S = 1.0


def add_serve(commands: Any) -> None:
    """Add the command to the parser's subcommands."""
    command = commands.add_parser(
        "serve",
        help="serve an API and a page to submit, search and ask",
        epilog=SERVE_HELP,
        formatter_class=argparse.RawDescriptionHelpFormatter,
    )
    command.add_argument("folder", type=Path, metavar="FOLDER", help="folder of runs")
    command.add_argument(
        "words", nargs="*", metavar="chat.option=value", help="the model that answers questions"
    )
    command.add_argument("--host", default="127.0.0.1", help="address to listen on")
    command.add_argument("--port", type=whole(0, 65535), default=8000, metavar="N")
    command.add_argument(
        "--parallel",
        type=whole(1, 64),
        default=1,
        metavar="N",
        help="videos processed at once (by a replica)",
    )
    add_runner_options(command, "this machine (default), or replicas and runs on a Ray cluster")
    command.add_argument(
        "--replicas", type=whole(1, 100), default=1, metavar="N", help="copies of the server"
    )
    command.add_argument(
        "--max-upload-mb", type=whole(1, 1_000_000), default=4096, metavar="N", help="largest file"
    )
    command.set_defaults(command=_serve)


def _serve(options: argparse.Namespace, console: Console) -> int:
    """Serve until interrupted; return the exit code."""
    require("uvicorn", extra="serve")
    require("fastapi", extra="serve")
    from pipeline.server.app import Settings

    if options.runner == "local" and (options.address or options.replicas > 1):
        given = "--address" if options.address else "--replicas"
        raise UsageError(f"{given} is for a server on a Ray cluster; add --runner cluster")
    folder = options.folder.resolve()
    settings = Settings(
        folder=folder,
        token=os.environ.get("REEL3D_TOKEN") or secrets.token_urlsafe(24),
        parallel=options.parallel,
        most_bytes=options.max_upload_mb << 20,
        chat=tuple(options.words),
    )
    with creating(folder):
        folder.mkdir(parents=True, exist_ok=True)
    try:
        family = socket.AF_INET6 if ":" in options.host else socket.AF_INET
        listener = socket.create_server((options.host, options.port), family=family, backlog=512)
    except OSError as error:
        raise UsageError(
            f"cannot listen on {options.host} port {options.port}: {error.strerror}; choose "
            "another with --host and --port"
        ) from None
    host, port = listener.getsockname()[:2]
    shown = f"[{host}]" if ":" in host else host

    def ready() -> None:
        print(f"http://{shown}:{port}/?token={settings.token}", flush=True)
        console.print("Ctrl-C ends it")

    if options.runner == "cluster":
        listener.close()
        return _serve_on_cluster(options, settings, (host, port), ready)
    ready()
    _serve_here(settings, listener)
    return 0


def _serve_here(settings: Settings, listener: socket.socket) -> None:
    import uvicorn

    from pipeline.server.app import create_app

    app = create_app(settings)

    class Server(uvicorn.Server):
        async def shutdown(self, sockets: list[socket.socket] | None = None) -> None:
            app.state.closing = True
            await super().shutdown(sockets)

    config = uvicorn.Config(app, log_level="warning", access_log=False, timeout_keep_alive=30)
    Server(config).run(sockets=[listener])


def _serve_on_cluster(
    options: argparse.Namespace,
    settings: Settings,
    listen: tuple[str, int],
    ready: Callable[[], None],
) -> int:
    from pipeline.cluster.connection import joined
    from pipeline.cluster.serving import served
    from pipeline.server.replicas import application

    with (
        joined(options.address) as cluster,
        served(application(settings, options.replicas), *listen),
    ):
        ready()
        while True:
            cluster.liveness.check()
            time.sleep(CHECK_EVERY_S)
