"""Runs of the scheduler over the faulty backend, and their results."""

from __future__ import annotations

import dataclasses
import json
from functools import partial
from pathlib import Path
from types import SimpleNamespace
from typing import Any

from pipeline.cluster.stream_run import StreamRun
from pipeline.config import load
from pipeline.contract import Source
from pipeline.lifecycle import PreparedRun, prepare, release
from pipeline.scheduling.backend import Limits
from pipeline.scheduling.policy import share_gpus
from pipeline.scheduling.pools import WorkerPool
from pipeline.scheduling.scheduler import Scheduler
from pipeline.telemetry import SilentListener
from tests.support.faulty_backend import Faults, FaultyBackend
from tests.support.paths import MISBEHAVING

PRESET = MISBEHAVING / "scripted.yaml"
MOST_STEPS = 20_000


def film(folder: Path, name: str = "film", frames: int = 17, **more: Any) -> Source:
    path = folder / f"{name}.json"
    path.write_text(json.dumps({"frames": frames, **more}))
    return Source(uri=str(path), shown=path.name, name=name)


class FaultyRun:
    """Some sources through the scheduler over the faulty backend."""

    def __init__(
        self,
        sources: list[Source],
        out: Path,
        faults: Faults | None = None,
        *words: str,
        resume: bool = False,
        live: bool = False,
        cores: float = 4,
        budget_bytes: int = 1 << 20,
    ) -> None:
        self.backend = FaultyBackend(faults or Faults())
        limits = Limits(cores=cores, budget_bytes=budget_bytes, attempts=3, backlog=2)
        self.scheduler = Scheduler(self.backend, limits)
        self.backend.scheduler = self.scheduler
        self.prepared: list[PreparedRun] = []
        self.shown: dict[str, list[str]] = {}
        """Names of the clips that the heads have made, by source."""
        self.streams: list[StreamRun] = []
        standing: Any = SimpleNamespace(positions={})
        shared: dict[str, WorkerPool] = {}
        for source in sources:
            config = load(file=PRESET, overrides=words, uri=source.uri)
            prepared = prepare(source, config, out / source.name, resume=resume)
            self.prepared.append(prepared)
            if prepared.done is not None:
                release(prepared)
                continue
            stream = StreamRun(prepared, SilentListener(), self.scheduler, 0, standing)
            self.streams.append(stream)
            stream.dataflow.info = dataclasses.replace(stream.dataflow.info, live=live)
            stream.dataflow.growing.info = stream.dataflow.info
            self._note_clips(stream, self.shown.setdefault(source.name, []))
            self.backend.set_location(stream.dataflow.info, stream.location)
            stream.begin(shared, partial(share_gpus, streams=1, gpus=1), alone=len(sources) == 1)
        self.steps = 0

    def _note_clips(self, stream: StreamRun, names: list[str]) -> None:
        take = stream.on_clip

        def clip(item: Any, result: Any) -> None:
            names.append(item.name)
            take(item, result)

        stream.on_clip = clip

    def go(self, until_s: float = float("inf")) -> list[Any]:
        """Run to the end, or abandon everything at a time, as a killed driver does."""
        while self.scheduler.busy and self.backend.clock < until_s:
            self.scheduler.step(2.0)
            self.steps += 1
            assert self.steps < MOST_STEPS, self.stuck()
        if self.scheduler.busy:
            for stream in self.streams:
                stream._journal.close()
            for prepared in self.prepared:
                prepared.folder.close()
            return []
        assert self.scheduler.budget.used_bytes == 0, "objects are held for ever"
        left = [p.worker.pool.name for p in self.backend.processes.values() if p.alive]
        assert not left, "workers are left"
        ends = [stream.outcome for stream in self.streams]
        for stream in self.streams:
            stream.leave()
        return ends

    def stuck(self) -> str:
        rows = []
        for stream in self.scheduler.streams:
            rows += [
                f"{s.name} finalized={s.finalized} stopped={s.stopped} processed={s.processed} "
                f"sent={s.sent} finished={s.finished} persisting={s.persisting}"
                for s in stream.dataflow.stages
            ]
            rows.append(f"total={stream.dataflow.total} open={sorted(stream.dataflow.open)[:5]}")
        rows += [f"{x.name}: {x.backlog} wait, {len(x.workers)} work" for x in self.scheduler.pools]
        return "it stands still:\n" + "\n".join(rows)


def outcome(folder: Path) -> dict[str, Any]:
    """Return all of a run folder that two equal runs share."""
    manifest = json.loads((folder / "manifest.json").read_text())
    kinds = ("metrics", "errors", "configuration")
    return {
        "exit": manifest["exit_code"],
        "artifacts": {
            a["path"]: a["sha256"] for a in manifest["artifacts"] if a["kind"] not in kinds
        },
        "stages": {
            f"{s['step']}/{s['model']}": (
                s["state"],
                s.get("items"),
                s["warnings"],
                [(loss["what"], loss["why"]) for loss in s["losses"]],
                s.get("metrics"),
            )
            for s in manifest["stages"]
        },
        "source": {k: v for k, v in manifest["source"].items()},
    }
