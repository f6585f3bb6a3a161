"""A camera that changes places: each folder holds one place, and none is lost."""

from pathlib import Path

import numpy as np
import pytest

from pipeline.chain import wire
from pipeline.config import load
from pipeline.contract import Context, Views
from pipeline.errors import require
from stages._formats.gaussian_ply_reader import read_splats
from stages._formats.ply_reader import read_ply
from stages._geometry.transforms import rotation_from_wxyz
from stages._rendering.run_cameras import RunCameras
from stages.export import _renewal, earlier_places, mesh
from stages.export.earlier_places import OTHER_SPLATS
from tests.support import results, splat_scenes

KITCHEN, HALL, CELLAR = range(0, 6), range(10, 15), range(20, 24)
KEEP = 7
TURN, SHIFT = rotation_from_wxyz(np.array([0.8, 0.2, -0.4, 0.4])), np.array([1, 2, 3])
EXPORTS = ("earlier_places", "trajectory", "points", "mesh", "colmap", "transforms")


def views_of(*places: range, growing: bool = True, **fields) -> Views:
    index = np.concatenate(places)
    return results.views(len(index), index=index, growing=growing, **fields)


def write(folder: Path, *places: range, surface: bool = True, **fields) -> None:
    """Export a state with new stages, as after a restart; its color is its first frame."""
    views = views_of(*places, **fields)
    points = [points_of(places[0])] if surface else []
    for model in EXPORTS:
        options = {"keep": KEEP} if model == "earlier_places" else {}
        results.export(model, folder, [(views, *points)], **options)


def points_of(place: range):
    plain = results.points()
    rgb = np.full_like(plain.rgb, place[0])
    return results.points(rgb=rgb, vertices_rgb=np.full_like(plain.vertices_rgb, place[0]))


def train(folder: Path, place: range, **fields) -> None:
    """Export splats; their number is 50 more than the first frame."""
    splats = splat_scenes.scene(count=50 + place[0])
    results.export("splats", folder, [(views_of(place, **fields), splats)])


def held(folder: Path) -> tuple[list[int], int | None, int | None, int | None]:
    """Return the frames of the cameras, and the first one by cloud, mesh and splats."""
    cameras = RunCameras.read(folder)
    model = require("pycolmap").Reconstruction(folder / "sparse" / "0")
    assert sorted(f"images/{image.name}" for image in model.images.values()) == list(cameras.files)
    assert all((folder / file).is_file() for file in cameras.files)
    surfaces = (folder / name for name in ("points.ply", "mesh.ply"))
    cloud, faces = (int(read_ply(path).rgb[0, 0]) if path.exists() else None for path in surfaces)
    path = folder / "splats.ply"
    splats = len(read_splats(path).means) - 50 if path.exists() else None
    return cameras.index.tolist(), cloud, faces, splats


def earlier(folder: Path) -> list[Path]:
    return sorted(folder.glob("places/earlier-*"))


@pytest.fixture
def run(tmp_path: Path) -> Path:
    """The camera has left the kitchen, which has splats, for the hall."""
    write(tmp_path, KITCHEN)
    train(tmp_path, KITCHEN)
    write(tmp_path, HALL)
    return tmp_path


def test_a_place_that_was_left_stays_whole(run):
    assert held(run) == ([*HALL], 10, 10, None)
    write(run, range(10, 17))
    assert [held(folder) for folder in earlier(run)] == [([*KITCHEN], 0, 0, 0)]
    assert len(list((earlier(run)[0] / "images").iterdir())) == len(KITCHEN)


def test_splats_that_were_trained_meanwhile_do_not_get_into_another_place(run):
    train(run, KITCHEN)
    assert held(run)[3] is None
    train(run, HALL)
    train(run, KITCHEN)
    assert held(run)[3] == 10


def test_a_place_without_a_surface_does_not_show_that_of_the_last(run):
    write(run, CELLAR, surface=False)
    assert held(run) == ([*CELLAR], None, None, None)


def test_an_overlapping_stretch_without_a_surface_does_not_show_that_of_the_last(run):
    write(run, range(13, 19), surface=False, dropped_before=13)
    assert held(run)[1:3] == (None, None)
    assert held(earlier(run)[1]) == ([*HALL], 10, 10, None)


def test_the_camera_returns(run):
    train(run, HALL)
    write(run, KITCHEN, range(30, 32))
    assert held(run) == ([*KITCHEN, 30, 31], 0, 0, 0)
    assert [held(folder) for folder in earlier(run)] == [([*HALL], 10, 10, 10)]


def test_joined_places_have_the_splats_of_the_first_whose_world_they_are_in(run):
    train(run, HALL)
    write(run, KITCHEN, HALL)
    train(run, HALL)
    assert held(run) == ([*KITCHEN, *HALL], 0, 0, 0)
    assert not (run / "places").exists()


@pytest.mark.parametrize("trained_meanwhile", [False, True])
def test_splats_of_a_join_that_is_undone_are_not_kept(tmp_path, trained_meanwhile):
    joined = range(KITCHEN.stop + 3)
    write(tmp_path, joined)
    train(tmp_path, joined)
    write(tmp_path, KITCHEN)
    if trained_meanwhile:
        train(tmp_path, joined)
    write(tmp_path, HALL)
    assert [held(folder) for folder in earlier(tmp_path)] == [([*KITCHEN], 0, 0, None)]


def test_finished_places_replace_them(run):
    write(run, KITCHEN, growing=False)
    assert [held(folder)[0] for folder in earlier(run)] == [[*HALL]]
    write(run / "places" / "1", HALL, growing=False)
    assert [path.name for path in (run / "places").iterdir()] == ["1"]


@pytest.mark.parametrize("had_surface", [False, True])
def test_a_finished_place_without_a_surface_replaces_one_that_has_none(tmp_path, had_surface):
    write(tmp_path, KITCHEN, surface=had_surface)
    write(tmp_path, HALL, surface=had_surface)
    write(tmp_path, KITCHEN, surface=False, growing=False)
    assert ([*KITCHEN] in [held(folder)[0] for folder in earlier(tmp_path)]) == had_surface


def test_each_of_several_finished_places_keeps_its_grown_splats(run):
    train(run, HALL)
    before = read_splats(earlier(run)[0] / "splats.ply")
    write(run, KITCHEN, growing=False, T_world_camera=in_other_world())
    write(run / "places" / "1", HALL, growing=False)
    assert (held(run)[3], held(run / "places" / "1")[3]) == (0, 10)
    after = read_splats(run / "splats.ply")
    assert after.means == pytest.approx(2.5 * before.means @ TURN.T + SHIFT, abs=1e-4)
    # Another instance of the exporter writes the splats of each further place.
    train(run / "places" / "1", HALL, growing=False)
    states = [(views_of(KITCHEN, growing=one), before) for one in (True, False)]
    assert not results.export("splats", run, states).warnings


def test_other_formats_and_objects_stay_with_their_place(tmp_path):
    def export(place: range) -> None:
        for model in ("spz", "splat", "compressed_ply", "gltf_splats"):
            results.export(model, tmp_path, [(views_of(place), splat_scenes.scene(count=50))])

    def found(folder: Path) -> set[str]:
        return {name for name in (*OTHER_SPLATS, "objects.json") if (folder / name).exists()}

    write(tmp_path, KITCHEN)
    export(KITCHEN)
    results.export("objects", tmp_path, [(results.objects("cup", (0, 0, 3)),)])
    write(tmp_path, HALL, surface=False)
    export(KITCHEN)
    assert (len(found(earlier(tmp_path)[0])), found(tmp_path)) == (5, set())
    export(HALL)
    assert found(tmp_path) == set(OTHER_SPLATS)
    write(tmp_path, HALL, growing=False, T_world_camera=in_other_world()[: len(HALL)])
    assert not found(tmp_path), "they are in another world"


def test_images_of_dropped_keyframes_are_removed_after_a_restart(tmp_path):
    write(tmp_path, range(6))
    stage, _ = results.opened("export", "colmap", tmp_path)
    for first, end in ((0, 9), (3, 9)):
        stage.process(views_of(range(3, 9)))
        assert sorted(int(one.stem) for one in tmp_path.glob("images/*")) == [*range(first, end)]


def test_one_that_was_not_finished_is_listed_with_a_warning(run):
    heard = results.export("earlier_places", run, [(views_of(HALL, growing=False),)])
    assert heard.artifacts == {"places/earlier-1": "unfinished place"}
    assert "places/earlier-1" in heard.warnings[0]


def test_a_run_without_a_finished_place_says_what_its_files_are(tmp_path):
    write(tmp_path, KITCHEN)
    grown, finished = (
        results.export("earlier_places", tmp_path, [(views_of(KITCHEN, growing=growing),)]).warnings
        for growing in (True, False)
    )
    assert len(grown) == 1
    assert "no place was finished; the run folder holds 0.2-0.4 s" in grown[0]
    assert not finished


@pytest.mark.parametrize("growing", [(True,), (True, False)])
def test_splats_that_lack_the_last_training_come_with_a_warning(tmp_path, growing):
    states = [(views_of(KITCHEN, growing=one), splat_scenes.scene(count=50)) for one in growing]
    warnings = results.export("splats", tmp_path, states).warnings
    assert any("without the last training" in text for text in warnings) == growing[-1]


def in_other_world(scale: float = 2.5) -> np.ndarray:
    """Return the poses of the kitchen after a similarity with `TURN` and `SHIFT`."""
    poses = results.poses(len(KITCHEN))
    poses[:, :3] = TURN @ poses[:, :3]
    poses[:, :3, 3] = scale * poses[:, :3, 3] + SHIFT
    return poses


def test_splats_follow_their_cameras_into_the_finished_world(tmp_path):
    write(tmp_path, KITCHEN)
    train(tmp_path, KITCHEN)
    before = read_splats(tmp_path / "splats.ply")
    # The first worker dies before the other exporters get the finished place.
    finished = views_of(KITCHEN, growing=False, T_world_camera=in_other_world())
    results.export("earlier_places", tmp_path, [(finished, points_of(KITCHEN))])
    write(tmp_path, KITCHEN, growing=False, T_world_camera=in_other_world())
    after = read_splats(tmp_path / "splats.ply")
    assert after.means == pytest.approx(2.5 * before.means @ TURN.T + SHIFT, abs=1e-4)
    old, new = (
        rotation_from_wxyz(one.quats) * np.exp(one.log_scales)[:, None] for one in (before, after)
    )
    assert new == pytest.approx(2.5 * TURN @ old, abs=1e-4)
    assert not earlier(tmp_path)

    # As with --resume: the file must keep its checksum.
    written = (tmp_path / "splats.ply").stat().st_mtime_ns
    write(tmp_path, KITCHEN, growing=False, T_world_camera=in_other_world())
    assert (tmp_path / "splats.ply").stat().st_mtime_ns == written


def test_a_place_that_cannot_be_kept_before_the_finished_one_is_a_loss(tmp_path, monkeypatch):
    write(tmp_path, KITCHEN)
    stage, events = earlier_places.Model(earlier_places.Config()), []
    stage.open(Context(folder=tmp_path, report=events.append))
    monkeypatch.setattr(earlier_places, "link_or_copy", None)
    with pytest.raises(TypeError):
        stage.process(views_of(HALL, growing=False))
    assert [event.what for event in events] == ["an earlier place"]


def test_splats_whose_cameras_contradict_the_finished_ones_are_removed(tmp_path):
    write(tmp_path, KITCHEN)
    train(tmp_path, KITCHEN)
    write(tmp_path, KITCHEN, growing=False, T_world_camera=in_other_world(-1))
    assert held(tmp_path) == ([*KITCHEN], 0, 0, None)


def test_if_the_finished_place_has_no_surface_the_grown_one_stays_with_its_own_cameras(tmp_path):
    write(tmp_path, KITCHEN)
    train(tmp_path, KITCHEN)
    write(tmp_path, KITCHEN, surface=False, growing=False, T_world_camera=in_other_world())
    assert held(tmp_path) == ([*KITCHEN], None, None, 0)
    (kept,) = earlier(tmp_path)
    assert held(kept) == ([*KITCHEN], 0, 0, 0)
    assert RunCameras.read(kept).T_world_camera == pytest.approx(results.poses(len(KITCHEN)))


def test_a_drop_of_the_first_few_keyframes_of_a_place_is_not_taken_for_thinning(tmp_path):
    write(tmp_path, range(10, 30))
    write(tmp_path, range(14, 32), dropped_before=14)
    train(tmp_path, range(14, 32), dropped_before=14)
    assert held(tmp_path) == ([*range(14, 32)], 14, 14, 14)
    write(tmp_path, range(14, 32), growing=False, dropped_before=14)
    assert [held(folder) for folder in earlier(tmp_path)] == [([*range(10, 30)], 10, 10, None)]


def test_a_stretch_whose_keyframes_were_dropped_stays(tmp_path):
    write(tmp_path, range(20))
    train(tmp_path, range(20))
    write(tmp_path, range(0, 22, 2))
    assert not earlier(tmp_path), "these were only thinned"
    write(tmp_path, range(0, 40, 2))
    for end in (42, 44):
        write(tmp_path, range(20, end, 2))
        train(tmp_path, range(20, end, 2))
        assert held(tmp_path) == ([*range(20, end, 2)], 20, 20, 20)
    write(tmp_path, range(20, 44, 2), growing=False)
    assert [held(folder) for folder in earlier(tmp_path)] == [([*range(0, 40, 2)], 0, 0, 0)]


@pytest.mark.parametrize(("length", "first"), [(3, [0, 10, 400]), (6, [200, 300, 400])])
def test_of_many_places_small_ones_go_first_and_then_the_oldest(run, length, first):
    for number in range(1, KEEP + 2):
        write(run, range(100 * number, 100 * number + length), surface=False)
    heard = results.export("earlier_places", run, [(views_of(range(5000, 5003)),)], keep=KEEP)
    begins = sorted(held(folder)[0][0] for folder in earlier(run))
    assert (len(begins), begins[:3]) == (KEEP, first)
    assert "are deleted" in heard.warnings[0]


def test_the_mesh_of_another_place_is_written_at_once(tmp_path, monkeypatch):
    monkeypatch.setattr(_renewal, "WRITING_PAUSE", 1e9)
    stage, _ = results.opened("export", "mesh", tmp_path)
    for place in (KITCHEN, KITCHEN, KITCHEN, HALL):
        stage.process(points_of(place), views=views_of(place))
    shade = read_ply(tmp_path / "mesh.ply").rgb[0, 0]
    stage.close()
    assert shade == 10


@pytest.mark.parametrize("then", ["another place", "one without a surface", "during the write"])
def test_a_mesh_that_waits_is_written_to_its_own_place(tmp_path, monkeypatch, then):
    def state(place: range, shade: int | None) -> None:
        views, points = views_of(place), [] if shade is None else [points_of(range(shade, 99))]
        for model in EXPORTS:
            if model != "mesh":
                results.export(model, tmp_path, [(views, *points)])
            elif points:
                stage.process(*points, views=views)

    def interrupted(*arguments):
        monkeypatch.setattr(mesh._State, "write", written)
        state(HALL, None)
        return written(*arguments)

    # The test takes the part of the thread.
    monkeypatch.setattr(mesh.Rewriter, "request", lambda _: None)
    (stage, _), written = results.opened("export", "mesh", tmp_path), mesh._State.write
    state(KITCHEN, 1)
    state(KITCHEN, 2)
    if then == "during the write":
        monkeypatch.setattr(mesh._State, "write", interrupted)
    else:
        state(HALL, 3 if then == "another place" else None)
    stage._write_latest()
    shown = held(tmp_path)[2]
    stage.finish()
    assert shown == held(tmp_path)[2] == (3 if then == "another place" else None)
    assert held(earlier(tmp_path)[0])[1:3] == (2, 2)


def test_it_precedes_the_files_of_the_place():
    links = wire(load(preset="live", uri="rtsp://camera/stream").choices).links
    exports = [link.choice.model for link in links if link.step == "export" and link.part == 1]
    assert exports[: len(EXPORTS)] == list(EXPORTS)
