"""Detection of lost frames in codecs that do not number them (VP8, VP9, MPEG-4 and older).

A gap in otherwise regular timestamps means either that the encoder skipped a frame, which is
harmless, or that a frame was lost, which corrupts all frames up to the next keyframe. The decoder
may reject one of them (libvpx does so for VP9). Otherwise only the images can tell: corrupted ones
show block artifacts and change more from frame to frame, and the next keyframe corrects them
abruptly.

Measured on 8 scenes of 46 frames at 100, 300 and 900 kbit/s, 320x180, with one frame skipped by the
encoder or lost: of 27 VP8 videos with an error of 5 gray levels or more after the gap, 22 were
detected; of 144 intact ones, one was misclassified, at 100 kbit/s. The errors in MPEG-4 were
smaller and are not detected.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from itertools import pairwise

import av
import cv2
import numpy as np
import numpy.typing as npt

from stages.decode._file.packet_index import PacketIndex
from stages.decode._video.decoder import Picture

__all__ = ["find_gaps", "first_affected", "pictures_are_wrong"]

Ints = npt.NDArray[np.int64]
Gray = npt.NDArray[np.uint8]

STEADY = 0.9
"""Minimum fraction of regular frame intervals for a longer one to count as a gap."""
LONGEST_GAP = 20
"""Longest gap in frames; anything longer is a pause."""
LOOK_AT = 4
"""Maximum number of groups of pictures with a gap that are examined."""
MOST_FRAMES = 300
"""Maximum number of frames decoded after the gap in each group."""
NEAR = 8
"""Number of frames before the gap and after the keyframe that serve as a reference."""
WIDTH_PX = 160

# Tuned on the videos described above.
WORSE_THAN_OLD = 1.15
"""Error of predicting the keyframe from the frame before it, relative to predicting it from the
older frame before the gap, above which frames are corrupted."""
WORSE_THAN_OLD_AT_CUT = 1.5
"""Threshold of the same prediction error if the keyframe appears to start another scene."""
HARDLY_BETTER_THAN_OLD = 0.6
"""Threshold of the same prediction error if block edges are stronger too; intact videos stay far
below it."""
BLOCKS = 1.2
"""Strength of block edges after the gap, relative to the reference frames, above which frames are
corrupted."""
FEWER_BLOCKS = 0.4
"""Relative strength of block edges below which frames are corrupted by smearing."""
UNREST = 2.5
"""Change between frames after the gap, relative to the reference frames, above which they are
corrupted."""
ONE_SCENE = 0.45
"""Correlation after motion compensation below which two frames show different scenes."""


def find_gaps(times: Ints) -> Ints:
    """Return the ranks of the frames directly after a gap; none if the frame rate is irregular."""
    steps = np.diff(times)
    if len(steps) < NEAR:
        return np.zeros(0, dtype=np.int64)
    usual = float(np.median(steps))
    steady = np.abs(steps - usual) <= max(1.0, 0.03 * usual)
    if steady.mean() < STEADY:
        return np.zeros(0, dtype=np.int64)
    return np.flatnonzero((steps > 1.5 * usual) & (steps < LONGEST_GAP * usual)) + 1


def first_affected(index: PacketIndex, rank: int) -> int:
    """Return the index of the first packet that may depend on frames missing before `rank`."""
    before = index.times[index.shown[rank - 1]]
    times = index.times[: index.shown[rank] + 1]
    # Only pictures displayed later than all pictures decoded before them serve as references.
    anchors = np.flatnonzero((times == np.maximum.accumulate(times)) & (times <= before))
    last = int(anchors[-1])
    return last + 1 + int(np.flatnonzero(times[last + 1 :] > times[last])[0])


@dataclass(frozen=True)
class _Look:
    """Features of one frame."""

    small: Gray
    blocks: float
    """Gradient at the edges of 8x8 blocks, relative to that inside the blocks."""


def pictures_are_wrong(
    index: PacketIndex, places: Sequence[int], decode: Callable[[int, int], Iterator[Picture]]
) -> bool:
    """Return whether frames after gaps are corrupted by lost ones.

    Args:
        index: Packet index of the stream.
        places: First affected packet of each gap.
        decode: Function that decodes the packets between two indices, from a keyframe on.
    """
    keys = np.flatnonzero(index.keyframe)
    groups = np.searchsorted(keys, places, side="right") - 1
    _, firsts = np.unique(groups, return_index=True)
    for i in firsts[:LOOK_AT]:
        begin = int(keys[groups[i]]) if groups[i] >= 0 else 0
        later = keys[keys > places[i]]
        key = int(later[0]) if len(later) and later[0] <= places[i] + MOST_FRAMES else None
        last = places[i] + MOST_FRAMES if key is None else key + NEAR
        frames, rejected = list[av.VideoFrame](), list[int]()
        for picture in decode(begin, min(int(last), len(index.pts) - 1)):
            if picture.frame is None:
                rejected.append(picture.number)
            else:
                frames.append(picture.frame)
        if rejected and places[i] <= min(rejected) and (key is None or min(rejected) < key):
            return True
        gap_pts, key_pts = index.pts[places[i]], None if key is None else index.pts[key]
        if _shows(frames, int(gap_pts), None if key_pts is None else int(key_pts)):
            return True
    return False


def _shows(frames: list[av.VideoFrame], gap_pts: int, key_pts: int | None) -> bool:
    looks = [_look(frame) for frame in frames]
    times = [frame.pts or 0 for frame in frames]
    gap = int(np.searchsorted(times, gap_pts))
    end = len(times) if key_pts is None else int(np.searchsorted(times, key_pts))
    if gap < 2 or end - gap < 2:
        return False
    steps = [0.0, *(_change(a.small, b.small)[0] for a, b in pairwise(looks))]
    usual = [look.blocks for look in looks[max(0, gap - NEAR) : gap] + looks[end + 1 :]]
    blocks = [look.blocks for look in looks[gap:end]]
    most = np.quantile(usual, 0.75)
    if not FEWER_BLOCKS * most < np.median(blocks) < BLOCKS * most:
        return True
    if end < len(looks):
        from_last, alike = _change(looks[end - 1].small, looks[end].small)
        from_old, alike_old = _change(looks[gap - 1].small, looks[end].small)
        cut = max(alike, alike_old) < ONE_SCENE
        if from_last > (WORSE_THAN_OLD_AT_CUT if cut else WORSE_THAN_OLD) * from_old:
            return True
        # Lower thresholds suffice if both signs occur together.
        more = np.quantile(blocks, 0.75) > BLOCKS * np.median(usual)
        if more and from_last > HARDLY_BETTER_THAN_OLD * from_old:
            return True
    calm = np.quantile(steps[max(1, gap - NEAR) : gap] + steps[end + 1 :], 0.75)
    return bool(np.median(steps[gap + 1 : end]) > UNREST * max(calm, 0.5))


def _look(frame: av.VideoFrame) -> _Look:
    gray = frame.reformat(format="gray", threads=1).to_ndarray()
    # At this width, OpenCV's DIS crashes with lower images.
    small = (WIDTH_PX, max(32, round(WIDTH_PX * frame.height / frame.width)))
    part = gray[::4].astype(np.int16)
    across = np.abs(np.diff(part, axis=1))
    edges, within = across[:, 7::8].mean(), across[:, 3::8].mean()
    return _Look(
        cv2.resize(gray, small, interpolation=cv2.INTER_AREA), float(edges / (within + 0.5))
    )


def _change(a: Gray, b: Gray) -> tuple[float, float]:
    """Return the motion-compensated difference of `a` and `b`, gray levels, and the correlation."""
    flow = cv2.DISOpticalFlow.create(cv2.DISOPTICAL_FLOW_PRESET_ULTRAFAST).calc(b, a, None)
    height, width = a.shape
    grid = np.stack(np.meshgrid(np.arange(width), np.arange(height)), -1).astype(np.float32)
    moved = cv2.remap(a, grid + flow, None, cv2.INTER_LINEAR, borderMode=cv2.BORDER_REPLICATE)
    x, y = moved.astype(np.float32), b.astype(np.float32)
    error = float(np.abs(x - y).mean())
    x -= x.mean()
    y -= y.mean()
    scale = float(np.sqrt((x * x).sum() * (y * y).sum()))
    return error, float((x * y).sum()) / scale if scale > 1 else 1.0
