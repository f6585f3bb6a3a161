"""A walk through two equal rooms and back, made of stretches that drift."""

from dataclasses import replace
from functools import cache
from pathlib import Path

import numpy as np
import pytest
from scipy.spatial import cKDTree

from pipeline.contract import Points, Views
from stages._formats.objects_json import FILE as OBJECTS
from stages._formats.ply_reader import read_ply
from stages._geometry.transforms import align_cameras, unproject, without_scale
from stages._rendering.scene import read_trajectory
from stages.export._loop_closure import close_loops
from stages.export._stretches import Stretch, way_to
from tests.support import results
from tests.support.scenes import trajectory_error
from tests.support.scenes.geometry import rigid, turn
from tests.support.scenes.rooms_in_a_row import rooms_in_a_row, walk
from tests.support.scenes.shading import shade
from tests.support.scenes.staged import Staged

pytestmark = pytest.mark.slow

THERE = ((1.0, -0.3, 35), (3.2, 0, 55), (4.6, 0, 75), (5.6, -0.3, 40), (7.8, 0, 55))
BACK = ((7.8, -0.5, 215), (6.6, -0.6, 255), (4.6, 0, 270), (2.3, -0.5, 275), (1.0, -0.4, 330))
AGAIN = ((1.1, -0.2, 398), (3.1, 0.1, 412))
EVERY, COUNT = 11, 62
PARTS = range(0, 30), range(15, 45), range(30, COUNT)
RETURNED = 48
"""First view that shows the beginning again."""
VOXEL_M = 0.03


@cache
def filmed() -> tuple[Staged, np.ndarray, np.ndarray]:
    """Return the film of the keyframes, its images and its depth."""
    path, rows = walk((*THERE, *BACK, *AGAIN), 1, 320), EVERY * np.arange(COUNT)
    poses, scene = path.T_world_camera[rows], rooms_in_a_row((11, 11), 320)
    path = replace(path, pts_ns=path.pts_ns[rows], T_world_camera=poses)
    film = Staged(path=path, scene=scene, width=320, height=180)
    images = np.stack([shade(scene.solids, scene.atlas, film.camera(i)) for i in range(COUNT)])
    return film, images, np.stack([film.depth(i, 160) for i in range(COUNT)])


def drifted(yaw_rad: float = 0.15, grown: float = 1.15) -> np.ndarray:
    """Return similarities from camera to world that drift evenly, by so much in all."""
    true = filmed()[0].T_world_camera
    error = rigid(turn(yaw=yaw_rad / COUNT), np.zeros(3))
    error[:3, :3] *= grown ** (1 / COUNT)
    poses = [true[0]]
    for step in np.linalg.inv(true[:-1]) @ true[1:]:
        poses.append(poses[-1] @ step @ error)
    return np.stack(poses)


def place(rows: range, poses: np.ndarray, images: np.ndarray | None = None) -> tuple[Views, Points]:
    """Return some views with their surface; each point is from the nearest view that shows it."""
    film, rendered, depth = filmed()
    K = film.camera(0, 160).K
    true, xyz = (
        np.stack([unproject(depth[i], K, T[i]) for i in rows]) for T in (film.T_world_camera, poses)
    )
    normals = np.cross(np.gradient(xyz, axis=1), np.gradient(xyz, axis=2)).reshape(-1, 3)
    order = np.argsort(depth[rows].ravel())
    cells = np.round(true.reshape(-1, 3)[order] / VOXEL_M) @ [1, 1e3, 1e6]
    kept = order[np.unique(cells, return_index=True)[1]]
    points = Points(
        xyz=xyz.reshape(-1, 3)[kept].astype(np.float32),
        normals=(normals[kept] / np.linalg.norm(normals[kept], axis=1)[:, None]).astype(np.float32),
        rgb=np.zeros((len(kept), 3), np.uint8),
        voxel_size=VOXEL_M,
    )
    views = results.views(
        len(rows),
        images=(rendered if images is None else images)[rows],
        pts_ns=film.pts_ns[rows],
        index=np.array(rows),
        intrinsics=film.K[rows],
        T_world_camera=without_scale(poses[rows]),
    )
    return views, points


def way_of(poses: np.ndarray, images: np.ndarray | None = None) -> list[Stretch]:
    *earlier, last = (Stretch.of(*place(rows, poses, images)) for rows in PARTS)
    return way_to(last, earlier)


def exported(
    folder: Path, poses: np.ndarray, *, lost: str = "", labeled: bool = False
) -> list[str]:
    """Write the stretches as a run does, without a file that is `lost`; return the warnings."""
    for number, rows in enumerate(PARTS[:-1], 1):
        earlier = folder / "places" / f"earlier-{number}"
        earlier.mkdir(parents=True)
        for model in ("trajectory", "points", "transforms"):
            results.export(model, earlier, [place(rows, poses)])
        if labeled:
            (earlier / OBJECTS).write_text("{}")
    if lost:
        (folder / "places" / lost).unlink()
    return results.export("earlier_places", folder, [place(PARTS[-1], poses)]).warnings


def test_cameras_and_cloud_are_corrected_by_the_true_room_alone(tmp_path: Path) -> None:
    poses, true = drifted(), filmed()[0].T_world_camera
    assert trajectory_error(without_scale(poses), true).percent > 1
    whole, unfinished = exported(tmp_path, poses)
    assert "% of that way is corrected" in whole
    assert "without the final checks" in unfinished
    closed = read_trajectory(tmp_path / "joined/trajectory.tum")[1]
    assert trajectory_error(closed, true).percent < 0.25
    np.testing.assert_allclose(closed[-1], without_scale(poses[-1]), atol=1e-3)
    scale, R, t = align_cameras(closed, true)
    surface = cKDTree(place(range(COUNT), true)[1].xyz)
    away_m = surface.query(scale * read_ply(tmp_path / "joined/points.ply").xyz @ R.T + t)[0]
    assert np.mean(away_m < 0.08) > 0.9


@pytest.mark.parametrize("lost", ["images/000020.jpg", "transforms.json", "points.ply"])
def test_a_stretch_that_lacks_files_is_corrected_with_the_others(tmp_path: Path, lost: str) -> None:
    exported(tmp_path, drifted(), lost=f"earlier-2/{lost}")
    closed = read_trajectory(tmp_path / "joined/trajectory.tum")[1]
    assert trajectory_error(closed, filmed()[0].T_world_camera).percent < 0.5


def test_labels_of_the_stretches_are_said_to_be_missing_in_the_whole_way(tmp_path: Path) -> None:
    labels, _, _ = exported(tmp_path, drifted(), labeled=True)
    assert labels.startswith("joined/ has no labels")


def test_what_drift_cannot_explain_is_reported_and_not_closed(tmp_path: Path) -> None:
    poses = drifted(yaw_rad=0.8, grown=1)
    twins, whole, _ = exported(tmp_path, poses)
    assert "look the same" in twins
    assert whole.endswith("between which no loop was found")
    joined = read_trajectory(tmp_path / "joined/trajectory.tum")[1]
    np.testing.assert_allclose(joined, without_scale(poses), atol=1e-4)


def test_poses_that_fit_the_loops_stay_as_they_are() -> None:
    way = way_of(drifted(yaw_rad=0.002, grown=1))
    closed = close_loops(way)
    assert closed.loop_ns is not None
    assert (closed.way, closed.drift) == (way, 0)


def test_the_same_thing_in_other_surroundings_closes_no_loop() -> None:
    images = filmed()[1].copy()
    middle = np.s_[RETURNED:, 50:130, 100:220]
    images[RETURNED:] = filmed()[1][RETURNED:, ::-1]
    images[middle] = filmed()[1][middle]
    closed = close_loops(way_of(drifted(), images))
    assert (closed.loop_ns, closed.warning) == (None, "")


def test_a_single_view_closes_no_loop() -> None:
    images = filmed()[1].copy()
    images[RETURNED:-1] = 0
    assert close_loops(way_of(drifted(), images)).loop_ns is None


def test_a_loop_is_closed_on_a_way_of_thousands_of_cameras() -> None:
    """Only every third of them is compared."""
    way, count = way_of(drifted()), 1940
    first = way[-1]
    poses = np.repeat(first.T_world_camera[:1], count, axis=0)
    poses[:, 0, 3] -= np.linspace(20, 0.01, count)
    before = Stretch(
        time_us=np.r_[first.time_us[0] - 1000 * np.arange(count, 0, -1), first.time_us[:5]],
        T_world_camera=np.r_[poses, first.T_world_camera[:5]],
        points=None,
    )
    assert close_loops([*way, before]).drift == pytest.approx(close_loops(way).drift, rel=0.2)
