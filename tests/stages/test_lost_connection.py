"""The last clip before a camera is lost: stages hold nothing back for a next one."""

from dataclasses import replace
from pathlib import Path

import pytest

from pipeline.contract import Actions, Frames, Motion, Overlay, Tracks
from pipeline.contract.stage import iterate, ports
from tests.pipeline.storage.test_snapshots import (
    FOLDING,
    Outcome,
    Parcel,
    feed,
    files,
    film,
    finish,
    opened,
    same,
)

REPORTING = [("action", "motion"), ("action", "recognized"), ("track", "overlap")]
OF_CLIPS = [("flow", "dis"), ("segment", "moving"), ("embed", "appearance")]


def first_shot() -> list[Parcel]:
    return [parcel for parcel in film()[:-1] if parcel[Frames].shot == 0]


def repeated(before: Parcel) -> Parcel:
    """Return what the stages of the live preset make of a clip that only ends the shot."""
    last = before[Frames]
    arrays = {name: getattr(last, name) for name in Frames.SPEC}
    arrays = {name: array[-1:] for name, array in arrays.items() if array is not None}
    parcel: Parcel = {Frames: replace(last, **arrays, clip="end", overlap=1, ends_shot=True)}
    parcel[Overlay] = before[Overlay]
    for step, model in OF_CLIPS:
        stage = opened(step, model, Path(), Outcome())
        made = iterate(stage.process(**ports(type(stage)).take(parcel) or {}))
        parcel |= {type(message): message for message in made}
        stage.close()
    assert Motion in parcel
    return parcel


def events(outcome: Outcome) -> list[tuple[str, int, int]]:
    return sorted(
        (label, int(start), int(end))
        for one in outcome.messages
        if isinstance(one, Actions | Tracks)
        for label, start, end in zip(one.label, one.start_ns, one.end_ns, strict=True)
    )


@pytest.mark.parametrize(("step", "model"), REPORTING)
def test_events_are_those_of_a_stream_that_ends_there(
    step: str, model: str, tmp_path: Path
) -> None:
    parcels, ended, lost = first_shot(), Outcome(), Outcome()
    stage = opened(step, model, tmp_path, ended)
    list(feed(stage, parcels, ended))
    held = len(events(ended))
    finish(stage, ended)
    assert len(events(ended)) > held
    parcels[-1][Frames] = replace(parcels[-1][Frames], ends_shot=True)
    stage = opened(step, model, tmp_path, lost)
    list(feed(stage, parcels, lost))
    assert events(lost) == events(ended)
    finish(stage, lost)
    assert events(lost) == events(ended), "each once"


@pytest.mark.parametrize(("step", "model"), FOLDING)
def test_a_clip_without_new_frames_changes_no_result(step: str, model: str, tmp_path: Path) -> None:
    parcels, outcomes = first_shot(), [Outcome(), Outcome()]
    folders = [tmp_path / name / "run" for name in "ab"]
    endings = [[], [repeated(parcels[-1])]]
    for folder, outcome, ending in zip(folders, outcomes, endings, strict=True):
        folder.mkdir(parents=True)
        stage = opened(step, model, folder, outcome)
        list(feed(stage, parcels + ending, outcome))
        finish(stage, outcome)
    assert files(folders[0]) == files(folders[1])
    assert events(outcomes[0]) == events(outcomes[1])
    if step == "keyframe":
        assert same(outcomes[0].messages, outcomes[1].messages)
