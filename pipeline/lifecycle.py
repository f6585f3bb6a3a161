"""The run of one source: folder, plan, runner, report, manifest."""

from __future__ import annotations

import datetime
import importlib.metadata
import logging
import platform
import threading
import time
from collections.abc import Callable, Generator, Iterable
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import asdict, dataclass, replace
from pathlib import Path
from typing import Any

import yaml

from pipeline.atomic import write_text
from pipeline.chain import NAMES, Chain, wire
from pipeline.config import RunConfig
from pipeline.contract import Loss, Probe, RunSummary, Source
from pipeline.errors import OutputError, Reel3dError, SourceError, UsageError
from pipeline.local import LocalRunner
from pipeline.sources import cache as fetch
from pipeline.storage import PlannedStage, RunFolder, fingerprint
from pipeline.storage.plan import growth_keys, plan, stream_keys
from pipeline.telemetry import Meter, ProgressListener, peak_memory_bytes
from pipeline.version import version
from pipeline.weights import licenses, sha256_of

__all__ = [
    "PreparedRun",
    "RunResult",
    "build_manifest",
    "check_devices",
    "finalize",
    "live_tables",
    "prepare",
    "release",
    "run",
]

log = logging.getLogger(__name__)

LIBRARIES = ("av", "numpy", "numba", "opencv-python-headless", "pycolmap", "scipy")

TABLES_EVERY_S = 2.0
"""Interval at which the tables of a live source are renewed, s."""


@dataclass(frozen=True)
class RunResult:
    """Result of a run."""

    folder: Path
    exit_code: int
    manifest: dict[str, Any]
    did_nothing: bool = False
    """Whether an earlier run had already done everything."""

    @property
    def losses(self) -> list[tuple[str, str]]:
        """Missing results, with the reasons."""
        stages = self.manifest["stages"]
        return [(loss["what"], loss["why"]) for stage in stages for loss in stage["losses"]]


@dataclass(eq=False)
class PreparedRun:
    """A run with an open folder and a plan."""

    source: Source
    source_hash: str
    config: RunConfig
    chain: Chain
    folder: RunFolder
    planned_stages: list[PlannedStage]
    done: RunResult | None
    """Result of the run, if an earlier run had already done everything."""
    started: str
    began: float


def prepare(source: Source, config: RunConfig, out: Path, *, resume: bool = False) -> PreparedRun:
    """Open the run folder and plan the work; always call `release` afterwards, even after an error.

    Args:
        source: What to read.
        config: Resolved for this source.
        out: The run folder; must not exist or be empty, unless `resume`.
        resume: Compute only what is missing in `out` or outdated by changed options.

    Raises:
        UsageError: The configuration or the output folder is invalid, or the disk is full.
        SourceError: The source cannot be used.
    """
    started = datetime.datetime.now(datetime.UTC).isoformat(timespec="seconds")
    began = time.perf_counter()
    chain = wire(config.choices)
    for link in (*chain.head, *chain.body):
        # Unavailable weights are reported before anything runs.
        stage = link.stage(link.choice.options)
        for weights in stage.weights:
            licenses.check(weights, link.name)
        stage.fetch()
    source_hash = _identity(source)
    folder = RunFolder.create(out, resume=resume, live=config.live)
    try:
        _same_source(folder, source, source_hash)
        labeled = folder.has_replaced
        planned_stages = plan(chain, folder, source_hash, config.run.seed)
        if labeled and not folder.has_replaced:
            log.warning(
                "the events are made again, without those of `reel3d label`; repeat it afterwards"
            )
        outdated = [planned.name for planned in planned_stages if planned.outdated]
        if folder.has_old_names and outdated:
            log.warning(
                "%s was made before names of options changed: these begin again, with what they "
                "need: %s",
                folder.path,
                ", ".join(outdated),
            )
        finished = folder.manifest()
        same = finished is not None and finished.get("config") == config.as_tree()
        done = None
        if (
            finished is not None
            and same
            and all(planned.action == "skip" for planned in planned_stages)
        ):
            done = RunResult(folder.path, finished["exit_code"], finished, did_nothing=True)
        else:
            _warn_of_exports(folder)
            facts = {"source": source_hash, "shown": source.shown}
            keys = {"growth": growth_keys(planned_stages), "stream": stream_keys(planned_stages)}
            folder.write_facts({**folder.facts(), **facts, **keys})
            folder.begin(_as_yaml(config))
    except BaseException:
        folder.close()
        raise
    return PreparedRun(
        source, source_hash, config, chain, folder, planned_stages, done, started, began
    )


def _as_yaml(config: RunConfig) -> str:
    return yaml.safe_dump(config.as_tree(), sort_keys=False, allow_unicode=True)


def _warn_of_exports(folder: RunFolder) -> None:
    """Report files that `reel3d export` has added, which a resumed run does not make again."""
    if paths := [p for p in folder.facts().get("exported", []) if (folder.path / p).exists()]:
        log.warning(
            "%s: added by `reel3d export` and not renewed by this run; export again afterwards",
            ", ".join(paths),
        )


def release(prepared: PreparedRun, error: BaseException | None = None) -> None:
    """Release the run folder; remove it if it was created for an unusable source."""
    if isinstance(error, SourceError):
        prepared.folder.remove_if_fresh()
    prepared.folder.close()


def build_manifest(prepared: PreparedRun, probe: Probe | None, peak_bytes: int) -> dict[str, Any]:
    """Write the tables after all stages have ended; return the manifest without the report."""
    folder, planned_stages, source = prepared.folder, prepared.planned_stages, prepared.source
    folder.check_in_place()
    probed = probe.as_dict() if probe else folder.facts().get("probe", {})
    facts = {"probe": probed, "source": prepared.source_hash, "shown": source.shown}
    written = {path for planned in planned_stages for path in planned.meter.artifacts}
    exported = [path for path in folder.facts().get("exported", []) if path not in written]
    folder.write_facts(facts | ({"exported": exported} if exported else {}))
    if not (folder.path / "config.yaml").exists():
        write_text(folder.path / "config.yaml", _as_yaml(prepared.config))
    artifacts = [one for planned in planned_stages for one in _remaining(planned, folder)]
    stages = [_account(planned) for planned in planned_stages]
    manifest: dict[str, Any] = {
        "product": {"name": "reel3d", "version": version()},
        "versions": _versions(),
        "source": {"shown": source.shown, "fingerprint": prepared.source_hash, **probed},
        "preset": prepared.config.preset,
        "config": prepared.config.as_tree(),
        "started": prepared.started,
        "seconds": round(time.perf_counter() - prepared.began, 3),
        "peak_memory_bytes": peak_bytes,
        "stages": stages,
        "left_out": prepared.chain.left_out,
        "artifacts": artifacts,
    }
    manifest["artifacts"] += folder.link_first_place(manifest["artifacts"])
    manifest["exit_code"] = 4 if any(stage["losses"] for stage in stages) else 0
    _write_tables(folder, planned_stages)
    manifest["artifacts"] += [
        folder.describe("config.yaml", "configuration"),
        folder.describe("metrics.jsonl", "metrics"),
        folder.describe("errors.jsonl", "errors"),
    ]
    return manifest


def finalize(
    prepared: PreparedRun,
    manifest: dict[str, Any],
    report: Meter | None,
    listener: ProgressListener,
) -> RunResult:
    """Write the manifest, including the meter of the report, which completes the run."""
    link = prepared.chain.report
    if link is not None and report is not None:
        state = "failed" if report.losses else "made"
        manifest["stages"].append(
            {
                "step": link.step,
                "model": link.choice.model,
                "state": state,
                "seconds": round(report.seconds, 3),
                "warnings": report.warnings,
                "losses": [{"what": loss.what, "why": loss.why} for loss in report.losses],
            }
        )
        described = [prepared.folder.describe(p, kind) for p, kind in report.artifacts.items()]
        manifest["artifacts"] += described
        if report.losses:
            manifest["exit_code"] = 4
        listener.on_stage_end(link.name, state, report)
    prepared.folder.check_in_place()
    prepared.folder.complete(manifest)
    if prepared.config.live:
        # A stage that has lost a clip keeps these for a resume, which cannot read a camera again.
        for planned in prepared.planned_stages:
            if planned.link.part == 0:
                prepared.folder.clear_scratch(planned.name)
    return RunResult(prepared.folder.path, manifest["exit_code"], manifest)


def run(
    source: Source,
    config: RunConfig,
    out: Path,
    listener: ProgressListener,
    *,
    resume: bool = False,
) -> RunResult:
    """Turn one source into a run folder with the local runner; see `prepare` for the arguments.

    Raises:
        UsageError: The configuration or the output folder is invalid, or the disk is full.
        SourceError: The source cannot be used; a folder created for it is removed again.
    """
    check_devices(config)
    prepared = prepare(source, config, out, resume=resume)
    try:
        if prepared.done is not None:
            return prepared.done
        if resume and all(planned.action == "run" for planned in prepared.planned_stages):
            log.warning(
                "%s holds no finished stage that can be reused: starting from the beginning", out
            )
        copy = fetch.local(
            source, lambda done, whole: listener.on_progress("fetch", done, whole or done, "")
        )
        execution = LocalRunner(
            prepared.planned_stages, copy, prepared.folder, config.run, listener
        )
        with live_tables(prepared) if config.live else nullcontext():
            execution.run()
        peak_bytes = peak_memory_bytes() + execution.workers_peak_bytes
        manifest = build_manifest(prepared, execution.probe, peak_bytes)
        report = _report(prepared.chain, execution, manifest, listener)
        return finalize(prepared, manifest, report, listener)
    except SourceError as error:
        release(prepared, error)
        raise
    except OSError:
        prepared.folder.check_in_place()
        raise
    finally:
        release(prepared)


def _identity(source: Source) -> str:
    if fetch.is_remote(source.uri):
        return fetch.fingerprint(source)
    path = Path(source.uri)
    try:
        # A pipe or device would block here forever; the decoder decides whether it is allowed.
        return fingerprint(path) if path.is_file() or path.is_dir() else source.shown
    except OSError as error:
        raise SourceError(f"{source.shown} cannot be read: {error.strerror}") from None


def _same_source(folder: RunFolder, source: Source, source_hash: str) -> None:
    """Refuse to replace the results of one video with those of another."""
    facts = folder.facts()
    if facts.get("source", source_hash) != source_hash:
        raise OutputError(
            f"{folder.path} was made from {facts.get('shown')}, and {source.shown} is not the same "
            "(or was changed since); choose another folder with --out"
        )


def _account(planned: PlannedStage) -> dict[str, Any]:
    meter = planned.meter
    stage = planned.link.stage(planned.link.choice.options)
    weights = [
        {"id": one.id, "sha256": sha256_of(one), **licenses.describe(one)} for one in stage.weights
    ]
    account: dict[str, Any] = {
        "step": planned.link.step,
        "model": planned.link.choice.model,
        "state": planned.state,
        "device": stage.device,
        "weights": weights or "none",
        "items": meter.items,
        "seconds": round(meter.seconds, 3),
        "warnings": meter.warnings,
        "losses": [{"what": loss.what, "why": loss.why} for loss in meter.losses],
        "metrics": meter.metrics,
    }
    if meter.curves:
        account["curves"] = meter.curves
    if planned.state == "skipped":
        lacking = [NAMES[t] for t in planned.link.ports.required.values() if t in NAMES]
        account["skipped"] = f"there is nothing to read: no {' or '.join(lacking)}"
    return account


def _remaining(planned: PlannedStage, folder: RunFolder) -> list[dict[str, Any]]:
    """Return the artifacts of a stage; those that are gone since it ended become its losses."""
    artifacts = _artifacts(planned, folder)
    gone = [one["path"] for one in artifacts if not (folder.path / one["path"]).exists()]
    if gone:
        # The ledger shares the meter, and a resume may find the files again.
        why = "it was deleted or moved during the run"
        losses = [*planned.meter.losses, *(Loss(what=path, why=why) for path in gone)]
        planned.meter = replace(planned.meter, losses=losses)
    return [one for one in artifacts if one["path"] not in gone]


def _artifacts(planned: PlannedStage, folder: RunFolder) -> list[dict[str, Any]]:
    if planned.entry is not None and planned.action != "run":
        return planned.entry.artifacts
    entry = folder.entries.get(planned.name)
    if entry is not None:
        return entry.artifacts
    return planned.artifacts(folder)


def _write_tables(
    folder: RunFolder, planned_stages: list[PlannedStage], pending: Iterable[tuple[str, Loss]] = ()
) -> None:
    rows: list[dict[str, Any]] = []
    for planned in planned_stages:
        row = {
            "stage": planned.name,
            "items": planned.meter.items,
            "seconds": round(planned.meter.seconds, 3),
        }
        rows.append({**row, **planned.meter.metrics})
    folder.write_jsonl("metrics.jsonl", rows)
    recorded = ((planned.name, loss) for planned in planned_stages for loss in planned.meter.losses)
    losses = [{"stage": name, **asdict(loss)} for name, loss in (*recorded, *pending)]
    folder.write_jsonl("errors.jsonl", losses)


@contextmanager
def live_tables(
    prepared: PreparedRun, pending: Callable[[], list[tuple[str, Loss]]] = list
) -> Generator[None]:
    """Renew the tables within this context, so that metrics of a live source can be followed.

    `pending` returns the losses that no meter holds yet, with the names of their stages.
    """
    ended = threading.Event()

    def renew() -> None:
        while not ended.wait(TABLES_EVERY_S):
            # A full disk is reported by the run itself.
            with suppress(OutputError, OSError):
                prepared.folder.check_in_place()
                _write_tables(prepared.folder, prepared.planned_stages, pending())

    thread = threading.Thread(target=renew, name="tables", daemon=True)
    thread.start()
    try:
        yield
    finally:
        ended.set()
        thread.join()


def _report(
    chain: Chain, execution: LocalRunner, manifest: dict[str, Any], listener: ProgressListener
) -> Meter | None:
    """Create the report; it is always recreated, since it covers everything else."""
    link = chain.report
    if link is None:
        return None
    meter = Meter()
    listener.on_stage_start(link.name)
    stage = link.stage(link.choice.options)
    try:
        with meter.timed():
            stage.open(execution.context(link.name, meter.take))
            stage.process(RunSummary(manifest=manifest))
    except OutputError:
        raise
    except Exception as error:
        why = str(error) if isinstance(error, Reel3dError) else f"{type(error).__name__}: {error}"
        meter.losses.append(Loss(what="report", why=why))
    finally:
        stage.close()
    return meter


def _versions() -> dict[str, str]:
    versions = {"python": platform.python_version()}
    for name in LIBRARIES:
        try:
            versions[name] = importlib.metadata.version(name)
        except importlib.metadata.PackageNotFoundError:
            continue
    return versions


def check_devices(config: RunConfig) -> None:
    """Refuse the stages of a camera that need a GPU if this machine has none.

    A file can be resumed with other options, but a camera cannot be read again.

    Raises:
        UsageError: A stage is set to run on a GPU, and there is none.
    """
    for link in wire(config.choices).body if config.live else ():
        if link.stage(link.choice.options).device == "cuda":
            import torch

            if not torch.cuda.is_available():
                raise UsageError(
                    f"{link.name} is set to run on a GPU, and there is no CUDA device; choose "
                    f"another {link.step}.model or device"
                )
