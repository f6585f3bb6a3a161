"""URLs of sources: which parts are secret, how they are displayed, and where logins come from.

A login inside a URL (`rtsp://admin:secret@camera/`) is never displayed. It is better kept out of
URLs altogether: a file in netrc format, `$REEL3D_CREDENTIALS` or else `~/.netrc`, holds the login
of each host::

    machine camera.example login admin password secret
"""

from __future__ import annotations

import ipaddress
import netrc
import os
import re
from pathlib import Path
from urllib.parse import quote, unquote, urlsplit, urlunsplit

from pipeline.errors import SourceError, UsageError

__all__ = [
    "CAMERAS",
    "is_camera",
    "is_loopback",
    "mask",
    "masked",
    "plain_path",
    "scheme",
    "scrub",
    "secret_in",
    "with_login",
]

CREDENTIALS = "REEL3D_CREDENTIALS"

CAMERAS = ("rtsp", "rtsps")
"""Schemes of live sources, which are never downloaded."""
USB_CAMERA = re.compile(r"/dev/(video\d+|v4l/.+)")
"""Paths under which Linux offers the cameras of a machine."""

SECRET_KEY = re.compile(
    r"(x-(amz|goog)-(signature|credential|security-token)|sig|signature|key|api[_-]?key|"
    r"awsaccesskeyid|googleaccessid|(access|auth|id|refresh|sas)?[_-]?token|passw(or)?d|pwd|pass|"
    r"secret|auth|authorization|jwt|policy|key-pair-id)",
    re.IGNORECASE,
)
"""Query parameters that contain a login or a signature: those of S3, Google, Azure and CloudFront
links, and common names used by cameras and servers."""

IN_PATH = re.compile(
    r"(?<=[/&;_])(passw(?:or)?d|pwd|pass|token)="
    # Only before another pair may the value contain a slash.
    r"(?:[^&;?\s'\"<>]+?(?=&|_[a-z]+=)|[^&;/?\s'\"<>]+)",
    re.IGNORECASE,
)
"""A secret in the path of a camera, as in `/user=admin_password=secret_channel=1`."""

USER = re.compile(r"(?<=://)[^\s/?#'\"<>]*@")
ODD_USER = re.compile(
    r"(?<=://)(?![^\s/?#]*@)[^\s/?#@:'\"<>\[\]]*:(?!\d{0,5}(?:[\s/?#'\"<>,;.)]|$))[^\s'\"<>]*@"
)
"""A password that contains a slash, at which other parsers end the host: the text after the colon
is not a port."""
CAMERA_USER = re.compile(
    r"(rtsps?://)[^\s/?#\[]*?:(?!\d{1,5}[/?][^\s@]*=)[^\s@]*@(?:[^\s@=]*@)*", re.IGNORECASE
)
"""The same for a camera, also if it begins like a port: its path only has an `@` in a value."""
ANY_USER = re.compile(r"(?<![^\s/])[^\s/:@]+:\S*@")
"""The login of an address whose scheme is missing or incomplete."""


def scheme(uri: str) -> str:
    """Return the scheme before `://` in lower case; empty for a path."""
    found = re.match(r"([A-Za-z][A-Za-z0-9+.-]*)://", uri)
    return found[1].lower() if found else ""


def is_camera(uri: str) -> bool:
    """Return whether a source is a camera: an RTSP address, or the device of a USB camera."""
    return scheme(uri) in CAMERAS or USB_CAMERA.fullmatch(uri) is not None


def mask(uri: str) -> str:
    """Return the URL with its login and the secret values of its path and query as `***`."""
    if not scheme(uri):
        # What names no file may be a mistyped address.
        return uri if os.path.lexists(uri) else IN_PATH.sub(r"\1=***", ANY_USER.sub("***@", uri))
    uri = _without_odd_login(re.sub(r"(?i)^(rtsps?://)/+[^/:@]+:\S*@", r"\1/***@", uri))
    if is_camera(uri):
        uri = IN_PATH.sub(r"\1=***", uri)
    try:
        parts = urlsplit(uri)
    except ValueError:
        # Such as an open bracket; an unparsable URL is cut at the first suspicious character.
        head, _, rest = uri.partition("://")
        return f"{head}://***@{rest.rpartition('@')[2]}" if "@" in rest else uri
    netloc = parts.netloc
    if "@" in netloc:
        netloc = f"***@{netloc.rpartition('@')[2]}"
    return urlunsplit(parts._replace(netloc=netloc, query=_masked_query(parts.query)))


def secret_in(uri: str) -> str | None:
    """Return which secret a URL contains: `a login`, or `'token'` of its query; None for none."""
    if not scheme(uri):
        return None
    try:
        parts = urlsplit(uri)
    except ValueError:
        return "a login" if "@" in uri else None
    if "@" in parts.netloc or _without_odd_login(uri) != uri:
        return "a login"
    if is_camera(uri) and (found := IN_PATH.search(uri)):
        return f"'{found[1]}'"
    for pair in re.split("[&;]", parts.query):
        name, given, _ = pair.partition("=")
        if given and SECRET_KEY.fullmatch(unquote(name)):
            return f"'{name}'"
    return None


def masked(text: str) -> str:
    """Return a text without the logins and secrets of the URLs in it."""
    if "://" not in text:
        return text
    text = IN_PATH.sub(r"\1=***", USER.sub("***@", _without_odd_login(text)))
    return re.sub(r"(?<=[?&;])([\w.~%-]+)=([^&;#\s'\"<>]+)", _masked_pair, text)


def scrub(text: str, uri: str = "", shown: str = "") -> str:
    """Return the text of a third-party error in one short line, without secrets.

    Args:
        text: Error text; it may quote the URL in any form.
        uri: A URL that must not appear.
        shown: Replacement for it.
    """
    if uri:
        text = text.replace(uri, shown or mask(uri))
    line = " ".join(text.split())
    line = masked(line)
    line = "".join(c if c.isprintable() else repr(c)[1:-1] for c in line)
    return line if len(line) <= 300 else line[:297] + "..."


def _without_odd_login(text: str) -> str:
    return ODD_USER.sub("***@", CAMERA_USER.sub(r"\1***@", text))


def _masked_query(query: str) -> str:
    return re.sub(r"(?:^|(?<=[&;]))([^=&;]+)=([^&;]+)", _masked_pair, query)


def _masked_pair(found: re.Match[str]) -> str:
    return f"{found[1]}=***" if SECRET_KEY.fullmatch(unquote(found[1])) else found[0]


def plain_path(uri: str) -> str:
    """Return the path of a `file://` URL; anything else unchanged.

    Raises:
        SourceError: It refers to another machine.
    """
    if scheme(uri) != "file":
        return uri
    parts = urlsplit(uri)
    path = unquote(parts.path)
    if parts.netloc not in ("", "localhost") or not path.startswith("/") or "\0" in path:
        raise SourceError(
            f"{mask(uri)} is not a file of this machine; write file:///folder/video.mp4, or the "
            "path"
        )
    return path


def is_loopback(url: str) -> bool:
    """Return whether the host of a URL is this machine's loopback interface."""
    host = urlsplit(url).hostname or ""
    try:
        return ipaddress.ip_address(host).is_loopback
    except ValueError:
        return host == "localhost"


def with_login(uri: str) -> str:
    """Return the URL with the login that the credentials file has for its host.

    A URL that contains a login keeps it, and one whose host is not in the file is unchanged.

    Raises:
        UsageError: The file named by REEL3D_CREDENTIALS is missing or not in netrc format.
    """
    parts = urlsplit(uri)
    if "@" in parts.netloc or not parts.hostname:
        return uri
    found = _logins().get(parts.hostname)
    if found is None:
        return uri
    user, password = found
    login = f"{quote(user, safe='')}:{quote(password, safe='')}"
    return urlunsplit(parts._replace(netloc=f"{login}@{parts.netloc}"))


def _logins() -> dict[str, tuple[str, str]]:
    named = os.environ.get(CREDENTIALS)
    path = Path(named) if named else Path.home() / ".netrc"
    if not named and not path.is_file():
        return {}
    try:
        read = netrc.netrc(str(path))
    except OSError as error:
        # An unreadable ~/.netrc is ignored, but an explicitly named file must be readable.
        if not named:
            return {}
        raise UsageError(
            f"the credentials file {path} cannot be read ({error.strerror}); {CREDENTIALS} names it"
        ) from None
    except (netrc.NetrcParseError, UnicodeDecodeError) as error:
        # The parser quotes the invalid text, which may be a password.
        line = getattr(error, "lineno", None)
        where = f"line {line} of {path}" if line else str(path)
        raise UsageError(
            f"{where} is not in netrc's form; write: machine HOST login USER password PASSWORD"
        ) from None
    return {
        host: (user, password or "")
        for host, (user, _, password) in read.hosts.items()
        if host != "default"
    }
