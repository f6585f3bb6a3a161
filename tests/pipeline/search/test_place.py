"""Which place and pose a time has in a run of several places."""

from dataclasses import replace
from pathlib import Path

import numpy as np
import pyarrow as pa
import pyarrow.parquet as pq
import pytest
from PIL import Image

import pipeline
from pipeline.ask.evidence import _way
from pipeline.cli.main import main
from pipeline.search import Filters, Moment, Question, search
from pipeline.search.pictures import picture_at
from pipeline.search.place import breaks_of, places_of
from pipeline.search.search import TrackedObjects, _with_view
from pipeline.storage import RunFolder
from tests.support import results
from tests.support.splatted import room


def with_places(folder: Path, cut_s: float, *times_s: list[float]) -> pipeline.Run:
    """Write a run of 100 frames a second, with a place for each list of times of keyframes."""
    views = room()[1]
    for number, times in enumerate(times_s):
        index = np.rint(100 * np.array(times)).astype(np.int64)
        index = np.concatenate([index, 1000 + np.arange(len(views.index) - len(index))])
        one = replace(views, index=index, pts_ns=index * 10**7)
        results.export("transforms", folder / f"places/{number}" if number else folder, [(one,)])
    pts_s = np.arange(1100) / 100
    table = {"index": np.arange(1100), "pts_s": pts_s, "shot": (pts_s >= cut_s).astype(np.int32)}
    table["keyframe"] = np.isin(table["index"], [100, 150, 300])
    pq.write_table(pa.table(table), folder / "frames.parquet")
    RunFolder(folder).complete({"artifacts": [], "stages": []})
    return pipeline.open(folder)


def viewed(run: pipeline.Run, at_s: float) -> Moment:
    return _with_view(Moment(run=run.folder, start_s=at_s, end_s=at_s, score=1, frame_s=at_s))


@pytest.mark.parametrize(("cut_s", "at_s", "place"), [(2, 1.95, 1), (2, 2, 0), (9, 1.6, 1)])
def test_a_time_is_in_the_nearest_place_of_its_shot(
    tmp_path: Path, cut_s: float, at_s: float, place: int
) -> None:
    assert viewed(with_places(tmp_path, cut_s, [2, 2.5], [1, 1.5]), at_s).place == place


def test_where_stretches_overlap_a_time_is_in_the_finished_one(tmp_path: Path) -> None:
    with_places(tmp_path, 20, [1, 1.4, 1.8], [0.5, 1, 1.2, 1.4])
    (tmp_path / "places" / "1").rename(tmp_path / "places" / "earlier-1")
    run = pipeline.open(tmp_path)
    assert [viewed(run, at_s).place for at_s in (0.6, 1.0, 1.2)] == ["earlier-1", 0, 0]


def test_a_picture_of_the_storyboard_is_of_the_same_shot(tmp_path: Path) -> None:
    run = with_places(tmp_path, 5.2, [1, 1.5])
    Image.fromarray(np.array([[0, 255]], np.uint8)).save(tmp_path / "sheet.png")
    cues = (f"00:00:0{s} --> …\nsheet.png#xywh={x},0,1,1\n" for x, s in enumerate((4.7, 5.2)))
    (tmp_path / "storyboard.vtt").write_text("\n".join(cues), encoding="utf-8")
    assert [picture_at(run, at_s).max() for at_s in (5.1, 5.2)] == [0, 255]


def test_a_pose_is_not_interpolated_across_a_cut(tmp_path: Path) -> None:
    run = with_places(tmp_path, 2, [1.5, 2.1])
    np.testing.assert_allclose(viewed(run, 1.9).T_world_camera, run.cameras.T_world_camera[0])


def test_the_links_to_the_largest_place_open_as_the_run(tmp_path: Path) -> None:
    with_places(tmp_path, 2, [2, 2.5], [1, 1.5])
    for name in ("scene.glb", "places/1/scene.glb"):
        (tmp_path / name).write_text(name)
    RunFolder(tmp_path).relist({"scene.glb": "scene", "places/1/scene.glb": "scene"})
    assert (tmp_path / "places/0/scene.glb").read_text() == "scene.glb"
    assert pipeline.open(tmp_path / "places" / "0").frames.num_rows == 1100


def test_only_the_links_to_the_largest_place_are_renewed(tmp_path: Path) -> None:
    with_places(tmp_path, 2, [2, 2.5], [1, 1.5])
    (tmp_path / "places/0").mkdir()
    (tmp_path / "places/0/stale.ply").symlink_to("../../stale.ply")
    for name in ("scene.glb", "places/1/scene.glb", "places/0/scene.glb", "places/0/tour.mp4"):
        (tmp_path / name).write_text(name)
    RunFolder(tmp_path).relist({"scene.glb": "scene", "places/1/scene.glb": "scene"})
    held = {path.name: path.read_text() for path in (tmp_path / "places/0").iterdir()}
    assert held == {"scene.glb": "scene.glb", "tour.mp4": "places/0/tour.mp4"}


def test_exports_that_a_resume_has_left_are_no_place(tmp_path: Path) -> None:
    run = with_places(tmp_path, 2, [2, 2.5], [1, 1.5])
    names = ["places/1/scene.glb", "places/2/scene.glb", "places/2/kitti/poses.txt"]
    for name in names:
        (tmp_path / name).parent.mkdir(exist_ok=True)
        (tmp_path / name).touch()
    RunFolder(tmp_path).write_facts({"exported": names})
    assert [place.place for place in run.places] == [0, 1]
    RunFolder(tmp_path).write_facts({"exported": [1]})
    assert len(run.places) == 3


def test_places_share_the_table_of_frames(tmp_path: Path) -> None:
    run = with_places(tmp_path, 2, [2, 2.5], [1, 1.5])
    assert run.places[1].frames is run.frames


def test_a_question_learns_when_the_camera_was_elsewhere(tmp_path: Path) -> None:
    run = with_places(tmp_path, 20, [1, 9], [4, 5])
    place = places_of(run)[0]
    assert "except" not in _way(place, [np.array([1.0, 5.0])])[0], "a stretch of the same way"
    (line,) = _way(place, [np.array([4.0, 5.0])])
    steps = np.linalg.norm(np.diff(run.cameras.T_world_camera[:, :3, 3], axis=0), axis=1)
    assert f"moved {steps[1:].sum():.1f} units" in line
    assert "except for other places at 1.0-9.0 s" in line


def test_an_object_that_moves_in_one_place_does_not_rest_in_another(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    count = len(room()[1].index)
    run = with_places(tmp_path, 20, *([first + n / 10 for n in range(count)] for first in (1, 5)))
    cameras, other = (place.cameras for place in run.places)
    point = cameras.T_world_camera[count // 2] @ (0, 0, 2, 1)
    seen = (cameras.K @ (np.linalg.inv(cameras.T_world_camera) @ point)[:, :3, None])[..., 0]
    moving = np.random.default_rng(0).uniform(0, 1, (count, 2)) * (other.width, other.height)
    middles = np.concatenate([seen[:, :2] / seen[:, 2:], moving])
    index = np.concatenate([cameras.index, other.index]).astype(np.int64)
    tracks = replace(
        results.tracks((1.0, 9.0, "suitcase", 1)),
        observed_track=np.ones(len(index), np.int64),
        observed_index=index,
        observed_ns=index * 10**7,
        observed_box=np.hstack([middles - 8, middles + 8]).astype(np.float32),
    )
    monkeypatch.setattr(TrackedObjects, "_tracks", tracks)
    moment = Moment(run=tmp_path, start_s=1, end_s=9, score=1, frame_s=1.2)
    assert TrackedObjects(run).located(moment, 1).position == pytest.approx(point[:3], abs=0.01)
    assert TrackedObjects(run).located(replace(moment, frame_s=5.2), 1).position is None


def test_the_camera_may_be_elsewhere_after_a_cut_and_a_keyframe_without_a_pose(
    tmp_path: Path,
) -> None:
    run = with_places(tmp_path, 5, [1, 1.2], [1.5, 2])
    assert breaks_of(run, places_of(run)) == pytest.approx([3, 4.995])


def test_a_place_that_does_not_exist_is_named(tmp_path: Path) -> None:
    with_places(tmp_path, 5, [1, 1.2], [1.5, 2])
    answer = search([tmp_path], Question(text="red"), Filters(near=(0, 0, 0), place="earlier-9"))
    assert answer.notes == [f"{tmp_path} has no place earlier-9, only 0, 1"]


def test_only_a_report_that_exists_is_opened(
    tmp_path: Path, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    folder, opened = results.finished(tmp_path / "run"), list[str]()
    monkeypatch.setattr("webbrowser.open", opened.append)
    assert main(["search", str(folder), "dog", "--open"]) == 0
    assert "has no report to open" in capsys.readouterr().err
    (folder / "report.html").touch()
    assert main(["search", str(folder), "dog", "--open"]) == 0
    assert [address.rpartition("/")[2] for address in opened] == ["report.html#t=0.40"]
