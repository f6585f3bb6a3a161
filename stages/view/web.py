"""A run in the browser, also while it is still running."""

from __future__ import annotations

import ipaddress
import secrets
import threading
import time
from pathlib import Path
from typing import TYPE_CHECKING, NoReturn

from pydantic import Field

from pipeline.contract import Options, Serving, Viewer
from pipeline.contract.recording import newest_part
from pipeline.errors import UsageError, require

if TYPE_CHECKING:
    from viser import ViserServer

__all__ = ["Config", "Model"]

SIGNS = ("manifest.json", "config.yaml", "transforms.json", "points.ply", "splats.ply")
"""A folder with any of these is taken for a run folder, or for that of a place."""


class Config(Options):
    """Address of the page, and how much it shows."""

    host: str = Field("127.0.0.1", description="address to listen on; 0.0.0.0: the whole network")
    port: int = Field(8080, ge=1, le=65535, description="port; if in use, the next free one")
    token: bool = Field(True, description="admit only those who know the token in the address")
    wait: bool = Field(False, description="wait for a run folder that does not exist yet")
    every_s: float = Field(1.0, ge=0.1, le=60, description="time between two looks at the files, s")
    points: int = Field(400_000, ge=1000, description="thin larger clouds to this many points")
    compare: Path | None = Field(None, description="another run of the same source to switch to")
    splats: int = Field(400_000, ge=1000, description="of more splats, show the most visible")


class Model(Viewer[Config]):
    """`reel3d view --web`: cloud, splats, cameras, newest picture, events and state of a run.

    Its files are read only while a browser is connected. viser keeps the current scene, so that
    a browser that connects later shows all of it.
    """

    def show(self, source: Path, out: Path | None = None) -> None:
        """Serve the page until the process is interrupted; its address is reported as `Serving`.

        Raises:
            UsageError: The folder is not a run folder, viser is not installed, or the address
                cannot be used.
        """
        if out is not None:
            raise UsageError("the page in the browser is not written to a file; leave out --web")
        for folder in (None if self.config.wait else newest_part(source), self.config.compare):
            if folder is not None and not any((folder / sign).is_file() for sign in SIGNS):
                raise UsageError(
                    f"{folder} is not a run folder; `reel3d run` prints the one it made"
                )
        require("viser", extra="web")
        from stages.view._guarded_server import address_of, listen, serving

        token = secrets.token_urlsafe(12) if self.config.token else ""
        listener = listen(self.config.host, self.config.port)
        if not token and not ipaddress.ip_address(listener.getsockname()[0]).is_loopback:
            self.warn("everyone who reaches this address can see the run: there is no token")
        with serving(listener, token) as server:
            arrived = threading.Event()
            server.on_client_connect(lambda _: arrived.set())
            self.context.report(Serving(address=address_of(listener, token)))
            arrived.wait()
            self._follow(server, source, arrived)

    def _follow(self, server: ViserServer, source: Path, arrived: threading.Event) -> NoReturn:
        # Until a browser connects, the libraries that read the files take no memory.
        from stages.view._run_page import RunPage

        page = RunPage(
            server,
            source,
            most_points=self.config.points,
            most_splats=self.config.splats,
            compare=self.config.compare,
        )
        while True:
            page.update()
            time.sleep(self.config.every_s)
            arrived.clear()
            if not server.get_clients():
                arrived.wait()
