"""Objects in the cloud against things at known places in a rendered room."""

import dataclasses
import json
from pathlib import Path

import numpy as np
import pytest

from pipeline.contract import Context, DepthMaps, Objects, Points, Views
from stages._formats.ply_reader import read_ply
from stages._geometry.transforms import invert, project
from stages.fuse import tsdf
from stages.objects import votes
from stages.objects._visibility import visible
from tests.support import results
from tests.support.posed import posed_views
from tests.support.scenes.colored_things import SHAPES, Furnished, furnished

THINGS = [("red", "ball"), ("blue", "box"), ("green", "ball"), ("yellow", "pole")]


@pytest.fixture(scope="module")
def scene() -> Furnished:
    return furnished(2, THINGS, width=384, fps=4)


@pytest.fixture(scope="module")
def views(scene: Furnished) -> Views:
    """Each thing is named in all views."""
    views = posed_views(scene.film, range(0, len(scene.film), 3), points=False)
    classes = np.zeros(views.images.shape[:3], np.uint8)
    for view, frame in enumerate(views.index.tolist()):
        for thing in range(len(THINGS)):
            classes[view][scene.seen_pixels(frame, thing)] = thing + 1
    names = tuple(thing.name for thing in scene.things)
    return dataclasses.replace(views, classes=classes, class_names=names)


@pytest.fixture(scope="module")
def depth(scene: Furnished, views: Views) -> DepthMaps:
    maps = [scene.film.depth(i) for i in views.index.tolist()]
    return DepthMaps(depth=np.stack(maps).astype(np.float32))


@pytest.fixture(scope="module")
def points(views: Views, depth: DepthMaps) -> Points:
    stage = tsdf.Model(tsdf.Config(voxel=0.015))
    stage.open(Context(threads=2))
    return stage.process(views=views, depth=depth)


def located(points: Points, views: Views, depth: DepthMaps, **options: object) -> Objects | None:
    stage = votes.Model(votes.Config(**options))
    stage.open(Context())
    return stage.process(points=points, views=views, depth=depth)


@pytest.mark.slow
def test_each_thing_is_one_object_at_its_place(
    scene: Furnished, views: Views, depth: DepthMaps, points: Points
) -> None:
    found = located(points, views, depth)
    assert found is not None
    assert views.classes is not None
    assert sorted(found.label) == sorted(thing.name for thing in scene.things)
    for row, label in enumerate(found.label):
        number = [thing.name for thing in scene.things].index(label)
        thing = scene.things[number]
        mine = points.xyz[found.point_object == row]
        away = [scene.distance_m(number, point) for point in mine]
        assert np.mean(np.array(away) < 0.05) > 0.98
        # Only the sides towards the camera are known, so the center of the box may be off.
        box = found.T_world_box[row]
        assert np.linalg.norm(box[:3, 3] - thing.T_world_thing[:3, 3]) < 0.1
        assert found.size[row].max() == pytest.approx(2 * max(SHAPES[thing.shape][1]), abs=0.06)
        assert abs(box[:3, 1] @ [0, 1, 0]) > 0.999
        assert np.allclose(box[:3, :3] @ box[:3, :3].T, np.eye(3))
        assert np.linalg.det(box[:3, :3]) == pytest.approx(1)
        seen = found.seen_index[found.seen_object == row]
        shown = views.index[(views.classes == number + 1).mean(axis=(1, 2)) > 0.004]
        assert set(shown.tolist()) <= set(seen.tolist())
        assert found.score[row] > 0.9
    assert found.vertex_object.max() == len(found.label) - 1


def test_a_growing_place_has_the_small_objects_too(
    views: Views, depth: DepthMaps, points: Points
) -> None:
    usual = located(points, views, depth)
    assert usual is not None
    stage = tsdf.Model(tsdf.Config(voxel=0.06))
    stage.open(Context())
    growing = dataclasses.replace(views, incremental=True)
    found = located(stage.process(views=growing, depth=depth), growing, depth)
    assert found is not None
    assert sorted(found.label) == sorted(usual.label)
    assert np.bincount(found.point_object + 1).min() < votes.MIN_POINTS


def test_a_minority_of_wrong_labels_changes_nothing(
    views: Views, depth: DepthMaps, points: Points
) -> None:
    assert views.classes is not None
    right = located(points, views, depth)
    confused = views.classes.copy()
    confused[::4] = np.where(confused[::4] == 1, 2, confused[::4])
    wrong = located(points, dataclasses.replace(views, classes=confused), depth)
    assert right is not None
    assert wrong is not None
    assert sorted(wrong.label) == sorted(right.label)
    row = wrong.label.index("red ball")
    assert wrong.score[row] < 0.9 < right.score[right.label.index("red ball")]


def test_without_names_there_are_no_objects(views: Views, depth: DepthMaps, points: Points) -> None:
    assert located(points, dataclasses.replace(views, classes=None, class_names=()), depth) is None
    # Without a result, the file of an earlier state or place would stay.
    for classes in (np.zeros_like(views.classes), None):
        found = located(points, dataclasses.replace(views, classes=classes), depth)
        assert found is not None
        assert found.label == ()
        assert (found.point_object == -1).all()


def test_objects_reach_the_files(
    tmp_path: Path, views: Views, depth: DepthMaps, points: Points
) -> None:
    found = located(points, views, depth)
    assert found is not None
    for model in ("points", "mesh"):
        results.export(model, tmp_path, [(points, found)])
    results.export("objects", tmp_path, [(found,)])
    listed = json.loads((tmp_path / "objects.json").read_text())["objects"]
    assert [one["label"] for one in listed] == list(found.label)
    header, _, data = (tmp_path / "points.ply").read_bytes().partition(b"end_header\n")
    assert b"comment label 1 " + found.label[0].encode() in header
    names = ("x", "y", "z", "nx", "ny", "nz")
    row = np.dtype(
        [
            *((name, "<f4") for name in names),
            *((name, "u1") for name in ("r", "g", "b")),
            *(("label", "<i4"), ("label_score", "<f4")),
        ]
    )
    table = np.frombuffer(data, row)
    assert np.array_equal(table["label"] - 1, found.point_object)
    for one in listed:
        assert np.count_nonzero(table["label"] == one["number"]) == one["points"]
        assert one["seen_s"][0][0] <= one["seen_s"][0][1]
    assert len(read_ply(tmp_path / "points.ply").xyz) == len(points.xyz)
    assert read_ply(tmp_path / "mesh.ply").triangles is not None


def test_culling_loses_no_point_that_a_view_sees(
    views: Views, depth: DepthMaps, points: Points
) -> None:
    height, width = depth.depth.shape[1:]
    for view, (rows, pixels) in enumerate(visible(points, views, depth)):
        uv, z = project(points.xyz, views.intrinsics[view], invert(views.T_world_camera[view]))
        inside = np.flatnonzero((z > 0) & ((uv >= 0) & (uv < (width, height))).all(axis=1))
        (x, y), z = uv[inside].astype(np.int64).T, z[inside]
        same = np.abs(depth.depth[view, y, x] - z) < np.maximum(0.02 * z, 2 * points.voxel_size)
        assert 0 < len(rows) < len(inside) < len(points.xyz)
        # A point exactly on the border of a pixel may be rounded either way.
        wanted = inside[same] << 32 | (y * width + x)[same]
        assert len(np.setxor1d(rows << 32 | pixels, wanted)) < 1e-4 * len(rows)
