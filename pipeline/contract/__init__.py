"""Everything that stage and viewer authors import: `from pipeline.contract import Stage, Frames`.

Must not know any runner or any model. Read `messages.py` first, then `stage.py`.
"""

from pipeline.contract.encoder import Encoder, Query
from pipeline.contract.events import Artifact, Event, Loss, Metric, Progress, Serving, Warn
from pipeline.contract.messages import (
    ADJACENT_WIDTH_PX,
    Actions,
    Array,
    DepthMaps,
    Embeddings,
    Frames,
    Keyframes,
    Masks,
    Message,
    Motion,
    Objects,
    Overlay,
    Points,
    RunSummary,
    Scores,
    SensorData,
    Spec,
    Splats,
    StereoPair,
    Tracks,
    Views,
)
from pipeline.contract.places import Places
from pipeline.contract.source import DecodedFrame, Probe, Reader, Source, Timeline, stack_known
from pipeline.contract.stage import Context, Options, Resources, Stage
from pipeline.contract.viewer import Viewer

__all__ = [
    "ADJACENT_WIDTH_PX",
    "Actions",
    "Array",
    "Artifact",
    "Context",
    "DecodedFrame",
    "DepthMaps",
    "Embeddings",
    "Encoder",
    "Event",
    "Frames",
    "Keyframes",
    "Loss",
    "Masks",
    "Message",
    "Metric",
    "Motion",
    "Objects",
    "Options",
    "Overlay",
    "Places",
    "Points",
    "Probe",
    "Progress",
    "Query",
    "Reader",
    "Resources",
    "RunSummary",
    "Scores",
    "SensorData",
    "Serving",
    "Source",
    "Spec",
    "Splats",
    "Stage",
    "StereoPair",
    "Timeline",
    "Tracks",
    "Viewer",
    "Views",
    "Warn",
    "stack_known",
]
