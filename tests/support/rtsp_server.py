"""A loopback RTSP server that plays a film as a camera would, and misbehaves on request.

    python -m tests.support.rtsp_server film.mp4 --port 8554 --loop

It sends RTP over the RTSP connection (RFC 2326 10.12) in real time; each client gets the film from
its beginning. It prints its address once it listens, and when each connection begins to play. The
faults hold for as many connections as `--faulty` says. Others come on request: `Loopback.tell`.
"""

from __future__ import annotations

import argparse
import asyncio
import base64
import hashlib
import re
import socket
import ssl
import struct
import subprocess
import sys
import time
from pathlib import Path
from typing import Self

from tests.support.paths import ROOT
from tests.support.rtp import CLOCK, Film

REALM, NONCE = "loopback", "5ca1ab1e"
SOUND = "m=audio 0 RTP/AVP 0\r\na=rtpmap:0 PCMU/8000\r\na=control:track1\r\n"


class Server:
    """Serves films; connection number n gets film min(n, last)."""

    def __init__(self, films: list[Film], options: argparse.Namespace) -> None:
        self.films = films
        self.options = options
        self.connections = 0
        self.clients: set[asyncio.StreamWriter] = set()
        self.muted: set[asyncio.StreamWriter] = set()
        self.full: list[socket.socket] = []
        self.first_began: float | None = None

    async def serve(self) -> None:
        await self.listen()
        scheme = "rtsps" if self.options.tls else "rtsp"
        print(f"{scheme}://{self.options.host}:{self.options.port}/live", flush=True)
        while line := await asyncio.to_thread(sys.stdin.readline):
            await self.obey(line.strip())
        await asyncio.Event().wait()

    async def listen(self) -> None:
        options = self.options
        tls = tls_context(options.tls) if options.tls else None
        self.listener = await asyncio.start_server(self.talk, options.host, options.port, ssl=tls)
        options.port = self.listener.sockets[0].getsockname()[1]

    async def obey(self, word: str) -> None:
        """Misbehave at once; see `Loopback.tell`."""
        if word == "up":
            for used in self.full:
                used.close()
            await self.listen()
        if word in ("down", "vanish"):
            self.listener.close()
        if word in ("mute", "vanish"):
            self.muted |= self.clients
        if word in ("down", "cut"):
            for client in self.clients:
                client.transport.abort()
        if word == "vanish":
            self.full = unanswering(self.options.host, self.options.port)

    def film(self) -> Film:
        """Return what the next connection sees."""
        count = len(self.films)
        return self.films[
            self.connections % count if self.options.cycle else min(self.connections, count - 1)
        ]

    async def talk(self, reader: asyncio.StreamReader, writer: asyncio.StreamWriter) -> None:
        playing: asyncio.Task[None] | None = None
        self.clients.add(writer)
        try:
            while request := await self.request(reader):
                method, headers = request
                if self.options.silent or writer in self.muted:
                    continue
                if method == "DESCRIBE":
                    await asyncio.sleep(self.options.answer_after)
                writer.write(self.answer(method, headers))
                await writer.drain()
                if method == "TEARDOWN":
                    break
                if method == "PLAY" and playing is None:
                    film = self.film()
                    faulty = self.connections < self.options.faulty
                    self.connections += 1
                    print(f"PLAY {self.connections} {time.time():.3f}", flush=True)
                    playing = asyncio.create_task(self.play(film, writer, faulty))
        except (ConnectionError, ssl.SSLError, asyncio.IncompleteReadError):
            pass
        finally:
            self.clients.discard(writer)
            self.muted.discard(writer)
            if playing is not None:
                playing.cancel()
            writer.close()

    async def request(self, reader: asyncio.StreamReader) -> tuple[str, dict[str, str]] | None:
        while True:
            first = await reader.read(1)
            if not first:
                return None
            if first != b"$":
                break
            # What the client reports of its reception (RTCP) is read and forgotten.
            _, size = struct.unpack(">BH", await reader.readexactly(3))
            await reader.readexactly(size)
        text = (first + await reader.readuntil(b"\r\n\r\n")).decode("latin-1")
        lines = text.strip().split("\r\n")
        pairs = (line.split(":", 1) for line in lines[1:] if ":" in line)
        headers = {"uri": lines[0].split()[1], **{k.strip().lower(): v.strip() for k, v in pairs}}
        await reader.readexactly(int(headers.get("content-length", 0)))
        return lines[0].split()[0], headers

    def answer(self, method: str, headers: dict[str, str]) -> bytes:
        status, fields, body = "200 OK", dict[str, str](), ""
        options = self.options
        if options.user and method != "OPTIONS" and not self.knows(method, headers):
            status = "401 Unauthorized"
            digest = f'Digest realm="{REALM}", nonce="{NONCE}"'
            basic = f'Basic realm="{REALM}"'
            fields["WWW-Authenticate"] = digest if options.auth == "digest" else basic
        elif options.missing:
            status = "404 Not Found"
        elif method == "OPTIONS":
            fields["Public"] = "OPTIONS, DESCRIBE, SETUP, PLAY, TEARDOWN, GET_PARAMETER"
        elif method == "DESCRIBE":
            body = self.film().sdp(sets=not options.no_sets)
            if options.audio:
                body = body[: body.index("m=")] + SOUND
            fields["Content-Type"] = "application/sdp"
        elif method == "SETUP":
            if "TCP" not in headers.get("transport", ""):
                status = "461 Unsupported Transport"
            fields["Transport"] = "RTP/AVP/TCP;unicast;interleaved=0-1"
        elif method == "PLAY":
            fields["Range"] = "npt=-3-" if options.negative else "npt=0-"
            fields["RTP-Info"] = f"url={headers['uri']}/track1;seq=0;rtptime={options.rtptime}"
        elif method not in ("TEARDOWN", "GET_PARAMETER"):
            status = "501 Not Implemented"
        lines = [f"RTSP/1.0 {status}", f"CSeq: {headers.get('cseq', 0)}", "Session: 1;timeout=60"]
        lines += [f"{name}: {value}" for name, value in fields.items()]
        return "\r\n".join([*lines, f"Content-Length: {len(body)}", "", body]).encode()

    def knows(self, method: str, headers: dict[str, str]) -> bool:
        user, password = self.options.user, self.options.password
        given = headers.get("authorization", "")
        if self.options.auth == "basic":
            return given == "Basic " + base64.b64encode(f"{user}:{password}".encode()).decode()
        said = dict(re.findall(r'(\w+)="([^"]*)"', given))
        uri = headers["uri"]
        mine = f"{md5(f'{user}:{REALM}:{password}')}:{NONCE}:{md5(f'{method}:{uri}')}"
        same = said.get("uri") == uri
        return same and said.get("username") == user and said.get("response") == md5(mine)

    async def play(self, film: Film, writer: asyncio.StreamWriter, faulty: bool) -> None:
        """Send the film in real time, again and again where it loops."""
        options = self.options
        sequence, sent, began = 0, 0, time.monotonic()
        joined = began
        if options.moves_on:
            began = self.first_began = self.first_began or began
        for turn in range(1 << 30 if options.loop else 1):
            for picture in film.pictures[options.skip if turn == 0 and faulty else 0 :]:
                due_s = (turn * film.lasts_s + picture.at_s) / (options.speed if faulty else 1)
                if began + due_s < joined:
                    continue
                late = began + due_s - time.monotonic()
                await asyncio.sleep(max(0.0, late))
                if writer.is_closing():
                    return
                if faulty and options.stall_after is not None and sent >= options.stall_after:
                    await asyncio.sleep(1e6)
                if faulty and options.drop_after is not None and sent >= options.drop_after:
                    writer.close()
                    return
                ticks = options.rtptime + picture.ticks + round(turn * film.lasts_s * CLOCK)
                if faulty and options.same_times and sent < options.same_times:
                    ticks = options.rtptime
                if options.jump and sent >= options.jump[0]:
                    ticks += options.jump[1] * CLOCK
                parts = picture.payloads
                if faulty and options.half and sent in options.half:
                    parts = parts[: len(parts) // 2]
                if faulty and options.renumber and sent == options.renumber[0]:
                    sequence += options.renumber[1]
                lost = (len(parts) + 1) // 2 if sent in options.lose else None
                for n, part in enumerate(parts, 1):
                    marker = 0x80 if n == len(picture.payloads) else 0
                    head = struct.pack(
                        *(">BBHII", 0x80, marker | film.payload_type),
                        *(sequence & 0xFFFF, ticks & 0xFFFFFFFF, 7),
                    )
                    if writer not in self.muted and n != lost:
                        framed = struct.pack(">cBH", b"$", 0, len(head + part)) + head + part
                        writer.write(framed * (2 if options.twice == [sent, n] else 1))
                    sequence += 1
                    if options.pause_in and (sent, n) == (options.pause_in[0], 1 + len(parts) // 2):
                        await asyncio.sleep(options.pause_in[1])
                sequence += len(picture.payloads) - len(parts)
                sent += 1
                await writer.drain()
        writer.close()


def certify(folder: Path) -> Path:
    """Write `server.key` and a self-signed `server.crt` for `localhost`; return the latter."""
    request = "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -days 2"
    names = "-subj /CN=localhost -addext subjectAltName=DNS:localhost"
    files = "-keyout server.key -out server.crt"
    subprocess.run(
        f"{request} {names} {files}".split(), cwd=folder, check=True, capture_output=True
    )
    return folder / "server.crt"


def tls_context(certificate: Path) -> ssl.SSLContext:
    """Return that of a server with a certificate of `certify`."""
    context = ssl.SSLContext(ssl.PROTOCOL_TLS_SERVER)
    context.load_cert_chain(certificate, certificate.with_suffix(".key"))
    return context


def unanswering(host: str, port: int) -> list[socket.socket]:
    """Return sockets that make a port ignore new connections, as if its host were off."""
    # Linux drops the first packet of a connection where too many wait to be accepted.
    listener = socket.create_server((host, port), backlog=0)
    waiting = [socket.socket() for _ in range(2)]
    for client in waiting:
        client.setblocking(False)
        client.connect_ex((host, port))
    return [listener, *waiting]


def md5(text: str) -> str:
    return hashlib.md5(text.encode(), usedforsecurity=False).hexdigest()


class Loopback:
    """The server in a process of its own, for tests and benchmarks; kill and start it at will."""

    def __init__(self, *films: Path, **options: object) -> None:
        self._words = [*map(str, films)]
        for name, value in options.items():
            values = value if isinstance(value, tuple) else () if value is True else (value,)
            self._words += [f"--{name.replace('_', '-')}", *map(str, values)]
        self._scheme = "rtsps" if "tls" in options else "rtsp"
        self.port = 0
        self.process: subprocess.Popen[str] | None = None

    def __enter__(self) -> Self:
        self.start()
        return self

    def __exit__(self, *exc: object) -> None:
        self.kill()

    def start(self) -> None:
        """Start it, again on the same port."""
        self.process = subprocess.Popen(
            [
                sys.executable,
                "-m",
                "tests.support.rtsp_server",
                *self._words,
                "--port",
                str(self.port),
            ],
            cwd=ROOT,
            stdin=subprocess.PIPE,
            stdout=subprocess.PIPE,
            text=True,
        )
        assert self.process.stdout is not None
        said = self.process.stdout.readline()
        assert said.startswith(f"{self._scheme}://"), f"the server did not start: {said!r}"
        self.port = int(said.rpartition(":")[2].partition("/")[0])

    def kill(self) -> None:
        """End it as a power cut would."""
        if self.process is not None:
            self.process.kill()
            self.process.wait()
            assert self.process.stdin is not None
            assert self.process.stdout is not None
            self.process.stdin.close()
            self.process.stdout.close()
            self.process = None

    def tell(self, word: str) -> None:
        """Make it misbehave at once, without the cost of another process.

        Args:
            word: `down` closes all connections and refuses new ones, as the system does for a
                process that was killed; `vanish` answers nothing at all, as a host that is off;
                `up` ends both. `cut` closes the present connections, `mute` sends nothing more on
                them.
        """
        assert self.process is not None
        assert self.process.stdin is not None
        self.process.stdin.write(f"{word}\n")
        self.process.stdin.flush()

    def played_at(self) -> float:
        """Wait for the next connection to play; return when it began (`time.time`, s)."""
        assert self.process is not None
        assert self.process.stdout is not None
        word, _, at = self.process.stdout.readline().split()
        assert word == "PLAY"
        return float(at)

    def url(self, login: str = "", query: str = "") -> str:
        """Return its address; `login` is `user:password`."""
        return f"{self._scheme}://{login + '@' if login else ''}127.0.0.1:{self.port}/live{query}"


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").split("\n", 1)[0])
    add = parser.add_argument
    add("films", nargs="+", help="H.264, HEVC or Motion JPEG; later ones are for later connections")
    add("--cycle", action="store_true", help="after the last film comes the first")
    add("--host", default="127.0.0.1")
    add("--port", type=int, default=8554, help="0: any that is free")
    add("--tls", type=Path, metavar="CERTIFICATE", help="serve rtsps://; its .key lies beside it")
    add("--loop", action="store_true", help="play it again and again")
    add("--moves-on", action="store_true", help="later connections begin where it is by then")
    add(
        "--still", type=int, default=0, metavar="PICTURES", help="show the first one so much longer"
    )
    add("--user", default="", help="ask for this name")
    add("--password", default="")
    add("--auth", choices=("digest", "basic"), default="digest")
    add("--faulty", type=int, default=1, help="how many connections have the faults")
    add("--speed", type=float, default=1.0, help="send more slowly, as a congested network does")
    add("--stall-after", type=int, metavar="PICTURES", help="then send nothing, and stay connected")
    add("--drop-after", type=int, metavar="PICTURES", help="then close the connection")
    add("--skip", type=int, default=0, metavar="PICTURES", help="begin so much later: no keyframe")
    add("--same-times", type=int, default=0, metavar="PICTURES", help="first ones have one time")
    add("--damage", type=int, nargs="*", metavar="PICTURE", help="these arrive broken")
    add("--jump", type=int, nargs=2, metavar=("PICTURES", "S"), help="then its clock is set")
    add("--half", type=int, nargs="*", metavar="PICTURE", help="half of these arrives")
    add("--pause-in", type=float, nargs=2, metavar=("PICTURE", "S"), help="in the middle of it")
    add("--lose", type=int, nargs="*", default=(), metavar="PICTURE", help="one packet of each")
    add("--twice", type=int, nargs=2, metavar=("PICTURE", "PACKET"), help="packets count from 1")
    add("--renumber", type=int, nargs=2, metavar=("PICTURES", "BY"), help="then its packets")
    add("--answer-after", type=float, default=0.0, metavar="S", help="time to describe the stream")
    add("--no-sets", action="store_true", help="do not describe the stream's parameter sets")
    add("--negative", action="store_true", help="the first times lie below zero")
    add("--rtptime", type=int, default=0xFFFF0000, help="RTP time of the first picture")
    add("--silent", action="store_true", help="take requests, never answer")
    add("--missing", action="store_true", help="answer 404")
    add("--audio", action="store_true", help="offer sound only, and send none")
    options = parser.parse_args()
    films = [Film(film, options.damage or (), options.still) for film in options.films]
    asyncio.run(Server(films, options).serve())


if __name__ == "__main__":
    main()
