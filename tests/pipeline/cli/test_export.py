"""`reel3d export`: a finished run gets further formats, without its source."""

import json
import shutil
from pathlib import Path

import pytest

import pipeline
from pipeline.api.export import export
from pipeline.ask.evidence import evidence
from pipeline.cli.main import main
from pipeline.config import exporters
from pipeline.errors import PartNotMade, UsageError
from pipeline.storage import RunFolder
from tests.support import results
from tests.support.media import numbered, write_video


@pytest.fixture(scope="module")
def run(short_film: Path, tmp_path_factory: pytest.TempPathFactory) -> pipeline.Run:
    """A run whose source is gone."""
    parent = tmp_path_factory.mktemp("export")
    film = parent / "gone.mp4"
    film.write_bytes(short_film.read_bytes())
    run = pipeline.run(
        film, out=parent / "run", preset="understand", sample={"model": "fps", "fps": 15}
    )
    film.unlink()
    return run


def test_what_the_run_saved_becomes_further_files(
    run: pipeline.Run, capsys: pytest.CaptureFixture[str]
) -> None:
    assert main(["export", str(run.folder), "--to", "activitynet"]) == 0
    written = run.folder / "activitynet.json"
    assert capsys.readouterr().out == f"{written}\n"
    labels = [row["label"] for row in json.loads(written.read_text())["results"]["run"]]
    kinds = zip(run.events["label"].to_pylist(), run.events["kind"].to_pylist(), strict=True)
    assert labels == [label for label, kind in kinds if kind != "shot"]
    listed = [artifact["path"] for artifact in pipeline.open(run.folder).manifest["artifacts"]]
    assert listed.count("activitynet.json") == 1
    assert run.export("activitynet") == [written]


@pytest.mark.parametrize(
    ("words", "said"),
    [
        (["flo"], "needs the frames and motion, which .* has not saved; .*export.flo=on` makes it"),
        (["splats"], "needs the splats, which .* has not saved"),
        (["splat_vidoe"], "export has no model 'splat_vidoe'.*did you mean 'splat_video'"),
        (["spz", "export.spz.bits=3"], "export.spz has no option 'bits'"),
        (["spz", "depth.model=none"], "only options of formats apply here"),
    ],
)
def test_what_cannot_be_exported_is_said_in_one_line(
    run: pipeline.Run, capsys: pytest.CaptureFixture[str], words: list[str], said: str
) -> None:
    assert main(["export", str(run.folder), "--to", *words]) == 2
    lines = capsys.readouterr().err.strip().splitlines()
    assert len(lines) == 1
    with pytest.raises(UsageError, match=said):
        raise UsageError(lines[0])


def test_a_camera_is_not_advised_to_resume(
    run: pipeline.Run, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    folder = shutil.copytree(run.folder, tmp_path / "camera")
    RunFolder(folder).write_facts({"probe": {"kind": "camera"}})
    assert main(["export", str(folder), "--to", "flo"]) == 2
    assert "give export.flo=on to `reel3d watch`" in capsys.readouterr().err


def test_a_format_without_its_input_does_not_hide_the_files_of_the_others(
    run: pipeline.Run, capsys: pytest.CaptureFixture[str], caplog: pytest.LogCaptureFixture
) -> None:
    assert run.export("activitynet", "spz") == [run.folder / "activitynet.json"]
    assert "export.spz needs the splats" in caplog.text
    assert main(["export", str(run.folder), "--to", "activitynet", "spz"]) == 4
    printed = capsys.readouterr()
    assert printed.out == f"{run.folder / 'activitynet.json'}\n"
    assert "export.spz needs the splats" in printed.err


def test_without_poses_their_loss_is_the_reason_and_no_option_is_advised(
    tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    film = write_video(tmp_path / "still.mp4", [numbered(0)] * 12)
    folder = pipeline.run(film, out=tmp_path / "run", preset="reconstruct").folder
    RunFolder(folder).write_facts({"probe": {"kind": "camera"}})
    assert main(["export", str(folder), "--to", "spz"]) == 4
    assert "pose/colmap found nothing to make them from: no parallax" in capsys.readouterr().err
    assert main(["render", str(folder), str(tmp_path / "a.png")]) == 2
    assert "--resume" not in capsys.readouterr().err


def test_only_finished_runs_are_exported(tmp_path: Path) -> None:
    assert main(["export", str(tmp_path), "--to", "spz"]) == 2


@pytest.mark.parametrize("words", [["export", "--to", "spz"], ["view"], ["render", "a.png"]])
def test_the_folder_of_several_cameras_is_no_unfinished_run(
    run: pipeline.Run, tmp_path: Path, capsys: pytest.CaptureFixture[str], words: list[str]
) -> None:
    yard = shutil.copytree(run.folder, tmp_path / "yard")
    assert main([words[0], str(tmp_path), *words[1:]]) == 2
    assert f"holds run folders; give one of them, such as {yard}" in capsys.readouterr().err


def test_all_runs_of_a_folder_are_on_one_page(
    run: pipeline.Run, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    bad = run.folder.parent / "<img onerror=alert(1)>"
    (bad / ".reel3d").mkdir(parents=True)
    (bad / ".reel3d" / "ledger.json").write_text("{}")
    assert main(["index", str(run.folder.parent)]) == 0
    page = (run.folder.parent / "index.html").read_text()
    assert page.count('class="card"') == 2
    assert 'href="run/report.html"' in page
    assert "<img onerror" not in page
    assert "Not finished" in page
    assert f"{run.manifest['started'][:16].replace('T', ' ')} UTC" in page
    assert main(["index", str(tmp_path)]) == 2
    assert "there is no run folder in" in capsys.readouterr().err


def test_a_resume_keeps_given_events_and_reports_added_files(
    short_film: Path, tmp_path: Path, caplog: pytest.LogCaptureFixture
) -> None:
    out = tmp_path / "run"
    pipeline.run(short_film, out=out, preset="understand").export("activitynet")
    export(out, exporters(["events"]), instead=[results.actions((0.0, 0.3, "a dog", "action"))])
    again = pipeline.run(short_film, out=out, preset="understand", resume=True, embed={"fps": 3})
    assert again.events["label"].to_pylist() == ["a dog"]
    assert "activitynet.json: added by `reel3d export` and not renewed" in caplog.text
    assert RunFolder(out).facts()["exported"] == ["activitynet.json"]
    assert "reel3d label" not in caplog.text
    pipeline.run(short_film, out=out, preset="understand", resume=True, action={"shortest_s": 0.5})
    assert "without those of `reel3d label`" in caplog.text


def test_a_fixed_camera_has_pictures_to_ask_about(run: pipeline.Run) -> None:
    assert "cameras" not in run.parts
    assert evidence(run, "", most_pictures=2).pictures


def test_the_images_of_a_finished_run_keep_their_format(tmp_path: Path) -> None:
    results.export("transforms", tmp_path, [(results.views(),)])
    (tmp_path / "manifest.json").touch()
    with pytest.raises(UsageError, match="refer to jpg files in images/"):
        results.export("colmap", tmp_path, [(results.views(),)], image_format="png")
    assert not (tmp_path / "sparse").exists()
    results.export("transforms", tmp_path, [(results.views(),)], image_format="png")
    assert all(path.suffix == ".jpg" for path in (tmp_path / "images").iterdir())


def test_a_format_that_cannot_be_made_does_not_stop_the_others(
    run: pipeline.Run, monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]
) -> None:
    def refuse(*_: object, **__: object) -> None:
        raise PartNotMade("too long")

    monkeypatch.setattr("stages.export.events.Model.finish", refuse)
    assert main(["export", str(run.folder), "--to", "events", "activitynet"]) == 4
    printed = capsys.readouterr()
    assert printed.out == f"{run.folder / 'activitynet.json'}\n"
    assert "too long" in printed.err


def test_events_that_were_written_instead_are_exported_from_then_on(
    run: pipeline.Run, tmp_path: Path
) -> None:
    folder = shutil.copytree(run.folder, tmp_path / "run")
    export(folder, exporters(["events"]), instead=[results.actions((0.2, 0.5, "dog", "action"))])
    export(folder, exporters(["events", "activitynet"]))
    for name in ("events.jsonl", "activitynet.json"):
        assert '"dog"' in (folder / name).read_text()
