"""New labels for a finished run, from the features of its frames: the video is not read again."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Sequence
from pathlib import Path
from typing import Any

import numpy as np

from pipeline.api.export import export
from pipeline.config import exporters
from pipeline.contract import Actions, Context, Embeddings, Encoder, Scores
from pipeline.contract.read_back import read_back
from pipeline.contract.stage import find, iterate, options_of
from pipeline.errors import UsageError
from pipeline.search.encoders import Encoders
from pipeline.search.library import encoder_of
from pipeline.storage import RunFolder

__all__ = ["label"]

KIND = "action"
MOST_LABELS = 1000
WITH_EVENTS = {"report.html": "", "activitynet.json": "activitynet", "recording.rrd": "rerun"}
"""Other files that hold the events, and their exporters."""


def label(folder: Path, labels: Sequence[str], hear: Callable[[str], None]) -> Actions | None:
    """Find labels in a run, and write them into its events in place of earlier recognized ones.

    Args:
        folder: A finished run that `embed/dual_encoder` has encoded.
        labels: What to look for, each in a few words.
        hear: Receives warnings.

    Returns:
        The new events; None if nothing was found.

    Raises:
        UsageError: The labels are missing, or the run was not encoded by a model that knows them.
        OutputError: The folder cannot be written.
    """
    wanted = [name.strip() for name in labels if name.strip()]
    if not 0 < len(wanted) <= MOST_LABELS or len(set(wanted)) < len(wanted):
        raise UsageError(
            f"give 1 to {MOST_LABELS} different labels, such as --labels 'a dog,a cat'"
        )
    run = RunFolder.finished(folder)
    model = encoder_of(folder)
    if model is None or not model[1]:
        raise UsageError(
            f"{folder} has no encoding that any label could be compared with; "
            + run.advice("embed.model=dual_encoder")
        )
    found = _actions(_scores(folder, model, wanted, hear))
    others = _others(run)
    events = others if found is None else Actions.concat([others, found])
    export(folder, exporters(["events"]), instead=[events])
    if stale := [name for name in WITH_EVENTS if (folder / name).is_file()]:
        again = " ".join(filter(None, map(WITH_EVENTS.get, stale)))
        advice = f"; `reel3d export {folder} --to {again}` renews the exports" if again else ""
        hear(f"the earlier events remain in {', '.join(stale)}{advice}")
    return found


def _scores(
    folder: Path, model: tuple[str, str], labels: list[str], hear: Callable[[str], None]
) -> Iterable[Scores]:
    """Yield the scores of the labels: one window from each encoded frame to the next."""
    rows = read_back("embeddings", Embeddings, folder)
    with Encoders(hear) as encoders:
        encoder: Encoder = encoders.of(model)
        scores = [encoder.scores(rows, encoder.encode_text(text)) for text in labels]
    by_row = np.stack(scores, axis=1)
    starts, of_frame = np.unique(rows.start_ns, return_inverse=True)
    # A frame shows what any of its parts shows.
    score = np.zeros((len(starts), len(labels)), np.float32)
    np.maximum.at(score, of_frame, by_row)
    spacing = int(np.median(np.diff(starts))) if len(starts) > 1 else 1_000_000_000
    ends = np.minimum(np.append(starts[1:], starts[-1] + spacing), starts + 2 * spacing)
    cuts = np.flatnonzero(ends[:-1] < starts[1:]) + 1
    for shot, part in enumerate(np.split(np.arange(len(starts)), cuts)):
        yield Scores(
            clip="",
            shot=shot,
            start_ns=starts[part],
            end_ns=ends[part],
            score=score[part],
            label=tuple(labels),
            model=model[1],
        )


def _actions(scores: Iterable[Scores]) -> Actions | None:
    """Turn scores into events, as the step `action` does; labels may overlap."""
    options = options_of("action", "recognized").model_validate({"top_k": 100})
    stage = find("action", "recognized")(options)
    stage.open(Context())
    made = [one for some in scores for one in iterate(stage.process(scores=some))]
    made += iterate(stage.finish())
    stage.close()
    return Actions.concat(made) if made else None


def _others(run: RunFolder) -> Actions:
    """Return the saved events that were not recognized by a network."""
    saved = run.last_kept(Actions)
    if not isinstance(saved, Actions):
        none = np.zeros(0, np.int64)
        score = np.zeros(0, np.float32)
        return Actions(start_ns=none, end_ns=none, score=score, label=(), kind=(), model=())
    rows = np.flatnonzero([kind != KIND for kind in saved.kind])
    kept: dict[str, Any] = {name: getattr(saved, name)[rows] for name in Actions.SPEC}
    for name in ("label", "kind", "model"):
        kept[name] = tuple(getattr(saved, name)[row] for row in rows)
    return Actions(**kept)
