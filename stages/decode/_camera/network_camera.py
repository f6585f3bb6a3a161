"""Cameras that are reached over RTSP."""

from __future__ import annotations

import errno
import os
import socket
from typing import ClassVar
from urllib.parse import urlsplit

import av
import av.error
from av.container import InputContainer

from pipeline.errors import SourceError
from pipeline.sources import scheme
from stages.decode._camera.inputs import Trouble
from stages.decode._options import CameraOptions

__all__ = ["TLS_ENDED", "NetworkCamera"]

PROTOCOLS = {
    ("rtsp", "tcp"): "rtsp,rtsps,rtp,tcp,tls",
    ("rtsp", "udp"): "rtsp,rtp,tcp,udp",
    ("rtsps", "tcp"): "rtsps,rtp,tcp,tls",
}
"""FFmpeg protocols allowed for each URL scheme and transport. A redirect may add encryption, but
not remove it."""
PORTS = {"rtsp": 554, "rtsps": 322}
REACH_AGAIN_S = 2.0
"""Longest wait for a camera that was lost to accept a connection, s. One that is off does not
refuse, and the system repeats an unanswered attempt after 1, 3 and 7 s: a new one comes sooner."""
INTERRUPTED = 2
"""Multiple of `read_s` after which a read is interrupted. The timeout of the socket, which is
`read_s`, has to come first: an interruption may split a packet that arrives, and the connection is
lost."""
LONGEST_LOGIN, LONGEST_PATH = 127, 2047
"""Lengths at which FFmpeg (8.1) silently cuts `user:password`, and the path with its query."""
MOST_REDIRECTS = 20
"""Number of redirects beyond which they count as a loop, as in browsers. Before PyAV 19.2, FFmpeg
follows them until `connect_s` has passed, and then fails with an arbitrary error."""

IS_IT_ON = "check the address, and that the camera is on"
NO_LOGIN = Trouble(
    "it asks for a user and password (401)",
    "write a line `machine HOST login USER password SECRET` into ~/.netrc (on the machines of a "
    "cluster, if it runs there), or give rtsp://USER:PASSWORD@HOST/…",
)
REFUSES = Trouble("it refuses this stream (4xx)", "perhaps too many programs read it already")
TLS_ENDED = Trouble(
    "the encrypted connection broke off (if pictures are seconds apart, raise decode.connect_s)",
    "check the network of the camera",
)
"""After any read that fails, even by a timeout, GnuTLS refuses all further ones."""
LOGGED = {
    "does not match hostname": Trouble(
        "its certificate is for another name",
        "use that name in the address, or accept any certificate with decode.tls_verify=false",
    ),
    "certificate": Trouble(
        "its certificate is not trusted",
        "name it with decode.ca_file=FILE, or accept any with decode.tls_verify=false",
    ),
    "TLS fatal alert": Trouble(
        "it refuses the encrypted connection",
        "check that it offers TLS 1.2 or later, and does not ask for a client certificate",
    ),
    "session has been invalidated": TLS_ENDED,
    "not on whitelist": Trouble(
        "it redirects to another protocol", "give the address that it redirects to"
    ),
}
"""Parts of FFmpeg's messages that say what is wrong, where its error does not."""
ANSWERS = {
    av.error.HTTPUnauthorizedError: Trouble(
        "it does not accept the user and password (401)",
        "check them, and that its digest algorithm is MD5 alone: SHA-256 is not supported",
    ),
    av.error.HTTPForbiddenError: Trouble(
        "it forbids this stream (403)", "choose another stream or user"
    ),
    av.error.HTTPNotFoundError: Trouble(
        "it has no stream of that name (404)",
        "look up the path of the stream in the settings or the manual of the camera",
    ),
    av.error.HTTPBadRequestError: REFUSES,
    av.error.HTTPOtherClientError: REFUSES,
    av.error.HTTPServerError: Trouble("it reports a fault of its own (5xx)", "restart the camera"),
    ConnectionRefusedError: Trouble(
        "nothing listens there (connection refused)",
        "check the port, and that RTSP is turned on in the camera",
    ),
}
"""Errors that say what is wrong."""


class NetworkCamera:
    """A camera that is reached over RTSP."""

    exclusive: ClassVar[bool] = False
    lends_packets: ClassVar[bool] = False

    def __init__(self, uri: str, options: CameraOptions) -> None:
        self._uri = uri
        self._options = options

    def open(self, *, again: bool) -> InputContainer:
        """Connect; see `CameraInput`.

        Raises:
            SourceError: The options do not fit the address.
        """
        options = self._options
        protocols = PROTOCOLS.get((scheme(self._uri), options.transport))
        if protocols is None:
            raise SourceError("UDP is not encrypted; leave decode.transport at tcp for rtsps://")
        if options.ca_file and not os.path.isfile(options.ca_file):
            raise SourceError(
                f"decode.ca_file {os.path.abspath(options.ca_file)} is not a file on "
                f"{socket.gethostname()}; name a PEM file"
            )
        # FFmpeg has a single timeout for connecting and reading, and one error for all that fails.
        address = urlsplit(self._uri)
        port = address.port or PORTS[scheme(self._uri)]
        reach_s = min(REACH_AGAIN_S, options.connect_s) if again else options.connect_s
        socket.create_connection((address.hostname or "", port), reach_s).close()
        return av.open(
            # FFmpeg only knows schemes in lower case.
            f"{scheme(self._uri)}://{self._uri.partition('://')[2]}",
            format="rtsp",
            timeout=(options.connect_s, INTERRUPTED * options.read_s),
            options={
                "rtsp_transport": options.transport,
                **_transport_options(options),
                "protocol_whitelist": protocols,
                # The default differs between FFmpeg 8 and 9.
                "tls_verify": str(int(options.tls_verify)),
                **({"ca_file": options.ca_file} if options.ca_file else {}),
                "allowed_media_types": "video",
                "max_streams": "16",
                "max_pixels": str(options.max_pixels),
                # Socket timeout in microseconds.
                "timeout": str(round(1e6 * options.read_s)),
                # FFmpeg holds the first pictures back to measure the frame rate, which only the
                # first connection needs.
                **({"probesize": "32"} if again else {"analyzeduration": "1000000"}),
            },
        )

    def trouble(
        self, error: Exception, log: str, *, connected: bool, silence: str
    ) -> Trouble | None:
        """Return what an error means; see `CameraInput`."""
        if log.count("Redirecting to ") > MOST_REDIRECTS or "Too many RTSP redirects" in log:
            return Trouble("it redirects in a loop", "check the address, and any relay in between")
        if isinstance(error, av.error.HTTPClientError) and (trouble := _too_long(self._uri)):
            return trouble
        if isinstance(error, av.error.HTTPUnauthorizedError) and "@" not in self._uri:
            return NO_LOGIN
        for kind, trouble in ANSWERS.items():
            if isinstance(error, kind):
                return trouble
        for part, trouble in LOGGED.items():
            if part in log:
                return trouble
        if getattr(error, "errno", None) == errno.EPROTONOSUPPORT:
            this = self._options.transport
            other = "udp" if this == "tcp" else "tcp"
            return Trouble(
                f"it does not send over {this.upper()} (461)", f"set decode.transport={other}"
            )
        if isinstance(error, socket.gaierror | ValueError):
            parts = urlsplit(self._uri)
            if "@" in parts.path + parts.query + parts.fragment:
                # They end the host too early.
                return Trouble("in the user and password, write / ? and # as %2F %3F and %23")
            if isinstance(error, socket.gaierror):
                return Trouble("its name is not known, or the network is down", "check the address")
        own = scheme(self._uri)
        other_port = (
            f"check the port (that of {own.upper()} is often {PORTS[own]}), or try "
            f"{'rtsps' if own == 'rtsp' else 'rtsp'}://"
        )
        # The port is open if FFmpeg got to it. A server without TLS may wait for more, or hang up.
        no_tls = own == "rtsps" and isinstance(error, av.error.FFmpegError) and not connected
        if silence:
            return Trouble(silence, other_port if no_tls else IS_IT_ON)
        if isinstance(error, av.error.InvalidDataError):
            return Trouble("what it answers is no RTSP", other_port)
        if no_tls and isinstance(error, OSError | EOFError):
            return Trouble("what it answers is no TLS", other_port)
        if isinstance(error, ValueError):
            return Trouble("its address is not of the form rtsp://host:port/path")
        if isinstance(error, OSError) and not connected:
            return Trouble("it cannot be reached", IS_IT_ON)
        return None


def _too_long(uri: str) -> Trouble | None:
    """Return why the camera has received only a part of an address; None if it has all of it."""
    authority = urlsplit(uri).netloc
    login, path = authority.rpartition("@")[0], uri.partition(f"://{authority}")[2]
    for name, part, most in (
        ("user and password", login, LONGEST_LOGIN),
        ("path and query", path, LONGEST_PATH),
    ):
        if (length := len(part.encode())) > most:
            return Trouble(
                f"{name} have {length} bytes in the address, and only {most} are sent",
                "use shorter ones",
            )
    return None


def _transport_options(options: CameraOptions) -> dict[str, str]:
    """Return FFmpeg's options for the transport."""
    if options.transport == "tcp":
        # Packets come in order, but FFmpeg only checks their numbers if it has a queue.
        return {"reorder_queue_size": "2" if options.check_sequence else "0"}
    # The buffer holds a keyframe of 4K while the picture before is decoded, if the system allows.
    return {"rtsp_flags": "filter_src", "buffer_size": str(4 * 2**20)}
