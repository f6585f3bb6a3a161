"""glTF: read as its specification says, and by Open3D; the same view of it must stay the same."""

from dataclasses import replace

import numpy as np
import pytest

from pipeline.errors import PartNotMade, require
from stages._formats import glb_writer
from stages._geometry.transforms import invert, project
from tests.support import results
from tests.support.read_gltf import Gltf, read_splats_of_gltf
from tests.support.splat_scenes import pictures, scene

FLIP = np.diag([1.0, -1, -1, 1])
"""Half a turn about x: from worlds whose y axis points down to those of glTF."""

Z_UP = np.array([[1.0, 0, 0, 0], [0, 0, 1, 0], [0, -1, 0, 0], [0, 0, 0, 1]])
"""From worlds whose y axis points down to those whose z axis points up."""


def linear(rgb):
    return np.where(rgb <= 0.04045, rgb / 12.92, ((rgb + 0.055) / 1.055) ** 2.4)


@pytest.mark.parametrize("degree", [0, 1, 2, 3])
def test_splats_look_the_same_from_the_turned_cameras(tmp_path, degree):
    ours = scene(degree=degree)
    heard = results.export("gltf_splats", tmp_path, [(ours,)])
    assert heard.artifacts == {"splats.glb": "splats"}
    assert heard.warnings == []
    theirs = read_splats_of_gltf(tmp_path / "splats.glb")
    assert np.array_equal(theirs.means, ours.means * [1, -1, -1])
    assert np.abs(np.linalg.norm(theirs.quats, axis=1) - 1).max() < 1e-6
    assert np.abs(pictures(theirs, FLIP) - pictures(ours)).max() < 1e-5


def test_splats_of_a_world_with_z_up_stand_upright(tmp_path):
    """Known poses often have such worlds. Their harmonics turn by a quarter, not by signs alone."""
    ours = replace(scene(), T_world_camera=Z_UP @ results.poses(), intrinsics=np.zeros((6, 3, 3)))
    results.export("gltf_splats", tmp_path, [(ours,)])
    theirs = read_splats_of_gltf(tmp_path / "splats.glb")
    assert np.array_equal(theirs.means, ours.means[:, [0, 2, 1]] * [1, 1, -1])
    turned = FLIP @ np.linalg.inv(Z_UP)
    assert np.abs(pictures(theirs, turned) - pictures(ours)).max() < 1e-5


def test_viewers_that_know_points_alone_get_their_colors(tmp_path):
    ours = scene(50)
    results.export("gltf_splats", tmp_path, [(ours,)])
    gltf = Gltf(tmp_path / "splats.glb")
    rgba = gltf.array(gltf.primitive("splats")["attributes"]["COLOR_0"])
    shown = linear(np.clip(0.5 + 0.28209479 * ours.sh[:, 0], 0, 1))
    assert np.abs(rgba[:, :3] - shown).max() < 1e-5
    assert np.abs(rgba[:, 3] - 1 / (1 + np.exp(-ours.opacity_logits))).max() < 1e-5


def test_blocks_join(tmp_path, monkeypatch):
    ours = scene(100)
    results.export("gltf_splats", tmp_path, [(ours,)])
    before = (tmp_path / "splats.glb").read_bytes()
    monkeypatch.setattr(glb_writer, "BLOCK", 33)
    results.export("gltf_splats", tmp_path, [(ours,)])
    assert (tmp_path / "splats.glb").read_bytes() == before


def projected(gltf, camera, xyz):
    """Project points as a viewer of glTF does, to px of the picture."""
    lens = gltf.json["cameras"][camera["camera"]]["perspective"]
    x, y, z = (np.c_[xyz, np.ones(len(xyz))] @ np.linalg.inv(gltf.matrix(camera)).T)[:, :3].T
    up = y / -z / np.tan(lens["yfov"] / 2)
    right = x / -z / np.tan(lens["yfov"] / 2) / lens["aspectRatio"]
    size = np.array([results.WIDTH, results.HEIGHT])
    return (np.stack([right, -up], axis=1) + 1) / 2 * size, -z


def centered():
    """Views whose principal point is the center of the picture, as glTF wants it."""
    K = results.K.copy()
    K[:2, 2] = results.WIDTH / 2, results.HEIGHT / 2
    return results.views(intrinsics=np.tile(K, (6, 1, 1)))


@pytest.mark.parametrize("world", [np.eye(4), Z_UP])
def test_every_camera_sees_the_points_where_they_were(tmp_path, world):
    views, points = centered(), results.points()
    poses = world @ views.T_world_camera
    moved = (points.xyz @ world[:3, :3].T).astype(np.float32)
    parcel = (replace(views, T_world_camera=poses), replace(points, xyz=moved, vertices=moved))
    assert results.export("gltf", tmp_path, [parcel]).warnings == []
    gltf = Gltf(tmp_path / "scene.glb")
    cloud = gltf.array(gltf.primitive("points")["attributes"]["POSITION"])
    for k in range(6):
        camera = gltf.node(f"{7 * k:06d}")
        uv, z = projected(gltf, camera, cloud)
        expected, depth = project(moved, views.intrinsics[k], invert(poses[k]))
        assert np.abs(z - depth).max() < 1e-5
        assert np.abs(uv - expected)[depth > 0.5].max() < 1e-4, "px"
        assert gltf.matrix(camera)[1, 1] > 0.5, "upright"


def test_the_path_follows_the_film(tmp_path):
    views = centered()
    results.export("gltf", tmp_path, [(views,)])
    gltf = Gltf(tmp_path / "scene.glb")
    (animation,) = gltf.json["animations"]
    keys = {}
    for channel in animation["channels"]:
        assert gltf.json["nodes"][channel["target"]["node"]]["name"] == "path"
        sampler = animation["samplers"][channel["sampler"]]
        assert gltf.array(sampler["input"])[:, 0] == pytest.approx(views.pts_ns / 1e9)
        keys[channel["target"]["path"]] = gltf.array(sampler["output"])
    assert ((keys["rotation"][1:] * keys["rotation"][:-1]).sum(axis=1) > 0).all(), "the short way"
    for k in range(6):
        pose = {name: key[k] for name, key in keys.items()}
        expected = gltf.matrix(gltf.node(f"{7 * k:06d}"))
        assert np.abs(gltf.matrix(pose) - expected).max() < 1e-6


def test_after_weeks_the_path_keeps_all_its_cameras(tmp_path):
    views, late_s = centered(), 30 * 86_400
    results.export("gltf", tmp_path, [(replace(views, pts_ns=views.pts_ns + late_s * 10**9),)])
    gltf = Gltf(tmp_path / "scene.glb")
    (animation,) = gltf.json["animations"]
    times_s = gltf.array(animation["samplers"][0]["input"])[:, 0].astype(np.float64)
    times_s += animation["extras"]["start_s"] - late_s
    assert times_s == pytest.approx(views.pts_ns / 1e9, abs=1e-4)


def test_open3d_reads_the_mesh(tmp_path):
    points = results.points()
    results.export("gltf", tmp_path, [(centered(), points)], points=False)
    mesh = require("open3d").io.read_triangle_mesh(str(tmp_path / "scene.glb"))
    # Open3D renumbers the vertices.
    theirs, ours = np.asarray(mesh.triangles), points.triangles
    for got, wanted in (
        (mesh.vertices, points.xyz * [1, -1, -1]),
        (mesh.vertex_normals, points.normals * [1, -1, -1]),
        (mesh.vertex_colors, linear(points.rgb / 255)),
    ):
        assert np.abs(np.asarray(got)[theirs] - wanted[ours]).max() < 1e-5


def test_points_stand_in_for_a_missing_mesh(tmp_path):
    parcel = (centered(), results.points(mesh=False))
    results.export("gltf", tmp_path, [parcel], points=False)
    gltf = Gltf(tmp_path / "scene.glb")
    assert [mesh["name"] for mesh in gltf.json["meshes"]] == ["points"]
    assert gltf.primitive("points")["mode"] == 0


def test_what_is_not_finite_never_reaches_the_scene(tmp_path):
    good, views = results.points(), centered()
    xyz, normals = good.xyz.copy(), good.normals.copy()
    xyz[[0, 70]] = np.nan
    normals[1], normals[2] = np.inf, 0
    T = views.T_world_camera.copy()
    T[2] = np.nan
    broken = replace(good, xyz=xyz, vertices=xyz, normals=normals, vertices_normals=normals)
    heard = results.export("gltf", tmp_path, [(replace(views, T_world_camera=T), broken)])
    assert heard.warnings == [
        "scene.glb leaves out 1 views without a pose",
        "scene.glb leaves out 2 vertices whose coordinates are not finite",
        "scene.glb leaves out 2 points whose coordinates are not finite",
    ]
    gltf = Gltf(tmp_path / "scene.glb")
    mesh = gltf.primitive("mesh")
    arrays = {name: gltf.array(index) for name, index in mesh["attributes"].items()}
    assert all(np.isfinite(array).all() for array in arrays.values())
    assert np.linalg.norm(arrays["NORMAL"], axis=1) == pytest.approx(np.ones(len(xyz) - 2))
    faces = gltf.array(mesh["indices"]).reshape(-1, 3)
    kept = good.triangles[~np.isin(good.triangles, [0, 70]).any(axis=1)]
    assert np.array_equal(arrays["POSITION"][faces], good.xyz[kept] * [1, -1, -1])


def test_nothing_to_show(tmp_path):
    nothing = np.empty((0, 3), np.float32)
    empty = results.points(mesh=False, xyz=nothing, rgb=nothing.astype(np.uint8), normals=nothing)
    results.export("gltf", tmp_path, [(centered(), empty)])
    assert "meshes" not in Gltf(tmp_path / "scene.glb").json
    lost = results.views(T_world_camera=np.full((6, 4, 4), np.nan))
    with pytest.raises(PartNotMade, match=r"scene\.glb needs a camera, and no view has a pose"):
        results.export("gltf", tmp_path, [(lost,)])
    with pytest.raises(PartNotMade) as caught:
        results.export("gltf_splats", tmp_path, [(scene(0),)])
    assert str(caught.value) == "splats.glb needs at least one Gaussian, and the scene has none"


def test_more_than_glTF_can_hold_is_one_clear_line(tmp_path, monkeypatch):
    monkeypatch.setattr(glb_writer, "LARGEST", 10_000)
    with pytest.raises(PartNotMade, match=r"splats\.glb would have .* GB, and glTF allows"):
        results.export("gltf_splats", tmp_path, [(scene(),)])
    assert list(tmp_path.iterdir()) == []


def test_a_lens_shift_is_reported(tmp_path):
    K = np.tile(results.K, (6, 1, 1))
    K[:, 0, 2] += 5
    heard = results.export("gltf", tmp_path, [(results.views(intrinsics=K),)])
    assert "up to 5 px aside" in heard.warnings[0]


def test_a_growing_place_is_written_once_it_is_complete(tmp_path):
    growing = [(replace(centered(), growing=True), results.points())]
    assert results.export("gltf", tmp_path, growing).artifacts == {}
