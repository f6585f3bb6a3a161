"""The page of a run that is about to begin, served by a process of its own that ends with the run.

The parent starts `python -m pipeline.cli.live_view <run folder>`, which prints one line: the
address of the page, or why there is none.
"""

from __future__ import annotations

import os
import subprocess
import sys
import threading
from collections.abc import Generator, Mapping
from contextlib import ExitStack, contextmanager, suppress
from pathlib import Path

from rich.console import Console

from pipeline.contract import Context, Event, Serving, Warn
from pipeline.contract.stage import options_of
from pipeline.contract.viewer import VIEW, find_viewer
from pipeline.errors import Reel3dError, UsageError
from pipeline.signals import start_child

__all__ = ["live_view", "live_views"]

GRACE_S = 5.0

NICENESS = 10
"""The run goes first; see `nice(1)`."""


@contextmanager
def live_view(folder: Path) -> Generator[str]:
    """Serve the page of a run folder within this context; yield its address.

    Raises:
        UsageError: It cannot be served.
    """
    # Ctrl-C stops the camera, and the page remains while the run is finished.
    process = start_child(
        "pipeline.cli.live_view",
        str(folder),
        stdin=subprocess.PIPE,
        stdout=subprocess.PIPE,
        text=True,
    )
    assert process.stdin is not None
    assert process.stdout is not None
    try:
        line = process.stdout.readline().strip()
        if not line.startswith("http://"):
            raise UsageError(f"no live view: {line or 'its process failed, see above'}")
        yield line
    finally:
        # The end of its standard input ends the child, as it does if this process is killed.
        process.stdin.close()
        try:
            process.wait(GRACE_S)
        except subprocess.TimeoutExpired:
            process.kill()
            process.wait()
        process.stdout.close()


@contextmanager
def live_views(folders: Mapping[str, Path], console: Console) -> Generator[None]:
    """Serve a page for each run folder within this context, and print their addresses.

    Args:
        folders: Run folders by the name of their source.
        console: Standard error.

    Raises:
        UsageError: They cannot be served.
    """
    with ExitStack() as stack:
        for name, folder in folders.items():
            page = stack.enter_context(live_view(folder))
            console.print(f"live view of {name}: {page}", markup=False, soft_wrap=True)
        yield


def _end_with_parent() -> None:
    with suppress(OSError):
        sys.stdin.read()
    os._exit(0)


def _report(event: Event) -> None:
    if isinstance(event, Serving):
        print(event.address, flush=True)
        # The parent reads no more than that.
        sys.stdout = sys.stderr
    elif isinstance(event, Warn):
        print(event.text, file=sys.stderr)


def main() -> int:
    """Serve the page until standard input ends; return the exit code after an error."""
    os.nice(NICENESS)
    threading.Thread(target=_end_with_parent, daemon=True).start()
    config = options_of(VIEW, "web").model_validate({"wait": True})
    viewer = find_viewer("web")(config, Context(report=_report))
    try:
        viewer.show(Path(sys.argv[1]))
    except Reel3dError as error:
        print(error, flush=True)
        return error.exit_code
    return 0


if __name__ == "__main__":
    sys.exit(main())
