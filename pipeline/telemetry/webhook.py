"""Posts events to a web address while a run continues, whatever the receiver does.

A thread of its own sends one event after the other. Events wait in a bounded queue, which drops the
oldest: a receiver that is slow, hangs or refuses never delays the run. An event that was answered
with an error is sent a few times; while the receiver is away or busy, it is kept until that ends.
"""

from __future__ import annotations

import base64
import http.client
import math
import random
import re
import socket
import ssl
import threading
import time
import urllib.error
import urllib.request
from collections import deque
from collections.abc import Callable
from contextlib import suppress
from typing import Any, Self
from urllib.parse import unquote, urlsplit, urlunsplit

from pipeline.errors import UsageError
from pipeline.sources import is_loopback, with_login
from pipeline.version import version

__all__ = ["Webhook"]

MOST_WAITING = 1000
TRIES = 5
"""How often an event is sent that is answered with an error or not at all."""
TIMEOUT_S = 10.0
RETRY_FIRST_S, RETRY_LONGEST_S = 0.5, 30.0
CLOSE_S = 5.0
"""Time at the end of a run for the events that still wait, s."""
PASSING = (408, 425, 429)
"""Client errors after which the same request may succeed (RFC 9110, RFC 8470, RFC 6585)."""
BUSY = (429, 503)
"""Answers that do not depend on the event. A proxy also answers 502 if one event causes a crash."""
LONGEST_ASKED_S = 600.0
"""Longest wait that `Retry-After` can ask for, s."""


class _Refused(Exception):
    """The receiver does not take an event."""

    def __init__(self, why: str, *, tries: int | None, wait_s: float = 0.0) -> None:
        """Give the reason, how often to try (None for as long as it takes), and the least pause."""
        super().__init__(why)
        self.tries = tries
        self.wait_s = wait_s


class Webhook:
    """Within this context, posts every event that `put` receives."""

    def __init__(self, url: str, report: Callable[[str], None]) -> None:
        """Prepare to send; nothing is connected yet.

        Args:
            url: Address, which may hold a login; the credentials file may hold it instead.
            report: Receives each kind of trouble once, as one line without secrets, from any
                thread.

        Raises:
            UsageError: It is not an address of the web.
        """
        self._url, login, self._shown = _address(url)
        self._headers = {
            "Content-Type": "application/json",
            "User-Agent": f"reel3d/{version()}",
            **({"Authorization": login} if login else {}),
        }
        self._report = report
        self._reported: set[str] = set()
        self._waiting: deque[str] = deque(maxlen=MOST_WAITING)
        self._filled = threading.Condition()
        self._closing = threading.Event()
        self._closes_at = math.inf
        self._thread = threading.Thread(target=self._run, name="webhook", daemon=True)
        self._connections = _TimeLimit()
        proxies = _proxies(self._url)
        self._route = f" through the proxy in {next(iter(proxies))}_proxy" if proxies else ""
        self._opener = urllib.request.build_opener(
            urllib.request.ProxyHandler(proxies), _NoRedirects, self._connections
        )
        self.taken = self.delivered = 0

    @property
    def lost(self) -> int:
        """Number of events that were not delivered, or not yet."""
        return self.taken - self.delivered

    def __enter__(self) -> Self:
        self._thread.start()
        return self

    def __exit__(self, *error: object) -> None:
        """Send what waits, for at most `CLOSE_S`, and report what was not delivered."""
        self._closes_at = time.monotonic() + CLOSE_S
        with self._filled:
            self._closing.set()
            self._filled.notify()
        self._thread.join(CLOSE_S)
        if self.lost:
            self._report(
                f"{self.lost} of {self.taken} events did not reach {self._shown}; events.jsonl in "
                "the run folder has all of them"
            )

    def put(self, event: str) -> None:
        """Queue an event, a JSON text; never blocks, and drops the oldest if too many wait."""
        with self._filled:
            full = len(self._waiting) == MOST_WAITING
            self.taken += 1
            self._waiting.append(event)
            self._filled.notify()
        if full:
            self._tell(f"more than {MOST_WAITING} wait, and the oldest are dropped")

    def _run(self) -> None:
        while True:
            with self._filled:
                self._filled.wait_for(lambda: self._waiting or self._closing.is_set())
                if not self._waiting or time.monotonic() > self._closes_at:
                    return
                event = self._waiting.popleft()
            if not self._deliver(event.encode()):
                return

    def _deliver(self, event: bytes) -> bool:
        """Send an event until it is accepted or given up; return whether time is left for more."""
        failures = answers = 0
        while True:
            try:
                self._post(event)
            except _Refused as error:
                failures += 1
                self._tell(str(error))
                # Attempts while the receiver was away do not count.
                answers += error.tries is not None
                if error.tries is not None and answers >= error.tries:
                    return True
                asked_s = error.wait_s
            else:
                self.delivered += 1
                return True
            longest_s = min(RETRY_FIRST_S * 2.0 ** min(failures - 1, 20), RETRY_LONGEST_S)
            allowed_at = time.monotonic() + asked_s
            # The end of the run cuts the wait short, except for what the receiver has asked for.
            if self._closing.wait(max(asked_s, longest_s * random.uniform(0.5, 1.0))):
                pause_s = max(allowed_at - time.monotonic(), RETRY_FIRST_S)
                if time.monotonic() + pause_s > self._closes_at:
                    return False
                time.sleep(pause_s)

    def _post(self, event: bytes) -> None:
        request = urllib.request.Request(self._url, event, self._headers, method="POST")
        try:
            with self._connections:
                self._opener.open(request, timeout=TIMEOUT_S).close()
        except urllib.error.HTTPError as error:
            error.close()
            passing = error.code >= 500 or error.code in PASSING
            moved = "; give the new address" if 300 <= error.code < 400 else ""
            # After other errors, a wait would let one bad event hold up all others.
            after = error.headers.get("Retry-After", "") if error.code in BUSY else ""
            asked = re.fullmatch(r"\s*([0-9]{1,9})\s*", after)
            raise _Refused(
                f"it answers {error.code} {http.client.responses.get(error.code, '')}{moved}",
                tries=None if error.code in BUSY else TRIES if passing else 1,
                wait_s=min(float(asked[1]), LONGEST_ASKED_S) if asked else 0.0,
            ) from None
        except (OSError, http.client.HTTPException) as error:
            raise _explained(error) from None
        except ValueError:
            # The proxy's address is malformed. The error's text may contain its password.
            raise _Refused("its address is not of the form http://host:port", tries=1) from None

    def _tell(self, why: str) -> None:
        if why not in self._reported:
            self._reported.add(why)
            self._report(
                f"events do not reach {self._shown}{self._route}: {why}; the run continues"
            )


class _NoRedirects(urllib.request.HTTPRedirectHandler):
    """Treats redirects as errors: a POST would arrive as a GET without its body."""

    def redirect_request(self, *words: Any, **more: Any) -> None:
        """Follow none."""


class _TimeLimit(urllib.request.HTTPSHandler, urllib.request.HTTPHandler):
    """Within this context, cuts off a request that takes twice `TIMEOUT_S`.

    The timeout of a socket begins again with every byte that comes.
    """

    def __enter__(self) -> None:
        self._connection: http.client.HTTPConnection | None = None
        self._cut_off = False
        self._timer = threading.Timer(2 * TIMEOUT_S, self._cut)
        self._timer.daemon = True
        self._timer.start()

    def __exit__(self, *error: object) -> None:
        self._timer.cancel()
        self._timer.join()
        if self._cut_off:
            # Headers that were cut off look complete.
            raise TimeoutError

    def do_open(self, http_class: Any, req: urllib.request.Request, **options: Any) -> Any:
        """Send a request, and remember its connection."""

        def connection(*words: Any, **more: Any) -> Any:
            self._connection = http_class(*words, **more)
            return self._connection

        return super().do_open(connection, req, **options)

    def _cut(self) -> None:
        if sock := self._connection and self._connection.sock:
            self._cut_off = True
            with suppress(OSError):
                sock.shutdown(socket.SHUT_RDWR)


def _explained(error: Exception) -> _Refused:
    """Return what a failed request means, without the words of the error: they may hold the URL."""
    reason = error.reason if isinstance(error, urllib.error.URLError) else error
    # Errors before the request was sent come as a URLError: the receiver has not seen the event.
    tries = None if isinstance(error, urllib.error.URLError) else TRIES
    if isinstance(reason, TimeoutError):
        why = f"it does not answer within {TIMEOUT_S:g} s"
    elif isinstance(reason, socket.gaierror):
        why = "its name is not known, or the network is down"
    elif isinstance(reason, ConnectionRefusedError):
        why = "nothing listens there (connection refused)"
    elif isinstance(reason, ssl.SSLCertVerificationError):
        why = f"its certificate is not valid ({reason.verify_message})"
    elif isinstance(reason, ssl.SSLError):
        why = f"there is no secure connection to it ({reason.reason})"
    elif isinstance(reason, http.client.HTTPException | ConnectionError):
        why = "it closes the connection, or does not speak HTTP"
    elif tunnel := re.match(r"Tunnel connection failed: ([0-9]{3})", str(reason)):
        why = f"it answers {tunnel[1]} {http.client.responses.get(int(tunnel[1]), '')}"
    else:
        why = f"it cannot be reached ({getattr(reason, 'strerror', None) or type(reason).__name__})"
    return _Refused(why, tries=tries)


def _proxies(url: str) -> dict[str, str]:
    """Return the proxy of the environment for a URL, by its scheme; none for this machine."""
    parts = urlsplit(url)
    proxy = urllib.request.getproxies().get(parts.scheme)
    direct = is_loopback(url) or urllib.request.proxy_bypass(parts.netloc)
    return {parts.scheme: proxy} if proxy and not direct else {}


def _address(url: str) -> tuple[str, str, str]:
    """Return the URL without its login, the value of `Authorization`, and the URL to show.

    The path is not shown: for many services it is the secret.
    """
    try:
        parts = urlsplit(with_login(url))
        valid = parts.scheme in ("http", "https") and bool(parts.hostname) and parts.port != 0
        # Fails for an empty or overlong part of the name.
        (parts.hostname or "").encode("idna")
    except ValueError:
        parts, valid = urlsplit(""), False
    given = urlsplit(url) if valid else parts
    if "@" in given.fragment or ("@" in given.netloc and "@" in given.path + given.query):
        # A part of the password would be taken for the host.
        raise UsageError("in the login of --webhook, write @ / ? and # as %40 %2F %3F and %23")
    if not valid or not re.fullmatch("[!-~]+", url):
        got = re.split("[/?#]", url.rpartition("@")[2])[0]
        raise UsageError(f"--webhook takes an address such as https://host/path, got '{got}…'")
    login = ""
    if parts.username is not None:
        pair = f"{unquote(parts.username)}:{unquote(parts.password or '')}"
        login = "Basic " + base64.b64encode(pair.encode()).decode()
    host = parts.netloc.rpartition("@")[2]
    plain = urlunsplit(parts._replace(netloc=host, fragment=""))
    hidden = "/***" if parts.path.strip("/") or parts.query else ""
    return plain, login, f"{parts.scheme}://{host}{hidden}"
