"""Films from which packets are missing, or whose packets are damaged, made from sound ones."""

from __future__ import annotations

from collections.abc import Callable, Collection
from pathlib import Path
from typing import Any

import av
import numpy as np

__all__ = ["TS_PACKET", "lossy", "overwrite", "remux", "without"]

TS_PACKET = 188


def remux(
    source: Path, target: Path, change: Callable[[int, Any], Any] = lambda _, packet: packet
) -> Path:
    """Copy the packets of a video; `change` gets their number and returns each, or None."""
    with av.open(str(source)) as old, av.open(str(target), "w") as new:
        stream = old.streams.video[0]
        copy = new.add_stream_from_template(stream, opaque=True)
        for number, packet in enumerate(p for p in old.demux(stream) if p.size):
            changed = change(number, packet)
            if changed is not None:
                changed.stream = copy
                new.mux(changed)
    return target


def without(source: Path, target: Path, missing: Collection[int]) -> Path:
    """Leave packets out, by their number in decoding order, as a recorder that lost them."""
    return remux(source, target, lambda n, packet: None if n in missing else packet)


def overwrite(source: Path, target: Path, number: int, share: float = 0.5, seed: int = 0) -> Path:
    """Replace a part of a packet, from its middle on, by noise."""

    def change(n: int, packet: Any) -> Any:
        if n != number:
            return packet
        data = bytearray(bytes(packet))
        middle = len(data) // 2
        size = max(1, int(share * (len(data) - middle)))
        data[middle : middle + size] = np.random.default_rng(seed).bytes(size)
        changed = av.Packet(bytes(data))
        for name in ("pts", "dts", "duration", "time_base", "is_keyframe"):
            setattr(changed, name, getattr(packet, name))
        return changed

    return remux(source, target, change)


def lossy(source: Path, target: Path, every: int) -> Path:
    """Drop every `every`-th video packet of a transport stream, as bad reception does."""
    data = source.read_bytes()
    packets = [data[at : at + TS_PACKET] for at in range(0, len(data), TS_PACKET)]
    # The others hold tables, which repeat: without one of them nothing is missing.
    streams = [int.from_bytes(packet[1:3], "big") & 0x1FFF for packet in packets]
    video = max(set(streams), key=streams.count)
    count, kept = 0, list[bytes]()
    for packet, stream in zip(packets, streams, strict=True):
        count += stream == video
        if stream != video or count % every:
            kept.append(packet)
    target.write_bytes(b"".join(kept))
    return target
