"""The files of a place that grows can be read at every moment."""

import errno
import threading
import time
from dataclasses import replace

import numpy as np
import pytest

from pipeline.errors import OutputError, require
from stages._formats.gaussian_ply_reader import read_splats
from stages._formats.ply_reader import read_ply
from stages._rendering.run_cameras import RunCameras
from stages._rendering.scene import read_trajectory
from stages.export import _renewal
from tests.support import results, splat_scenes

EXPORTS = ("colmap", "transforms", "trajectory", "points", "splats")
STATES = 8


def state(number: int, *, growing: bool = True) -> list[tuple[object, ...]]:
    """Keyframes 3 n to 3 n + 8; the color of all points is n, sparse points are in any order."""
    count = 9
    order = np.random.default_rng(number).permutation(80)
    plain = results.views(count)
    shade = np.full((results.HEIGHT * results.WIDTH, 3), number, np.uint8)
    views = results.views(
        count,
        index=(3 * number + np.arange(count)) * 7,
        intrinsics=np.tile(results.K * [[1 + number / 1000], [1], [1]], (count, 1, 1)),
        growing=growing,
        points=plain.points[order],
        observed_point=np.argsort(order)[plain.observed_point].astype(np.int32),
    )
    return [(views, results.points(rgb=shade, mesh=False), splat_scenes.scene(count=50 + number))]


def test_readers_of_a_growing_place_get_whole_files_that_fit_together(tmp_path):
    """Each reader opens several files one after the other, while all of them are replaced."""
    stages = [results.opened("export", model, tmp_path)[0] for model in EXPORTS]
    ended = threading.Event()
    failed: list[BaseException] = []

    def write(number: int, *, growing: bool) -> None:
        ((views, points, splats),) = state(number, growing=growing)
        for model, stage in zip(EXPORTS, stages, strict=True):
            wanted = {
                **{"colmap": (views, points), "transforms": (views, points)},
                **{"trajectory": (views,), "points": (points,), "splats": (splats,)},
            }
            stage.process(*wanted[model])

    def grow() -> None:
        try:
            for number in range(1, STATES):
                write(number, growing=True)
        except BaseException as error:
            failed.append(error)
        finally:
            ended.set()

    write(0, growing=True)
    pycolmap, open3d = require("pycolmap"), require("open3d")
    writer = threading.Thread(target=grow)
    writer.start()
    rounds, seen = 0, set()
    while not ended.is_set():
        # Without a pause, the writer would hardly get the interpreter.
        time.sleep(0.01)
        rounds += 1
        model = pycolmap.Reconstruction(tmp_path / "sparse" / "0")
        assert model.num_reg_images() == 9
        assert model.num_points3D() == 80
        cameras = RunCameras.read(tmp_path)
        for name in (*cameras.files, *(f"images/{image.name}" for image in model.images.values())):
            assert (tmp_path / name).is_file(), name
        cloud = open3d.io.read_point_cloud(str(tmp_path / "points.ply"))
        shade = np.unique(np.rint(np.asarray(cloud.colors) * 255))
        assert len(shade) == 1
        seen.add(int(shade[0]))
        assert len(read_splats(tmp_path / "splats.ply").means) >= 50
        assert len(read_trajectory(tmp_path / "trajectory.tum")[0]) == 9
    writer.join()
    assert failed == []
    assert rounds > 3
    assert len(seen) > 3
    write(STATES, growing=False)
    for stage in stages:
        stage.finish()
        stage.close()
    model = pycolmap.Reconstruction(tmp_path / "sparse" / "0")
    assert model.compute_mean_reprojection_error() == pytest.approx(0.25), "with tracks again"
    names = {image.name for image in model.images.values()}
    assert {path.name for path in (tmp_path / "images").iterdir()} == names


@pytest.mark.parametrize("newer", [("points3D",), ("images", "points3D")])
def test_a_slow_reader_gets_a_valid_model(newer, tmp_path):
    """COLMAP opens cameras, images and points one after the other."""
    for number in (0, 1):
        ((views, points, _),) = state(number)
        results.export("colmap", tmp_path / str(number), [(views, points)])
    for name in newer:
        path = f"sparse/0/{name}.bin"
        (tmp_path / "1" / path).replace(tmp_path / "0" / path)
    model = require("pycolmap").Reconstruction(tmp_path / "0" / "sparse" / "0")
    assert (model.num_reg_images(), model.num_points3D()) == (9, 80)


def test_depth_is_exported_once_the_place_is_complete(tmp_path):
    views = results.views()
    for model in ("depth_png", "depth_video"):
        growing = [(replace(views, growing=True), results.depth_maps())]
        assert results.export(model, tmp_path, growing).artifacts == {}
        assert results.export(model, tmp_path, [(views, results.depth_maps())]).artifacts


@pytest.mark.parametrize("model", ["masks", "colmap_text", "splat_video"])
def test_slow_formats_wait_until_the_place_is_complete(model, tmp_path):
    views = results.views(growing=True)
    views = replace(views, masks=np.zeros(views.images.shape[:3], np.bool_))
    given = (splat_scenes.scene(5), views) if model == "splat_video" else (views,)
    assert results.export(model, tmp_path, [given]).artifacts == {}


def write_mesh(stage, shade: int, *, growing: bool = True) -> None:
    rgb = np.full((results.HEIGHT * results.WIDTH, 3), shade, np.uint8)
    stage.process(results.points(vertices_rgb=rgb), views=results.views(growing=growing))


def shade_of_mesh(folder) -> int:
    return int(read_ply(folder / "mesh.ply").rgb[0, 0])


def wait_for_mesh(folder, shade: int) -> None:
    deadline = time.monotonic() + 30
    while shade_of_mesh(folder) != shade:
        assert time.monotonic() < deadline
        time.sleep(0.01)


def test_a_growing_mesh_catches_up_without_another_state(tmp_path):
    stage, _ = results.opened("export", "mesh", tmp_path)
    write_mesh(stage, 0)
    assert shade_of_mesh(tmp_path) == 0
    for shade in range(1, 20):
        write_mesh(stage, shade)
    wait_for_mesh(tmp_path, 19)
    stage.close()


@pytest.mark.parametrize("finished", [True, False])
def test_the_last_mesh_does_not_wait_for_its_turn(finished, tmp_path, monkeypatch):
    monkeypatch.setattr(_renewal, "WRITING_PAUSE", 10**7)
    stage, _ = results.opened("export", "mesh", tmp_path)
    for shade in (0, 1):
        write_mesh(stage, shade)
    wait_for_mesh(tmp_path, 1)
    write_mesh(stage, 2)
    assert shade_of_mesh(tmp_path) == 1
    if finished:
        write_mesh(stage, 3, growing=False)
        assert shade_of_mesh(tmp_path) == 3
    stage.finish()
    stage.close()
    assert shade_of_mesh(tmp_path) == (3 if finished else 2)
    assert "mesh.ply" not in {thread.name for thread in threading.enumerate()}


def test_a_mesh_that_cannot_be_written_is_reported_with_a_later_state(tmp_path, monkeypatch):
    def full(*arguments):
        raise OSError(errno.ENOSPC, "")

    stage, _ = results.opened("export", "mesh", tmp_path)
    write_mesh(stage, 0)
    monkeypatch.setattr("stages.export.mesh.write_ply", full)

    def grow() -> None:
        for _ in range(3000):
            write_mesh(stage, 1)
            time.sleep(0.01)

    with pytest.raises(OutputError, match="no space is left"):
        grow()
    stage.close()
    assert shade_of_mesh(tmp_path) == 0
