"""What a camera delivers when its network loses packets.

    python -m benchmarks.packet_loss [--rounds 6]

The arc of `benchmarks.live` is served at 1.5 Mbit/s with a keyframe a second, and one packet is
lost in every other group of pictures. A delivered picture is wrong if it is none of the film's.
"""

from __future__ import annotations

import argparse
import tempfile
import zlib
from contextlib import closing
from pathlib import Path

import numpy as np

from benchmarks.live_films import filmed
from tests.support.cameras import connect, figures
from tests.support.media import Reported, full_decode, read, write_video
from tests.support.rtsp_server import Loopback

GROUP = 30
ENCODERS = {
    "libx264": {"preset": "veryfast", "g": f"{GROUP}", "bf": "0"},
    "libx265": {
        "preset": "ultrafast",
        "x265-params": f"log-level=none:keyint={GROUP}:bframes=0:open-gop=0",
    },
}


def measure(film: Path, rounds: int) -> list[int]:
    """Return the cells of a row."""
    with closing(read(film)) as reader:
        true = [zlib.crc32(frame.rgb().tobytes()) for frame in reader.scan()]
    total = np.zeros(6, np.int64)
    for seed in range(rounds):
        groups = np.arange(GROUP, len(true), 2 * GROUP)
        lose = (groups + np.random.default_rng(seed).integers(GROUP, size=len(groups))).tolist()
        reported = Reported()
        with (
            Loopback(film, lose=tuple(lose)) as server,
            closing(connect(server.url(), reported)) as reader,
        ):
            got = [zlib.crc32(frame.rgb().tobytes()) for frame in reader.scan()]
        wrong = sum(one not in true for one in got)
        warned = any("damaged" in text for text in reported.warnings)
        failed = int(figures(reported)["failed_frames"])
        total += [len(true), len(lose), len(got), wrong, failed, warned]
    return total.tolist()


def main() -> None:
    parser = argparse.ArgumentParser(description=(__doc__ or "").splitlines()[0])
    parser.add_argument("--rounds", type=int, default=6)
    options = parser.parse_args()
    images = [frame.to_ndarray(format="rgb24") for frame in full_decode(filmed("arc").path)]
    print("| encoder | frames | packets lost | delivered | wrong | failed | runs with a warning |")
    print("|---" * 7 + "|")
    with tempfile.TemporaryDirectory() as folder:
        for codec, settings in ENCODERS.items():
            path = Path(folder) / f"{codec}.mp4"
            write_video(path, images, codec=codec, options={**settings, "b": "1500k"})
            print("|", " | ".join(map(str, [codec, *measure(path, options.rounds)])), "|")


if __name__ == "__main__":
    main()
