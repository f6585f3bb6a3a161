"""USB cameras, read through the kernel's Video4Linux devices."""

from __future__ import annotations

import errno
from typing import ClassVar

import av
from av.container import InputContainer

from stages.decode._camera.inputs import Trouble
from stages.decode._options import CameraOptions

__all__ = ["UsbCamera"]

NOT_BLOCKING = "+4"
"""FFmpeg's AVFMT_FLAG_NONBLOCK, which has no name among its options. Otherwise, a read would block
forever when a camera stops sending, and its device could not be closed."""

FORMATS = {"mjpg": "mjpeg", "yuyv": "yuyv422"}
"""FFmpeg's names for the formats that `v4l2-ctl` lists most often."""

OTHERS = "`ls /dev/video*` lists the cameras of this machine"
RIGHTS = Trouble(
    "this user may not read it",
    "add the user to the group 'video' (sudo usermod -aG video NAME), and log in again",
)
GONE = Trouble("it was unplugged, or does not deliver pictures", OTHERS)
FAULTY = Trouble(
    "it does not answer as it should", "plug it in again, into another port and without a hub"
)
MEANINGS = {
    errno.ENOENT: Trouble("there is no such device", OTHERS),
    errno.EACCES: RIGHTS,
    errno.EPERM: RIGHTS,
    errno.EBUSY: Trouble("another program uses it", "close that program"),
    errno.ENODEV: GONE,
    errno.ENXIO: GONE,
    # Many cameras have a second device, which only describes the pictures of the first.
    errno.ENOTTY: Trouble("it gives no pictures", f"try the one before it; {OTHERS}"),
    errno.EINVAL: Trouble(
        "it does not offer such pictures, or none that FFmpeg reads",
        "change decode.usb_size, usb_fps or usb_format",
    ),
    # Documentation of the kernel, "Generic Error Codes" of Video4Linux.
    errno.ENOSPC: Trouble(
        "its USB bus has no bandwidth left",
        "set decode.usb_format=mjpeg or a smaller usb_size, or use another port",
    ),
    errno.EIO: FAULTY,
    errno.EPROTO: FAULTY,
    errno.ETIMEDOUT: FAULTY,
}


class UsbCamera:
    """A camera of this machine."""

    exclusive: ClassVar[bool] = True
    lends_packets: ClassVar[bool] = True
    form = "v4l2"

    def __init__(self, path: str, options: CameraOptions) -> None:
        self._path = path
        self._options = options

    @property
    def asked(self) -> dict[str, str]:
        """FFmpeg's options for what the user asks of the camera; it decides the others itself."""
        options = self._options
        asked = {
            "video_size": options.usb_size,
            "framerate": options.usb_fps,
            "input_format": FORMATS.get(options.usb_format or "", options.usb_format),
        }
        return {name: str(value) for name, value in asked.items() if value is not None}

    def open(self, *, again: bool) -> InputContainer:
        """Open the device; see `CameraInput`."""
        del again
        return av.open(
            self._path,
            format=self.form,
            # FFmpeg waits for the first picture, and would keep the device for ever.
            timeout=(self._options.connect_s, None),
            options={**self.asked, "fflags": NOT_BLOCKING},
        )

    def trouble(
        self, error: Exception, log: str, *, connected: bool, silence: str
    ) -> Trouble | None:
        """Return what an error means; see `CameraInput`."""
        del log, connected
        known = MEANINGS.get(getattr(error, "errno", None) or 0)
        return known or (Trouble(silence, FAULTY.advice) if silence else None)
