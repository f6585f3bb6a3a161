"""The order of the stages and their connections: defines the data flow of the whole pipeline.

::

                                ┌─► recognize ─► Scores ────────────────────┐
    decode ─► sample ─► Frames ─┼─► flow ─► Motion ─┬─► overlay ─► Overlay ─┼─► action ─► Actions
                                └─────────┬─────────┴───────────────────────┘
                                          ├─► segment ─► Masks ─┬─► track ─► Tracks
                                          │               │     └─► embed ─► Embeddings
                                          ▼               ▼
                     keyframe ─► Keyframes ─► pose ─► Views ─► depth ─► DepthMaps
                                                        └────────┬─────────┘
                                                                 ▼
    export: one stage a format, each reads what it writes       fuse ─► Points ─► objects ─► Objects
    report: reads the finished run folder                             Views ─┴─► splat ─► Splats

The annotations of each model's `process` define the connections: a stage receives every message of
the types it declares. A step may be left out; steps that then lack an input are left out too.
"""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import dataclass, field
from typing import TYPE_CHECKING, Any

from pipeline.contract import (
    Actions,
    DepthMaps,
    Embeddings,
    Keyframes,
    Objects,
    Options,
    Overlay,
    Points,
    RunSummary,
    Scores,
    Source,
    Splats,
    Stage,
    Tracks,
    Views,
)
from pipeline.contract.places import ARCHIVE_NEEDS
from pipeline.contract.stage import Ports, find, ports
from pipeline.errors import UsageError

if TYPE_CHECKING:
    from pipeline.chain import Choice

__all__ = [
    "EXPORT",
    "HEAD",
    "NAMES",
    "ORDER",
    "PARTS",
    "REPORT",
    "STREAM_LEVEL",
    "Chain",
    "Link",
    "sections",
    "wire",
]

EXPORT, REPORT = "export", "report"
HEAD = ("decode", "sample")
"""Steps that run together in one worker, so that sampling controls decoding."""

ORDER = (
    *(*HEAD, "flow", "overlay", "recognize", "action", "segment", "track", "keyframe", "embed"),
    *("pose", "depth", "fuse", "objects", "splat", EXPORT, REPORT),
)

FOLLOWS = {"track": "segment"}
"""Steps that are added implicitly with another one, and are not reported as missing without it."""

PARTS = {Views: 1, DepthMaps: 1, Points: 1, Objects: 1, Splats: 2}
"""Part of the chain that makes a message: the reconstruction is 1, splats are 2, all others 0."""

STREAM_LEVEL = (Actions, Tracks, Keyframes, Views, DepthMaps, Points, Objects, Splats)
"""Messages about a whole stream, which are saved in the run folder for `--resume`."""

NAMES: dict[type, str] = {
    Overlay: "mask of what is fixed to the picture",
    Scores: "recognized actions",
    Actions: "events",
    Tracks: "tracks of things",
    Embeddings: "search features",
    Keyframes: "keyframes",
    Views: "camera poses",
    DepthMaps: "depth maps",
    Points: "point cloud",
    Objects: "objects",
    Splats: "splats",
}
"""Names of messages for users."""


@dataclass(frozen=True)
class Link:
    """One stage and its connections."""

    choice: Choice
    stage: type[Stage[Any]] = field(repr=False)
    ports: Ports

    @property
    def name(self) -> str:
        """Step and model, such as `depth/multiview`."""
        return self.choice.name

    @property
    def step(self) -> str:
        """Name of the step, such as `depth`."""
        return self.choice.step

    @property
    def part(self) -> int:
        """Part of the chain: a later one may lag behind the earlier ones."""
        return max(
            (PARTS.get(kind, 0) for kind in (*self.ports.reads, *self.ports.makes)), default=0
        )

    @property
    def finishes(self) -> bool:
        """Whether it has work to do when the stream ends."""
        return self.stage.finish is not Stage.finish

    @property
    def keeps(self) -> bool:
        """Whether its outputs are saved for `--resume`."""
        return any(made in STREAM_LEVEL for made in self.ports.makes)


@dataclass(frozen=True)
class Chain:
    """The stages of a run in order, with all inputs resolved."""

    links: tuple[Link, ...]
    left_out: dict[str, str]
    """Requested stages that lack an input because its step is left out: name to reason."""

    @property
    def head(self) -> tuple[Link, ...]:
        """Decode and sample."""
        return tuple(link for link in self.links if link.step in HEAD)

    @property
    def body(self) -> tuple[Link, ...]:
        """All stages between the sampler and the report."""
        return tuple(link for link in self.links if link.step not in (*HEAD, REPORT))

    @property
    def report(self) -> Link | None:
        """The report, if any."""
        return next((link for link in self.links if link.step == REPORT), None)

    def feeders(self, link: Link) -> tuple[Link, ...]:
        """Return the earlier links whose outputs `link` reads."""
        earlier = self.links[: self.links.index(link)]
        return tuple(other for other in earlier if set(other.ports.makes) & set(link.ports.reads))


def sections(links: Sequence[Link]) -> list[list[int]]:
    """Return the positions of the links of the reconstruction, in groups that work side by side.

    While a place grows, poses of the next keyframes are estimated beside the depth of the last
    ones, and the surface of those before. Otherwise there is at most one group.
    """
    grows = any(link.stage.grows for link in links if link.part == 1)
    groups: list[list[int]] = [[]]
    for position, link in enumerate(links):
        if link.part == 1:
            groups[-1].append(position)
            if grows and {Views, DepthMaps} & set(link.ports.makes):
                groups.append([])
    return [group for group in groups if group]


def wire(choices: tuple[Choice, ...]) -> Chain:
    """Find the models and connect them by their inputs and outputs.

    Raises:
        UsageError: Decode or sample is missing, or an exporter that earlier places need.
    """
    for step in HEAD:
        if step not in [choice.step for choice in choices]:
            raise UsageError(f"{step} cannot be left out; set {step}.model")
    made: set[type] = {Source}
    links: list[Link] = []
    left_out: dict[str, str] = {}
    steps = {choice.step for choice in choices}
    for choice in choices:
        if FOLLOWS.get(choice.step, choice.step) not in steps:
            continue
        model = find(choice.step, choice.model)
        if model.archives and not any(link.stage.grows for link in links):
            continue
        link = Link(choice, model, ports(model))
        available = made | ({RunSummary} if choice.step == REPORT else set[type]())
        lacking = [t for t in link.ports.required.values() if t not in available]
        if not lacking and not link.ports.required:
            lacking = [] if set(link.ports.reads) & available else list(link.ports.reads)
        if lacking:
            wants = ", ".join(NAMES.get(t, t.__name__) for t in lacking)
            left_out[link.name] = f"no stage makes {wants}"
            continue
        links.append(link)
        made.update(link.ports.makes)
    missing = sorted(set(ARCHIVE_NEEDS) - {link.name for link in links})
    for link in links:
        if link.stage.archives and missing:
            needed, archive = (name.replace("/", ".") for name in (missing[0], link.name))
            raise UsageError(
                f"without {needed}, the earlier parts of a growing place would be lost; set "
                f"{needed}=on, or {archive}=off if only the last part is wanted"
            )
    return Chain(tuple(links), left_out)


@dataclass(frozen=True)
class Choice:
    """One stage of a run: step, model and options."""

    step: str
    model: str
    options: Options

    @property
    def name(self) -> str:
        """Step and model, such as `depth/multiview`, as used in messages and the manifest."""
        return f"{self.step}/{self.model}"
