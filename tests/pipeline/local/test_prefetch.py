"""A slow consumer of a fast stream: what is replaced, and what never is."""

import threading
import time
from collections.abc import Iterator

import pytest

from pipeline.local.prefetch import Prefetch


def test_a_newer_item_replaces_only_one_that_may_be() -> None:
    sent = threading.Event()

    def stream() -> Iterator[int]:
        yield from (1, 3, 5, 8, 9)
        sent.set()

    # Odd items may be replaced; the consumer takes none before the stream has to wait.
    items = Prefetch(stream(), 1, replaced=lambda item: item % 2 == 1)
    taken = []
    while 8 not in taken:
        taken.append(next(items))
    assert sent.wait(10)
    assert [*taken, *items][-2:] == [8, 9]


def test_small_items_neither_wait_nor_keep_others_from_being_replaced() -> None:
    items = Prefetch(iter("AbCdeF1"), 1, replaced=str.isupper, small=str.islower)
    end = time.monotonic() + 10
    while not items.blocks and time.monotonic() < end:
        time.sleep(0.01)
    assert items.blocks
    assert "".join(items) == "bdeF1"
    assert not items.blocks


def test_the_delay_is_what_a_consumer_takes_while_others_wait(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    go = threading.Semaphore(0)

    def stream() -> Iterator[int]:
        yield 1
        for number in (2, 3):
            go.acquire(timeout=10)
            yield number

    def send_next() -> None:
        go.release()
        while not items.ready:
            time.sleep(0.01)
        time.sleep(0.5)

    monkeypatch.setattr("pipeline.local.prefetch.REMEMBERED_S", 60.0)
    items = Prefetch(stream(), 1, replaced=lambda number: number < 3)
    assert next(items) == 1
    send_next()
    assert items.delay_s >= 0.5, "the second one waits"
    assert next(items) == 2
    assert items.delay_s >= 0.5, "it has only just caught up"
    monkeypatch.setattr("pipeline.local.prefetch.REMEMBERED_S", 0.0)
    send_next()
    assert items.delay_s == 0, "the last one waits"
    assert next(items) == 3
    send_next()
    assert items.delay_s == 0, "the end waits"
    assert list(items) == []
