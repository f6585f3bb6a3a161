"""Questions about a rendered room with plain things: the right moment, and the right place."""

from __future__ import annotations

import dataclasses
import json
import os
import shutil
import threading
import time
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import numpy as np
import pyarrow.parquet as pq
import pytest
from PIL import Image

import pipeline
from pipeline.cli.main import main
from pipeline.cli.search import as_dict
from pipeline.contract.wall_clock import FACTS
from pipeline.errors import UsageError
from pipeline.search import Filters, Moment, Question, find_runs, search
from pipeline.search.library import FILE, FOLDER, SCANNED, Index, encoder_of
from pipeline.search.pictures import picture_at
from pipeline.search.place import Place
from pipeline.search.search import TrackedObjects, _with_view
from pipeline.storage import RunFolder
from stages._geometry.transforms import align_cameras
from tests.support import results
from tests.support.scenes import Similarity, encode
from tests.support.scenes.colored_things import Furnished, furnished

THINGS = (
    *(("red", "ball"), ("blue", "box"), ("green", "ball"), ("yellow", "box")),
    *(("purple", "pole"), ("orange", "ball"), ("pink", "box")),
)
FPS = 10


@dataclass(frozen=True)
class Searched:
    """A run, and what is true about its film."""

    run: pipeline.Run
    scene: Furnished

    @property
    def true_world(self) -> Similarity:
        """What takes the world of the run to the true one."""
        cameras = self.run.cameras
        true = self.scene.film.T_world_camera[cameras.index]
        scale, R, t = align_cameras(cameras.T_world_camera, true)
        return Similarity(scale=scale, R=R, t=t)

    def off_m(self, thing: int, moment: Moment) -> float:
        """Return how far from a thing a moment says that it is."""
        if moment.position is None:
            return np.inf
        at = self.true_world(np.array([moment.position]))[0]
        return self.scene.distance_m(thing, at)

    def overlap(self, thing: int, moment: Moment) -> float:
        """Return the overlap (IoU) with the best stretch in which a thing is seen."""
        times = self.scene.film.pts_ns / 1e9
        seen = [self.scene.seen(i)[thing] > 0.002 for i in range(len(times))]
        edges = np.flatnonzero(np.diff([False, *seen, False]))
        best = 0.0
        for first, last in edges.reshape(-1, 2).tolist():
            start, end = times[first], times[last - 1]
            shared = min(end, moment.end_s) - max(start, moment.start_s)
            best = max(best, shared / (max(end, moment.end_s) - min(start, moment.start_s)))
        return best


@pytest.fixture(scope="module")
def searched(tmp_path_factory: pytest.TempPathFactory) -> Searched:
    folder = tmp_path_factory.mktemp("search")
    scene = furnished(2, THINGS, width=384, fps=FPS)
    encode(folder / "room.mp4", scene.film.images, fps=FPS)
    run = pipeline.run(
        folder / "room.mp4",
        out=folder / "runs" / "room",
        splat={"model": "none"},
        report={"model": "none"},
        export={"flow_video": False, "depth_video": False, "mesh": False, "colmap": False},
    )
    assert run.exit_code == 0
    return Searched(run, scene)


@pytest.mark.slow
def test_a_thing_is_found_in_time_and_space(searched: Searched) -> None:
    for thing, (color, shape) in enumerate(THINGS):
        answer = search([searched.run.folder], Question(text=f"Where is the {color} {shape}?"))
        assert not answer.notes
        best = answer.moments[0]
        assert searched.overlap(thing, best) > 0.5, (color, shape)
        assert searched.off_m(thing, best) < 0.1, (color, shape)
        assert best.T_world_camera is not None
        assert (searched.run.folder / str(best.picture)).is_file()


@pytest.mark.slow
def test_a_picture_from_another_view_finds_the_same_thing(searched: Searched) -> None:
    film = searched.scene.film
    for thing in (0, 3, 5):
        for i in range(len(film)):
            v, u = np.nonzero(searched.scene.seen_pixels(i, thing))
            if len(v) > 600 and min(v.min(), u.min()) > 6 and max(v.max() - 209, u.max() - 377) < 0:
                break
        crop = film.images[i][v.min() - 6 : v.max() + 6, u.min() - 6 : u.max() + 6]
        answer = search([searched.run.folder], Question(image=crop))
        assert searched.off_m(thing, answer.moments[0]) < 0.1


@pytest.mark.slow
def test_nothing_is_an_answer(searched: Searched) -> None:
    folder = searched.run.folder
    assert not search([folder], Question(text="a pink ball")).moments
    answer = search([folder], Question(text="a dog and a cat"))
    assert not answer.moments
    assert "not searched for: dog, cat" in answer.notes[0]
    assert "embed.model=dual_encoder" in answer.notes[0]


@pytest.mark.slow
def test_events_are_found_by_their_labels_alone_and_with_what_is_seen(searched: Searched) -> None:
    folder = searched.run.folder
    events = searched.run.events.to_pylist()
    pan = next(event for event in events if event["label"] == "pan-left")
    found = search([folder], Question(text="the camera turns left")).moments[0]
    assert (found.start_s, found.end_s) == (pan["start_s"], pan["end_s"])
    assert found.events == ("pan-left",)
    both = search([folder], Question(text="a red ball while the camera turns left")).moments
    assert both
    assert all(pan["start_s"] <= one.start_s < one.end_s <= pan["end_s"] for one in both)
    assert not search([folder], Question(text="the camera zooms")).moments


@pytest.mark.slow
def test_a_tracked_object_at_rest_has_a_position(
    searched: Searched, monkeypatch: pytest.MonkeyPatch
) -> None:
    """As a detector would name it, by its boxes alone."""
    film, rows = searched.scene.film, []
    for i in range(0, len(film), 3):
        v, u = np.nonzero(searched.scene.seen_pixels(i, 1))
        if len(v) > 100:
            rows.append((i, [u.min(), v.min(), u.max() + 1, v.max() + 1]))
    index = np.array([i for i, _ in rows])
    box = np.array([box for _, box in rows], np.float32)
    seen = results.tracks((0.5, 9.0, "suitcase", 1))
    tracks = dataclasses.replace(
        seen,
        observed_track=np.ones(len(rows), np.int64),
        observed_index=index,
        observed_ns=film.pts_ns[index],
        observed_box=box,
    )
    monkeypatch.setattr(TrackedObjects, "_tracks", tracks)
    run = searched.run
    moment = Moment(run=run.folder, start_s=0.5, end_s=9, score=1, frame=0, frame_s=4)
    assert searched.off_m(1, TrackedObjects(run).located(moment, 1)) < 0.1


@pytest.mark.slow
def test_the_picture_of_a_further_place_is_in_its_folder(
    searched: Searched, tmp_path: Path
) -> None:
    folder = shutil.copytree(searched.run.folder, tmp_path / "run")
    shutil.copytree(searched.run.folder, folder / "places" / "1")
    moment = _with_view(Moment(run=folder, start_s=0, end_s=4, score=1, frame_s=2, place=1))
    assert str(moment.picture).startswith("places/1/images/")
    assert (folder / str(moment.picture)).is_file()


@pytest.mark.slow
def test_a_place_that_the_camera_has_left_is_searched(
    searched: Searched, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = shutil.copytree(searched.run.folder, tmp_path / "run")
    earlier = folder / "places" / "earlier-2"
    earlier.mkdir(parents=True)
    for name in ("transforms.json", "points.ply", "images"):
        (folder / name).rename(earlier / name)
    best = search([folder], Question(text="a red ball")).moments[0]
    assert best.place == "earlier-2"
    assert searched.off_m(0, best) < 0.1
    assert (folder / str(best.picture)).parent == earlier / "images"
    turn = search([folder], Question(text="the camera turns left")).moments[0]
    assert (turn.place, turn.position) == ("earlier-2", None)
    assert turn.T_world_camera is not None
    assert np.array_equal(picture_at(pipeline.open(folder), 2), picture_at(searched.run, 2))

    near = [
        "search",
        str(folder),
        "a red ball",
        f"--near={','.join(map(str, best.position or ()))}",
    ]
    assert main(near) == 4, "the point is taken for one in another world"
    assert main([*near, "--place", "earlier-2"]) == 0
    assert "(place earlier-2)" in capsys.readouterr().out
    assert main([*near, "--place", "kitchen"]) == main([*near[:3], "--place", "1"]) == 2


@pytest.mark.slow
@pytest.mark.parametrize("broken", [False, True])
def test_a_time_without_poses_has_the_position_from_before_unless_a_break_is_between(
    searched: Searched, monkeypatch: pytest.MonkeyPatch, broken: bool
) -> None:
    folder, question = [searched.run.folder], Question(text="a yellow box")
    whole = max(search(folder, question).moments, key=lambda one: one.end_s - one.start_s)
    rest_s, look = whole.start_s + 0.7 * (whole.end_s - whole.start_s), Place.look

    def until_rest(place: Place, frame: int, at_s: float, *more: Any) -> Any:
        return look(place, frame, at_s, *more) if at_s < rest_s else None

    monkeypatch.setattr(Place, "look", until_rest)
    monkeypatch.setattr("pipeline.search.place.cuts_of", lambda _: np.array(broken * [rest_s]))
    (part,) = search(folder, question, Filters(start_s=rest_s, end_s=whole.end_s)).moments
    assert part.frame_s >= rest_s
    assert (part.position is None) == broken


@pytest.mark.slow
def test_filters(searched: Searched) -> None:
    folder = [searched.run.folder]
    question = Question(text="a yellow box")
    everything = search(folder, question).moments
    late = search(folder, question, Filters(start_s=4)).moments
    assert late
    assert len(late) < len(everything)
    assert all(moment.start_s >= 4 and moment.frame_s >= 4 for moment in late)
    # What is seen for longer than the time searched is found in it.
    longest = max(everything, key=lambda moment: moment.end_s - moment.start_s)
    start_s, end_s = longest.start_s + 0.3, longest.end_s - 0.3
    (part,) = search(folder, question, Filters(start_s=start_s, end_s=end_s)).moments
    assert start_s <= part.start_s <= part.frame_s <= part.end_s <= end_s
    x, y, z = everything[0].position or (0, 0, 0)
    near = Filters(near=(x, y, z), within=0.05)
    assert search(folder, question, near).moments
    assert not search(folder, question, Filters(near=(x + 3, y, z), within=0.5)).moments
    assert not search(folder, question, Filters(event="zoom-in")).moments
    assert not search(folder, question, Filters(track=99)).moments


@pytest.fixture(scope="module")
def library(searched: Searched, tmp_path_factory: pytest.TempPathFactory) -> Path:
    """More runs than are read one by one: the same one, and others without anything red."""
    folder = tmp_path_factory.mktemp("library")
    source = searched.run.folder
    plain = furnished(4, [("blue", "box")], width=192, fps=2)
    encode(folder / "plain.mp4", plain.film.images, fps=2)
    other = pipeline.run(
        folder / "plain.mp4",
        out=folder / "runs" / "plain",
        preset="understand",
        report={"model": "none"},
    )
    for n in range(SCANNED + 3):
        copy = folder / "runs" / f"{n:03d}"
        shutil.copytree(other.folder, copy)
    shutil.copytree(source, folder / "runs" / "its room")
    return folder / "runs"


def test_an_interrupted_run_in_a_folder_is_left_out(tmp_path: Path) -> None:
    for name, file in (("done", "manifest.json"), ("begun", ".reel3d/facts.json")):
        (tmp_path / name / file).parent.mkdir(parents=True)
        (tmp_path / name / file).write_text("{}")
    held = RunFolder.create(tmp_path / "running", resume=False)
    held.write_facts({})
    done, running = tmp_path / "done", tmp_path / "running"
    assert find_runs([tmp_path]) == [done]
    assert find_runs([tmp_path], or_running=True) == [done, running]
    held.close()
    assert find_runs([tmp_path], or_running=True) == [done]


@pytest.mark.slow
def test_a_place_is_searched_while_its_run_is_written_again(
    searched: Searched, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    question = Question(text="a red ball")
    (before, *_) = search([searched.run.folder], question).moments
    assert before.position is not None
    folder = tmp_path / "runs" / "room"
    shutil.copytree(searched.run.folder, folder)
    held = RunFolder.create(folder, resume=True)
    held.begin("{}")
    os.utime(folder / "embeddings.parquet", (time.time() - 600,) * 2)
    assert "frames of the last 10 min" in search([folder], question).notes[-1]
    os.utime(folder / "embeddings.parquet")
    answer = search(find_runs([tmp_path / "runs"], or_running=True), question)
    assert answer.notes == [
        f"{folder} is still being written: the answer covers what it has so far"
    ]
    assert answer.moments[0].position == pytest.approx(before.position)
    assert answer.moments[0].picture == before.picture
    assert main(["search", str(folder), "--like", f"{folder}@{before.frame_s}"]) == 0
    assert "is still being written" in capsys.readouterr().err
    # The table of frames may be older than the cameras.
    table = pq.read_table(folder / "frames.parquet")
    known = table.slice(0, table.num_rows // 2)
    pq.write_table(known, folder / "frames.parquet")
    cameras = pipeline.open(folder, or_running=True).cameras
    assert 0 < len(cameras) < len(searched.run.cameras)
    assert cameras.index[-1] <= known["index"][-1].as_py()
    held.close()
    with pytest.raises(UsageError, match="holds no complete run; `reel3d run … --resume`"):
        search([folder], question)


@pytest.mark.slow
def test_a_large_library_is_indexed(library: Path) -> None:
    runs = find_runs([library])
    assert len(runs) > SCANNED
    answer = search(runs, Question(text="a red ball"))
    assert answer.runs == len(runs)
    assert answer.moments[0].run.name == "its room"
    assert answer.notes == []
    # An image is searched for in the same way, except where no frame was encoded.
    red = np.full((90, 160, 3), (200, 20, 20), np.uint8)
    (runs[0] / FILE).rename(runs[0] / "away")
    answer = search(runs, Question(image=red))
    (runs[0] / "away").rename(runs[0] / FILE)
    assert answer.runs == len(runs) - 1
    assert answer.moments
    (note,) = answer.notes
    assert note.startswith(f"1 of {len(runs)} runs were left out: {runs[0]} was not encoded")
    # What changes is noticed: a run that is gone, and one that comes back.
    (library / "its room").rename(library.parent / "away")
    gone = search(find_runs([library]), Question(text="a red ball"))
    assert not any(moment.score > 0.9 for moment in gone.moments)
    (library.parent / "away").rename(library / "its room")
    again = search(find_runs([library]), Question(text="a red ball"))
    assert again.moments[0].run.name == "its room"


@pytest.mark.slow
def test_two_searches_may_index_at_once(library: Path) -> None:
    shutil.rmtree(library / FOLDER, ignore_errors=True)
    runs = find_runs([library])
    model = encoder_of(runs[0])
    assert model is not None
    errors: list[BaseException] = []

    def update() -> None:
        try:
            Index(library, model).update(runs)
        except BaseException as error:
            errors.append(error)

    threads = [threading.Thread(target=update) for _ in range(3)]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    assert not errors
    index = Index(library, model)
    assert index.rows == sum(pq.read_metadata(run / FILE).num_rows for run in runs)


def test_moments_of_a_camera_have_wall_clock_times(tmp_path: Path) -> None:
    moment = Moment(run=tmp_path, start_s=1.5, end_s=61, score=1, frame_s=2)
    assert "start_utc" not in as_dict(moment)
    (tmp_path / FACTS).parent.mkdir()
    (tmp_path / FACTS).write_text('{"probe": {"started_at": "2026-02-01T00:00:00.125Z"}}')
    times = [as_dict(moment)[key] for key in ("start_utc", "end_utc")]
    assert times == ["2026-02-01T00:00:01.625Z", "2026-02-01T00:01:01.125Z"]


@pytest.mark.slow
def test_the_command(
    searched: Searched, capsys: pytest.CaptureFixture[str], tmp_path: Path
) -> None:
    folder = str(searched.run.folder)
    assert main(["search", folder, "a red ball", "--json"]) == 0
    (line, *_) = capsys.readouterr().out.splitlines()
    moment = json.loads(line)
    assert moment["run"] == folder
    assert moment["score"] > 0.5
    assert len(moment["position"]) == 3
    assert main(["search", folder, "a red ball"]) == 0
    assert "images/" in capsys.readouterr().out
    assert main(["search", folder, "a white pole"]) == 4
    assert "nothing like it in 1 run" in capsys.readouterr().err
    image = Image.fromarray(np.full((90, 160, 3), (200, 20, 20), np.uint8))
    image.save(tmp_path / "red.png")
    assert main(["search", folder, "--image", str(tmp_path / "red.png")]) == 0
    # The green ball is in the middle of the picture at that time.
    capsys.readouterr()
    assert main(["search", folder, "--like", f"{folder}@6.2", "--json"]) == 0
    (line, *_) = capsys.readouterr().out.splitlines()
    found = Moment(**{**json.loads(line), "run": searched.run.folder})
    assert searched.off_m(THINGS.index(("green", "ball")), found) < 0.1


@pytest.mark.slow
def test_a_moment_of_a_run_without_poses_can_be_searched_for(
    searched: Searched, tmp_path: Path
) -> None:
    posed = picture_at(searched.run, 6.2)
    assert posed is not None
    shutil.copytree(
        searched.run.folder, tmp_path / "run", ignore=shutil.ignore_patterns("transforms.json")
    )
    run = pipeline.open(tmp_path / "run")
    small = picture_at(run, 6.2)
    assert small is not None
    assert small.shape[1] == 240
    assert np.abs(np.median(small, (0, 1)) - np.median(posed, (0, 1))).max() < 10
    assert picture_at(run, 60.0) is None


@pytest.mark.parametrize(
    ("words", "message"),
    [
        (["runs", ""], "there is nothing to search for"),
        (["runs", "word " * 10_000], "has 10000 words; at most 200 are allowed"),
        (["a ball"], "name the runs to search before 'a ball'"),
        (["runs"], "write what to find in runs"),
        (["nowhere", "a ball"], "there is no folder nowhere"),
        (["runs", "--image", "notes.txt"], "cannot be read as an image"),
        (["runs", "--image", "none.png"], "there is no image none.png"),
        (["runs", "--like", "runs"], "--like must be RUN@SECONDS"),
        (["runs", "a ball", "--near", "1,2"], "--near must be X,Y,Z"),
        (["runs", "a ball", "--limit", "0"], "--limit must be at least 1"),
        (["runs", "a ball"], "runs holds no run"),
    ],
)
def test_what_cannot_be_searched(
    words: list[str],
    message: str,
    tmp_path: Path,
    monkeypatch: pytest.MonkeyPatch,
    capsys: pytest.CaptureFixture[str],
) -> None:
    monkeypatch.chdir(tmp_path)
    (tmp_path / "runs").mkdir()
    (tmp_path / "notes.txt").write_text("not an image")
    assert main(["search", *words]) == 2
    assert message in capsys.readouterr().err.replace("\n", " ")


@pytest.mark.slow
def test_damaged_features(searched: Searched, tmp_path: Path) -> None:
    shutil.copytree(searched.run.folder, tmp_path / "run")
    (tmp_path / "run" / FILE).write_bytes(b"PAR1 nonsense")
    with pytest.raises(UsageError, match=r"embeddings\.parquet is broken"):
        search([tmp_path / "run"], Question(text="a red ball"))
    (tmp_path / "run" / FILE).unlink()
    with pytest.raises(UsageError, match="was not encoded"):
        search([tmp_path / "run"], Question(image=np.zeros((9, 9, 3), np.uint8)))


def test_an_object_at_rest_is_found_by_its_name(tmp_path: Path) -> None:
    folder = results.finished(tmp_path / "run")
    chair = results.objects("folding chair", (0.1, 0.2, 3.0), seen_s=(0.1, 0.2, 4.0))
    results.export("objects", folder, [(chair,)])
    found = search([folder], Question(text="Where are the chairs?"))
    assert found.notes == []
    assert [(one.start_s, one.end_s) for one in found.moments] == [(0.1, 0.2), (4.0, 4.0)]
    assert found.moments[0].position == pytest.approx((0.1, 0.2, 3.0))
    assert found.moments[0].events == ("folding chair",)
    assert pipeline.open(folder).objects.label == ("folding chair",)


def test_a_listed_run_that_has_failed_since_is_left_out(tmp_path: Path) -> None:
    question = Question(text="red")
    with pytest.raises(UsageError, match="holds no complete run"):
        search([tmp_path], question)
    (note,) = search([tmp_path], question, listed=True).notes
    assert note.startswith(f"left out: {tmp_path} holds no complete run")
