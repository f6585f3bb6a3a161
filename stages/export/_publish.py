"""Atomic writing of artifacts to the run folder."""

from __future__ import annotations

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any

from pipeline.atomic import replacing, replacing_folder
from pipeline.contract import Artifact, Stage

__all__ = ["publish", "publish_folder"]


@contextmanager
def publish(stage: Stage[Any], path: str, kind: str, *, flush: bool = True) -> Iterator[Path]:
    """Yield a temporary file that is moved to `path` in the run folder and listed as `kind`.

    For `flush`, see `replacing`.
    """
    assert stage.context.folder is not None, "exporters are opened with a run folder"
    with replacing(stage.context.folder / path, flush=flush) as temporary:
        yield temporary
    stage.context.report(Artifact(path=path, kind=kind))


@contextmanager
def publish_folder(stage: Stage[Any], path: str, kind: str) -> Iterator[Path]:
    """Yield a temporary folder that replaces `path` in the run folder and is listed as `kind`."""
    assert stage.context.folder is not None, "exporters are opened with a run folder"
    with replacing_folder(stage.context.folder / path) as temporary:
        yield temporary
    stage.context.report(Artifact(path=path, kind=kind))
