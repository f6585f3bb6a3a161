"""Plans a run: everything, or with `--resume` only what is missing.

Stages are visited from the end of the chain to its start, as in make: a stage whose work is done is
skipped, unless a later stage must run and needs a message that was not saved (frames and flow are
too large to save, and are recomputed).
"""

from __future__ import annotations

import hashlib
import json
from collections.abc import Iterable
from dataclasses import dataclass, field
from typing import Any, Literal

from pipeline.chain import NAMES, Chain, Link
from pipeline.contract import Keyframes, Loss
from pipeline.contract.places import JOINED, SPLAT_FILES, SURFACE_FILES, earlier_places
from pipeline.contract.wall_clock import is_live
from pipeline.errors import NotResumable
from pipeline.renamed import current_name
from pipeline.storage.run_folder import Entry, RunFolder, remove
from pipeline.telemetry import Meter
from pipeline.weights import identity_of

__all__ = ["PlannedStage", "growth_keys", "plan", "stream_keys", "taint_archives"]

Action = Literal["run", "replay", "skip"]

GROWING_VERSION = 2
"""Like `Stage.version`, for all that is made from the keyframes of a place that grows."""
GROWN_FILES = (
    *(JOINED, "images", "sparse/0", "transforms.json", "trajectory.tum"),
    *SURFACE_FILES,
    *SPLAT_FILES,
)
"""What is written to the run folder while a place grows, besides earlier places."""


@dataclass
class PlannedStage:
    """One stage of this run and the planned action."""

    link: Link
    key: str
    action: Action = "run"
    """`run`: process the stream. `replay`: pass on messages that an earlier run saved. `skip`: do
    nothing."""
    entry: Entry | None = None
    """Ledger entry of the stage, if its work is done."""
    meter: Meter = field(default_factory=Meter)
    state: str = "skipped"
    """State of the stage, as in `Entry.state`, or `failed` for a crash or a bug."""
    tainted: bool = False
    """Whether results are missing because of a crash or a bug: the next resume tries again."""
    outdated: bool = False
    """Whether the folder contained its results under another key or an old name."""
    feeders: list[PlannedStage] = field(default_factory=list["PlannedStage"], repr=False)
    grows: bool = False
    """See `Context.grows`; also if the poses are those of an earlier run."""

    @property
    def name(self) -> str:
        """Step and model, such as `depth/multiview`."""
        return self.link.name

    def finalize(self, folder: RunFolder, kept: list[str] | None = None) -> None:
        """Record the stage's end in the ledger, unless it crashed and must be retried."""
        if self.clean:
            artifacts = self.artifacts(folder)
            folder.record(self.name, Entry(self.key, self.state, self.meter, kept or [], artifacts))
            folder.clear_scratch(self.name)

    def artifacts(self, folder: RunFolder) -> list[dict[str, Any]]:
        """Describe what it has written; files of a place that a camera has left may be gone."""
        written = self.meter.artifacts.items()
        return [folder.describe(p, kind) for p, kind in written if (folder.path / p).exists()]

    @property
    def makes_shown(self) -> str:
        """Names of its outputs for users."""
        named = [NAMES[made] for made in self.link.ports.makes if made in NAMES]
        return ", ".join(named) or self.link.choice.model

    @property
    def clean(self) -> bool:
        """Whether it and all its feeders ended without a crash or a bug."""
        return not self.tainted and all(feeder.clean for feeder in self.feeders)


def plan(chain: Chain, folder: RunFolder, source_hash: str, seed: int) -> list[PlannedStage]:
    """Plan every stage except the report; remove results with an outdated key.

    The weights of a stage must be on this machine, since its key depends on them.

    Raises:
        NotResumable: The folder holds the run of a camera, and work is needed that its saved
            messages do not suffice for. Nothing has been removed.
    """
    planned_stages: list[PlannedStage] = []
    by_name: dict[str, PlannedStage] = {}
    grows = any(link.stage.grows for link in chain.links)
    for link in (*chain.head, *chain.body):
        feeders = [by_name[feeder.name] for feeder in chain.feeders(link)]
        identity: list[Any] = [
            link.name,
            link.stage.version,
            link.choice.options.model_dump(mode="json"),
            seed,
            [feeder.key for feeder in feeders] or [source_hash],
        ]
        learned = [identity_of(weights) for weights in link.stage(link.choice.options).weights]
        if learned:
            identity.append(learned)
        # What a camera has left cannot be made again, so it stays as it was written.
        if link.stage.refers_to and not (link.stage.archives and chain.head[0].stage.live):
            others = (one.choice for one in chain.links if one.name in link.stage.refers_to)
            identity.append({one.name: one.options.model_dump(mode="json") for one in others})
        if Keyframes in link.ports.makes and grows:
            identity.append(["grows", GROWING_VERSION])
        key = hashlib.sha256(json.dumps(identity).encode()).hexdigest()
        planned_stages.append(PlannedStage(link, key, feeders=feeders, grows=grows))
        by_name[link.name] = planned_stages[-1]
    if is_live(folder.path):
        _give_up_unfinished(planned_stages, folder)
        _protect_recording(planned_stages, folder)
    for name in set(folder.entries) - by_name.keys():
        current = current_name(name)
        if current == name:
            folder.leave_out(name)
            continue
        # Old names cannot be requested any more, so messages saved under them are useless.
        folder.forget(name)
        if current in by_name:
            by_name[current].outdated = True
    _forget_last_stretch(planned_stages, folder)
    needed: set[type] = set()
    for planned in reversed(planned_stages):
        planned.entry = folder.done(planned.name, planned.key)
        if planned.entry is None:
            planned.outdated |= planned.name in folder.entries
            folder.forget(planned.name)
        planned.action = _action(planned.link, planned.entry, needed)
        if planned.entry is not None and planned.action != "run":
            planned.meter, planned.state = planned.entry.meter, planned.entry.state
    _remove_other_growth(planned_stages, folder)
    return planned_stages


def taint_archives(planned_stages: Iterable[PlannedStage]) -> None:
    """Have a resumed run make all places of a file again, since an earlier one is incomplete."""
    for planned in planned_stages:
        planned.tainted |= planned.link.stage.archives


def growth_keys(planned_stages: list[PlannedStage]) -> list[str]:
    """Return the keys of the stages that make or write a growing place, if there is one."""
    return [p.key for p in planned_stages if p.grows and p.link.part == 1]


def _remove_other_growth(planned_stages: list[PlannedStage], folder: RunFolder) -> None:
    """Remove the place that grew in an interrupted run with other options.

    Its files are in no entry, since their stages have not ended.
    """
    before = folder.facts().get("growth")
    if not before or before == growth_keys(planned_stages) or is_live(folder.path):
        return
    owned = {one["path"] for entry in folder.entries.values() for one in entry.artifacts}
    owned |= set(folder.facts().get("exported", []))
    earlier = (path.relative_to(folder.path).as_posix() for path in earlier_places(folder.path))
    for path in {*GROWN_FILES, *earlier} - owned:
        if (folder.path / path).exists():
            remove(folder.path / path)


def _action(link: Link, entry: Entry | None, needed: set[type]) -> Action:
    """Return what a stage must do for the messages `needed` after it; add those that it needs."""
    if entry is not None and not needed & set(link.ports.makes):
        return "skip"
    if entry is not None and (link.keeps or entry.state != "made"):
        return "replay"
    needed |= set(link.ports.reads)
    return "run"


def stream_keys(planned_stages: list[PlannedStage]) -> list[str]:
    """Return the keys of the stages that come before the reconstruction."""
    return [p.key for p in planned_stages if p.link.part == 0]


def _give_up_unfinished(planned_stages: list[PlannedStage], folder: RunFolder) -> None:
    """Take stages for lost that had not ended when a camera run was interrupted after its stop.

    Unless their inputs are saved, they need the frames; the place only needs the saved keyframes.
    """
    makers = [p for p in planned_stages if Keyframes in p.link.ports.makes]
    if not (makers and all(folder.done(p.name, p.key) for p in makers)):
        return
    began = folder.facts().get("stream", [])
    ended = set(folder.entries)
    for planned in planned_stages:
        # Written again without a lost input, the events would lack what they hold already.
        lacks = _needs_frames(planned) or any(one.name not in ended for one in planned.feeders)
        if planned.key in began and planned.name not in ended and lacks:
            why = "the run was interrupted before its end; what was written may be incomplete"
            meter = Meter(losses=[Loss(what=planned.makes_shown, why=why)])
            folder.entries[planned.name] = Entry(planned.key, "not made", meter)


def _needs_frames(planned: PlannedStage) -> bool:
    """Return whether a stage reads the source, or messages that are not saved."""
    return not (planned.feeders and all(one.link.keeps for one in planned.feeders))


def _protect_recording(planned_stages: list[PlannedStage], folder: RunFolder) -> None:
    """Refuse work that needs a camera again, or removes places that it has left.

    The camera would show something else now, which would replace the recording or be mixed with it.
    """
    for planned in planned_stages:
        if planned.link.stage.archives:
            # Earlier places cannot be made again, whatever the user has added or deleted there.
            folder.accept_changes(planned.name)
    done = {planned.name: folder.done(planned.name, planned.key) for planned in planned_stages}
    needed: set[type] = set()
    runs = [p for p in reversed(planned_stages) if _action(p.link, done[p.name], needed) == "run"]
    if runs and runs[-1] is planned_stages[0]:
        missing = (p for p in reversed(runs) if not done[p.name])
        first = min(missing, key=lambda p: (p.link.part, not _needs_frames(p)))
        changed = first.name in folder.entries and folder.entries[first.name].key != first.key
        other = "differs from its config.yaml, or was made by another version of reel3d"
        lack = other if changed else "is missing"
        why = f"its frames cannot be read again for {first.name}, which {lack}"
        if planned_stages[0].name not in folder.entries:
            ended = any(name.startswith("decode/") for name in folder.entries)
            own = f"these options are not its own (--config {folder.path / 'config.yaml'})"
            why = own if ended else "it was interrupted while it was recording"
    elif _removes_places(runs, folder):
        why = "these options would remove the places that the camera has left"
    else:
        return
    raise NotResumable(
        f"{folder.path} holds the run of a camera, and {why}; choose another folder with --out"
        + folder.advice_on_keyframes()
    )


def _removes_places(runs: list[PlannedStage], folder: RunFolder) -> bool:
    """Return whether running some stages again removes places that no saved message holds."""
    archives = [folder.entries.get(p.name) for p in runs if p.link.stage.archives]
    return any(folder.has_dropped or (entry and entry.artifacts) for entry in archives)


def _forget_last_stretch(planned_stages: list[PlannedStage], folder: RunFolder) -> None:
    """Remove the reconstruction of a long way if its earlier stretches must be made again.

    Saved messages hold only the last stretch, and no unfinished place.
    """
    due = [p for p in planned_stages if p.link.stage.archives and not folder.done(p.name, p.key)]
    if not _removes_places(due, folder):
        return
    for planned in planned_stages:
        if planned.link.part > 0 or Keyframes in planned.link.ports.makes:
            planned.outdated |= planned.name in folder.entries
            folder.forget(planned.name)
