"""Reads a camera as a test needs it."""

import socket
import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from typing import Any

import pytest

from pipeline.contract import Context, Metric, Source
from pipeline.errors import SourceError
from stages.decode._camera.reader import CameraReader
from stages.decode.camera import Config, Model
from tests.support.media import Reported, number_of

Answer = Callable[[socket.socket], object]
QUICK = {"read_s": 2.0, "connect_s": 5.0, "retry_first_s": 0.05, "retry_longest_s": 0.2}


def connect(url: str, reported: Reported | None = None, **options: Any) -> CameraReader:
    stage = Model(Config(**{**QUICK, **options}))
    stage.open(Context(report=(reported or Reported()).events.append))
    reader = stage.process(Source(uri=url, shown="rtsp://***@camera", name="cam"))
    assert isinstance(reader, CameraReader)
    return reader


def segments(reader: CameraReader) -> Iterator[list[tuple[int, int, int]]]:
    """Index, time and number of each picture, connection by connection."""
    while got := [(p.index, p.pts_ns, number_of(p.rgb())) for p in reader.scan()]:
        yield got
    reader.close()


def figures(reported: Reported) -> dict[str, float]:
    return {event.name: event.value for event in reported.events if isinstance(event, Metric)}


def message(url: str, **options: Any) -> str:
    with pytest.raises(SourceError) as caught:
        connect(url, **options)
    text = str(caught.value)
    assert "\n" not in text
    assert "hunter2" not in text + repr(caught.value.__cause__)
    assert text.startswith("cannot read rtsp://***@camera: ")
    return text


@contextmanager
def answering(answer: Answer) -> Iterator[int]:
    """Yield the port of a server that answers each connection in one way, and closes it."""
    with socket.create_server(("127.0.0.1", 0)) as listener:

        def serve() -> None:
            with suppress(OSError):
                while True:
                    with listener.accept()[0] as client, suppress(OSError):
                        answer(client)

        threading.Thread(target=serve, daemon=True).start()
        try:
            yield listener.getsockname()[1]
        finally:
            listener.shutdown(socket.SHUT_RDWR)
