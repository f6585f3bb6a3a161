"""Work items of the local runner, and what selects and orders them between its stages."""

from __future__ import annotations

from collections.abc import Callable, Iterator
from dataclasses import replace
from typing import Any

from pipeline.chain import PARTS, Link
from pipeline.contract import Actions, Keyframes, Loss, Splats, Tracks, Views
from pipeline.contract.places import CUT_SHORT, keeps_beginning
from pipeline.local.prefetch import Prefetch
from pipeline.telemetry.meter import add_loss

__all__ = [
    "EVENTS",
    "Items",
    "Messages",
    "MissedStates",
    "after_first",
    "ahead_of_clip",
    "close_items",
    "is_events",
    "is_finished",
    "is_growing",
    "keeps_last",
    "only",
    "repeated",
]

Messages = dict[type, Any]
"""A work item: the messages of one clip, or of the end of the stream, by type."""
EVENTS = {Actions, Tracks}
"""Messages that a camera's clip does not hold back."""
Items = Iterator[Messages]


class MissedStates:
    """Finds the places whose last state a stage has missed, since it had failed.

    Args:
        link: The stage. Splats skip states anyway.
        live: Whether the source is a camera, whose poses report what they miss.
    """

    def __init__(self, link: Link, *, live: bool) -> None:
        self._counts = link.part == 1
        self._kind = Keyframes if Views in link.ports.makes and not live else Views
        self._failure = Loss(what="", why="the stage could not be started again")
        self._index: list[int] = []
        self.losses: list[Loss] = []

    def note(self, item: Messages, failure: Loss | None = None) -> None:
        """Note that a state was missed; without a failure, because of the one before."""
        if self._counts and isinstance(state := item.get(self._kind), self._kind):
            self._index, self._failure = state.index.tolist(), failure or self._failure

    @property
    def last(self) -> bool:
        """Whether the last state was missed."""
        return bool(self._index)

    def before(self, item: Messages) -> Loss | None:
        """Return the loss if the state before an item was missed, and this one lacks its views."""
        if self._kind not in item:
            return None
        state, missed, self._index = item[self._kind], self._index, []
        # Several finished places are made from the keyframes again.
        if not missed or not isinstance(state, self._kind):
            return None
        if keeps_beginning(missed, state.index.tolist(), getattr(state, "dropped_before", 0)):
            return None
        add_loss(self.losses, loss := replace(self._failure, what=CUT_SHORT))
        return loss


def only(items: Items, wanted: set[type], *, growing: bool) -> Items:
    """Yield the messages of these types, without items that have none.

    States of a growing place are left out unless `growing`.
    """
    try:
        for item in items:
            there = {kind: message for kind, message in item.items() if kind in wanted}
            if there and (growing or not is_growing(there)):
                yield there
            del item, there
    finally:
        close_items(items)


def ahead_of_clip(items: Items, kinds: set[type]) -> Items:
    """Yield messages of some types before their clip, which keeps the next stages busy."""
    try:
        for item in items:
            first = {kind: item.pop(kind) for kind in kinds & item.keys()}
            if first:
                yield first
            if item:
                yield item
    finally:
        close_items(items)


def repeated(items: Prefetch[Messages]) -> Items:
    """Yield a state of the place again, as long as its splats improve and no other item waits."""
    again: Messages | None = None
    try:
        while (state := again if again and not items.ready else next(items, None)) is not None:
            item = dict(state)
            yield item
            if not is_events(state):
                again = state if getattr(item.get(Splats), "improving", False) else None
    finally:
        items.close()


def after_first(items: Items, call: Callable[[], object]) -> Items:
    """Call a function when the first item arrives."""
    try:
        for number, item in enumerate(items):
            if not number:
                call()
            yield item
    finally:
        close_items(items)


def is_finished(item: Messages) -> bool:
    """Return whether an item holds the poses of a place that no longer grows."""
    return Views in item and not getattr(item[Views], "growing", False)


def is_growing(item: Messages) -> bool:
    """Return whether an item is a state of a growing place, and nothing else."""
    growing = any(getattr(message, "growing", False) for message in item.values())
    return growing and item.keys() <= {Keyframes, *PARTS}


def keeps_last(waiting: list[Messages], newer: Messages) -> bool:
    """Return whether a newer state of a place must not replace the last one that waits."""
    last = waiting[-1]
    if Views in last and Views in newer:
        return last[Views].archived or not keeps_beginning(last[Views].index, newer[Views].index)
    # No clip may wait for the poses. They report what they miss.
    first = len(waiting) == 1 and Keyframes in last and Keyframes in newer
    return first and not keeps_beginning(last[Keyframes].index, newer[Keyframes].index)


def is_events(item: Messages) -> bool:
    """Return whether an item holds nothing but events."""
    return item.keys() <= EVENTS


def close_items(items: Items) -> None:
    """Stop what yields the items."""
    close = getattr(items, "close", None)
    if close is not None:
        close()
