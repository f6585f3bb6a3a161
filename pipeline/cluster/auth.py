"""Finds the token of a Ray cluster, in the same order as Ray.

A token lets its bearer run anything on the cluster. It is sent only in one HTTP header, and only to
a server that has asked for it.
"""

from __future__ import annotations

import os
from collections.abc import Generator
from contextlib import contextmanager
from dataclasses import dataclass, field
from pathlib import Path

from pipeline.cluster.ray_internals import read_token
from pipeline.errors import UsageError

__all__ = ["PLACES", "Token", "find_token", "ray_auth"]

PLACES = "--token-file, RAY_AUTH_TOKEN, RAY_AUTH_TOKEN_PATH or ~/.ray/auth_token"
LONGEST = 4096


@dataclass(frozen=True)
class Token:
    """A token and where it was found."""

    secret: str = field(repr=False)
    origin: str
    """Where the token was found, for messages: `RAY_AUTH_TOKEN`, or the path of a file."""


def find_token(file: Path | None = None) -> Token | None:
    """Return the token from the first source that is set; None if none is.

    Args:
        file: Value of `--token-file`; takes precedence over the environment.

    Raises:
        UsageError: A specified file cannot be read, or does not contain a token.
    """
    if file is not None:
        return _read(file, f"--token-file {file}")
    if text := os.environ.get("RAY_AUTH_TOKEN", "").strip():
        return _checked(text, "RAY_AUTH_TOKEN")
    if named := os.environ.get("RAY_AUTH_TOKEN_PATH", ""):
        return _read(Path(named), f"RAY_AUTH_TOKEN_PATH {named}")
    usual = Path.home() / ".ray" / "auth_token"
    return _read(usual, str(usual)) if usual.is_file() else None


@contextmanager
def ray_auth(**variables: str) -> Generator[None]:
    """Within the block, Ray and its daemons have these variables, such as `RAY_AUTH_MODE`."""
    before = {name: os.environ.get(name) for name in variables}

    def restore() -> None:
        for name, value in before.items():
            os.environ.pop(name, None)
            if value is not None:
                os.environ[name] = value

    os.environ |= variables
    if not read_token():
        # A cluster would refuse a driver with other token settings than its own.
        restore()
    try:
        yield
    finally:
        restore()
        read_token()


def _read(path: Path, origin: str) -> Token:
    try:
        with path.open("rb") as file:
            text = file.read(LONGEST + 1).decode("ascii").strip()
    except OSError as error:
        raise UsageError(f"the token of {origin} cannot be read: {error.strerror}") from None
    except UnicodeDecodeError:
        text = ""
    return _checked(text, origin)


def _checked(text: str, origin: str) -> Token:
    # Other characters could break the header that carries the token.
    if not text.isascii() or not text.isprintable() or " " in text or not 0 < len(text) <= LONGEST:
        raise UsageError(
            f"{origin} holds no token: one word of printable letters is allowed; "
            "`ray get-auth-token --generate` makes one"
        )
    return Token(text, origin)
