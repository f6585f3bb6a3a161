"""Formats for other tools, read as those tools do: KITTI, COLMAP text, ActivityNet, CVAT, Rerun."""

import json
from dataclasses import replace
from pathlib import Path
from xml.etree import ElementTree

import numpy as np
import pycolmap
import pytest

from pipeline.errors import PartNotMade
from pipeline.worker import process_once
from tests.support import results
from tests.support.recordings import recorded


def test_kitti_poses_begin_at_the_first_camera(tmp_path: Path) -> None:
    views = results.views()
    order = np.argsort(views.pts_ns)
    assert not results.export("kitti", tmp_path, [(replace(views, growing=True),)]).artifacts
    heard = results.export("kitti", tmp_path, [(views,)])
    assert heard.artifacts == {"kitti": "trajectory"}
    poses = np.loadtxt(tmp_path / "kitti" / "poses.txt").reshape(-1, 3, 4)
    first = views.T_world_camera[order[0]]
    world = first @ np.concatenate([poses, np.tile([[[0, 0, 0, 1.0]]], (len(poses), 1, 1))], 1)
    np.testing.assert_allclose(world, views.T_world_camera[order], atol=1e-9)
    times = np.loadtxt(tmp_path / "kitti" / "times.txt")
    np.testing.assert_allclose(times, views.pts_ns[order] / 1e9, atol=1e-9)
    named, *numbers = (tmp_path / "kitti" / "calib.txt").read_text().split()
    assert named == "P0:"
    projection = np.array(numbers, float).reshape(3, 4)
    np.testing.assert_allclose(projection[:, :3], views.intrinsics[order[0]])


def test_colmap_reads_the_same_model_from_text_and_binary(tmp_path: Path) -> None:
    views = results.views()
    for model in ("colmap", "colmap_text"):
        results.export(model, tmp_path, [(views,)])
    binary, text = (pycolmap.Reconstruction(tmp_path / "sparse" / name) for name in ("0", "text"))
    assert sorted(text.images) == sorted(binary.images)
    assert sorted(text.points3D) == sorted(binary.points3D)
    assert len(text.points3D) > 0
    for number, image in binary.images.items():
        other = text.images[number]
        assert other.name == image.name
        assert np.array_equal(other.cam_from_world().matrix(), image.cam_from_world().matrix())
        assert np.array_equal(other.camera.params, image.camera.params)
        assert [p.point3D_id for p in other.points2D] == [p.point3D_id for p in image.points2D]
        assert [tuple(p.xy) for p in other.points2D] == [tuple(p.xy) for p in image.points2D]
    for number, point in binary.points3D.items():
        assert np.array_equal(text.points3D[number].xyz, point.xyz)
        assert np.array_equal(text.points3D[number].color, point.color)


def test_activitynet_has_each_event_once_and_no_shots(tmp_path: Path) -> None:
    camera = results.actions((0.5, 2.0, "pan-left", "camera"), (0, 3, "shot", "shot"))
    things = results.tracks((1.0, 2.5, "dog <b>", 1))
    results.export("activitynet", tmp_path, [(camera,), (camera, things)])
    document = json.loads((tmp_path / "activitynet.json").read_text())
    name = tmp_path.name
    assert document["results"][name] == [
        {"segment": [0.5, 2.0], "label": "pan-left", "score": 0.75},
        {"segment": [1.0, 2.5], "label": "dog <b>", "score": 0.75},
    ]
    film = document["database"][name]
    assert film["duration"] == 3.0
    assert [row["label"] for row in film["annotations"]] == ["pan-left", "dog <b>"]
    # ActivityNet's evaluation script requires a taxonomy and evaluates "validation" by default.
    assert [node["nodeName"] for node in document["taxonomy"]] == ["Root", "dog <b>", "pan-left"]
    assert film["subset"] == "validation"


def test_cvat_has_the_boxes_of_every_track_in_pixels_of_the_source(tmp_path: Path) -> None:
    probe = {"source_width": 130, "source_height": 96, "width": 65, "height": 48}
    (tmp_path / ".reel3d").mkdir()
    (tmp_path / ".reel3d" / "facts.json").write_text(json.dumps({"probe": probe}))
    things = results.tracks((1.0, 2.0, "a <dog>", 2), (0.0, 3.0, "cat", 5))
    results.export("cvat", tmp_path, [(things,)])
    root = ElementTree.parse(tmp_path / "tracks.cvat.xml").getroot()
    assert root.findtext("meta/task/original_size/width") == "130"
    assert [name.text for name in root.iterfind("meta/task/labels/label/name")] == [
        "a <dog>",
        "cat",
    ]
    tracks = {track.get("id"): track for track in root.iter("track")}
    assert {number: track.get("label") for number, track in tracks.items()} == {
        "2": "a <dog>",
        "5": "cat",
    }
    boxes = list(tracks["2"])
    assert [(b.get("frame"), b.get("outside")) for b in boxes] == [
        ("30", "0"),
        ("60", "0"),
        ("61", "1"),
    ]
    # The box of the helper is 2, 2, 12, 20 in the images, which have half the size.
    assert [boxes[0].get(side) for side in ("xtl", "ytl", "xbr", "ybr")] == [
        "4.00",
        "4.00",
        "24.00",
        "40.00",
    ]


def test_no_tracks_are_no_empty_file(tmp_path: Path) -> None:
    with pytest.raises(PartNotMade, match="no object was tracked"):
        results.export("cvat", tmp_path, [])
    assert not (tmp_path / "tracks.cvat.xml").exists()


def test_rerun_records_no_surface_of_an_earlier_state(tmp_path: Path) -> None:
    pytest.importorskip("rerun", reason="Rerun is an extra: pip install 'reel3d[rerun]'")
    views = results.views()
    results.export("rerun", tmp_path, [(views, results.points(), results.depth_maps()), (views,)])
    found = {entity for entity, _ in recorded(tmp_path / "recording.rrd")}
    assert "/world/camera" in found
    assert not found & {"/world/points", "/world/camera/depth"}


def test_rerun_has_no_boxes_of_what_has_left_or_is_in_another_place(tmp_path: Path) -> None:
    pytest.importorskip("rerun", reason="Rerun is an extra: pip install 'reel3d[rerun]'")
    shots = results.actions((0, 50, "shot", "shot"), (50, 90, "shot", "shot"))
    tracks = results.tracks((1, 2, "dog", 1), (1.5, 3, "cat", 2), (60, 61, "car", 3))
    results.export("rerun", tmp_path, [(results.views(), shots, tracks)])
    found, boxes = recorded(tmp_path / "recording.rrd"), "/world/camera/image/objects"
    labels = {text for _, texts in found[boxes, "Boxes2D:labels"] for text in texts}
    assert labels == {"dog 1", "cat 2"}
    cleared = sorted(ns / 1e9 for ns, _ in found[boxes, "Clear:is_recursive"])
    assert cleared == pytest.approx([3.001, 61.001])


def test_rerun_records_the_events_with_a_further_place_too(tmp_path: Path) -> None:
    pytest.importorskip("rerun", reason="Rerun is an extra: pip install 'reel3d[rerun]'")
    first, _ = results.opened("export", "rerun", tmp_path)
    first.process(actions=results.actions((0.5, 2, "pan-left", "camera")))
    context = replace(first.context, folder=tmp_path / "places" / "1")
    process_once(type(first)(first.config), context, {"views": results.views()}, first)
    found = recorded(tmp_path / "places" / "1" / "recording.rrd")
    assert {"/world/camera", "/events/camera"} <= {entity for entity, _ in found}


def test_rerun_records_everything_on_one_time_line(tmp_path: Path) -> None:
    pytest.importorskip("rerun", reason="Rerun is an extra: pip install 'reel3d[rerun]'")
    views, points, depth = results.views(), results.points(), results.depth_maps()
    events = results.actions((0.5, 2, "pan-left", "camera")), results.tracks((1, 2, "dog", 1))
    results.export("rerun", tmp_path, [(views, points, depth, *events)])
    found = recorded(tmp_path / "recording.rrd")

    ((_, positions),) = found["/world/points", "Points3D:positions"]
    np.testing.assert_allclose(positions, points.xyz, atol=1e-6)
    assert ("/world/mesh", "Mesh3D:triangle_indices") in found
    times, translations = zip(*found["/world/camera", "Transform3D:translation"], strict=True)
    order = np.argsort(times)
    assert [times[n] for n in order] == sorted(views.pts_ns.tolist())
    at = views.T_world_camera[np.argsort(views.pts_ns), :3, 3]
    np.testing.assert_allclose(np.array(translations)[order, 0], at, atol=1e-6)
    maps = dict(found["/world/camera/depth", "DepthImage:buffer"])
    values = np.array(maps[int(views.pts_ns[0])][0], np.uint8).view(np.float16)
    np.testing.assert_allclose(values, np.nan_to_num(depth.depth[0]).ravel(), rtol=1e-3)
    assert found["/events/camera", "TextLog:text"] == [(500_000_000, ["pan-left, until 2.0 s"])]
    labels = found["/world/camera/image/objects", "Boxes2D:labels"]
    assert {text for _, (text,) in labels} == {"dog 1"}
