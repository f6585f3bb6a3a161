"""Live sources through PyAV (FFmpeg): RTSP and USB cameras, and video files at their real speed.

Reads until stopped, until the end of the file, or for `for_s` seconds. If the pipeline is too slow,
the oldest frames are dropped and counted. A lost connection, or a USB camera that was unplugged, is
re-established and starts a new shot; timestamps advance by the time elapsed. Frames that a lost
packet may have damaged are skipped and counted. The user and password in a URL are never shown;
they can also be read from a file (`pipeline.sources.urls`).
"""

from __future__ import annotations

import threading
from collections import deque
from dataclasses import asdict, replace
from typing import Any

from pipeline.contract import Event, Reader, Source, Stage
from pipeline.errors import SourceError
from pipeline.sources import is_camera, scheme, with_login
from stages.decode import pyav
from stages.decode._camera.feed import Passed
from stages.decode._camera.live_reader import LiveReader
from stages.decode._camera.played_file import PlayedFileReader
from stages.decode._camera.reader import CameraReader
from stages.decode._error_text import named
from stages.decode._options import CameraOptions, PackedOptions

__all__ = ["Config", "Model"]

LONGEST_S = 1e9


class Config(CameraOptions):
    """Options of `decode/camera`."""


class Model(Stage[Config]):
    """Stage that reads a live source as it comes."""

    isolated = True
    live = True
    deadline_s = 120.0

    _reader: LiveReader[Any] | None = None
    _passed: Passed | None = None

    def __init__(self, config: Config) -> None:
        super().__init__(config)
        self._stopped = threading.Event()

    def stop(self) -> None:
        """End the source, even before its first frame."""
        self._stopped.set()

    def snapshot(self) -> dict[str, Any] | None:
        """Return how far the stream has been read, and what was counted."""
        return None if self._reader is None else asdict(self._reader.passed())

    def restore(self, state: dict[str, Any]) -> None:
        """Continue the times, numbers and counts of a reader whose process has died."""
        self._passed = Passed(**state)

    def process(self, source: Source) -> Reader:
        """Connect to a camera, or start to play a file.

        Raises:
            SourceError: The camera is unreachable, refuses, or sends a stream that is not allowed;
                the file is not a video.
            UsageError: The credentials file cannot be read.
        """
        if is_camera(source.uri):
            if scheme(source.uri):
                try:
                    source = replace(source, uri=with_login(source.uri))
                except ValueError:
                    raise SourceError(
                        f"{source.shown} is not a valid address; in a password, write [ and ] as "
                        "%5B and %5D"
                    ) from None
            self._reader = CameraReader(source, self.config, self, self._passed, self._stopped)
            return self._reader
        if scheme(source.uri):
            raise SourceError(
                f"cannot read {named(source)} as a camera: its address must begin with rtsp:// or "
                "rtsps://; leave decode.model at auto"
            )
        self._reader = self._play(source)
        return self._reader

    def _play(self, source: Source) -> PlayedFileReader:
        options = self.config
        film = pyav.Model(
            pyav.Config(
                **options.model_dump(include=set(PackedOptions.model_fields)),
                max_duration_s=LONGEST_S,
            )
        )
        # The file is decoded in a thread, and only the thread of the reader may report.
        events: deque[Event] = deque()
        film.open(replace(self.context, report=events.append))
        return PlayedFileReader(
            film.process(source), events, options, self, self._passed, self._stopped
        )
