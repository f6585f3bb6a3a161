"""One remote file: its metadata from the server, and its bytes in order.

fsspec supports many kinds of URLs and is loaded on demand. Only the schemes below are passed to it,
each directly to its driver: fsspec's chains (`zip://…::s3://…`) and local files are excluded.
"""

from __future__ import annotations

import hashlib
import importlib
import re
from collections.abc import Generator
from dataclasses import dataclass
from typing import Any, NoReturn
from urllib.parse import urlsplit, urlunsplit

from pipeline.contract import Source
from pipeline.errors import Reel3dError, SourceError, UsageError
from pipeline.sources.urls import mask, scheme, scrub, secret_in, with_login

__all__ = ["SCHEMES", "Remote", "ask", "explain", "may_pass", "pieces"]

SCHEMES: dict[str, str | None] = {
    "http": None,
    "https": None,
    "s3": "s3",
    "gs": "gcs",
    "memory": None,
}
"""Supported schemes, and the extra of reel3d that installs the driver of each."""

DRIVERS = {"s3": "s3fs", "gcs": "gcsfs"}

BLOCK_BYTES = 8 << 20
PIECE_BYTES = 1 << 20
CONNECT_S, SILENCE_S = 20, 60
"""Timeouts for connecting to a server, and for receiving the next byte."""

MARKS = (
    *("ETag", "etag", "Content-MD5", "md5Hash", "generation", "VersionId"),
    *("Last-Modified", "LastModified", "updated", "mtime", "created"),
)
"""Names under which servers report values that change with the content."""

SIGNING = re.compile(r"x-(amz|goog)-.*|expires|s[etprvs]|spr|srt", re.IGNORECASE)
"""Other query parameters of signed links, which change with each signature, not with the video."""

HTTP_REASONS = {
    401: "it wants a login: put one for this host into the file that REEL3D_CREDENTIALS names",
    403: "access is refused: the login or the signature does not hold, or the link has expired",
    404: "there is no such file",
    410: "there is no such file any more",
}


@dataclass(frozen=True)
class Remote:
    """One remote file, as the server describes it."""

    source: Source
    system: Any
    """The fsspec file system; untyped, since its libraries have no type hints."""
    path: str
    size: int | None
    """Size in bytes; None if the server does not state it."""
    tag: str
    """The entity tag; empty if the server provides none."""
    stamp: str
    """A hash that changes with the content."""


def ask(source: Source) -> Remote:
    """Request the metadata of a remote file.

    Raises:
        SourceError: There is no such file, or it cannot be reached.
        UsageError: The driver for this kind of URL is not installed.
    """
    try:
        system, path = _open(source)
        info: dict[str, Any] = system.info(path)
    except Reel3dError:
        raise
    except Exception as error:
        explain(error, source)
    if info.get("type") == "directory":
        raise SourceError(f"{source.shown} names a folder; name one video file in it")
    size = info.get("size")
    marks = [f"{name}={info[name]}" for name in MARKS if info.get(name) is not None]
    text = "\n".join([_bare(source.uri), f"size={size}", *marks])
    return Remote(
        source=source,
        system=system,
        path=path,
        size=size if isinstance(size, int) else None,
        tag=str(info.get("ETag") or ""),
        stamp=hashlib.sha256(text.encode()).hexdigest(),
    )


def pieces(remote: Remote, start: int) -> Generator[tuple[int, bytes]]:
    """Yield (offset, bytes) from `start`, or from 0 if the server does not support ranges."""
    if scheme(remote.source.uri) in ("http", "https"):
        yield from _streamed(remote, start)
        return
    with remote.system.open(remote.path, "rb", block_size=BLOCK_BYTES, cache_type="none") as file:
        file.seek(start)
        while data := file.read(BLOCK_BYTES):
            yield start, data
            start += len(data)


def _streamed(remote: Remote, start: int) -> Generator[tuple[int, bytes]]:
    """Read in chunks over one connection, so that no response can fill the memory."""
    more: dict[str, Any] = {"size": remote.size} if remote.size else {}
    if start and remote.tag and not remote.tag.startswith("W/"):
        # If the URL now refers to another video, the server sends that from its beginning.
        more["headers"] = {"Range": f"bytes={start}-", "If-Range": remote.tag}
    with remote.system.open(remote.path, "rb", block_size=0, **more) as file:
        part = re.match(r"bytes (\d+)-", file.r.headers.get("Content-Range", ""))
        offset = int(part[1]) if file.r.status == 206 and part else 0
        if offset not in (0, start):
            raise ConnectionError(f"asked for the bytes from {start} on, got them from {offset}")
        while data := file.read(PIECE_BYTES):
            yield offset, data
            offset += len(data)


def _open(source: Source) -> tuple[Any, str]:
    kind = scheme(source.uri)
    fsspec = importlib.import_module("fsspec")
    options: dict[str, Any] = {}
    uri = source.uri
    if kind in ("http", "https"):
        aiohttp = importlib.import_module("aiohttp")
        if not urlsplit(uri).hostname:
            raise SourceError(f"{source.shown} names no host; write {kind}://HOST/video.mp4")
        uri = with_login(uri)
        timeout = aiohttp.ClientTimeout(
            total=None, sock_connect=CONNECT_S, sock_read=SILENCE_S, connect=CONNECT_S
        )
        options["client_kwargs"] = {
            "timeout": timeout,
            "trust_env": True,
            "headers": {"Accept-Encoding": "identity"},
        }
        # A signature is only valid for exactly this spelling of the link.
        options["encoded"] = uri.isascii() and "%" in uri and not re.search(r"\s", uri)
    elif kind == "s3":
        retries = {"max_attempts": 4}
        options["config_kwargs"] = {
            "connect_timeout": CONNECT_S,
            "read_timeout": SILENCE_S,
            "retries": retries,
        }
    elif kind == "gs":
        options["requests_timeout"] = SILENCE_S
    try:
        system = fsspec.filesystem(
            kind, skip_instance_cache=True, use_listings_cache=False, **options
        )
    except ImportError:
        extra = SCHEMES[kind] or ""
        raise UsageError(
            f"{source.shown} needs the driver {DRIVERS.get(extra, kind)}, which is not installed; "
            f"pip install 'reel3d[{extra}]'"
        ) from None
    return system, system._strip_protocol(uri)


def _bare(uri: str) -> str:
    """Return the URL without login and signature, which identifies the content."""
    parts = urlsplit(uri)
    pairs = [pair for pair in parts.query.split("&") if pair]
    kept = [
        pair
        for pair in pairs
        if not SIGNING.fullmatch(pair.partition("=")[0]) and not secret_in(f"x://x/?{pair}")
    ]
    netloc = parts.netloc.rpartition("@")[2]
    return urlunsplit(parts._replace(netloc=netloc, query="&".join(kept), fragment=""))


def may_pass(error: BaseException) -> bool:
    """Return whether a retry may help."""
    status = _status(error)
    if status is not None:
        return status >= 500 or status in (408, 425, 429)
    return not isinstance(error, FileNotFoundError | PermissionError | NotImplementedError)


def _status(error: BaseException | None) -> int | None:
    """Return the HTTP status from an error or its causes."""
    while error is not None:
        status = getattr(error, "status", None)
        if isinstance(status, int) and status:
            return status
        error = error.__cause__
    return None


def explain(error: Exception, source: Source) -> NoReturn:
    """Raise a library's error as a one-line error without secrets.

    Raises:
        SourceError: Always.
    """
    status = _status(error)
    cause: BaseException = error
    while isinstance(cause, FileNotFoundError) and cause.__cause__ is not None:
        # fsspec reports every HTTP failure as a missing file.
        cause = cause.__cause__
    name = type(cause).__name__
    if status in HTTP_REASONS:
        why = HTTP_REASONS[status]
    elif status is not None and status >= 400:
        why = f"the server answers with HTTP {status}"
    elif isinstance(cause, FileNotFoundError):
        why = "there is no such file"
    elif name == "NoCredentialsError":
        why = (
            "there are no credentials for it; log in as for aws or gcloud, or set "
            "FSSPEC_S3_ANON=true for what is public"
        )
    elif isinstance(cause, PermissionError):
        why = f"access is refused ({scrub(str(cause), source.uri, source.shown) or 'no reason'})"
    elif "dns" in name.lower() or "getaddrinfo" in str(cause) or "resol" in str(cause).lower():
        why = "there is no host of this name, or no network"
    elif isinstance(cause, TimeoutError):
        why = f"the server was silent for {SILENCE_S} s"
    elif name in ("ClientPayloadError", "ServerDisconnectedError", "ConnectionResetError"):
        why = "the connection broke off again and again"
    elif name == "NonHttpUrlRedirectClientError" or str(cause) == "URL should be absolute":
        # The second is from fsspec, where it looks at a redirect before aiohttp does.
        why = "the server sends us on to something that is not HTTP"
    else:
        why = f"{name}: {scrub(str(cause), source.uri, mask(source.uri))}"
    raise SourceError(f"{source.shown} cannot be fetched: {why}") from None
