"""Single images: every format by its content, damage that decoders pass over, depth and alpha."""

from __future__ import annotations

import io
import re
from pathlib import Path

import cv2
import numpy as np
import pytest
from PIL import ExifTags, Image

from stages.decode import _jpeg
from stages.decode._jpeg import MotionJpegCheck, decode_jpeg
from tests.support.heic import write_heic
from tests.support.image_folders import folder_of, save
from tests.support.media import Reported, number_of, numbered, read


def jpeg(image: np.ndarray, **options: object) -> bytes:
    file = io.BytesIO()
    Image.fromarray(image).save(file, "JPEG", quality=90, **options)
    return file.getvalue()


def textured(seed: int = 0, height: int = 240, width: int = 320) -> np.ndarray:
    noise = np.random.default_rng(seed).normal(0, 40, (height // 8, width // 8, 3))
    large = cv2.resize(noise, (width, height), interpolation=cv2.INTER_CUBIC)
    return np.clip(large + 128, 0, 255).astype(np.uint8)


def delivered(folder: Path, **options: object) -> tuple[list[int], Reported]:
    reported = Reported()
    return [p.index for p in read(folder, "images", reported, **options).scan()], reported


@pytest.mark.parametrize("suffix", ["avif", "jp2", "heic", "HIF"])
def test_formats_of_phones_and_archives(suffix: str, tmp_path: Path) -> None:
    path = tmp_path / f"IMG_1.{suffix}"
    if suffix in ("avif", "jp2"):
        Image.fromarray(numbered(333)).save(path)
    else:
        write_heic(path, numbered(333))
    for source in (path, tmp_path):
        (picture,) = read(source, "images").scan()
        assert number_of(picture.rgb()) == 333
        assert np.abs(picture.rgb().astype(int) - numbered(333)).mean() < 6


def test_content_counts_and_not_the_name(tmp_path: Path) -> None:
    write_heic(tmp_path / "0.jpg", numbered(5))
    save(tmp_path / "a.png", numbered(6)).rename(tmp_path / "1.jpg")
    reported = Reported()
    assert [number_of(p.rgb()) for p in read(tmp_path, "images", reported).scan()] == [5, 6]
    assert reported.losses == []


def test_heic_is_turned_upright(tmp_path: Path) -> None:
    # irot counts anti-clockwise quarter turns.
    write_heic(tmp_path / "a.heic", np.ascontiguousarray(np.rot90(numbered(99), -1)), turns=1)
    reader = read(tmp_path, "images")
    assert number_of(next(iter(reader.scan())).rgb()) == 99
    assert (reader.probe.width, reader.probe.height) == (160, 96)


@pytest.mark.parametrize("progressive", [False, True])
@pytest.mark.parametrize("restarts", [False, True])
def test_damage_inside_a_jpeg_is_never_a_picture(
    progressive: bool, restarts: bool, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    """Zeros, noise and a missing stretch; libjpeg only warns of them and fills in gray."""
    rng = np.random.default_rng(1)
    options = {"restart_marker_rows": 2} if restarts else {}
    for i in range(8):
        data = jpeg(textured(i), progressive=progressive, **options)
        middle = len(data) // 2
        if i in (1, 2):
            data = data[:middle] + bytes(600) + data[middle + 600 :]
        elif i in (3, 4):
            noise = rng.integers(0, 255, 600, dtype=np.uint8).tobytes()
            data = data[:middle] + noise + data[middle + 600 :]
        elif i == 5:
            data = data[:middle] + data[middle + 700 :]
        elif i == 6:
            # Cut off, and then something that ends like a JPEG.
            data = data[:middle] + jpeg(textured(9, 16, 16))
        (tmp_path / f"{i}.jpg").write_bytes(data)
    found, reported = delivered(tmp_path)
    assert found == [0, 7]
    assert [what for what, _ in reported.losses] == [f"image {i}.jpg" for i in range(1, 7)]
    assert all("damaged" in why or "cut off" in why for _, why in reported.losses)
    assert capfd.readouterr() == ("", "")


def test_colors_that_damage_shifts_are_noticed(tmp_path: Path) -> None:
    """A few wrong bytes, behind which libjpeg gets into step again without a warning."""
    rng = np.random.default_rng(0)
    lost, passed = 0, 0
    for seed in range(3):
        grain = rng.normal(0, 6, (480, 640, 3))
        image = np.clip(textured(seed, 480, 640) + grain, 0, 255).astype(np.uint8)
        data = jpeg(image)
        whole = decode_jpeg(data).astype(int)
        for _ in range(25):
            at = int(rng.integers(len(data) // 10, len(data) - 100))
            wrong = rng.integers(0, 255, 4, dtype=np.uint8).tobytes()
            try:
                found = decode_jpeg(data[:at] + wrong + data[at + 4 :])
            except ValueError:
                lost += 1
            else:
                passed += bool(np.abs(found - whole).mean() > 2)
    assert lost > 40
    assert passed < 0.2 * lost


def test_a_jpeg_without_end_marker_is_whole(tmp_path: Path) -> None:
    """And so is one with padding before it, or with other data after it."""
    data = jpeg(textured())
    assert data.endswith(b"\xff\xd9")
    (tmp_path / "0.jpg").write_bytes(data[:-2])
    (tmp_path / "1.jpg").write_bytes(data[:-2] + bytes(7) + data[-2:])
    (tmp_path / "2.jpg").write_bytes(data + b"MotionPhoto_Data" + bytes(5000))
    (tmp_path / "3.jpg").write_bytes(data)
    found, reported = delivered(tmp_path)
    assert (found, reported.losses) == ([0, 1, 2, 3], [])
    images = [p.rgb() for p in read(tmp_path, "images").scan()]
    assert all(np.array_equal(image, images[3]) for image in images)


@pytest.mark.parametrize(
    ("suffix", "turn", "deep"),
    [
        ("tif", 6, False),
        ("tif", 6, True),
        ("jpg", 6, False),
        ("jpg", 8, False),
        ("webp", 3, False),
        ("png", 6, False),
    ],
)
def test_exif_turns_every_format(suffix: str, turn: int, deep: bool, tmp_path: Path) -> None:
    stored = np.ascontiguousarray(np.rot90(numbered(99), {6: 1, 8: -1, 3: 2}[turn]))
    exif = Image.Exif()
    exif[ExifTags.Base.Orientation] = turn
    image = Image.fromarray(stored[..., 1].astype(np.uint16) * 257 if deep else stored)
    image.save(tmp_path / f"0.{suffix}", exif=exif)
    reader = read(tmp_path, "images")
    assert (reader.probe.width, reader.probe.height) == (160, 96)
    assert number_of(next(iter(reader.scan())).rgb()) == 99


@pytest.mark.parametrize("suffix", ["png", "webp", "tif", "heic", "avif", "jp2"])
def test_files_of_other_formats_that_are_cut_off(
    suffix: str, tmp_path: Path, capfd: pytest.CaptureFixture[str]
) -> None:
    folder_of(tmp_path, 1, "0.png")
    whole = tmp_path / f"w.{suffix}"
    if suffix == "heic":
        write_heic(whole, textured())
    else:
        options = {"compression": "tiff_lzw"} if suffix == "tif" else {}
        Image.fromarray(textured()).save(whole, **options)
    data = whole.read_bytes()
    whole.unlink()
    (tmp_path / f"1.{suffix}").write_bytes(data[: len(data) // 2])
    found, reported = delivered(tmp_path)
    assert found == [0]
    assert [what for what, _ in reported.losses] == [f"image 1.{suffix}"]
    assert capfd.readouterr() == ("", "")


def test_noise_inside_an_avif_is_never_a_picture(tmp_path: Path) -> None:
    """Pillow delivers some of these, and says nothing."""
    image = textured()
    Image.fromarray(image).save(tmp_path / "0.avif", quality=80)
    data = (tmp_path / "0.avif").read_bytes()
    rng = np.random.default_rng(0)
    for i in range(1, 25):
        at = int(rng.integers(len(data) // 3, len(data) - 8))
        (tmp_path / f"{i}.avif").write_bytes(data[:at] + rng.bytes(4) + data[at + 4 :])
    found, reported = delivered(tmp_path)
    assert found == [0]
    assert len(reported.losses) == 24


def test_a_png_with_a_wrong_check_sum_is_lost(tmp_path: Path) -> None:
    path = save(tmp_path / "0.png", textured())
    data = bytearray(path.read_bytes())
    data[len(data) // 2] ^= 1
    path.write_bytes(data)
    save(tmp_path / "1.png", textured(1))
    found, reported = delivered(tmp_path)
    assert (found, reported.losses) == (
        [1],
        [("image 0.png", "it is damaged (a check sum is wrong)")],
    )


@pytest.mark.parametrize(("bits", "color"), [(10, False), (12, False), (12, True), (14, True)])
def test_sixteen_bits_that_are_not_all_used(bits: int, color: bool, tmp_path: Path) -> None:
    """What a camera measured with 12 bits is as bright as its 8-bit picture."""
    for i in range(3):
        image = numbered(i) if color else numbered(i)[..., 1]
        save(tmp_path / "deep" / f"{i}.png", image.astype(np.uint16) << (bits - 8))
    reported = Reported()
    for i, picture in enumerate(read(tmp_path / "deep", "images", reported).scan()):
        wanted = numbered(i) if color else np.repeat(numbered(i)[..., 1:2], 3, axis=2)
        assert np.abs(picture.rgb().astype(int) - wanted).max() <= 1
    assert [w.split(":")[1] for w in reported.warnings] == [f" they are taken for {bits} bits"]


def test_transparent_pixels_hold_no_picture(tmp_path: Path) -> None:
    rgba = np.dstack([textured(), np.zeros((240, 320), np.uint8)])
    rgba[60:180, 80:240, 3] = 255
    Image.fromarray(rgba).save(tmp_path / "0.png")
    Image.fromarray(rgba[..., :3]).save(tmp_path / "1.png")
    rgba[..., 3] = 255
    Image.fromarray(rgba).save(tmp_path / "2.png")
    seen, *opaque = read(tmp_path, "images", max_side=160).scan()
    expected = np.ones((120, 160), bool)
    expected[30:90, 40:120] = False
    assert np.array_equal(seen.invalid(), expected)
    assert not seen.rgb()[expected].any()
    # What lies under transparent pixels does not bleed into the others.
    assert np.abs(seen.rgb().astype(int) - opaque[0].rgb())[~expected].max() <= 1
    assert [p.invalid() for p in opaque] == [None, None]
    rgba[..., 3] = 0
    Image.fromarray(rgba).save(tmp_path / "2.png")
    assert delivered(tmp_path)[1].losses == [("image 2.png", "it is wholly transparent")]


def test_images_that_are_not_read_are_named(tmp_path: Path) -> None:
    folder_of(tmp_path, 2)
    (tmp_path / "0.CR2").write_bytes(b"the same as 0.png")
    (tmp_path / "7.CR2").write_bytes(b"raw")
    (tmp_path / "8.jxl").write_bytes(b"jxl")
    _, reported = delivered(tmp_path)
    assert reported.losses == [
        ("image 7.CR2", ".CR2 is a camera's raw format; convert it to JPEG or PNG"),
        ("image 8.jxl", ".jxl is not read; convert it to JPEG or PNG"),
    ]


def test_harmless_habits_of_cameras_are_no_damage() -> None:
    image = cv2.resize(np.random.default_rng(0).integers(0, 255, (12, 20, 3), np.uint8), (160, 96))
    data = cv2.imencode(".jpg", image, [cv2.IMWRITE_JPEG_RST_INTERVAL, 5])[1].tobytes()
    scan = data.index(b"\xff\xda") + 14
    assert np.array_equal(decode_jpeg(data[: scan - 3] + bytes(3) + data[scan:]), decode_jpeg(data))
    # Its data ends with zeros.
    white = np.full((480, 640, 3), 255, np.uint8)
    assert decode_jpeg(
        cv2.imencode(".jpg", white, [cv2.IMWRITE_JPEG_OPTIMIZE, 1])[1].tobytes()
    ).all()

    padded = data[:scan] + re.sub(rb"(?=\xff[\xd0-\xd7])", b"\1" * 8, data[scan:])
    assert not MotionJpegCheck().damage(padded)
    lost = padded.index(b"\xff\xd4", scan)
    assert MotionJpegCheck().damage(padded[: lost - 20] + padded[lost + 20 :])
    assert MotionJpegCheck().damage(padded[:-100])


def test_padding_and_stray_bytes_of_webcams_are_no_damage() -> None:
    data = jpeg(np.random.default_rng(0).integers(0, 255, (96, 160, 3), np.uint8))
    scan, body, end = data.index(b"\xff\xda"), data[:-2], data[-2:]
    for habit in (
        lambda body: body + bytes(200) + end,
        lambda body: body + bytes(200),
        lambda body: body[:scan] + b"\0\1" + body[scan:] + end,
        lambda body: body[:11] + b"\2\1" + body[13:] + end,
    ):
        assert not MotionJpegCheck().damage(habit(body))
        assert MotionJpegCheck().damage(habit(body[:-300]))


def test_stray_bytes_at_the_end_only_pass_while_they_are_usual() -> None:
    data, check = jpeg(numbered(3)), MotionJpegCheck()
    stray = data[:-2] + bytes(range(1, 10)) + data[-2:]
    assert [bool(check.damage(stray)) for _ in range(4)] == [True, True, False, False]
    assert check.damage(stray[:-200] + stray[-11:])
    assert not any(check.damage(data) for _ in range(_jpeg.RECENT))
    assert check.damage(stray)
