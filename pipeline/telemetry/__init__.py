"""Reporting of a run: meters, logs, terminal progress, run status.

Must not know any runner: runners call a `ProgressListener`. Read `listener.py` first.
Terminal displays load rich, and `webhook` what the web needs; neither is re-exported, so that
workers do not load them: import `live_table`, `progress_bar` and `webhook` directly.
"""

from pipeline.telemetry.event_follower import EventFollower, Receiver
from pipeline.telemetry.listener import ProgressListener, RunListener, SilentListener
from pipeline.telemetry.live_warnings import LiveWarnings
from pipeline.telemetry.logs import LEVELS, Form, LogSettings, bind, bound, configure
from pipeline.telemetry.meter import (
    Meter,
    forget_peak,
    meter_from_dict,
    meter_to_dict,
    peak_memory_bytes,
)
from pipeline.telemetry.status import RunStatus, StageStatus, StreamStatus

__all__ = [
    "LEVELS",
    "EventFollower",
    "Form",
    "LiveWarnings",
    "LogSettings",
    "Meter",
    "ProgressListener",
    "Receiver",
    "RunListener",
    "RunStatus",
    "SilentListener",
    "StageStatus",
    "StreamStatus",
    "bind",
    "bound",
    "configure",
    "forget_peak",
    "meter_from_dict",
    "meter_to_dict",
    "peak_memory_bytes",
]
