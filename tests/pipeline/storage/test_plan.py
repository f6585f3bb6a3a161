"""Which results of an earlier run a change of options outdates."""

from pathlib import Path

import pytest

from pipeline.chain import wire
from pipeline.config import load
from pipeline.contract.places import DROPPED
from pipeline.errors import NotResumable, UsageError
from pipeline.storage.plan import PlannedStage, growth_keys, plan, stream_keys
from pipeline.storage.run_folder import Entry, RunFolder


def test_a_growing_place_needs_other_keyframes(tmp_path: Path) -> None:
    def keys(option: str) -> dict[str, str]:
        chain = wire(load(overrides=[option], uri="film.mp4").choices)
        folder = RunFolder(tmp_path)
        return {stage.name: stage.key for stage in plan(chain, folder, "source", 0)}

    whole, other, grown = map(keys, ("pose.model=colmap", "pose.overlap=3", "pose.model=odometry"))
    assert whole["keyframe/parallax"] == other["keyframe/parallax"] != grown["keyframe/parallax"]
    assert whole["flow/dis"] == grown["flow/dis"]


def plan_of_camera(folder: RunFolder, *options: str) -> list[PlannedStage]:
    config = load(preset="live", overrides=options, uri="rtsp://camera/live")
    return plan(wire(config.choices), folder, "source", 0)


def plan_of_odometry(folder: RunFolder, *options: str, uri: str = "film.mp4") -> list[PlannedStage]:
    config = load(overrides=["pose.model=odometry", *options], uri=uri)
    return plan(wire(config.choices), folder, "source", 0)


@pytest.fixture
def recording(tmp_path: Path) -> RunFolder:
    """The ledger of a camera run in which every stage has ended, with a file of each exporter."""
    folder = RunFolder(tmp_path)
    for planned in plan_of_camera(folder):
        entry = Entry(planned.key, "made")
        if planned.link.step == "export":
            (tmp_path / planned.link.choice.model).write_text("recorded")
            entry.artifacts = [folder.describe(planned.link.choice.model, "file")]
        folder.record(planned.name, entry)
    folder.write_facts({"probe": {"kind": "camera"}})
    return folder


@pytest.mark.parametrize(
    ("option", "why"),
    [
        ("decode.for_s=3", "read again for decode/camera, which differs"),
        ("embed.fps=2", "read again for embed/appearance"),
        ("export.flow_video=on", "read again for export/flow_video, which is missing"),
        ("keyframe.spacing_s=0.5", "read again for keyframe/parallax"),
        ("fuse.voxel=0.01", "remove the places that the camera has left"),
    ],
)
def test_a_recording_is_not_replaced(recording: RunFolder, option: str, why: str) -> None:
    before = dict(recording.entries), sorted(recording.path.iterdir())
    with pytest.raises(NotResumable, match=why):
        plan_of_camera(recording, option, "splat.seconds=5", "export.storyboard=none")
    assert (recording.entries, sorted(recording.path.iterdir())) == before


def test_later_steps_of_a_recording_are_repeated(recording: RunFolder) -> None:
    def steps(option: str) -> set[str]:
        return {p.link.step for p in plan_of_camera(recording, option) if p.action == "run"}

    assert steps("splat.seconds=5") == {"splat", "export"}
    recording.entries["export/earlier_places"].artifacts.clear()
    # The saved keyframes of a long way are only its last stretch.
    metrics = recording.entries["keyframe/parallax"].meter.metrics
    metrics[DROPPED] = 40
    with pytest.raises(NotResumable, match="remove the places"):
        steps("fuse.voxel=0.01")
    del metrics[DROPPED]
    assert steps("fuse.voxel=0.01") == {"fuse", "objects", "splat", "export"}


def test_a_file_added_to_an_earlier_place_refuses_no_resume(recording: RunFolder) -> None:
    (recording.path / "earlier_places").write_text("changed by the user")
    planned = plan_of_camera(recording, "splat.seconds=5")
    assert {p.link.step for p in planned if p.action == "run"} == {"splat", "export"}


@pytest.mark.parametrize(
    ("option", "stays"),
    [
        ("splat.steps=5", True),
        ("decode.start_s=5", False),
        ("export.mesh=off", False),
        ("pose.model=none", False),
    ],
)
def test_a_place_that_grew_with_other_options_is_removed(
    tmp_path: Path, option: str, stays: bool
) -> None:
    RunFolder(tmp_path).write_facts({"growth": growth_keys(plan_of_odometry(RunFolder(tmp_path)))})
    names = "places/earlier-1/points.ply", "splats.ply", "splats.edited.ply"
    for name in names:
        (tmp_path / name).parent.mkdir(parents=True, exist_ok=True)
        (tmp_path / name).touch()
    plan_of_odometry(RunFolder(tmp_path), option)
    assert [(tmp_path / name).exists() for name in names] == [stays, stays, True]


def test_saved_keyframes_are_reconstructed_although_an_export_had_not_ended(
    recording: RunFolder,
) -> None:
    planned = plan_of_camera(recording)
    recording.write_facts({**recording.facts(), "stream": stream_keys(planned)})
    unfinished = {"embed/appearance", "export/embeddings", "export/frames"}
    for one in planned:
        if one.link.part > 0 or one.name in {*unfinished, "export/events"}:
            del recording.entries[one.name]
    with pytest.raises(NotResumable, match="export/flow_video, which is missing"):
        plan_of_camera(recording, "export.flow_video=on")
    planned = plan_of_camera(recording)
    runs = {one.name for one in planned if one.action == "run"}
    assert runs == {"export/events", *(one.name for one in planned if one.link.part)}
    assert {one.name for one in planned if one.meter.losses} == unfinished
    assert (recording.path / "frames").read_text() == "recorded"
    del recording.entries["action/motion"]
    assert not any(one.action == "run" for one in plan_of_camera(recording) if not one.link.part)
    del recording.entries["keyframe/parallax"]
    with pytest.raises(NotResumable, match="keyframe/parallax, which is missing"):
        plan_of_camera(recording)


@pytest.mark.parametrize("option", ["export.colmap=off", "export.colmap.image_format=png"])
@pytest.mark.parametrize("uri", ["film.mp4", "rtsp://camera/live"])
def test_exports_follow_the_files_that_they_refer_to(tmp_path: Path, option: str, uri: str) -> None:
    def keys(*options: str) -> set[tuple[str, str]]:
        return {(p.name, p.key) for p in plan_of_odometry(RunFolder(tmp_path), *options, uri=uri)}

    outdated = {name.removeprefix("export/") for name, _ in keys() - keys(option)}
    assert outdated == {"colmap", "transforms", *(["earlier_places"] if uri == "film.mp4" else [])}


@pytest.mark.parametrize("name", ["transforms", "trajectory"])
def test_earlier_places_are_not_lost_for_lack_of_an_export(name: str) -> None:
    options = ["pose.model=odometry", f"export.{name}=off"]
    with pytest.raises(UsageError, match=f"set export.{name}=on, or export.earlier_places=off"):
        wire(load(overrides=options, uri="film.mp4").choices)
    wire(load(overrides=[*options, "export.earlier_places=off"], uri="film.mp4").choices)


@pytest.mark.parametrize("unfinished", [False, True])
def test_unfinished_places_of_a_file_are_made_again(tmp_path: Path, unfinished: bool) -> None:
    folder = RunFolder(tmp_path)
    for one in plan_of_odometry(folder):
        folder.record(one.name, Entry(one.key, "made"))
    if unfinished:
        (tmp_path / "place").touch()
        folder.entries["export/earlier_places"].artifacts = [folder.describe("place", "file")]
    planned = plan_of_odometry(folder, "export.mesh=off")
    runs = {one.link.step for one in planned if one.action == "run"}
    assert ("pose" in runs) == unfinished
