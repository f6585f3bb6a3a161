"""The signals that ask the command to stop, and how its child processes are kept from them.

A terminal, `timeout` and systemd signal all processes of a command. The children are still needed
to finish the run, so their parent decides when they end.
"""

from __future__ import annotations

import os
import signal
import subprocess
from collections.abc import Iterable, Mapping
from typing import Any

from pipeline.interpreter import PYTHON, search_path

__all__ = ["STOP_SIGNALS", "start_child"]

STOP_SIGNALS = (signal.SIGINT, signal.SIGTERM, signal.SIGHUP)


def start_child(
    module: str,
    *arguments: str,
    env: Mapping[str, str] = os.environ,
    blocked: Iterable[int] = STOP_SIGNALS,
    **options: Any,
) -> subprocess.Popen[Any]:
    """Run a module with the search path of this process, and with some signals blocked.

    Unlike ignoring them, this holds if a library installs a handler, as pycolmap does for SIGTERM.
    `options` are those of `subprocess.Popen`.
    """
    env = {**env, **search_path()}
    before = signal.pthread_sigmask(signal.SIG_BLOCK, blocked)
    try:
        return subprocess.Popen([*PYTHON, "-m", module, *arguments], env=env, **options)
    finally:
        signal.pthread_sigmask(signal.SIG_SETMASK, before)
