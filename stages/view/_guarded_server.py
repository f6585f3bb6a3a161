"""viser's web server, open only to those whose address contains a token.

On its own, viser accepts everyone who reaches its port: other users of this computer, and every web
page that is open in a browser on it, since the same-origin policy does not cover websockets. Here
the path of each request must begin with the token. The page opens its websocket at its own address,
so the token covers both.
"""

from __future__ import annotations

import errno
import http
import io
import logging
import secrets
import socket
from collections.abc import Callable, Iterator
from contextlib import contextmanager, redirect_stdout
from typing import Any

import viser
from websockets.asyncio import server as websocket_server
from websockets.asyncio.server import ServerConnection
from websockets.http11 import Request, Response

from pipeline.errors import UsageError

__all__ = ["address_of", "listen", "serving"]

PORTS = 100
"""How many ports are tried, from the first one on."""

quiet = logging.getLogger(f"{__name__}.connections")
quiet.setLevel(logging.CRITICAL + 1)
"""Of websockets, which reports every rejected visitor with a traceback."""


def listen(host: str, port: int) -> socket.socket:
    """Return a socket that listens on `port`, or on the next free port.

    Raises:
        UsageError: The host is not an address of this computer, or no port is free.
    """
    family = socket.AF_INET6 if ":" in host else socket.AF_INET
    # The name of this computer, which the address then has, may stand for IPv4 only.
    both = host == "::" and socket.has_dualstack_ipv6()
    last = min(port + PORTS, 65536) - 1
    for candidate in range(port, last + 1):
        try:
            return socket.create_server((host, candidate), family=family, dualstack_ipv6=both)
        except OSError as error:
            if error.errno == errno.EADDRINUSE:
                continue
            why = "ports below 1024 are reserved" if error.errno == errno.EACCES else error.strerror
            raise UsageError(
                f"cannot listen on {host} port {candidate} ({why}); --host takes an address of "
                "this computer, such as 127.0.0.1 or 0.0.0.0, and --port a number from 1024"
            ) from error
    raise UsageError(f"ports {port} to {last} are all in use; choose another with --port")


def address_of(listener: socket.socket, token: str) -> str:
    """Return the address to open in a browser."""
    host, port = listener.getsockname()[:2]
    if host in ("0.0.0.0", "::"):
        host = socket.gethostname()
    return f"http://{f'[{host}]' if ':' in host else host}:{port}/" + (f"{token}/" if token else "")


class _Server(viser.ViserServer):
    """viser's server without its public relay, which any visitor could start."""

    def request_share_url(self, verbose: bool = True) -> str | None:
        """Refuse: it would put the scene on the internet."""
        del verbose
        return None


class _Guard:
    """Stands in for `websockets.serve` while viser starts: own socket, and a check of the token."""

    def __init__(self, serve: Callable[..., Any], listener: socket.socket, token: str) -> None:
        self._serve = serve
        self._listener = listener
        self._token = token.encode()
        self.used = False

    def __call__(
        self, handler: Any, host: str, port: int, *, process_request: Any, **options: Any
    ) -> Any:
        del host, port
        self.used = True
        self._answer = process_request
        return self._serve(
            handler, sock=self._listener, process_request=self._check, logger=quiet, **options
        )

    def _check(self, connection: ServerConnection, request: Request) -> Response | None:
        """Let viser answer a request with the token, under the path after it."""
        if self._token:
            token, _, path = request.path.partition("?")[0].lstrip("/").partition("/")
            if not secrets.compare_digest(token.encode(), self._token):
                text = "Open the complete address that reel3d printed: it contains a token.\n"
                return connection.respond(http.HTTPStatus.FORBIDDEN, text)
            request.path = f"/{path}"
        return self._answer(connection, request)


@contextmanager
def serving(listener: socket.socket, token: str) -> Iterator[viser.ViserServer]:
    """Run viser's server on a listening socket; without a token it is open to everyone.

    Raises:
        UsageError: This version of viser starts its server in a way that cannot be guarded.
    """
    host, port = listener.getsockname()[:2]
    guard = _Guard(websocket_server.serve, listener, token)
    websocket_server.serve = guard
    try:
        # viser prints its own address, which lacks the token.
        with redirect_stdout(io.StringIO()):
            server = _Server(host=host, port=port, verbose=False)
    finally:
        websocket_server.serve = guard._serve
    try:
        if not guard.used:
            raise UsageError(
                f"viser {viser.__version__} cannot be protected by a token; "
                "pip install viser==1.1.1"
            )
        yield server
    finally:
        with redirect_stdout(io.StringIO()):
            server.stop()
