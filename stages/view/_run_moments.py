"""What a finished run knows of one moment: image, flow, depth and events."""

from __future__ import annotations

import json
import sys
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import av
import numpy as np
import numpy.typing as npt

from pipeline.contract.places import absences
from stages._rendering.run_cameras import RunCameras
from stages._rendering.scene import pose_times, times_elsewhere

__all__ = ["VIDEOS", "RunMoments", "ShownMoment"]

VIDEOS = {"flow": "flow.mp4", "depth": "depth.mp4"}
"""Previews by name."""
LONGEST_LINE = 1 << 16


@dataclass(frozen=True)
class ShownMoment:
    """One moment of a run."""

    camera: int | None
    """Row of the nearest posed keyframe among the cameras; None if the camera was elsewhere."""
    pictures: dict[str, npt.NDArray[np.uint8]]
    """RGB images [H, W, 3] of the previews, by name: `flow`, `depth`."""
    events: list[tuple[float, float, str]]
    """Start and end (s) and label of the events that last at that time."""


class RunMoments:
    """Looks moments up in the files of a run folder, whose content is untrusted."""

    def __init__(self, folder: Path, place: Path) -> None:
        """Read what is small of a run and of one of its places; videos are read at each call."""
        self._place = place
        self._videos = {"flow": folder / VIDEOS["flow"], "depth": place / VIDEOS["depth"]}
        self._elsewhere = times_elsewhere(place, folder)
        """Times of the keyframes of the other places."""
        self._events: list[tuple[float, float, str]] = []
        path = folder / "events.jsonl"
        with suppress(OSError, ValueError, TypeError, KeyError), path.open("rb") as file:
            while line := file.readline(LONGEST_LINE):
                row = json.loads(line)
                span = float(row["start_s"]), float(row["end_s"])
                self._events.append((*span, sys.intern(str(row["label"]))))

    def duration_s(self, cameras: RunCameras | None) -> float:
        """Return the time of the last event or pose."""
        ends = [end for _, end, _ in self._events]
        return float(max([0.0, *ends, *self._times(cameras).tolist()]))

    def at(self, time_s: float, cameras: RunCameras | None) -> ShownMoment:
        """Return what is known of a time."""
        times = self._times(cameras)
        own_s, *other_s = (
            np.abs(t - time_s).min(initial=np.inf) for t in (times, *self._elsewhere)
        )
        stays = ~absences(times, self._elsewhere) & (times[:-1] <= time_s) & (time_s <= times[1:])
        there = not len(times) or own_s <= min(other_s, default=np.inf) or stays.any()
        nearest = int(np.abs(times - time_s).argmin()) if there and len(times) else None
        pictures: dict[str, npt.NDArray[np.uint8]] = {}
        for name, path in self._videos.items():
            picture = _frame_at(path, time_s) if there or name == "flow" else None
            if picture is not None:
                pictures[name] = picture
        lasting = [event for event in self._events if event[0] <= time_s < event[1]]
        return ShownMoment(nearest, pictures, lasting)

    def _times(self, cameras: RunCameras | None) -> npt.NDArray[np.float64]:
        """Return the times of the posed keyframes; none if the files do not fit together."""
        times = pose_times(self._place)
        return times if cameras is not None and len(times) == len(cameras.index) else np.zeros(0)


def _frame_at(path: Path, time_s: float) -> npt.NDArray[np.uint8] | None:
    """Return the frame that a preview video shows at some time; None without the video."""
    shown: Any = None
    try:
        with av.open(str(path)) as video:
            stream = video.streams.video[0]
            assert stream.time_base is not None
            video.seek(int(time_s / stream.time_base), stream=stream)
            for frame in video.decode(stream):
                if shown is not None and frame.time is not None and frame.time > time_s:
                    break
                shown = frame
    except (OSError, av.FFmpegError, IndexError):
        pass
    return None if shown is None else shown.to_ndarray(format="rgb24")
