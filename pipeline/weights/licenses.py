"""Licenses of weights: which are free to use, and which the user must accept once.

Accepted licenses are stored for this user (`REEL3D_CONFIG`, by default
~/.config/reel3d/licenses.json) and listed in the manifest of every run that depends on them.
"""

from __future__ import annotations

import datetime
import json
import os
import re
from pathlib import Path
from typing import Any

from pipeline.atomic import write_text
from pipeline.errors import UsageError
from pipeline.weights.files import UNKNOWN, Weights
from pipeline.weights.hub import Checkpoint, completed_license, published_license

__all__ = ["FREE", "accept", "accepted", "check", "describe", "is_free"]

FREE = frozenset(
    {
        *("apache-2.0", "mit", "mit-0", "bsd", "bsd-2-clause", "bsd-3-clause", "isc", "unlicense"),
        *("cc0-1.0", "cc-by-3.0", "cc-by-4.0", "zlib", "afl-3.0", "artistic-2.0", "bsl-1.0"),
    }
)
"""Identifiers (SPDX, in lower case) of licenses that require attribution at most."""


NAME = re.compile(r"[a-z0-9][a-z0-9.+_-]{0,63}")


def is_free(license: str) -> bool:
    """Return whether weights under it may be used for any purpose, with attribution at most."""
    return license.lower() in FREE


def accepted() -> dict[str, str]:
    """Return the licenses that the user has accepted, and when (ISO date)."""
    try:
        kept = json.loads(_file().read_text())
    except FileNotFoundError:
        return {}
    except (OSError, ValueError):
        raise UsageError(
            f"{_file()} cannot be read; remove it and agree again with --accept-license"
        ) from None
    return {str(name): str(day) for name, day in kept.items()} if isinstance(kept, dict) else {}


def accept(license: str) -> None:
    """Store that the user accepts a license.

    Raises:
        OutputError: It cannot be saved.
    """
    if not NAME.fullmatch(license.lower()):
        raise UsageError(
            f"--accept-license {license!r} is not the name of a license; reel3d models list names "
            "them, such as cc-by-nc-4.0"
        )
    kept = accepted()
    kept.setdefault(license.lower(), datetime.date.today().isoformat())
    write_text(_file(), json.dumps(kept, indent=1, sort_keys=True) + "\n")


def check(weights: Weights, stage: str) -> None:
    """Check that weights may be used: their license is free, or the user has accepted it.

    Raises:
        UsageError: The user has not accepted it.
    """
    license = weights.license
    if not license and isinstance(weights, Checkpoint):
        try:
            license = published_license(weights)
        except (OSError, ValueError):
            return  # downloading it gives the better error
    elif license == UNKNOWN and isinstance(weights, Checkpoint) and UNKNOWN not in accepted():
        license = completed_license(weights)
    own = weights.is_own and license == UNKNOWN
    if is_free(license) or own or license in accepted():
        return
    where = f"in {weights.path}" if weights.is_own else "on its page"
    raise UsageError(
        f"the weights {weights.id} of {stage} are under the license '{license}', which may forbid "
        f"some uses (often commercial ones); read it {where}, and if you agree add "
        f"--accept-license {license} once{_or(weights)}"
    )


def describe(weights: Weights) -> dict[str, Any]:
    """Return the license information for the manifest."""
    license = weights.license or UNKNOWN
    agreed = {} if is_free(license) else {"accepted": accepted().get(license)}
    return {"license": license, **{k: v for k, v in agreed.items() if v}}


def _or(weights: Weights) -> str:
    return f", or take {weights.instead}, which needs none" if weights.instead else ""


def _file() -> Path:
    config = os.environ.get("XDG_CONFIG_HOME") or "~/.config"
    folder = os.environ.get("REEL3D_CONFIG") or os.path.join(config, "reel3d")
    return Path(folder).expanduser() / "licenses.json"
