"""Decoder and sampler of one stream: produces its clips, and decodes lost ones again.

If the process dies, another one continues: with the next clip of a file, or with what a camera
shows by then, as a new shot.
"""

from __future__ import annotations

from collections.abc import Iterator
from dataclasses import replace
from itertools import chain
from typing import Any

from pipeline.contract import ADJACENT_WIDTH_PX, Frames, Probe, Source, Stage
from pipeline.errors import SourceError
from pipeline.sources import cache
from pipeline.storage import Snapshots
from pipeline.telemetry import Meter, meter_from_dict, meter_to_dict
from pipeline.worker.clip_metadata import ClipMetadata

__all__ = ["ClipSource"]


class ClipSource:
    """Decoder and sampler of one stream: produces its clips in order, and any of them again."""

    def __init__(self, decode: Stage[Any], sample: Stage[Any], source: Source) -> None:
        self._decode = decode
        self._sample = sample
        self._source = source
        self._reader: Any = None
        self._clips: Iterator[Frames] = iter(())
        self._again: Any = None
        """Separate reader for decoding clips again, so that the first one keeps its position."""
        self._first_shot = 0
        """Number of the first shot of this process."""
        self._last: Frames | None = None
        self._ended_ns: int | None = None
        """Time at which the clips of an earlier process ended."""
        self._stopped = False

    def open(
        self,
        place: int,
        snapshots: Snapshots | None,
        meters: dict[str, Meter],
        decode: str,
        sample: str,
    ) -> Probe | None:
        """Open the reader and move the sampler to a clip.

        Returns None if a camera was stopped before it gave a picture; there are no clips then.

        Args:
            place: Number of the next clip; -1 if clips are only decoded again.
            snapshots: Snapshots, to continue in another process; None if the run folder is not
                accessible.
            meters: Meters by stage name; updated here.
            decode: Name of the decoder.
            sample: Name of the sampler.
        """
        self._snapshots, self._meters, self._names = snapshots, meters, (decode, sample)
        self._made = 0
        self._source = cache.local(self._source)
        state = self._restored(place) if place > 0 else None
        if state is not None and self._decode.live:
            self._decode.restore(state["decode"])
            self._first_shot, self._ended_ns = state["shot"] + 1, state["end_ns"]
        elif state is not None:
            self._sample.restore(state)
        try:
            self._reader = self._decode.process(self._source)
        except SourceError:
            if self._stopped:
                return None
            raise
        if self._stopped:
            self._reader.stop()
        probe: Probe = self._reader.probe
        if place < 0:
            # All clips are known: some of them only need to be decoded again.
            return probe
        if state is not None or probe.kind == "camera":
            self._made = place
        if not place and snapshots is not None:
            snapshots.clear()
        self._clips = iter(self._sample.process(self._reader))
        while self._made < place and probe.kind != "camera":
            # Without a snapshot of the sampler, it starts over from the beginning.
            if self.next() is None:
                break
        return probe

    def _restored(self, place: int) -> Any:
        """Return the state after so many clips, and restore the meters; None if it is unknown."""
        if self._snapshots is None or place not in self._snapshots.numbers:
            return None
        try:
            state, saved_meters = self._snapshots.load(place)
        except ValueError:
            return None
        for name in self._names:
            self._meters[name].__dict__.update(vars(meter_from_dict(saved_meters[name])))
        return state

    def next(self) -> Frames | None:
        """Return the next clip, or None at the end."""
        decode, sample = (self._meters[name] for name in self._names)
        with decode.timed():
            clip = next(self._clips, None)
        if clip is None:
            return None
        if self._first_shot:
            clip = replace(clip, shot=clip.shot + self._first_shot)
        if self._ended_ns is not None:
            gap = f"{self._ended_ns / 1e9:.1f} to {clip.pts_ns[0] / 1e9:.1f} s"
            self._decode.lost(gap, "the process that read the camera died, and was started again")
            self._ended_ns = None
        self._last = clip
        self._made += 1
        sample.items += len(clip.images) - clip.overlap
        decode.items = sample.items
        return clip

    def save(self, safe: int) -> None:
        """Save the state after the last clip; snapshots before clip `safe` are removed."""
        if self._snapshots is None:
            return
        state = self._camera_state() if self._decode.live else self._sample.snapshot()
        if state is not None:
            saved_meters = {name: meter_to_dict(self._meters[name]) for name in self._names}
            self._snapshots.save(self._made, state, saved_meters, needed_from=safe)

    def _camera_state(self) -> dict[str, Any] | None:
        state, last = self._decode.snapshot(), self._last
        if state is None or last is None:
            return None
        return {"decode": state, "shot": last.shot, "end_ns": int(last.pts_ns[-1])}

    def redecode(self, clip: ClipMetadata) -> Frames:
        """Decode the frames of a clip again."""
        if self._again is None:
            self._again = self._decode.process(self._source)
        index, adjacent = set(clip.index), set(chain.from_iterable(clip.adjacent_index))
        wanted, count, frames, previews = sorted(index | adjacent), 0, [], {}
        for frame in self._again.frames_at(wanted):
            count += 1
            if frame.index in index:
                frames.append((frame.rgb(), frame.depth(), frame.right(), frame.invalid()))
            if frame.index in adjacent:
                previews[frame.index] = frame.luma(ADJACENT_WIDTH_PX)
        if count != len(wanted):
            raise ValueError(
                f"{self._source.shown}: {count} of {len(wanted)} frames could be decoded again"
            )
        return clip.with_pixels(*zip(*frames, strict=True), previews=previews)

    def stop(self) -> None:
        """End a camera, even while it is opened; from any thread."""
        self._stopped = True
        self._decode.stop()
        if self._reader is not None:
            self._reader.stop()

    def close(self) -> None:
        """Close the readers."""
        for reader in (self._reader, self._again):
            if reader is not None:
                reader.close()
