"""Inputs that people reported, each with its known right answer: every row of their list.

Other members of each kind are made by the tests beside this file.
"""

from __future__ import annotations

import re
import runpy
from collections.abc import Sequence
from dataclasses import dataclass, field

import numpy as np
import pytest

from pipeline.contract import DecodedFrame, Reader
from pipeline.errors import SourceError
from tests.conftest import DATA
from tests.support.media import Reported, full_decode, number_of, read

pytestmark = pytest.mark.data

FIELD = DATA / "field"
ELSEWHERE = {"overlay.mp4", "letterbox.mp4", "bonnet.mp4", "two_places.mp4"}
"""Tested with the steps that they concern."""


@dataclass
class Answer:
    """What a film holds."""

    numbers: Sequence[int]
    """Numbers of the delivered pictures."""
    fps: float = 30
    size: tuple[int, int] = (320, 240)
    cameras: int = 1
    lost: int = 0
    """Number of gaps that are reported."""
    warnings: list[str] = field(default_factory=list[str])
    """How they begin."""


def pictures(*spans: tuple[int, int]) -> list[int]:
    return [n for first, last in spans for n in range(first, last + 1)]


FIELDS = ["its pictures are interlaced; they were deinterlaced"]
VIDEOS = {
    "animated.apng": Answer(range(12), fps=15),
    "animated.webp": Answer(range(12), fps=15),
    "audio_late.mkv": Answer(range(120)),
    "camcorder.dv": Answer(range(10), fps=25, size=(768, 576), warnings=FIELDS),
    "clap.mov": Answer(range(30), warnings=["only 320x240 of its 352x272 pixels are meant"]),
    "damaged.mkv": Answer(pictures((0, 59), (90, 119)), lost=1),
    "h264-interlaced.mkv": Answer(range(0, 90, 2), fps=15, warnings=FIELDS),
    "h264_dropped.mkv": Answer(pictures((0, 9), (30, 39), (60, 69), (90, 99)), fps=29, lost=4),
    "h264_lossy.ts": Answer(pictures((0, 68), (90, 95)), lost=2),
    "h264_open_cut.ts": Answer(range(60, 120), warnings=["it begins inside a group of pictures"]),
    "jump70s.mkv": Answer(range(120), warnings=["its clock jumps from 1.97 to 72.00 s"]),
    "m4v_allsync.mp4": Answer(range(120)),
    "mjpeg_damaged.avi": Answer(pictures((0, 18), (20, 28), (30, 59)), lost=2),
    "mpeg2-interlaced.mpg": Answer(range(0, 90, 2), fps=15, warnings=FIELDS),
    "rot180_change.mp4": Answer(range(90)),
    "sbs.mkv": Answer(range(60), warnings=["its frames hold a stereo pair side by side"]),
    "static_tail.mp4": Answer(range(60), fps=29.7),
    "stream.h264": Answer(range(90)),
    "stream.hevc": Answer(range(90)),
    "vp8_dropped.mkv": Answer(pictures((0, 9), (60, 69)), fps=29.5, lost=2),
}
CHANGING = ("shape_change.ts", "sar_change.ts")
COLORS = ("hlg_container.mkv", "hlg_container.mp4", "sdr2020.mp4")
FOLDERS = {
    "heic": 12,
    "avif": 12,
    "portrait_mix": 12,
    "no_eoi": 6,
    "subfolders": 8,
    "damaged_mid": 5,
    "nerf_synthetic": 20,
    "deep12": 6,
    "names_float": 5,
}
REFUSED = {"encrypted.mp4": "is encrypted", "heic_called_jpg": "it is HEIC and damaged"}


def test_every_row_of_the_list_is_tested() -> None:
    rows = re.findall(r"^\| (`[^|]+) \|", (FIELD / "README.md").read_text("utf-8"), re.MULTILINE)
    listed = {name for row in rows for name in re.findall(r"`([^`/]+)[^`]*`", row)}
    tested = {*VIDEOS, *CHANGING, *COLORS, *FOLDERS, *REFUSED, *ELSEWHERE}
    assert listed == tested


@pytest.mark.parametrize("name", VIDEOS)
def test_films(name: str) -> None:
    answer, reported = VIDEOS[name], Reported()
    reader = read(FIELD / name, reported=reported)
    frames = list(reader.scan())
    assert [number_of(frame.rgb()) for frame in frames] == list(answer.numbers)
    assert reader.probe.fps == pytest.approx(answer.fps, rel=0.01)
    assert (reader.probe.width, reader.probe.height) == answer.size
    reader.close()
    assert len(reported.losses) == answer.lost
    assert [w[: len(a)] for w, a in zip(reported.warnings, answer.warnings, strict=True)] == (
        answer.warnings
    )


@pytest.mark.parametrize("name", ["h264_lossy.ts", "damaged.mkv", "vp8_dropped.mkv"])
def test_what_a_damaged_film_delivers_is_sound(name: str) -> None:
    picture = runpy.run_path(str(FIELD / "pics.py"))["pic"]
    reader = read(FIELD / name)
    for frame in reader.scan():
        error = frame.rgb().astype(float) - picture(number_of(frame.rgb()))
        assert 10 * np.log10(255**2 / np.mean(error**2)) > 26
    reader.close()


def test_chosen_frames_of_a_film_whose_every_sample_is_marked_as_sync() -> None:
    truth = full_decode(FIELD / "m4v_allsync.mp4")
    wanted = sorted(np.random.default_rng(0).choice(len(truth), 12, replace=False).tolist())
    reader = read(FIELD / "m4v_allsync.mp4")
    for frame in reader.frames_at(wanted):
        assert np.array_equal(frame.rgb(), truth[frame.index].to_ndarray(format="rgb24"))
    reader.close()


@pytest.mark.parametrize(
    ("name", "begins", "region"),
    [
        ("shape_change.ts", 45, (slice(None), slice(70, 250))),
        ("sar_change.ts", 50, (slice(36, 252), slice(None))),
    ],
)
def test_films_that_change_their_shape(name: str, begins: int, region: tuple[slice, slice]) -> None:
    reported = Reported()
    reader = read(FIELD / name, reported=reported)
    frames = list(reader.scan())
    reader.close()
    assert [frame.camera > 0 for frame in frames] == [n >= begins for n in range(len(frames))]
    for frame in frames[begins::10]:
        expected = np.ones(frame.rgb().shape[:2], bool)
        expected[region] = False
        assert np.array_equal(frame.invalid(), expected)
    assert (reported.losses, len(reported.warnings)) == ([], 1)


@pytest.mark.slow
def test_colors_that_only_the_container_states() -> None:
    first = {name: next(iter(read(FIELD / name).scan())).rgb().astype(int) for name in COLORS}
    for name in COLORS[:2]:
        assert np.abs(first[name][120, 140] - 254).max() <= 2
    red = first["sdr2020.mp4"][120, 220]
    # Without mapping (190, 49, 51).
    assert red.min() / red.max() < 0.5 * 49 / 190


@pytest.mark.parametrize("name", REFUSED)
def test_what_is_refused_by_name(name: str) -> None:
    """The first holds no key; the second the first bytes of HEIC files and nothing else."""
    with pytest.raises(SourceError, match=REFUSED[name]):
        read(FIELD / name, "pyav" if name.endswith(".mp4") else "images")


def images(name: str) -> tuple[Reader, list[DecodedFrame], Reported]:
    reported = Reported()
    reader = read(FIELD / name, "images", reported)
    return reader, list(reader.scan()), reported


@pytest.mark.parametrize("name", FOLDERS)
def test_folders(name: str) -> None:
    _, frames, reported = images(name)
    assert len(frames) == FOLDERS[name]
    lost = ["image 3.jpg"] if name == "damaged_mid" else []
    assert [what for what, _ in reported.losses] == lost


def test_nerf_synthetic() -> None:
    for frame in images("nerf_synthetic")[1]:
        assert frame.T_world_camera is not None
        assert frame.intrinsics is not None
        # camera_angle_x is 1.09956 at a width of 640 px.
        assert frame.intrinsics[0, 0] == pytest.approx(522.19, abs=0.01)
        invalid = frame.invalid()
        assert invalid is not None
        assert 0.05 < invalid.mean() < 0.95


def test_details_of_folders() -> None:
    assert len({frame.camera for frame in images("portrait_mix")[1]}) == 2
    _, deep, reported = images("deep12")
    assert np.mean([frame.rgb().max() for frame in deep]) > 200
    assert "taken for 12 bits" in reported.warnings[0]
    times_s = images("names_float")[0].timeline().pts_ns / 1e9
    assert times_s.tolist() == [0, 0.75, 1, 1.5, 90.5]
