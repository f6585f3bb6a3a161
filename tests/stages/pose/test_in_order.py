"""`pose/colmap` maps a video in order where COLMAP's mapper cannot follow it, and only there."""

import json
import subprocess
import sys
from dataclasses import replace
from pathlib import Path
from typing import Any

import numpy as np
import pytest

from benchmarks import walks
from pipeline.contract import Context, Event, Keyframes, Loss, Progress, Views
from stages.pose import _structure, colmap
from stages.pose._attempts import Attempt
from stages.pose._growing.growing_models import GrowingModels
from stages.pose._mapping.focal_length import STABILIZED_WARNING
from stages.pose._matching.selection import select
from tests.stages.pose import test_rolling_shutter as shutter
from tests.stages.pose import test_stabilizer as stabilizer
from tests.stages.pose import test_turns as turns
from tests.stages.pose.test_pose import pose
from tests.stages.pose.test_zoom import warnings
from tests.support.scenes import Segment, encode, film
from tests.support.scenes.rolling import READOUT_S, rolling, unsteady
from tests.support.scenes.staged import staged

pytestmark = pytest.mark.slow


def mapped(keyframes: Keyframes, **options: Any) -> tuple[Any, list[Event]]:
    """Return the places and reports of a file, without the slower strategies."""
    return pose(replace(keyframes, growing=False), features=500, attempts=1, **options)


def losses(events: list[Event]) -> list[str]:
    return [one.what for one in events if isinstance(one, Loss)]


@pytest.mark.parametrize("start", [0, turns.TURN.start])
def test_a_look_around_does_not_split_the_place(start: int) -> None:
    keyframes, truth = turns.filmed(0.05)
    keyframes = select(keyframes, keyframes.index >= start)
    views, events = mapped(keyframes)
    assert isinstance(views, Views)
    turns.assert_whole(views, keyframes, truth)
    assert not losses(events)
    assert sum("turns on the spot" in text for text in warnings(events)) == 1


def test_a_tripod_still_splits_it() -> None:
    """Nothing carries the scale from one walk to the other."""
    places, _ = mapped(turns.filmed(0.0, 0.0, 20)[0])
    assert len(places) == 2


@pytest.mark.parametrize("tracks", [True, False], ids=["own matches", "those of the front end"])
def test_a_rolling_shutter_is_corrected(tracks: bool, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(colmap.Model, "tracks", tracks)
    keyframes, truth = shutter.filmed()
    views, events = mapped(keyframes)
    shutter.assert_corrected(views, truth)
    assert shutter.readouts_ms(events) == pytest.approx([1000 * READOUT_S], rel=0.15)
    assert not losses(events)


def test_a_video_is_mapped_in_order_once_and_with_progress(monkeypatch: pytest.MonkeyPatch) -> None:
    """That model is too small to complete COLMAP's, and is needed when this proves doubtful."""
    monkeypatch.setattr(Attempt, "is_complete", lambda *_: False)
    monkeypatch.setattr(Attempt, "enters_turn", lambda _: True)
    monkeypatch.setattr(_structure, "CORRECTED_SHARE", 2)
    keyframes, truth = shutter.filmed()
    views, events = mapped(keyframes)
    shutter.assert_corrected(views, truth)
    count = len(keyframes.index)
    done = [one.done for one in events if isinstance(one, Progress) and one.total == count]
    assert done == [*range(1, count + 1)]


def test_a_stabilizer_is_corrected() -> None:
    keyframes, truth, _ = stabilizer.filmed(stabilizer.WALK, stabilizer.TURN, stabilizer.WALK)
    views, events = mapped(keyframes)
    stabilizer.assert_corrected(views, truth)
    assert stabilizer.offsets_px(events)
    assert not losses(events) + warnings(events)


def test_both_places_are_corrected_where_a_stabilizer_hides_the_motion_in_a_turn() -> None:
    whole = unsteady(walks.KINDS["walk, look around, walk"](22), walks.STABILIZED_TREMOR, 27)
    keyframes, truth = walks.keyframes_of(whole, stabilized=True)
    places, events = mapped(keyframes)
    assert sum(len(views.index) for views in places) == len(keyframes.index)
    assert max(shutter.error_percent(views, truth) for views in places) < 2 * turns.BAR_PERCENT
    assert not losses(events)


def test_the_focal_length_of_a_straight_way_with_a_stabilizer_is_reported_as_open() -> None:
    _, events = mapped(stabilizer.filmed(stabilizer.AHEAD)[0])
    assert warnings(events) == [STABILIZED_WARNING]


@pytest.mark.parametrize("case", ["turned off", "photographs", "another cause"])
def test_other_doubtful_models_are_reported_and_not_mapped_in_order(
    case: str, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.delattr(GrowingModels, "add")
    keyframes = shutter.filmed()[0]
    keyframes, options = select(keyframes, keyframes.index < 9), {}
    if case == "turned off":
        options = {"rolling_shutter": False, "stabilizer": False}
    elif case == "photographs":
        keyframes = replace(keyframes, names=tuple(f"{i}.png" for i in keyframes.index))
    else:
        # Nothing explains the residuals without the image motion.
        keyframes = replace(keyframes, velocity=None)
    assert losses(mapped(keyframes, **options)[1]) == ["reliable poses"]


def test_places_are_joined_with_their_corrected_images() -> None:
    keyframes, truth = shutter.filmed()
    stage = colmap.Model(colmap.Config(features=500))
    stage.open(Context(threads=1))
    halves = [stage._reconstruct(select(keyframes, keyframes.index // 6 == n)) for n in (0, 1)]
    both = stage._joined(keyframes, *halves)
    assert both is not None
    assert shutter.error_percent(stage._views(both), truth) < shutter.BAR_PERCENT


def test_the_command_corrects_a_rolling_shutter_by_default(tmp_path: Path) -> None:
    whole = staged(film([Segment("truck-right", 2.5, 0.7)], 0, width=480, height=270, jitter=10))
    video, out = tmp_path / "phone.mp4", tmp_path / "run"
    encode(video, np.stack([rolling(whole, i, image) for i, image in enumerate(whole.images)]))
    words = ["run", video, "--out", out, "--quiet", "splat.model=none", "report.model=none"]
    subprocess.run([sys.executable, "-m", "pipeline.cli", *words], check=True)
    stages = json.loads((out / "manifest.json").read_text(encoding="utf-8"))["stages"]
    (metrics,) = (one["metrics"] for one in stages if one["step"] == "pose")
    assert metrics["readout_ms"] == pytest.approx(1000 * READOUT_S, rel=0.2)
