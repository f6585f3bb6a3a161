"""Writes further formats of a finished run, from the messages that it saved."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Mapping
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any

from pipeline.chain import NAMES, PARTS, STREAM_LEVEL, Choice
from pipeline.contract import Artifact, Context, Event, Loss, Message, Places, Warn
from pipeline.contract.places import context_of_place
from pipeline.contract.stage import Ports, find, ports
from pipeline.errors import PartNotMade, UsageError
from pipeline.machine import cpu_count
from pipeline.storage import RunFolder
from pipeline.worker import process_once, process_places

__all__ = ["Exported", "export"]


@dataclass
class Exported:
    """Result of an export."""

    files: list[Path] = field(default_factory=list[Path])
    """What was written, files or folders, in the run folder."""
    losses: list[str] = field(default_factory=list[str])
    """What could not be written, with the reason."""


def export(
    folder: Path,
    choices: Iterable[Choice],
    report: Callable[[Event], None] = lambda _: None,
    instead: Iterable[Message] = (),
) -> Exported:
    """Write formats of a finished run into its folder, as the run itself would have.

    Neither the source nor any computation is needed: the exporters read what the run saved for
    `--resume`. The new files are added to the manifest.

    Args:
        folder: The run folder.
        choices: Exporters with their options.
        report: Receives warnings and progress.
        instead: Messages that replace the saved ones of the same type, also for later exports.

    Raises:
        UsageError: The folder holds no complete run, or not what the formats need.
        PartNotMade: No format can hold the result. If only some fail, these are `losses`.
        OutputError: The folder cannot be written, or another process is working on it.
    """
    RunFolder.finished(folder)
    opened = RunFolder.create(folder, resume=True)
    try:
        done = Exported()
        given = {type(message): message for message in instead}
        failures: list[PartNotMade | UsageError] = []
        for choice in choices:
            try:
                _write(opened, choice, given, done, report)
            except (PartNotMade, UsageError) as error:
                failures.append(error)
        if failures and not done.files:
            raise failures[0]
        done.losses += map(str, failures)
        for message in given.values():
            opened.keep_instead(message)
        return done
    finally:
        opened.close()


def _write(
    folder: RunFolder,
    choice: Choice,
    given: Mapping[type, Message],
    done: Exported,
    report: Callable[[Event], None],
) -> None:
    model = find(choice.step, choice.model)
    wiring = ports(model)
    arguments = _arguments(folder, choice, wiring, given)
    written: dict[str, str] = {}

    def hear(event: Event) -> None:
        if isinstance(event, Artifact):
            written[event.path] = event.kind
        elif isinstance(event, Loss):
            done.losses.append(f"{event.what}: {event.why}")
        else:
            report(event)

    folder.clear_scratch(choice.name)
    context = Context(
        threads=cpu_count(),
        folder=folder.path,
        scratch=folder.scratch(choice.name),
        report=hear,
    )

    def of_place(number: int, messages: dict[str, Any]) -> list[Any]:
        return process_once(
            model(choice.options), context_of_place(context, number, arguments), messages
        )

    try:
        if any(isinstance(message, Places) for message in arguments.values()):
            process_places(wiring, arguments, of_place, hear)
        else:
            process_once(model(choice.options), context, arguments)
    finally:
        folder.clear_scratch(choice.name)
        folder.relist(written)
    if folder.has_dropped and set(wiring.reads) & PARTS.keys():
        report(Warn(text=f"export.{choice.model} shows only the last stretch of a long way"))
    if given:
        # From the saved messages, a resumed run would write other files.
        folder.accept_changes(choice.name)
    done.files += [folder.path / path for path in written]


def _arguments(
    folder: RunFolder, choice: Choice, wiring: Ports, given: Mapping[type, Message]
) -> dict[str, Any]:
    """Read the messages that an exporter needs, except for those given.

    Raises:
        UsageError: The run did not make or save one of them.
        PartNotMade: The run found nothing of the kind in its source.
    """
    wanted = wiring.reads
    kept: dict[type, Any] = {}
    try:
        for kind in wanted:
            if (message := given.get(kind) or folder.last_kept(kind)) is not None:
                kept[kind] = message
    except (OSError, ValueError, TypeError, KeyError) as error:
        raise UsageError(
            f"what {folder.path} saved cannot be read by this version of reel3d ({error}); "
            "run the source again with --resume"
        ) from error
    arguments = wiring.take(kept)
    if arguments is not None:
        return arguments
    lacking = [kind for kind in wiring.required.values() or wanted if kind not in kept]
    names = " and ".join(NAMES.get(kind, kind.__name__.lower()) for kind in lacking)
    if why := _why_not_made(folder, lacking):
        raise PartNotMade(f"export.{choice.model} needs the {names}, and {why}")
    advice = folder.advice(f"export.{choice.model}=on")
    raise UsageError(
        f"export.{choice.model} needs the {names}, which {folder.path} has not saved; {advice}"
    )


def _why_not_made(folder: RunFolder, lacking: Iterable[type]) -> str:
    """Return which stage did not make these messages, or what they are made from, and why."""
    stages = {name: ports(find(*name.split("/", 1))) for name in folder.entries}
    pending = [(kind, True) for kind in lacking]
    while pending:
        kind, direct = pending.pop(0)
        makers = [name for name in stages if kind in STREAM_LEVEL and kind in stages[name].makes]
        for name in makers:
            entry, wiring = folder.entries[name], stages.pop(name)
            why = f": {entry.meter.losses[-1].why}" if entry.meter.losses else ""
            if entry.state == "skipped":
                pending += [(needed, False) for needed in wiring.required.values()]
            elif direct:
                return f"{name} found none{why}"
            elif entry.state == "not made":
                return f"{name} found nothing to make them from{why}"
    return ""
