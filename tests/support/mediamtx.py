"""MediaMTX on loopback: the RTSP server that many cameras and recorders are read through."""

from __future__ import annotations

import json
import shutil
import socket
import subprocess
import time
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from tests.support.rtsp_server import certify

__all__ = ["MEDIAMTX", "Ports", "mediamtx"]

MEDIAMTX = shutil.which("mediamtx")
START_S = 30
ANY = "127.0.0.1", 0


@dataclass(frozen=True)
class Ports:
    """Ports of a server; RTP needs an even one, and the next for RTCP."""

    rtsp: int
    rtsps: int
    rtp: int

    @classmethod
    def free(cls) -> Ports:
        """Return ports that are free now."""
        with socket.create_server(ANY) as a, socket.create_server(ANY) as b:
            rtsp, rtsps = a.getsockname()[1], b.getsockname()[1]
        # Below the ports that the system assigns.
        return cls(rtsp, rtsps, rtsp // 4 * 2)


@contextmanager
def mediamtx(folder: Path, ports: Ports, **settings: Any) -> Iterator[None]:
    """Run a server with some settings; its certificate for `localhost` is `folder/server.crt`."""
    assert MEDIAMTX, "mediamtx is not installed"
    certify(folder)
    addresses = {
        "rtsp": ports.rtsp,
        "rtsps": ports.rtsps,
        "rtp": ports.rtp,
        "rtcp": ports.rtp + 1,
    }
    usual = {
        **dict.fromkeys(("rtmp", "hls", "webrtc", "srt"), False),
        **{f"{name}Address": f"127.0.0.1:{port}" for name, port in addresses.items()},
        "rtspTransports": ["tcp"],
    }
    (folder / "mediamtx.yml").write_text(json.dumps(usual | settings))
    log = folder / "mediamtx.log"
    with log.open("wb") as out, subprocess.Popen([MEDIAMTX], cwd=folder, stdout=out) as server:
        try:
            end = time.monotonic() + START_S
            while "[RTSP] listener opened" not in log.read_text():
                assert server.poll() is None, log.read_text()
                assert time.monotonic() < end, log.read_text()
                time.sleep(0.02)
            yield
        finally:
            server.kill()
