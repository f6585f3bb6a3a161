"""USB cameras, without one: what is asked of FFmpeg, what its errors mean, and what they send.

A named pipe stands in for the device. It delivers the same packets (raw pictures, or JPEGs without
Huffman tables), through another demuxer of FFmpeg. For FFmpeg's own demuxer of such devices, a
preloaded library stands in for the kernel.
"""

import json
import os
import re
import shutil
import subprocess
import sys
import threading
import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path
from typing import Any

import av
import numpy as np
import pytest

from pipeline.config import load
from pipeline.contract import Context, Source
from pipeline.errors import SourceError
from pipeline.sources import is_camera
from stages.decode._camera.reader import CameraReader
from stages.decode._camera.usb_camera import UsbCamera
from stages.decode.camera import Config, Model
from tests.support.media import Reported, number_of, numbered, read

RATE = 30


def test_a_device_is_a_camera() -> None:
    for uri in ("/dev/video0", "/dev/video12", "/dev/v4l/by-id/usb-Cam-index0", "rtsp://a/b"):
        assert is_camera(uri)
        assert load(uri=uri).live
    for uri in ("/dev/video", "video0", "/films/dev/video0", "/dev/sda", "film.mp4"):
        assert not is_camera(uri)
        assert not load(uri=uri).live


def test_what_is_asked_of_the_camera() -> None:
    config = Config(usb_size="1280x720", usb_fps=29.97, usb_format="mjpeg")
    asked = {"video_size": "1280x720", "framerate": "29.97", "input_format": "mjpeg"}
    assert UsbCamera("/dev/video0", config).asked == asked
    assert UsbCamera("/dev/video0", Config()).asked == {}
    assert UsbCamera("/dev/video0", Config(usb_format="mjpg")).asked == {"input_format": "mjpeg"}
    for wrong in ("720p", "0x0", "640x480,x=1"):
        with pytest.raises(ValueError, match="usb_size"):
            Config(usb_size=wrong)


def test_why_a_device_cannot_be_read() -> None:
    with pytest.raises(SourceError, match=r"video987: there is no such device; `ls /dev/video\*`"):
        read("/dev/video987", "camera")
    source = Source(uri="/dev/null", shown="/dev/null", name="null")
    with pytest.raises(
        SourceError, match="cannot read /dev/null: it gives no pictures; try the one"
    ):
        CameraReader(source, Config(), Model(Config()))


class Device:
    """A named pipe that sends pictures at their rate until it is unplugged."""

    def __init__(self, path: Path, packet: Callable[[int], bytes]) -> None:
        os.mkfifo(path)
        self._path, self._packet = path, packet
        self._sent = 0

    def plug_in(self, count: int) -> None:
        threading.Thread(target=self._send, args=(count,), daemon=True).start()

    def _send(self, count: int) -> None:
        with self._path.open("wb") as pipe:
            for _ in range(count):
                pipe.write(self._packet(self._sent))
                pipe.flush()
                self._sent += 1
                time.sleep(1 / RATE)


def raw(n: int) -> bytes:
    frame = av.VideoFrame.from_ndarray(numbered(n), format="rgb24")
    return frame.reformat(format="yuv420p").to_ndarray().tobytes()


def motion_jpeg(n: int) -> bytes:
    """A JPEG as webcams send it: without the usual Huffman tables (AVI1, OpenDML)."""
    codec: Any = av.CodecContext.create("mjpeg", "w")
    codec.width, codec.height, codec.pix_fmt = 160, 96, "yuvj422p"
    codec.framerate = RATE
    codec.options = {"huffman": "default"}
    frame = av.VideoFrame.from_ndarray(numbered(n), format="rgb24").reformat(format="yuvj422p")
    frame.pts = 0
    data = bytes(codec.encode(frame)[0])
    start = data.index(b"\xff\xc4")
    length = int.from_bytes(data[start + 2 : start + 4])
    assert b"\xff\xc4" not in data[start + 2 + length : data.index(b"\xff\xda")]
    return data[:start] + data[start + 2 + length :]


@pytest.fixture(params=[("rawvideo", raw), ("mjpeg", motion_jpeg)], ids=["raw", "mjpeg"])
def device(
    request: pytest.FixtureRequest, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> Device:
    form, packet = request.param
    monkeypatch.setattr(UsbCamera, "form", form)
    return Device(tmp_path / "video0", packet)


@pytest.mark.slow
def test_pictures_come_and_come_again_after_it_was_unplugged(
    device: Device, tmp_path: Path
) -> None:
    reported = Reported()
    options = Config(usb_size="160x96", usb_fps=RATE, retry_first_s=0.05, retry_longest_s=0.1)
    stage = Model(options)
    stage.open(Context(report=reported.events.append))
    device.plug_in(40)
    source = Source(uri=str(tmp_path / "video0"), shown="/dev/video0", name="video0")
    reader = CameraReader(source, options, stage)
    assert (reader.probe.kind, reader.probe.width, reader.probe.fps) == ("camera", 160, RATE)
    first = [(f.pts_ns, number_of(f.rgb())) for f in reader.scan()]
    device.plug_in(40)
    second = [(f.pts_ns, number_of(f.rgb())) for f in reader.scan()]
    reader.close()
    # Unlike a device, a pipe blocks the next connection until it has a writer.
    with suppress(OSError):
        os.close(os.open(source.uri, os.O_WRONLY | os.O_NONBLOCK))
    assert [number for _, number in first] == list(range(len(first)))
    assert len(first) >= 39
    assert len(second) >= 39
    times = np.array([at for at, _ in first + second])
    assert np.diff(times).min() > 0
    assert re.search(r"the connection was lost at 1\.\d s", reported.warnings[0])
    assert "was back after" in reported.warnings[1]


READS_THE_DEVICE = """
import gc, json, sys
from pipeline.errors import SourceError
from tests.support.media import Reported, read

reported, segments = Reported(), []
try:
    reader = read("/dev/video77", "camera", reported, **json.loads(sys.argv[1]))
    while len(segments) < 2:
        segments.append(list(reader.scan()))
    reader.close()
except SourceError as error:
    segments = [[], str(error)]
gc.collect()
levels = [int(frame.rgb()[0, 0, 0]) for frame in segments[0]]
print(json.dumps([levels, len(segments[1]), reported.warnings or segments[1]]))
"""


@pytest.fixture(scope="module")
def kernel(tmp_path_factory: pytest.TempPathFactory) -> Callable[..., Any]:
    """Reads two connections in a process that has `tests/support/v4l2_device.c` loaded."""
    root = Path(__file__).parents[3]
    library = tmp_path_factory.mktemp("v4l2") / "device.so"
    if not (shutil.which("cc") and Path("/usr/include/linux/videodev2.h").is_file()):
        pytest.skip("needs a C compiler and the headers of Linux")
    source = root / "tests" / "support" / "v4l2_device.c"
    subprocess.run(["cc", "-shared", "-fPIC", "-o", library, source, "-ldl"], check=True)

    def run(plan: str, **options: Any) -> Any:
        done = subprocess.run(
            [sys.executable, "-c", READS_THE_DEVICE, json.dumps(options)],
            env={**os.environ, "LD_PRELOAD": str(library), "V4L2_PLAN": plan},
            cwd=root,
            capture_output=True,
            text=True,
            timeout=60,
            check=False,
        )
        assert done.returncode == 0, done.stderr
        return json.loads(done.stdout)

    return run


@pytest.mark.slow
def test_frames_outlive_the_buffers_of_the_device(kernel: Callable[..., Any]) -> None:
    levels, _, warnings = kernel("u20")
    assert levels == pytest.approx([n * 10 * 255 / 219 for n in range(20)], abs=4)
    assert "it was unplugged" in warnings[0]


@pytest.mark.slow
def test_a_device_that_opens_and_sends_nothing_is_opened_again(kernel: Callable[..., Any]) -> None:
    _, count, warnings = kernel("u20,s0,u10", connect_s=1, read_s=0.5, for_s=20)
    assert count == 10
    assert "was back after" in warnings[1]
    assert "video77: it sent nothing" in kernel("s0", connect_s=1, read_s=0.5)[2]


@pytest.mark.slow
def test_a_device_that_is_refused_is_closed_with_its_first_pictures(
    kernel: Callable[..., Any],
) -> None:
    assert "max_pixels" in kernel("u20", max_pixels=1000)[2]
