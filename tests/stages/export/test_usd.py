"""OpenUSD, read and checked by its own library; the same view of it must stay the same."""

import os
import sys
from dataclasses import replace
from pathlib import Path

import numpy as np
import pytest

from pipeline.errors import OutputError, PartNotMade, UsageError
from stages._geometry.transforms import invert, project
from stages.export import usd
from tests.support import results
from tests.support.full_disk import file_size_limit
from tests.support.splat_scenes import pictures, scene, splats

FLIP = np.diag([1.0, -1, -1, 1])
"""Half a turn about x: from worlds whose y axis points down to one with y up."""


def test_a_missing_library_is_reported_before_the_run(monkeypatch):
    monkeypatch.setitem(sys.modules, "pxr", None)
    stage = usd.Model(usd.Config())
    with pytest.raises(UsageError, match=r"install it: pip install 'reel3d\[usd\]'"):
        stage.fetch()


@pytest.fixture(scope="module")
def pxr():
    """The modules of OpenUSD."""
    pytest.importorskip("pxr.Usd", reason="usd-core is not installed")
    from pxr import Usd, UsdGeom, UsdValidation, UsdVol

    return {"Usd": Usd, "UsdGeom": UsdGeom, "UsdVol": UsdVol, "UsdValidation": UsdValidation}


def exported(pxr, folder, *parcel, **options):
    heard = results.export("usd", folder, [parcel], **options)
    assert heard.artifacts == {"scene.usdz": "scene"}
    return pxr["Usd"].Stage.Open(str(folder / "scene.usdz")), heard.warnings


def varying():
    """A film that zooms in, with a lens that is off the center."""
    K = np.tile(results.K, (6, 1, 1))
    K[:, 0, 0] += 3 * np.arange(6)
    return results.views(intrinsics=K)


def test_its_own_checker_finds_nothing(pxr, tmp_path):
    stage, warnings = exported(pxr, tmp_path, results.views(), results.points(), scene(50))
    assert warnings == []
    registry = pxr["UsdValidation"].ValidationRegistry()
    context = pxr["UsdValidation"].ValidationContext(registry.GetOrLoadAllValidators())
    assert [error.GetMessage() for error in context.Validate(stage)] == []
    kinds = {
        str(prim.GetPath()): prim.GetTypeName() for prim in stage.GetDefaultPrim().GetChildren()
    }
    assert kinds == {
        "/scene/cameras": "Scope",
        "/scene/photographed": "Material",
        "/scene/path": "Camera",
        "/scene/mesh": "Mesh",
        "/scene/points": "Points",
        "/scene/splats": "ParticleField3DGaussianSplat",
    }


def test_every_camera_sees_the_points_where_they_were(pxr, tmp_path):
    """The path as well, at the time of each view."""
    views, points = varying(), results.points()
    stage, _ = exported(pxr, tmp_path, views, points)
    geom = pxr["UsdGeom"]
    cloud = np.array(geom.Points(stage.GetPrimAtPath("/scene/points")).GetPointsAttr().Get())
    path = geom.Camera(stage.GetPrimAtPath("/scene/path"))
    for k in range(6):
        still = geom.Camera(stage.GetPrimAtPath(f"/scene/cameras/frame_{7 * k:06d}"))
        expected, z = project(points.xyz, views.intrinsics[k], invert(views.T_world_camera[k]))
        for camera in (still.GetCamera(0), path.GetCamera(views.pts_ns[k] / 1e9 * 24)):
            frustum = camera.frustum
            matrix = frustum.ComputeViewMatrix() * frustum.ComputeProjectionMatrix()
            x, y, _, w = (np.c_[cloud, np.ones(len(cloud))] @ np.array(matrix)).T
            uv = np.stack([x / w + 1, 1 - y / w], axis=1) / 2 * [results.WIDTH, results.HEIGHT]
            # It has lenses as float32.
            assert np.abs(uv - expected)[z > 0.5].max() < 1e-3, "px"


def test_the_surface_comes_back(pxr, tmp_path):
    points = results.points()
    stage, _ = exported(pxr, tmp_path, results.views(), points, points=False)
    mesh = pxr["UsdGeom"].Mesh(stage.GetPrimAtPath("/scene/mesh"))
    assert not stage.GetPrimAtPath("/scene/points")
    assert np.array_equal(np.array(mesh.GetPointsAttr().Get()), points.xyz * [1, -1, -1])
    faces = np.array(mesh.GetFaceVertexIndicesAttr().Get()).reshape(-1, 3)
    assert np.array_equal(faces, points.triangles)
    colors = np.array(mesh.GetDisplayColorAttr().Get())
    assert np.abs(colors - (points.rgb / 255) ** 2.2).max() < 0.01, "linear"


@pytest.mark.parametrize("degree", [0, 3])
def test_splats_look_the_same_from_the_turned_cameras(pxr, tmp_path, degree):
    ours = scene(degree=degree)
    stage, _ = exported(pxr, tmp_path, results.views(), ours)
    field = pxr["UsdVol"].ParticleField3DGaussianSplat(stage.GetPrimAtPath("/scene/splats"))
    assert field.GetRadianceSphericalHarmonicsDegreeAttr().Get() == degree
    opacity = np.array(field.GetOpacitiesAttr().Get(), float)
    quats = field.GetOrientationsAttr().Get()
    theirs = splats(
        means=np.array(field.GetPositionsAttr().Get()),
        quats=[[q.GetReal(), *q.GetImaginary()] for q in quats],
        log_scales=np.log(field.GetScalesAttr().Get()),
        opacity_logits=np.log(opacity / (1 - opacity)),
        sh=np.array(field.GetRadianceSphericalHarmonicsCoefficientsAttr().Get()).reshape(
            300, -1, 3
        ),
    )
    assert np.abs(pictures(theirs, FLIP) - pictures(ours)).max() < 1e-5


def test_parts_that_are_missing_are_left_out(pxr, tmp_path):
    stage, warnings = exported(pxr, tmp_path, results.views(), scene(0))
    assert warnings == []
    assert {p.GetName() for p in stage.GetDefaultPrim().GetChildren()} == {
        *("cameras", "photographed", "path")
    }
    with pytest.raises(PartNotMade, match="needs a camera"):
        results.export(
            "usd", tmp_path, [(results.views(T_world_camera=np.full((6, 4, 4), np.nan)),)]
        )
    growing = [(replace(results.views(), growing=True),)]
    assert results.export("usd", tmp_path, growing).artifacts == {}


def test_more_than_a_package_can_hold_is_one_clear_line(pxr, tmp_path, monkeypatch):
    monkeypatch.setattr(usd, "LARGEST", 1000)
    with pytest.raises(PartNotMade, match=r"scene\.usdz would have .* GB, and the format allows"):
        results.export("usd", tmp_path, [(results.views(), results.points())])
    assert list(tmp_path.iterdir()) == []


@pytest.mark.parametrize("most_bytes", [40, 100_000])
def test_a_full_disk_is_one_clear_line(pxr, tmp_path, most_bytes):
    with file_size_limit(most_bytes), pytest.raises(OutputError, match="no space is left there"):
        results.export("usd", tmp_path, [(results.views(), results.points())])
    assert list(tmp_path.iterdir()) == []


def test_no_file_is_open_when_its_folder_is_removed(pxr, tmp_path, monkeypatch):
    """NFS and FUSE keep such a file under another name, so that its folder is not empty."""
    held, rmdir = [], os.rmdir

    def checked(path, **more):
        held.append(str(path) in Path("/proc/self/maps").read_text())
        rmdir(path, **more)

    monkeypatch.setattr(os, "rmdir", checked)
    exported(pxr, tmp_path, results.views(), results.points())
    assert held == [False]
