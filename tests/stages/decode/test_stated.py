"""What only the container says of its pictures is used, or the film is refused by name."""

import struct
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest
from PIL import Image as Picture

from pipeline.errors import SourceError
from stages.decode._file.track_header import TrackHeader, read_track_header
from stages.decode._video.picture_format import Region
from stages.decode._video.spherical import projection_of
from tests.stages.decode.test_color import PATCHES, frame_of
from tests.support.joined import STSD, insert_box
from tests.support.media import Reported, number_of, numbered, read, write_video

SHARP = {"crf": "4", "preset": "ultrafast"}


def shown(path: Path, **options: Any) -> tuple[list[np.ndarray], list[str]]:
    reported = Reported()
    reader = read(path, reported=reported, **options)
    images = [frame.rgb() for frame in reader.scan()]
    reader.close()
    assert reported.losses == []
    return images, reported.warnings


# Clean aperture


def clap(width: int, height: int, right: int = 0, down: int = 0) -> bytes:
    """A box for a part whose center lies `right` and `down` half pixels off the picture's."""
    return struct.pack(">I4s8i", 40, b"clap", width, 1, height, 1, right, 2, down, 2)


@pytest.mark.parametrize("suffix", [".mov", ".mp4"])
@pytest.mark.parametrize(("right", "down"), [(0, 0), (10, -8), (-3, 1)])
def test_only_the_clean_aperture_is_shown(
    suffix: str, right: int, down: int, tmp_path: Path
) -> None:
    left, top = 16 + round(right / 2), 10 + round(down / 2)
    coded = np.zeros((116, 192, 3), np.uint8)
    coded[:] = (255, 0, 255)
    coded[top : top + 96, left : left + 160] = numbered(300)
    path = write_video(
        tmp_path / f"clap{suffix}", [coded] * 2, pix_fmt="yuv444p", options={"crf": "1"}
    )
    insert_box(path, (*STSD, b"avc1"), clap(160, 96, right, down))
    (image, _), warnings = shown(path)
    assert image.shape == (96, 160, 3)
    assert np.abs(image.astype(int) - numbered(300)).mean() < 3
    assert warnings == [
        "only 160x96 of its 192x116 pixels are meant to be seen (clean aperture); the rest was cut "
        "off"
    ]


def test_matroska_crops_pictures_too(tmp_path: Path) -> None:
    coded = np.zeros((96, 192, 3), np.uint8)
    coded[:] = (255, 0, 255)
    coded[:, 32:] = numbered(300)
    path = write_video(tmp_path / "a.mkv", [coded], codec="ffv1", pix_fmt="bgr0")
    data = path.read_bytes()
    # PixelCropLeft = 32 in place of DisplayUnit (RFC 9559).
    assert data.count(b"\x54\xb2\x81\x04") == 1
    path.write_bytes(data.replace(b"\x54\xb2\x81\x04", b"\x54\xcc\x81\x20"))
    (image,), warnings = shown(path)
    assert np.array_equal(image, numbered(300))
    assert warnings[0].startswith("only 160x96 of its 192x96 pixels are meant to be seen")


def test_a_damaged_header_says_nothing(tmp_path: Path) -> None:
    path = write_video(tmp_path / "a.mp4", [numbered(0)] * 2)
    size = (160, 96)
    whole = path.read_bytes()
    insert_box(path, (*STSD, b"avc1"), clap(100, 90))
    assert read_track_header(str(path), "mov,mp4", 1, size).aperture == Region(30, 3, 100, 90)
    for box in (clap(1000, 90), struct.pack(">I4s8i", 40, b"clap", 9, 0, 9, 0, 0, 0, 0, 0)):
        path.write_bytes(whole)
        insert_box(path, (*STSD, b"avc1"), box)
        assert read_track_header(str(path), "mov,mp4", 1, size) == TrackHeader()
    random = np.random.default_rng(0)
    for _ in range(100):
        data = bytearray(whole)
        for at in random.integers(0, len(data), 20):
            data[at] = random.integers(256)
        path.write_bytes(data)
        for container in ("mov,mp4", "matroska,webm", "mpegts"):
            read_track_header(str(path), container, 1, size)


# Colors


@pytest.mark.parametrize("name", ["a.mkv", "a.mp4"])
def test_colors_that_only_the_container_states(name: str, tmp_path: Path) -> None:
    frame = frame_of(PATCHES, "bt709", False, 8)
    options = {"x264-params": "colormatrix=undef", "crf": "0"}
    path = write_video(
        tmp_path / name, [frame], pix_fmt="yuv444p", options=options,
        tags={"colorspace": 1, "color_range": 1, "color_trc": 1, "color_primaries": 1},
    )  # fmt: skip
    (image,), _ = shown(path)
    assert np.abs(image[16, 8::16].astype(int) - PATCHES).max() <= 4


@pytest.mark.slow
def test_wide_colors_are_mapped(tmp_path: Path) -> None:
    frame = frame_of(PATCHES, "bt2020", False, 10)
    tags = {"colorspace": 9, "color_range": 1, "color_trc": 14, "color_primaries": 9}
    path = write_video(
        tmp_path / "wide.mkv", [frame], codec="ffv1", pix_fmt="yuv444p10le", tags=tags
    )
    (image,), warnings = shown(path)
    red, *_ = image[16, 8::16].astype(int)
    # BT.2020's red lies outside of an ordinary screen's colors, and is as red as that gets.
    assert red[0] >= 250
    assert red.min() / red.max() < 0.5 * PATCHES[0].min() / PATCHES[0].max()
    assert np.abs(image[16, 8::16][3:6].astype(int) - PATCHES[3:6]).max() <= 4, "grays stay"
    assert warnings == ["its colors are BT.2020; they were mapped to an ordinary screen (BT.709)"]


@pytest.mark.parametrize(("matrix", "curve"), [(8, 1), (14, 1), (9, 9)])
def test_colors_that_nothing_here_reads_are_told(matrix: int, curve: int, tmp_path: Path) -> None:
    # Mapping the gamut costs seconds: only the curve needs it here.
    primaries = 9 if curve == 9 else 1
    tags = {
        "colorspace": matrix, "color_range": 1, "color_trc": curve, "color_primaries": primaries
    }  # fmt: skip
    path = write_video(
        tmp_path / "a.mkv", [numbered(3)], codec="ffv1", pix_fmt="yuv444p", tags=tags
    )
    (image,), warnings = shown(path)
    assert number_of(image) == 3
    assert any("a matrix that is not read" in text for text in warnings) == (matrix != 9)


def test_alpha_of_a_film_is_a_mask(tmp_path: Path) -> None:
    frames = []
    for clear in (0, 60, 160):
        rgba = np.dstack([numbered(clear), np.full((96, 160), 255, np.uint8)])
        rgba[:, :clear, 3] = 0
        frames.append(av.VideoFrame.from_ndarray(rgba, format="rgba"))
    path = write_video(tmp_path / "a.mkv", frames, codec="ffv1", pix_fmt="bgra")
    reader = read(path)
    none, some, all_clear = (frame.invalid() for frame in reader.scan())
    reader.close()
    # An alpha of 0 everywhere is one that nobody set.
    assert none is all_clear is None
    assert np.array_equal(some, np.arange(160)[None] < np.full((96, 1), 60))


# Stereo


@pytest.mark.parametrize(
    ("mode", "axis", "swapped"),
    [("left_right", 1, False), ("right_left", 1, True), ("top_bottom", 0, False)],
)
def test_a_stereo_film_is_taken_as_pairs(
    mode: str, axis: int, swapped: bool, tmp_path: Path
) -> None:
    views = [numbered(7), numbered(500)]
    both = np.concatenate(views[::-1] if swapped else views, axis)
    path = tmp_path / "stereo.mkv"
    with av.open(str(path), "w") as container:
        stream = container.add_stream("ffv1", rate=30)
        stream.width, stream.height, stream.pix_fmt = both.shape[1], both.shape[0], "bgr0"
        stream.metadata["stereo_mode"] = mode
        container.mux(stream.encode(av.VideoFrame.from_ndarray(both, format="rgb24")))
        container.mux(stream.encode(None))
    reported = Reported()
    reader = read(path, reported=reported)
    (frame,) = reader.scan()
    assert np.array_equal(frame.rgb(), views[0])
    assert np.array_equal(frame.right(), views[1])
    assert reader.probe.stereo == ("side_by_side" if axis else "top_bottom")
    reader.close()
    assert len(reported.warnings) == 1
    assert "(decode.stereo=none takes them whole)" in reported.warnings[0]
    (image,), warnings = shown(path, stereo="none")
    assert np.array_equal(image, both)
    assert warnings == []


@pytest.mark.parametrize(("packing", "axis"), [(3, 1), (4, 0)])
@pytest.mark.parametrize("squeezed", [False, True])
def test_views_squeezed_by_television_get_their_shape_back(
    packing: int, axis: int, squeezed: bool, tmp_path: Path
) -> None:
    views = [numbered(7, 320, 192), numbered(500, 320, 192)]
    if squeezed:
        views = [view[:, ::2] if axis else view[::2] for view in views]
    both = np.ascontiguousarray(np.concatenate(views, axis))
    path = write_video(
        tmp_path / "tv.ts", [both] * 2, options={**SHARP, "x264-params": f"frame-packing={packing}"}
    )
    images, _ = shown(path)
    assert {(image.shape, number_of(image)) for image in images} == {((192, 320, 3), 7)}


# What is refused


def refusal(path: Path, **options: Any) -> str:
    with pytest.raises(SourceError) as error:
        read(path, **options)
    assert "\n" not in str(error.value)
    return str(error.value)


@pytest.mark.parametrize("scheme", ["cenc-aes-ctr"])
def test_an_encrypted_film_is_called_that(scheme: str, tmp_path: Path) -> None:
    path = write_video(
        tmp_path / "a.mp4",
        [numbered(n) for n in range(5)],
        container_options={
            "encryption_scheme": scheme,
            "encryption_key": "76a6c65c5ea762046bd749a2e632ccbb",
            "encryption_kid": "a7e61c373e219033c21091fa607bf3b8",
        },
    )
    assert refusal(path) == (
        "a.mp4 is encrypted (copy protection): its pictures cannot be decoded without the key; "
        "give a copy that is not protected"
    )


def test_scrambled_television_is_encrypted(tmp_path: Path) -> None:
    path = write_video(tmp_path / "a.ts", [numbered(n) for n in range(9)], options=SHARP)
    data = bytearray(path.read_bytes())
    for at in range(0, len(data), 188):
        if (data[at + 1] & 0x1F) << 8 | data[at + 2] == 256:
            data[at + 3] |= 0x80
    path.write_bytes(data)
    assert "is encrypted" in refusal(path)


SPHERICAL = (
    bytes.fromhex("ffcc8263f8554a938814587a02521fdd")
    + b"""<?xml version="1.0"?>
<rdf:SphericalVideo xmlns:rdf="http://www.w3.org/1999/02/22-rdf-syntax-ns#"
xmlns:GSpherical="http://ns.google.com/videos/1.0/spherical/">
<GSpherical:Spherical>true</GSpherical:Spherical><GSpherical:Stitched>true</GSpherical:Stitched>
<GSpherical:StitchingSoftware>x</GSpherical:StitchingSoftware>
<GSpherical:ProjectionType>equirectangular</GSpherical:ProjectionType></rdf:SphericalVideo>"""
)


def panorama(width: int = 512) -> np.ndarray:
    """All around a point: a texture of directions, in equirectangular projection."""
    v, u = np.mgrid[: width // 2, :width] + 0.5
    longitude, latitude = 2 * np.pi * u / width, np.pi * v / (width // 2)
    x, y = np.sin(latitude) * np.cos(longitude), np.sin(latitude) * np.sin(longitude)
    z = np.cos(latitude)
    waves = [np.sin(7 * x + 3 * y + k) + np.sin(5 * z - 6 * y + 2 * k) for k in range(3)]
    return np.clip(128 + 55 * np.stack(waves, -1), 0, 255).astype(np.uint8)


def test_a_panorama_is_not_taken_for_a_view(tmp_path: Path) -> None:
    path = write_video(tmp_path / "around.mp4", [panorama()] * 2, options=SHARP)
    assert refusal(path) == (
        "around.mp4 is a 360° film (equirectangular), which is not modeled yet; cut an ordinary "
        "view out of it, such as with 'ffmpeg -i FILE -vf v360=e:flat:h_fov=90:v_fov=60 out.mp4', "
        "or set decode.flat=true if it is none"
    )
    assert shown(path, flat=True)[0][0].shape == (256, 512, 3)


def test_a_film_that_says_that_it_is_spherical(tmp_path: Path) -> None:
    path = write_video(tmp_path / "a.mp4", [numbered(0)] * 2)
    box = struct.pack(">I4s", 8 + len(SPHERICAL), b"uuid") + SPHERICAL
    insert_box(path, (b"moov", b"trak"), box)
    assert refusal(path).startswith("a.mp4 is a 360° film (equirectangular)")


def test_an_ordinary_wide_picture_is_one() -> None:
    random = np.random.default_rng(0)
    around = panorama(1024)
    ordinary = [
        around[:256, :512],
        around[128:384, 256:768],
        numbered(3, 512, 256),
        np.full((256, 512, 3), 90, np.uint8),
        random.integers(0, 255, (256, 512, 3), np.uint8),
        # Black borders match as well.
        np.pad(around[:236, :492], ((10, 10), (10, 10), (0, 0))),
        # Wallpaper goes on at the right where it began, but has no poles.
        np.tile(numbered(5, 128, 128), (2, 4, 1)),
    ]
    found = [
        projection_of(av.VideoFrame.from_ndarray(np.ascontiguousarray(image), format="rgb24"))
        for image in ordinary
    ]
    assert found == [""] * len(ordinary)


def test_raw_video_is_called_that(tmp_path: Path) -> None:
    path = tmp_path / "gray.yuv"
    path.write_bytes(b"\x50" * 160 * 96 * 3)
    assert refusal(path) == (
        "cannot read gray.yuv: it is raw video (46080 bytes of pixels), which says neither its "
        "size nor its format; convert it with 'ffmpeg -f rawvideo -pix_fmt yuv420p -video_size "
        "WIDTHxHEIGHT -framerate RATE -i FILE out.mkv'"
    )


# Rates


@pytest.mark.parametrize("rate", [24, 50])
@pytest.mark.parametrize(
    ("suffix", "codec"),
    [(".h264", "libx264"), (".hevc", "libx265"), (".m2v", "mpeg2video"), (".m4v", "mpeg4")],
)
def test_bare_streams_run_at_the_codecs_rate(
    suffix: str, codec: str, rate: int, tmp_path: Path
) -> None:
    options = {"x265-params": "log-level=none"} if codec == "libx265" else {}
    images = [numbered(n) for n in range(rate // 2)]
    path = write_video(
        tmp_path / f"bare{suffix}", images, codec=codec, rate=rate, options={"bf": "2", **options}
    )
    reported = Reported()
    reader = read(path, reported=reported)
    assert reader.probe.fps == pytest.approx(rate, rel=1e-4)
    assert reader.timeline().pts_ns[-1] / 1e9 == pytest.approx((len(images) - 1) / rate, abs=1e-3)
    assert [number_of(frame.rgb()) for frame in reader.scan()] == list(range(len(images)))
    reader.close()
    assert reported.events == []


def test_a_rate_that_nothing_states_is_told(tmp_path: Path) -> None:
    path = tmp_path / "bare.mjpeg"
    write_video(path, [numbered(n) for n in range(5)], codec="mjpeg", pix_fmt="yuvj420p")
    images, warnings = shown(path)
    assert [number_of(image) for image in images] == list(range(5))
    assert warnings == ["nothing in it states a frame rate; 25 pictures a second were assumed"]


# Animated pictures


@pytest.mark.parametrize("suffix", [".webp", ".png", ".apng", ".gif", ".avif"])
@pytest.mark.parametrize("model", ["pyav", "images"])
def test_animated_pictures_are_films(suffix: str, model: str, tmp_path: Path) -> None:
    path = tmp_path / f"a{suffix}"
    first, *rest = (Picture.fromarray(numbered(n)) for n in range(12))
    lasts_ms = [40, 60, 100, 200] * 3
    kind = {".apng": "PNG"}.get(suffix, suffix[1:].upper())
    more = {"lossless": True} if kind == "WEBP" else {}
    first.save(path, kind, save_all=True, append_images=rest, duration=lasts_ms, **more)
    reported = Reported()
    reader = read(path, model, reported)
    assert reader.probe.kind == "video"
    assert reader.timeline().pts_ns.tolist() == [sum(lasts_ms[:n]) * 1_000_000 for n in range(12)]
    frames = list(reader.scan())
    assert [number_of(frame.rgb()) for frame in frames] == list(range(12))
    chosen = list(reader.frames_at([2, 9]))
    assert all(np.array_equal(frame.rgb(), frames[frame.index].rgb()) for frame in chosen)
    assert all(frame.invalid() is None for frame in frames)
    reader.close()
    assert reported.events == []


def test_what_is_transparent_holds_no_picture(tmp_path: Path) -> None:
    pixels = [np.dstack([numbered(n), np.full((96, 160), 255, np.uint8)]) for n in range(3)]
    for n, rgba in enumerate(pixels):
        rgba[60:, : 40 + n, 3] = 0
    first, *rest = map(Picture.fromarray, pixels)
    first.save(tmp_path / "a.webp", save_all=True, append_images=rest, lossless=True)
    reader = read(tmp_path / "a.webp", "images")
    for n, frame in enumerate(reader.scan()):
        assert np.array_equal(frame.invalid(), pixels[n][..., 3] == 0)
    reader.close()


def test_a_cut_animation_gives_what_is_there(tmp_path: Path) -> None:
    path = tmp_path / "a.png"
    first, *rest = (Picture.fromarray(numbered(n)) for n in range(12))
    first.save(path, save_all=True, append_images=rest)
    data = path.read_bytes()
    path.write_bytes(data[: len(data) // 2])
    reported = Reported()
    reader = read(path, "images", reported)
    count = len(reader.timeline().index)
    assert [number_of(frame.rgb()) for frame in reader.scan()] == list(range(count))
    assert 3 < count < 8
    reader.close()
    ((what, why),) = reported.losses
    assert what == f"frames {count}-11"
    assert why.startswith(f"decoded {count} of 12 frames; then: ")
