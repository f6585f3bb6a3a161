"""Calls a stage once for each place of a stream."""

from __future__ import annotations

from collections.abc import Callable, Mapping
from typing import Any

from pipeline.chain import NAMES
from pipeline.contract import Context, Event, Loss, Message, Places, Stage
from pipeline.contract.places import by_type
from pipeline.contract.stage import Ports, iterate, ports
from pipeline.errors import PartNotMade

__all__ = ["continues", "process_once", "process_places"]


def process_places(
    wiring: Ports,
    arguments: Mapping[str, Any],
    process: Callable[[int, dict[str, Any]], list[Message]],
    report: Callable[[Event], None],
) -> list[Places]:
    """Process every place separately; places that fail are reported as losses.

    Args:
        wiring: Inputs and outputs of the stage.
        arguments: Messages by parameter; at least one is `Places`.
        process: Called with the number of a place and its messages by parameter.
        report: Receives the losses.

    Raises:
        PartNotMade: All places failed; the reason is that of the largest place.
    """
    count = max(len(v.messages) for v in arguments.values() if isinstance(v, Places))
    made: list[dict[type, Any]] = [{} for _ in range(count)]
    errors: dict[int, PartNotMade] = {}
    for number in range(count):
        of_place = {
            name: value.messages[number] if isinstance(value, Places) else value
            for name, value in arguments.items()
        }
        there = {name: message for name, message in of_place.items() if message is not None}
        if not there or not wiring.required.keys() <= there.keys():
            continue
        try:
            made[number] = by_type(process(number, there))
        except PartNotMade as error:
            errors[number] = error
    kinds = dict.fromkeys(kind for messages in made for kind in messages)
    if errors and not kinds:
        raise errors[min(errors)]
    what = ", ".join(NAMES[kind] for kind in wiring.makes if kind in NAMES) or "exports"
    for number, error in errors.items():
        report(Loss(what=f"{what} of place {number}", why=str(error)))
    return [Places(kind, tuple(messages.get(kind) for messages in made)) for kind in kinds]


def continues(wiring: Ports, number: int) -> bool:
    """Return whether a place is given to the stage that has followed the stream, not to a new one.

    An exporter gets the first place itself. It writes the same files when it finishes, and would
    replace those of a new one by what it has seen before: a state of any growing place, or none.
    """
    return number == 0 and not wiring.makes


def process_once(
    stage: Stage[Any], context: Context, arguments: dict[str, Any], first: Stage[Any] | None = None
) -> list[Message]:
    """Run a new stage through its whole lifecycle with one call of `process`.

    Args:
        stage: The new stage.
        context: Its context.
        arguments: Messages by parameter.
        first: The stage that has followed the stream. If it `continues` with the first place, the
            new one starts from its snapshot, which has the events so far.
    """
    try:
        stage.open(context)
        if first is not None and continues(ports(type(first)), 0) and (state := first.snapshot()):
            stage.restore(state)
        return [*iterate(stage.process(**arguments)), *iterate(stage.finish())]
    finally:
        stage.close()
