"""The end of a process whose run was given up while its stages were at work."""

from __future__ import annotations

import atexit
import os
import sys
from contextlib import suppress

from pipeline.errors import PartNotMade

__all__ = ["exit_unless_finished"]


def exit_unless_finished(code: int) -> None:
    """Exit at once with the code of an error or an interrupt; return for that of a finished run.

    Threads may still be inside stages. Python would end them when they return from C++, which
    aborts the process.
    """
    if code in (0, PartNotMade.exit_code):
        return
    atexit._run_exitfuncs()  # pyright: ignore[reportPrivateUsage]
    # It is None if the process was started without it.
    with suppress(OSError, AttributeError):
        sys.stdout.flush()
    os._exit(code)
