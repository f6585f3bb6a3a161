"""How to start another Python process that imports the same modules as this one."""

from __future__ import annotations

import os
import sys

__all__ = ["PYTHON", "search_path"]

PYTHON = (sys.executable, "-P")
"""Start of the command line. Without `-P`, `-m` and `-c` search the current folder first, and any
`pipeline.py` or `random.py` there would be executed."""


def search_path() -> dict[str, str]:
    """Return the environment variable that passes `sys.path` on."""
    return {"PYTHONPATH": os.pathsep.join(entry or os.curdir for entry in sys.path)}
