"""Code that runs inside a worker process: opens stages and processes requests.

Must not know Ray or the scheduler; also used by the local runner's child process and the profiler.
Read `protocol.py` first, then `stage_host.py`.
"""

from pipeline.worker.allocator import give_back, keep_freed
from pipeline.worker.child_process import (
    ChildProcess,
    StageBug,
    keep_stopping_sources,
    stop_sources,
)
from pipeline.worker.clip_metadata import ClipMetadata
from pipeline.worker.event_log import EventLog
from pipeline.worker.failure_policy import Verdict, judge_source, judge_stage, no_frames, one_line
from pipeline.worker.places import continues, process_once, process_places
from pipeline.worker.protocol import (
    ClipDecoded,
    EndOfStream,
    Failed,
    Failure,
    Finished,
    FinishStream,
    LoadMessages,
    MakeReport,
    NextClip,
    Opened,
    OpenFailed,
    Outcome,
    Persisted,
    PersistMessages,
    Processed,
    ProcessItem,
    RedecodeClip,
    Reply,
    Request,
    RunLocation,
    StageSpec,
    mark_location,
)
from pipeline.worker.rollback import can_roll_back, process_or_roll_back
from pipeline.worker.serialization import INLINE_BYTES, ForwardedArray, MessageRef, kind_of, slots
from pipeline.worker.stage_host import StageHost

__all__ = [
    "INLINE_BYTES",
    "ChildProcess",
    "ClipDecoded",
    "ClipMetadata",
    "EndOfStream",
    "EventLog",
    "Failed",
    "Failure",
    "FinishStream",
    "Finished",
    "ForwardedArray",
    "LoadMessages",
    "MakeReport",
    "MessageRef",
    "NextClip",
    "OpenFailed",
    "Opened",
    "Outcome",
    "PersistMessages",
    "Persisted",
    "ProcessItem",
    "Processed",
    "RedecodeClip",
    "Reply",
    "Request",
    "RunLocation",
    "StageBug",
    "StageHost",
    "StageSpec",
    "Verdict",
    "can_roll_back",
    "continues",
    "give_back",
    "judge_source",
    "judge_stage",
    "keep_freed",
    "keep_stopping_sources",
    "kind_of",
    "mark_location",
    "no_frames",
    "one_line",
    "process_once",
    "process_or_roll_back",
    "process_places",
    "slots",
    "stop_sources",
]
