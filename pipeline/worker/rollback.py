"""Keeps a stateful stage alive when it fails on one clip of a camera.

A file can be resumed, so there the stage is given up. A camera cannot be read again, and may run
for days after the clip.
"""

from __future__ import annotations

from collections.abc import Mapping
from contextlib import suppress
from typing import Any

import numpy as np

from pipeline.contract import Frames, Loss, Message, Stage
from pipeline.contract.stage import Ports, iterate
from pipeline.worker.failure_policy import judge_stage
from pipeline.worker.protocol import Failure

__all__ = ["can_roll_back", "process_or_roll_back"]


def can_roll_back(model: type[Stage[Any]], ports: Ports) -> bool:
    """Return whether a stage keeps a state from clip to clip, and returns its results.

    Exporters are left out: their snapshots write files.
    """
    has_state = model.scope == "stream" and not model.isolated
    return has_state and Frames in ports.required.values() and bool(ports.makes)


def process_or_roll_back(
    stage: Stage[Any], name: str, arguments: Mapping[str, Any]
) -> tuple[Stage[Any], list[Message]]:
    """Process a clip; after a bug, report the clip as lost and return to the state before it.

    Args:
        stage: An open stage that `can_roll_back`.
        name: Its step and model.
        arguments: The messages of the clip, by parameter.

    Returns:
        The stage that takes the next clip, which is a new one after a bug, and the messages.

    Raises:
        Exception: Whatever the stage raised, if that concerns more than a clip or the stage has no
            snapshots.
    """
    before = _detached(stage.snapshot())
    try:
        return stage, list(iterate(stage.process(**arguments)))
    except Exception as error:
        verdict = judge_stage(Failure.of(error), name, one_clip=True)
        if before is None or verdict.costs != "clip":
            raise
    clip = next(message.clip for message in arguments.values() if isinstance(message, Frames))
    stage.context.report(Loss(what=f"clip {clip}", why=verdict.why, detail=verdict.detail))
    with suppress(Exception):
        # Its state is undefined.
        stage.close()
    successor = type(stage)(stage.config)
    try:
        successor.open(stage.context)
        successor.restore(before)
    except BaseException:
        successor.close()
        raise
    # A stage may refer to itself; its arrays must not wait for the garbage collector.
    vars(stage).clear()
    return successor, []


def _detached(state: Any) -> Any:
    """Return a snapshot that shares only read-only arrays with its stage."""
    if isinstance(state, dict):
        return {key: _detached(value) for key, value in state.items()}
    if isinstance(state, list | tuple):
        return [_detached(value) for value in state]
    return state.copy() if isinstance(state, np.ndarray) and state.flags.writeable else state
