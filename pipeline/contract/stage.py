"""Stages: the base class, its options, and how stages are found by file name.

A stage is one file `stages/<step>/<model>.py` that holds two classes: `Config`, its options, and
`Model`, a `Stage`. There is no registry: a preset names the file. The annotations of `process`
define the inputs and outputs of a model, from which the chain is wired and checked before anything
runs::

    class Config(Options):
        neighbors: int = Field(4, ge=1, le=16, description="keyframes to triangulate with")

    class Model(Stage[Config]):
        def process(self, views: Views) -> DepthMaps: ...

Files that begin with an underscore are shared by the models of their step and are not models.
"""

from __future__ import annotations

import importlib
import pkgutil
import types
import typing
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field
from functools import cache
from pathlib import Path
from typing import Any, ClassVar, Generic, Literal, TypeVar

from pydantic import BaseModel, ConfigDict

from pipeline.contract.events import Event, Loss, Metric, Progress, Warn
from pipeline.errors import UsageError, did_you_mean
from pipeline.weights import Weights, bring

__all__ = [
    "CHAT",
    "VIEW",
    "Context",
    "Options",
    "Ports",
    "Resources",
    "Stage",
    "find",
    "iterate",
    "models",
    "module_of",
    "options_of",
    "ports",
]


VIEW, CHAT = "view", "chat"
"""Folders of `stages/` that hold viewers and chat models, which are not steps."""
LATE_S = 0.5
"""Time for a state of a growing place above which it is late, if the next one waits already.
Measured on four rooms: an F-score of .84 when the film ends, with 0 .83."""


class Options(BaseModel):
    """The options of a stage: typed, bounded, with a `description` for each field."""

    model_config = ConfigDict(frozen=True, extra="forbid", allow_inf_nan=False)


C = TypeVar("C", bound=Options)


@dataclass(frozen=True, kw_only=True)
class Resources:
    """Resources that one worker of a stage needs."""

    cpus: float = 1.0
    gpus: float = 0.0
    memory_bytes: int = 0


def _ignore(event: Event) -> None:
    del event


def _keep_up() -> float:
    return 0.0


@dataclass(frozen=True, kw_only=True)
class Context:
    """Runtime environment that a stage receives on `open`."""

    seed: int = 0
    """Seed of every random choice of a stage."""
    threads: int = 1
    """Number of threads that the stage may use."""
    folder: Path | None = None
    """The run folder of the stream, for whole-stream stages; a stage must not write anywhere else.
    None if this machine cannot access it, and for stages shared by several streams."""
    grows: bool = False
    """Whether any stage of the chain takes a place that still grows."""
    share: float = 1.0
    """Part of the stream's budget (such as time) that this place may use; below 1 if a stream shows
    several places."""
    scratch: Path | None = None
    """Subfolder for temporary files between two calls, created by the stage on its first write. It
    survives a crash, so a snapshot may refer to files in it; the runner removes it when the stage
    has ended."""
    delay_s: Callable[[], float] = field(default=_keep_up, repr=False)
    """The longest that a stage lately took for a state of the place of a camera, while the next
    one waited; 0 if they keep up. A stage may then give them less to do."""
    report: Callable[[Event], None] = field(default=_ignore, repr=False)
    """Receives progress, warnings, losses and metrics."""

    @property
    def late(self) -> bool:
        """Whether the place of a camera lags so much that only what is new should be done now."""
        return self.delay_s() > LATE_S


class Stage(Generic[C]):
    """One step of the chain with one model. Safe to retry: equal inputs give equal outputs.

    Lifecycle: `fetch` once per node, `open` once per worker, `process` for every work item that
    contains its inputs, `finish` at the end of the stream, and always `close`, even after a failed
    `open`. `process` and `finish` return one message, a tuple of messages, or None.
    """

    scope: ClassVar[Literal["clip", "stream"]] = "clip"
    """`clip`: no state between calls. `stream`: processes the clips of one stream in order."""
    version: ClassVar[int] = 1
    """Version of the outputs; increase it when they change for equal inputs, which invalidates
    finished work."""
    isolated: ClassVar[bool] = False
    """Whether it runs in a separate process, because its libraries may crash or hang."""
    deadline_s: ClassVar[float | None] = None
    """Time limit for one call of an isolated stage; None for no limit."""
    live: ClassVar[bool] = False
    """Whether a decoder reads its source as it comes, such as a camera: once, and until stopped."""
    grows: ClassVar[bool] = False
    """Whether it takes a place that still grows; the stages before then pass on what they have."""
    archives: ClassVar[bool] = False
    """Whether it keeps earlier states of a growing place; it is left out where none grows."""
    refers_to: ClassVar[tuple[str, ...]] = ()
    """Names of exporters whose files it names or copies; a change of their options outdates it."""
    needs_given: ClassVar[str] = ""
    """What must come with the images of the source, such as `poses`; a camera is then refused."""

    def __init__(self, config: C) -> None:
        self.config = config
        self.context = Context()

    @property
    def resources(self) -> Resources:
        """Resources that one worker needs."""
        return Resources()

    @property
    def device(self) -> str:
        """Device that the stage runs on, in torch's notation."""
        return "cpu"

    @property
    def weights(self) -> tuple[Weights, ...]:
        """Weights files required by its options."""
        return ()

    @classmethod
    def catalog(cls) -> tuple[Weights, ...]:
        """All weights files that the model can fetch, for any options."""
        return ()

    @classmethod
    def compile_kernels(cls) -> None:
        """Compile what the first call would compile just in time, into a persistent cache.

        Called when reel3d is installed. Stages with numba kernels call them on small data; the
        default does nothing.
        """

    def fetch(self) -> None:
        """Make the weights available on this node, and do any other slow one-time setup.

        Raises:
            UsageError: They are missing and cannot be fetched, or are damaged.
        """
        step, _, model = type(self).__module__.removeprefix("stages.").partition(".")
        for weights in self.weights:
            bring(weights, f"{step}/{model}")

    def open(self, context: Context) -> None:
        """Allocate threads, memory and models. Call `super().open(context)` first."""
        self.context = context

    process: Callable[..., Any]
    """`process(self, <name>: <Message>, ...) -> <Message>`.

    A parameter without a default must be in the work item; one annotated `X | None = None` is
    passed if present. If all are optional, it is called for every work item that contains any of
    them.
    """

    def finish(self) -> Any:
        """Return results that need the whole stream (stream scope)."""
        return None

    def stop(self) -> None:
        """End a live source, even while `process` waits for it; callable from any thread."""

    def close(self) -> None:
        """Release all resources."""

    def snapshot(self) -> Any:
        """Return the state between two calls as plain data; None if not supported.

        Plain data: None, bool, int, float, str, numpy arrays, and lists and dicts (keys are str)
        of these. It is taken after every clip and written to disk, so it must be cheap: return the
        arrays that the stage holds, and never write to them again; an array that is the same object
        as in the previous snapshot is not written again. Files in `context.scratch` may only have
        been appended to since an earlier snapshot, which records their lengths. For a sampler it is
        taken between two clips.
        """
        return None

    def restore(self, state: Any) -> None:
        """Continue from the result of `snapshot`, in a new instance that has been opened.

        All later outputs must equal those of the original instance. A restored sampler's `process`
        yields the clips after the snapshot.
        """

    def progress(self, done: float, total: float, note: str = "") -> None:
        """Report the progress of a long call, with a short status text."""
        self.context.report(Progress(done=done, total=total, note=note))

    def warn(self, text: str, *, lasting: bool = False) -> None:
        """Warn the user of a fallback or a doubtful result; also written to the manifest.

        A warning about a state of a growing place is dropped with the next, unless it is `lasting`.
        """
        self.context.report(Warn(text=text, lasting=lasting))

    def lost(self, what: str, why: str) -> None:
        """Report that a piece of the source could not be used; the run then exits with code 4."""
        self.context.report(Loss(what=what, why=why))

    def measure(self, name: str, value: float, at_s: float | None = None) -> None:
        """Record a quality metric, with its unit in the name, for `metrics.jsonl`.

        With a time `at_s`, it is a point of a curve instead, for the manifest and the report.
        """
        self.context.report(Metric(name=name, value=float(value), at_s=at_s))


@dataclass(frozen=True)
class Ports:
    """Inputs and outputs of a model, from the annotations of its `process`."""

    required: dict[str, type]
    """Parameter name to message type."""
    optional: dict[str, type]
    makes: tuple[type, ...]

    def take(self, parcel: Mapping[type, Any]) -> dict[str, Any] | None:
        """Return the arguments for `process` from a work item, or None if the stage skips the item.

        Every required message must be present; if all are optional, any one is enough.
        """
        if not all(wanted in parcel for wanted in self.required.values()):
            return None
        both = {**self.required, **self.optional}
        arguments = {name: parcel[wanted] for name, wanted in both.items() if wanted in parcel}
        return arguments or None

    @property
    def reads(self) -> tuple[type, ...]:
        """All message types that the model can read."""
        return (*self.required.values(), *self.optional.values())


def ports(model: type[Stage[Any]]) -> Ports:
    """Read the inputs and outputs of a model from the annotations of `process` (and `finish`)."""
    hints = typing.get_type_hints(model.process)
    returned = hints.pop("return", type(None))
    required: dict[str, type] = {}
    optional: dict[str, type] = {}
    for name, hint in hints.items():
        inner = _message_types(hint)
        if len(inner) != 1:
            raise TypeError(f"{model.__module__}.process: '{name}' must be one message, got {hint}")
        (optional if _is_optional(hint) else required)[name] = inner[0]
    makes = _message_types(returned)
    for made in _message_types(typing.get_type_hints(model.finish).get("return", type(None))):
        if made not in makes:
            makes = (*makes, made)
    return Ports(required, optional, makes)


def _is_optional(hint: Any) -> bool:
    return type(None) in typing.get_args(hint)


def _message_types(hint: Any) -> tuple[type, ...]:
    if hint is type(None) or hint is Any:
        return ()
    if isinstance(hint, type) and not typing.get_args(hint):
        return (hint,)
    found: list[type] = []
    for inner in typing.get_args(hint):
        found.extend(t for t in _message_types(inner) if t not in found)
    return tuple(found)


@cache
def models(step: str) -> tuple[str, ...]:
    """Return the names of a step's models: the files of its folder."""
    try:
        package = importlib.import_module(f"stages.{step}")
    except ModuleNotFoundError as error:
        if error.name not in ("stages", f"stages.{step}"):
            raise
        raise UsageError(f"there is no step '{step}'; the steps are {', '.join(steps())}") from None
    names = (m.name for m in pkgutil.iter_modules(package.__path__))
    return tuple(sorted(name for name in names if not name.startswith("_")))


@cache
def steps() -> tuple[str, ...]:
    """Return the names of the steps: all folders of `stages/` but libraries, VIEW and CHAT."""
    package = importlib.import_module("stages")
    names = {m.name for m in pkgutil.iter_modules(package.__path__) if m.ispkg}
    return tuple(sorted(name for name in names - {VIEW, CHAT} if not name.startswith("_")))


def module_of(step: str, model: str) -> types.ModuleType:
    """Import `stages/<step>/<model>.py`.

    Raises:
        UsageError: There is no such step or model.
    """
    known = models(step)
    if model not in known:
        raise UsageError(
            f"{step} has no model '{model}'; it has {', '.join(known)}" + did_you_mean(model, known)
        )
    return importlib.import_module(f"stages.{step}.{model}")


def find(step: str, model: str) -> type[Stage[Any]]:
    """Return the `Model` class of `stages/<step>/<model>.py`.

    Raises:
        UsageError: There is no such step or model.
        TypeError: The file's `Model` is not a `Stage`.
    """
    found: Any = module_of(step, model).Model
    if not issubclass(found, Stage):
        raise TypeError(f"stages.{step}.{model}.Model must be a Stage, got {found.__mro__[1]}")
    return found


def options_of(step: str, model: str) -> type[Options]:
    """Return the `Config` class of `stages/<step>/<model>.py`."""
    return module_of(step, model).Config


def iterate(result: Any) -> Iterator[Any]:
    """Yield the messages that a call of `process` or `finish` returned."""
    if result is None:
        return
    if isinstance(result, tuple | types.GeneratorType):
        yield from (message for message in result if message is not None)
    else:
        yield result
