"""Damage is never a good picture, and what is sound is never called damaged."""

from __future__ import annotations

from contextlib import closing
from fractions import Fraction
from functools import cache
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest

from stages.decode._bitstream.hevc import HevcHeaders
from tests.support.damaged_media import TS_PACKET, lossy, overwrite, remux, without
from tests.support.media import (
    Reported,
    full_decode,
    number_of,
    numbered,
    read,
    sample,
    write_video,
)

COUNT, GROUP = 60, 20
X264 = f"keyint={GROUP}:min-keyint={GROUP}:scenecut=0:b-adapt=0"
MAKES: dict[str, dict[str, Any]] = {
    "h264": {"options": {"preset": "veryfast", "x264-params": f"{X264}:bframes=0"}},
    "h264-b": {"options": {"preset": "veryfast", "x264-params": f"{X264}:bframes=3"}},
    "h264-open": {"options": {"preset": "veryfast", "x264-params": f"{X264}:bframes=3:open-gop=1"}},
    "hevc": {
        "codec": "libx265",
        "options": {"preset": "ultrafast", "x265-params": f"{X264}:bframes=3:log-level=none"},
    },
    "av1": {"codec": "libsvtav1", "options": {"g": str(GROUP), "preset": "12"}},
    "mpeg1": {"codec": "mpeg1video", "options": {"g": str(GROUP), "bf": "2", "b": "1M"}},
    "mpeg2": {"codec": "mpeg2video", "options": {"g": str(GROUP), "bf": "0", "b": "1M"}},
    "mpeg4": {"codec": "mpeg4", "options": {"g": str(GROUP), "b": "1M"}},
    "vp8": {"codec": "libvpx", "options": {"g": str(GROUP), "deadline": "realtime", "b": "500k"}},
    "vp9": {
        "codec": "libvpx-vp9",
        "options": {"g": str(GROUP), "deadline": "realtime", "cpu-used": "8", "b": "500k"},
    },
}
NUMBERED = [name for name in MAKES if name not in ("mpeg4", "vp8", "vp9")]
"""Codecs whose headers say that a picture is missing."""


@pytest.fixture(scope="module")
def film(tmp_path_factory: pytest.TempPathFactory) -> Any:
    """Return a function that makes a sound film of a codec, once, with its decoded pictures."""

    @cache
    def make(name: str) -> tuple[Path, dict[int, np.ndarray]]:
        path = tmp_path_factory.mktemp("films") / f"{name}.mkv"
        write_video(path, map(numbered, range(COUNT)), **MAKES[name])
        return path, dict(enumerate(f.to_ndarray(format="rgb24") for f in full_decode(path)))

    return make


def delivered(path: Path, truth: dict[int, np.ndarray], reported: Reported) -> set[int]:
    """Return the numbers of the delivered pictures; each must be exactly the sound one."""
    reader = read(path, reported=reported)
    numbers = []
    for picture in reader.scan():
        image = picture.rgb()
        numbers.append(number_of(image))
        assert np.array_equal(image, truth[numbers[-1]]), numbers[-1]
    reader.close()
    assert numbers == sorted(set(numbers))
    return set(numbers)


@pytest.mark.parametrize("missing", [(28,), (26, 27, 28, 29), (40,)], ids=str)
@pytest.mark.parametrize("name", [name for name in MAKES if name != "mpeg4"])
def test_what_builds_on_a_missing_picture_is_lost(
    film: Any, name: str, missing: tuple[int, ...], tmp_path: Path
) -> None:
    path, truth = film(name)
    reported = Reported()
    got = delivered(without(path, tmp_path / "a.mkv", missing), truth, reported)
    # Some 3 pictures around a keyframe belong to the group before it.
    assert set(range(GROUP - 3)) <= got
    if missing != (40,):
        assert set(range(2 * GROUP + 3, COUNT)) <= got
    lost = COUNT - len(missing) - len(got)
    assert bool(reported.losses) == (lost > 0)
    assert all(" s: " in why for _, why in reported.losses)


def test_a_missing_picture_that_nothing_builds_on_costs_no_other(film: Any, tmp_path: Path) -> None:
    path, truth = film("h264-b")
    with av.open(str(path)) as container:
        packets = [p for p in container.demux(video=0) if p.size]
    # The last of a run of B pictures: the next packet is shown later than all before it.
    last = next(
        i for i in range(25, 40) if packets[i + 1].pts > max(p.pts for p in packets[: i + 1])
    )
    reported = Reported()
    assert len(delivered(without(path, tmp_path / "a.mkv", (last,)), truth, reported)) == COUNT - 1
    assert reported.losses == []


def test_a_missing_mpeg4_picture_breaks_the_alternation_of_rounding(
    film: Any, tmp_path: Path
) -> None:
    path, truth = film("mpeg4")
    reported = Reported()
    got = delivered(without(path, tmp_path / "a.mkv", (28,)), truth, reported)
    assert got == set(range(28)) | set(range(2 * GROUP, COUNT))
    assert [what for what, _ in reported.losses] == ["frames 28-38"]


def test_an_even_number_of_missing_mpeg4_pictures_is_at_least_warned_of(
    film: Any, tmp_path: Path
) -> None:
    path, _ = film("mpeg4")
    reported = Reported()
    reader = read(without(path, tmp_path / "a.mkv", (28, 29)), reported=reported)
    list(reader.scan())
    reader.close()
    assert reported.losses or "mpeg4 does not number pictures" in reported.warnings[0]


@pytest.mark.parametrize("name", [name for name in MAKES if name not in ("mpeg1", "mpeg2")])
def test_pictures_that_the_encoder_left_out_are_no_damage(name: str, tmp_path: Path) -> None:
    kept = [n for n in range(COUNT) if n not in (9, 28, 29, 47)]
    ticks = [round(n * 1000 / 30) for n in kept]
    path = write_video(tmp_path / "a.mkv", map(numbered, kept), ticks=ticks, **MAKES[name])
    reported = Reported()
    reader = read(path, reported=reported)
    assert [number_of(picture.rgb()) for picture in reader.scan()] == kept
    reader.close()
    assert reported.losses == []
    assert reported.warnings == [] or name not in NUMBERED


@pytest.mark.parametrize("name", ["h264-b", "av1", "mpeg1", "mpeg2", "mpeg4", "vp9"])
def test_what_builds_on_damaged_data_is_lost(film: Any, name: str, tmp_path: Path) -> None:
    path, truth = film(name)
    reported = Reported()
    got = delivered(overwrite(path, tmp_path / "a.mkv", 2 * GROUP, share=1), truth, reported)
    assert set(range(2 * GROUP - 3)) <= got
    ((_, why),) = reported.losses[:1]
    assert "the data is damaged" in why


def grainy(n: int) -> np.ndarray:
    """Return a numbered picture that leaves residuals in every macroblock."""
    image = numbered(n)
    image[32:] += np.random.default_rng(n).integers(0, 32, image[32:].shape, dtype=np.uint8)
    return image


@pytest.mark.parametrize("threads", [1, 3])
def test_an_error_in_baseline_h264_does_not_reach_the_next_keyframe(
    threads: int, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("stages.decode._video.decoder.THREADED_PIXELS", 0)
    options = {"profile": "baseline", "qp": "12", "x264-params": f"{X264}:threads=1"}
    path = write_video(tmp_path / "whole.mp4", map(grainy, range(COUNT)), options=options)
    truth = [frame.to_ndarray(format="rgb24") for frame in full_decode(path)]
    for seed in range(20):
        damaged = overwrite(path, tmp_path / "a.mp4", 5, share=1, seed=seed)
        with closing(read(damaged, threads=threads)) as reader:
            # In one run of the decoder, and with a seek between two.
            for wanted in (range(GROUP + 4), (5, 2 * GROUP + 3)):
                pictures = list(reader.frames_at(list(wanted)))
                assert pictures[-1].index == wanted[-1]
                assert np.array_equal(pictures[-1].rgb(), truth[wanted[-1]]), seed


def test_pictures_are_withheld_during_a_gradual_refresh_right_after_damage(tmp_path: Path) -> None:
    options = {"x264-params": "keyint=10:scenecut=0:bframes=0:ref=1:intra-refresh=1:threads=1"}
    path = write_video(tmp_path / "whole.mp4", map(grainy, range(COUNT)), options=options)
    truth = dict(enumerate(frame.to_ndarray(format="rgb24") for frame in full_decode(path)))
    got = delivered(overwrite(path, tmp_path / "a.mp4", 29, share=1), truth, Reported())
    assert {*range(29), *range(40, COUNT)} <= got


@pytest.mark.parametrize("every", [31, 61])
@pytest.mark.parametrize("name", ["h264", "h264-b", "hevc", "mpeg2"])
def test_a_transport_stream_that_lost_parts(
    film: Any, name: str, every: int, tmp_path: Path
) -> None:
    path, truth = film(name)
    reported = Reported()
    whole = remux(path, tmp_path / "whole.ts")
    got = delivered(lossy(whole, tmp_path / "a.ts", every), truth, reported)
    assert 3 < len(got) < COUNT
    assert reported.losses


@pytest.fixture(scope="module")
def hevc(tmp_path_factory: pytest.TempPathFactory) -> tuple[Path, dict[int, np.ndarray]]:
    """A film whose decoder notices no damage, with pictures of several kB, and those decoded."""
    options = {"preset": "ultrafast", "qp": "12", "x265-params": f"{X264}:bframes=0:log-level=none"}
    path = tmp_path_factory.mktemp("films") / "grainy.mp4"
    write_video(path, map(grainy, range(COUNT)), codec="libx265", options=options)
    return path, dict(enumerate(f.to_ndarray(format="rgb24") for f in full_decode(path)))


def position(path: Path, number: int) -> int:
    """Return where a packet begins in a file, bytes."""
    with av.open(str(path)) as container:
        return [packet.pos or 0 for packet in container.demux(video=0)][number]


@pytest.mark.parametrize("byte", [b"\0", b"\xff"])
def test_a_blank_sector_in_hevc(hevc: Any, byte: bytes, tmp_path: Path) -> None:
    path, truth = hevc
    data, at, reported = bytearray(path.read_bytes()), position(path, 25) + 500, Reported()
    data[at : at + 512] = byte * 512
    (tmp_path / "a.mp4").write_bytes(data)
    assert delivered(tmp_path / "a.mp4", truth, reported) == {*range(25), *range(2 * GROUP, COUNT)}
    assert [what for what, _ in reported.losses] == ["frames 25-39"]


def test_padding_is_no_blank_sector() -> None:
    headers, start = HevcHeaders(b""), b"\0\0\1"
    picture, filler = start + b"\2\1data", start + b"\x4c\1" + b"\xff" * 999 + b"\x80"
    assert not headers.has_blank(picture + bytes(999) + filler)
    assert headers.has_blank(picture + bytes(999) + b"data")


def test_a_single_loss_in_a_keyframe_is_not_where_recordings_were_joined(
    hevc: Any, tmp_path: Path
) -> None:
    path, truth = hevc
    whole = remux(path, tmp_path / "whole.ts")
    data, at = whole.read_bytes(), position(whole, GROUP) + 20 * TS_PACKET
    (tmp_path / "a.ts").write_bytes(data[:at] + data[at + TS_PACKET :])
    got = delivered(tmp_path / "a.ts", truth, Reported())
    assert got == {*range(GROUP), *range(2 * GROUP, COUNT)}


@pytest.mark.parametrize("last", [GROUP, 25])
@pytest.mark.parametrize("suffix", ["ts", "hevc"])
def test_a_recording_in_hevc_that_was_cut_off(
    hevc: Any, suffix: str, last: int, tmp_path: Path
) -> None:
    path, truth = hevc
    whole, cut = remux(path, tmp_path / f"whole.{suffix}"), tmp_path / f"a.{suffix}"
    within = position(whole, last + 1) - 5 * TS_PACKET
    for end, losses in ((position(whole, last), []), (within, [f"frame {last}"])):
        reported = Reported()
        cut.write_bytes(whole.read_bytes()[:end])
        assert delivered(cut, truth, reported) == set(range(last))
        assert [what for what, _ in reported.losses] == losses


def test_frames_that_are_missing_from_an_avi_shift_its_times(tmp_path: Path) -> None:
    whole = write_video(tmp_path / "whole.avi", map(numbered, range(COUNT)), **MAKES["mpeg4"])
    data, begin, end = bytearray(whole.read_bytes()), position(whole, 25), position(whole, 28)
    data[begin:end] = bytes(end - begin)
    (tmp_path / "a.avi").write_bytes(data)
    for path, count in ((whole, 0), (tmp_path / "a.avi", 1)):
        reported = Reported()
        read(path, reported=reported).close()
        assert sum("times are too early" in text for text in reported.warnings) == count


@pytest.mark.parametrize("name", ["h264-b", "hevc", "av1", "mpeg2", "mpeg4", "vp9"])
def test_a_file_of_which_a_part_was_overwritten(film: Any, name: str, tmp_path: Path) -> None:
    path, truth = film(name)
    data = bytearray(path.read_bytes())
    middle = len(data) // 2
    data[middle : middle + 1500] = np.random.default_rng(1).bytes(1500)
    damaged = tmp_path / "a.mkv"
    damaged.write_bytes(data)
    reported = Reported()
    got = delivered(damaged, truth, reported)
    assert 0 < len(got) < COUNT
    assert reported.losses


def test_damaged_pictures_of_motion_jpeg_are_lost_alone(tmp_path: Path) -> None:
    path = write_video(
        tmp_path / "a.mov", map(numbered, range(12)), codec="mjpeg", pix_fmt="yuvj420p"
    )
    truth = dict(enumerate(f.to_ndarray(format="rgb24") for f in full_decode(path)))
    reported = Reported()
    got = delivered(overwrite(path, tmp_path / "b.mov", 5, share=0.5), truth, reported)
    assert got == set(range(12)) - {5}
    assert [what for what, _ in reported.losses] == ["frame 5"]


@pytest.mark.parametrize("name", ["h264", "h264-b", "hevc", "mpeg2", "mpeg4", "vp9"])
def test_chosen_frames_are_right_where_every_packet_claims_to_be_a_keyframe(
    film: Any, name: str, tmp_path: Path
) -> None:
    path, truth = film(name)

    def marked(_: int, packet: Any) -> Any:
        packet.is_keyframe = True
        return packet

    reported = Reported()
    reader = read(remux(path, tmp_path / "a.mp4", marked), reported=reported)
    assert 2 <= reader.timeline().keyframe.sum() <= 5
    for picture in reader.frames_at([7, 25, 33, 51]):
        assert np.array_equal(picture.rgb(), truth[picture.index])
    reader.close()
    assert (reported.losses, reported.warnings) == ([], [])


@pytest.mark.parametrize("suffix", [".ts", ".h264", ".mkv"])
def test_a_recording_that_begins_inside_a_group(film: Any, suffix: str, tmp_path: Path) -> None:
    path, truth = film("h264")
    reported = Reported()
    got = delivered(without(path, tmp_path / f"a{suffix}", range(GROUP + 5)), truth, reported)
    assert got == set(range(2 * GROUP, COUNT))
    assert reported.losses == []
    assert reported.warnings == [
        "it begins inside a group of pictures: its first 15 build on pictures that are not in the "
        "file, and are left out"
    ]


# Clocks


@pytest.mark.parametrize("jump_s", [20, 70, 5 * 3600, 30 * 3600])
@pytest.mark.parametrize("sampler", ["adaptive", "fps"])
def test_a_jump_of_the_clock_is_a_gap_and_a_new_shot(
    jump_s: int, sampler: str, tmp_path: Path
) -> None:
    ticks = [40 * n + 1000 * jump_s * (n >= 30) for n in range(COUNT)]
    path = write_video(tmp_path / "a.mkv", map(numbered, range(COUNT)), ticks=ticks)
    reported = Reported()
    reader = read(path, reported=reported)
    assert reader.timeline().jumps.tolist() == [30]
    assert reader.probe.fps == pytest.approx(25, rel=0.01)
    clips = sample(reader, sampler)
    reader.close()
    assert reported.losses == []
    assert [warning.split(" s: ")[0] for warning in reported.warnings] == [
        f"its clock jumps from 1.16 to {1.2 + jump_s:.2f}"
    ]
    before = {clip.shot for clip in clips if clip.index[0] < 30}
    after = {clip.shot for clip in clips if clip.index[-1] >= 30}
    assert max(before) < min(after)


def test_steady_slow_films_and_pauses_have_no_jump(tmp_path: Path) -> None:
    for ticks in ([20_000 * n for n in range(12)], [40 * n + 8000 * (n >= 9) for n in range(20)]):
        path = write_video(tmp_path / "a.mkv", map(numbered, range(len(ticks))), ticks=ticks)
        reported = Reported()
        reader = read(path, reported=reported)
        assert reader.timeline().jumps.tolist() == []
        reader.close()
        assert reported.events == []


def test_a_still_screen_at_the_end_is_part_of_the_film(film: Any, tmp_path: Path) -> None:
    path, _ = film("h264")

    def held(number: int, packet: Any) -> Any:
        if number == COUNT - 1:
            packet.duration = round(30 / packet.time_base)
        return packet

    reported = Reported()
    reader = read(remux(path, tmp_path / "a.mp4", held), reported=reported)
    assert len(list(reader.scan())) == COUNT
    assert reader.probe.duration_s == pytest.approx((COUNT - 1) / 30 + 30, abs=0.01)
    reader.close()
    assert reported.events == []


def test_where_the_clock_is_set_back_the_film_goes_on(film: Any, tmp_path: Path) -> None:
    path, truth = film("h264")

    def set_back(number: int, packet: Any) -> Any:
        shift = round((30 if number < 2 * GROUP else 0) / packet.time_base)
        packet.pts += shift
        packet.dts += shift
        return packet

    # The muxer refuses times that fall, so two files are joined, as recorders do.
    first = remux(path, tmp_path / "a.ts", lambda n, p: set_back(n, p) if n < 2 * GROUP else None)
    second = remux(path, tmp_path / "b.ts", lambda n, p: set_back(n, p) if n >= 2 * GROUP else None)
    joined = tmp_path / "joined.ts"
    joined.write_bytes(first.read_bytes() + second.read_bytes())
    reported = Reported()
    assert delivered(joined, truth, reported) == set(range(COUNT))
    assert reported.losses == []
    assert reported.warnings == ["its clock was set back; what follows was put behind"]


@pytest.mark.parametrize("late", ["sound", "pictures"])
def test_the_length_of_a_film_is_that_of_its_pictures(late: str, tmp_path: Path) -> None:
    path = tmp_path / "a.mkv"
    with av.open(str(path), "w") as container:
        video: Any = container.add_stream("libx264", rate=25)
        video.width, video.height, video.pix_fmt = 160, 96, "yuv420p"
        audio: Any = container.add_stream("aac", rate=8000, layout="mono")
        for n in range(50):
            picture = av.VideoFrame.from_ndarray(numbered(n), format="rgb24")
            picture.pts, picture.time_base = n + 25 * 25_000 * (late == "pictures"), Fraction(1, 25)
            container.mux(video.encode(picture))
        container.mux(video.encode(None))
        for n in range(4):
            sound = av.AudioFrame.from_ndarray(np.zeros((1, 1024), np.float32), "fltp", "mono")
            sound.rate, sound.time_base = 8000, Fraction(1, 8000)
            sound.pts = 1024 * n + 8000 * 25_000 * (late == "sound")
            container.mux(audio.encode(sound))
        container.mux(audio.encode(None))
    reported = Reported()
    reader = read(path, reported=reported)
    assert len(list(reader.scan())) == 50
    assert reader.timeline().pts_ns[0] == 0
    assert reader.probe.duration_s == pytest.approx(2, abs=0.05)
    reader.close()
    assert reported.losses == []
    assert len(reported.warnings) == (late == "pictures")


def test_sound_between_pictures_that_are_far_apart_is_no_damage(tmp_path: Path) -> None:
    path = tmp_path / "a.mkv"
    ticks = [40 * n + 3000 * (n >= 20) + 2000 * (n >= 31) for n in range(50)]
    with av.open(str(path), "w") as container:
        video: Any = container.add_stream("libx264", rate=25)
        video.width, video.height, video.pix_fmt = 160, 96, "yuv420p"
        video.codec_context.time_base = Fraction(1, 1000)
        audio: Any = container.add_stream("pcm_s16le", rate=8000, layout="mono")
        for n in range(70):
            sound = av.AudioFrame.from_ndarray(np.zeros((1, 1024), np.int16), "s16", "mono")
            sound.rate, sound.time_base, sound.pts = 8000, Fraction(1, 8000), 1024 * n
            container.mux(audio.encode(sound))
        for n, tick in enumerate(ticks):
            picture = av.VideoFrame.from_ndarray(numbered(n), format="rgb24")
            picture.pts, picture.time_base = tick, Fraction(1, 1000)
            container.mux(video.encode(picture))
        container.mux(video.encode(None))
    reported = Reported()
    reader = read(path, reported=reported)
    assert [number_of(picture.rgb()) for picture in reader.scan()] == list(range(50))
    reader.close()
    assert reported.events == []
