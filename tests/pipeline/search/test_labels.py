"""New labels for a finished run, from the features of its frames."""

from __future__ import annotations

import json
from pathlib import Path
from typing import Any

import numpy as np
import pytest
from safetensors.torch import load_file, save_file

import pipeline
from pipeline.cli.main import main
from pipeline.contract import Embeddings
from pipeline.contract.encoder import find_encoder
from pipeline.contract.stage import options_of
from pipeline.search import label
from tests.support import results
from tests.support.checkpoints import save_words


@pytest.fixture
def labeled(tmp_path: Path) -> Path:
    """A run with a frame a second, whose features are those of texts: a dog in the middle."""
    checkpoint = tmp_path / "words"
    save_words(checkpoint, "clip")
    # A random network hardly tells texts apart; a low temperature does.
    tensors = load_file(checkpoint / "model.safetensors")
    tensors["logit_scale"].fill_(8.0)
    save_file(tensors, checkpoint / "model.safetensors", metadata={"format": "pt"})
    stage: Any = find_encoder(
        "dual_encoder", options_of("embed", "dual_encoder")(checkpoint=str(checkpoint), parts=0)
    )
    stage.fetch()
    stage.open(pipeline.contract.Context())
    dog = stage.encode_text("dog").feature
    seen = [-dog] * 3 + [dog] * 4 + [-dog] * 3
    count = len(seen)
    folder = results.finished(tmp_path / "run")
    rows = Embeddings(
        clip="",
        index=np.arange(count),
        start_ns=np.arange(count) * 1_000_000_000,
        end_ns=np.arange(count) * 1_000_000_000,
        box=np.tile(np.float32([0, 0, 1, 1]), (count, 1)),
        point=np.full((count, 2), np.nan, np.float32),
        feature=np.stack(seen),
        model="embed/dual_encoder",
        checkpoint=str(checkpoint),
    )
    results.export("embeddings", folder, [(rows,)])
    return folder


def test_labels_become_events_and_replace_earlier_ones(
    labeled: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["label", str(labeled), "--labels", "dog"]) == 0
    assert "dog" in capsys.readouterr().out
    events = [json.loads(line) for line in (labeled / "events.jsonl").read_text().splitlines()]
    (dog,) = [event for event in events if event["label"] == "dog" and event["kind"] == "action"]
    assert (dog["start_s"], dog["end_s"]) == (3.0, 7.0)
    artifacts = [one["path"] for one in pipeline.open(labeled).manifest["artifacts"]]
    assert sorted(artifacts) == ["actions.vtt", "events.jsonl"]
    (labeled / "activitynet.json").write_text("{}")
    label(labeled, ["cat"], print)
    assert "the earlier events remain in activitynet.json; " in capsys.readouterr().out
    assert '"dog", "kind": "action"' not in (labeled / "events.jsonl").read_text()


@pytest.mark.parametrize(
    ("labels", "message"), [(" , ", "give 1 to 1000"), ("a dog, a dog", "give 1 to 1000")]
)
def test_labels_that_are_none(
    labeled: Path, labels: str, message: str, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["label", str(labeled), "--labels", labels]) == 2
    assert message in capsys.readouterr().err


def test_a_run_without_features(tmp_path: Path, capsys: pytest.CaptureFixture[str]) -> None:
    folder = results.finished(tmp_path / "run")
    assert main(["label", str(folder), "--labels", "a dog"]) == 2
    assert "embed.model=dual_encoder" in capsys.readouterr().err
