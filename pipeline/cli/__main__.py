"""Entry point of the command: handles Ctrl-C quietly before anything heavy is imported."""

from __future__ import annotations

import gc
import os
import sys

from pipeline.cli.process_exit import exit_unless_finished
from pipeline.cli.standard_streams import guard_stderr, open_missing_streams
from pipeline.native_threads import LIVE_SETTINGS, SETTINGS
from pipeline.worker_process import prestart

__all__ = ["main"]

READ_FILMS = ("run", "watch")
"""Commands that begin with a process that decodes."""
DECODE = ("stages.decode.pyav", "stages.sample.adaptive")
"""What that process needs by default."""


def main() -> int:
    """Run the command line; return the exit code."""
    open_missing_streams()
    live = LIVE_SETTINGS if sys.argv[1:2] == ["watch"] else {}
    os.environ |= {**SETTINGS, **live, **os.environ}
    # Stages run in threads. By default, each waits up to 5 ms for its turn, again and again.
    sys.setswitchinterval(0.001)
    try:
        if sys.argv[1:2] and sys.argv[1] in READ_FILMS:
            prestart(*DECODE)
            guard_stderr()
        from pipeline.cli.main import main as run
        from pipeline.worker import keep_freed
    except KeyboardInterrupt:
        print("reel3d: interrupted before anything was done", file=sys.stderr)
        return 130
    keep_freed()
    code = run()
    exit_unless_finished(code)
    # Python would search everything for garbage before it exits, which takes up to 0.4 s. Triton,
    # which transformers imports, needs that: it prints dozens of lines about what is left over.
    if "triton" not in sys.modules:
        gc.freeze()
    return code


if __name__ == "__main__":
    sys.exit(main())
