"""What all kinds of cameras have in common: how FFmpeg opens them, and what its errors mean.

FFmpeg's messages are never forwarded verbatim: they contain the URL with its password.
"""

from __future__ import annotations

from dataclasses import dataclass
from typing import ClassVar, Protocol

from av.container import InputContainer

__all__ = ["CameraInput", "Trouble"]


@dataclass(frozen=True)
class Trouble:
    """Why a camera cannot be read."""

    why: str
    advice: str = ""
    """What may help; empty if `why` says it."""

    def __str__(self) -> str:
        return f"{self.why}; {self.advice}" if self.advice else self.why


class CameraInput(Protocol):
    """One kind of camera."""

    exclusive: ClassVar[bool]
    """Whether it must be closed before it can be opened again."""
    lends_packets: ClassVar[bool]
    """Whether its packets are buffers of a driver, which are unmapped when it is closed. Frames
    that are not compressed would go on using them."""

    def open(self, *, again: bool) -> InputContainer:
        """Connect; raises errors of FFmpeg and the system.

        Args:
            again: Whether the camera was connected before.
        """
        ...

    def trouble(
        self, error: Exception, log: str, *, connected: bool, silence: str
    ) -> Trouble | None:
        """Return what an error means; None if only FFmpeg's own words are left.

        Args:
            error: Error of FFmpeg or the system.
            log: FFmpeg's last messages.
            connected: Whether the connection had been established.
            silence: Reason that applies if the error itself says nothing: the camera sent nothing
                for a long time. Else empty.
        """
        ...
