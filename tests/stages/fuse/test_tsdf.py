"""The fused surface against rendered truth, and what fusion refuses."""

import dataclasses

import numpy as np
import pytest
from scipy.spatial import cKDTree
from scipy.spatial.transform import Rotation

from pipeline.contract import Context, DepthMaps, Points, Views, Warn
from pipeline.contract.stage import find, options_of, ports
from pipeline.errors import PartNotMade
from stages.depth._growing.growing_depth import select_views
from stages.fuse import tsdf
from stages.fuse._meshes import GrowingMesh, in_large_pieces
from tests.support.posed import posed_views
from tests.support.scenes import Truth, alone, cloud_score, true_cloud


def fused(views: Views, depth: np.ndarray, **options: object) -> tuple[Points, list[object]]:
    events: list[object] = []
    stage = tsdf.Model(tsdf.Config(**options))
    stage.open(Context(threads=2, report=events.append))
    try:
        return stage.process(views=views, depth=DepthMaps(depth=depth)), events
    finally:
        stage.close()


def true_depth(truth: Truth, views: Views) -> np.ndarray:
    """Unknown on the ball, which `true_cloud` leaves out."""
    frames = [int(i) for i in views.index]
    return np.stack([np.where(truth.ball(i), np.float32(np.nan), truth.depth(i)) for i in frames])


@pytest.fixture(scope="module")
def truth() -> Truth:
    return alone("truck-right", seed=1)


@pytest.fixture(scope="module")
def views(truth: Truth) -> Views:
    return posed_views(truth, range(0, 60, 6))


@pytest.fixture(scope="module")
def depth(truth: Truth, views: Views) -> np.ndarray:
    return true_depth(truth, views)


@pytest.fixture(scope="module")
def points(views: Views, depth: np.ndarray) -> Points:
    return fused(views, depth, max_depth=100)[0]


def test_true_depth_gives_the_true_surface(points: Points, truth: Truth) -> None:
    score = cloud_score(points.xyz, true_cloud(truth, range(0, 60, 6), 0.02), 0.05)
    assert score.precision > 0.97
    assert score.recall > 0.9


def test_pixel_centers_are_right(points: Points, truth: Truth) -> None:
    """Half a pixel off, in either direction, moves the surface: then a third are so close."""
    world = true_cloud(truth, range(0, 60, 6), 0.01)
    assert cloud_score(points.xyz, world, 0.2 * points.voxel_size).precision > 0.6


def test_normals_face_the_cameras(points: Points, views: Views) -> None:
    center = views.T_world_camera[:, :3, 3].mean(0)
    assert np.linalg.norm(points.normals, axis=1) == pytest.approx(1, abs=1e-3)
    facing = np.sum(points.normals * (center - points.xyz), axis=1) > 0
    assert facing.mean() > 0.95


def test_triangles_turn_outwards(points: Points) -> None:
    a, b, c = (points.vertices[points.triangles[:, k]] for k in range(3))
    turned = np.cross(b - a, c - a)
    mean = points.vertices_normals[points.triangles].mean(1)
    area = np.linalg.norm(turned, axis=1) > 1e-3 * points.voxel_size**2
    assert (np.sum(turned * mean, axis=1)[area] > 0).mean() > 0.98


def test_colors_are_those_of_the_pictures(points: Points, truth: Truth) -> None:
    from scipy.spatial import cKDTree

    xyz, rgb = truth.points(30)
    distance, nearest = cKDTree(xyz).query(points.xyz)
    close = distance < 0.3 * points.voxel_size
    off = np.abs(points.rgb[close].astype(int) - rgb[nearest[close]]).mean()
    assert close.sum() > 1000
    assert off < 15


def test_what_one_view_says_is_dropped(views: Views, depth: np.ndarray, points: Points) -> None:
    """A sheet that only one view claims to see, half way to the wall, leaves nothing."""
    lying = depth.copy()
    lying[4, 60:120, 120:200] *= 0.5
    ghost = fused(views, lying, max_depth=100)[0]
    pose = views.T_world_camera[4]
    local = (ghost.xyz - pose[:3, 3]) @ pose[:3, :3]
    uv = local @ views.intrinsics[4].T
    u, v = (uv[:, :2] / uv[:, 2:]).T
    inside = (u > 120) & (u < 200) & (v > 60) & (v < 120) & (local[:, 2] > 0)
    sheet = np.abs(local[:, 2] / np.median(lying[4, 60:120, 120:200]) - 1) < 0.1
    assert (inside & sheet).sum() < 0.01 * inside.sum()


def test_the_scale_is_the_scene_s_own(views: Views, depth: np.ndarray, points: Points) -> None:
    """A world a thousand times as large gives the same surface, a thousand times as large."""
    poses = views.T_world_camera.copy()
    poses[:, :3, 3] *= 1000
    large = fused(dataclasses.replace(views, T_world_camera=poses), depth * 1000, max_depth=100)[0]
    assert large.voxel_size == pytest.approx(1000 * points.voxel_size, rel=1e-4)
    assert len(large.xyz) == pytest.approx(len(points.xyz), rel=0.02)


def test_a_far_background_is_left_out(views: Views, depth: np.ndarray) -> None:
    far = depth.copy()
    far[:, :40] = 1000.0
    cloud, events = fused(views, far)
    center = views.T_world_camera[:, :3, 3].mean(0)
    assert np.linalg.norm(cloud.xyz - center, axis=1).max() < 50
    assert not [e for e in events if isinstance(e, Warn)]


def test_memory_is_bounded(
    views: Views, depth: np.ndarray, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(tsdf, "MAX_BLOCKS", 300)
    cloud, events = fused(views, depth, voxel=0.02)
    said = [e.text for e in events if isinstance(e, Warn)]
    assert said[0] == ("the scene does not fit into 300 blocks with voxels of 0.02; using 0.03")
    assert cloud.voxel_size > 0.02


def test_a_voxel_can_be_given(views: Views, depth: np.ndarray) -> None:
    assert fused(views, depth, voxel=0.08)[0].voxel_size == 0.08


def test_small_pieces_of_the_mesh_are_dropped() -> None:
    triangles = np.array([[0, 1, 2], [3, 2, 1], [4, 5, 6]], np.uint32)
    assert np.flatnonzero(in_large_pieces(8, triangles, 2)).tolist() == [0, 1, 2, 3]
    assert np.flatnonzero(in_large_pieces(8, triangles[[2]], 0)).tolist() == [4, 5, 6]
    assert not in_large_pieces(8, triangles[:0], 1).any()


def test_estimated_depth_gives_a_clean_surface(views: Views, truth: Truth) -> None:
    stage = find("depth", "multiview")(options_of("depth", "multiview")())
    stage.open(Context(threads=2))
    found = np.where(
        np.isfinite(true_depth(truth, views)), stage.process(views=views).depth, np.nan
    )
    score = cloud_score(fused(views, found)[0].xyz, true_cloud(truth, range(0, 60, 6), 0.02), 0.05)
    assert score.precision > 0.85
    assert score.f > 0.7


def test_no_depth_is_refused(views: Views, depth: np.ndarray) -> None:
    with pytest.raises(PartNotMade) as refused:
        fused(views, np.full_like(depth, np.nan))
    assert str(refused.value) == (
        "fusion needs depth, but none is known in any of the 10 views; "
        "more views with more parallax and texture are needed"
    )


def test_depth_without_agreement_is_refused(views: Views, depth: np.ndarray) -> None:
    alone_known = np.full_like(depth, np.nan)
    alone_known[0] = depth[0]
    with pytest.raises(PartNotMade) as refused:
        fused(views, alone_known)
    assert str(refused.value) == (
        "fusion found no surface of 200 triangles that 3 views agree on; "
        "lower fuse.min_views or give more views"
    )


def test_a_grown_place_keeps_what_two_views_saw(views: Views, depth: np.ndarray) -> None:
    stage = tsdf.Model(tsdf.Config())
    stage.open(Context(grows=True))
    few = np.full_like(depth, np.nan)
    few[0] = depth[0]
    with pytest.raises(PartNotMade, match="that 2 views agree on"):
        stage.process(views=views, depth=DepthMaps(depth=few))
    few[1] = depth[1]
    assert len(stage.process(views=views, depth=DepthMaps(depth=few)).xyz) > 1000


def test_the_surface_is_that_of_open3d(views: Views, depth: np.ndarray) -> None:
    import open3d as o3d

    noise = np.random.default_rng(0).normal(1, 0.003, depth.shape).astype(np.float32)
    depth = np.nan_to_num(depth * noise, posinf=0)
    ours, _ = fused(views, depth, max_depth=100, min_component=0, min_views=3)
    tensor, real = o3d.core.Tensor, o3d.core.float32
    grid = o3d.t.geometry.VoxelBlockGrid(
        ("tsdf", "weight", "color"), (real, real, real), (1, 1, 3), ours.voxel_size, 8, 4000
    )
    for z, rgb, K, T in zip(
        depth, views.images, views.intrinsics, views.T_world_camera, strict=True
    ):
        z, rgb = (o3d.t.geometry.Image(tensor(one)) for one in (z, rgb / np.float32(255)))
        camera = tensor(K.copy()), tensor(np.linalg.inv(T)), 1.0, 100.0, 4.0
        grid.integrate(grid.compute_unique_block_coordinates(z, *camera), z, rgb, *camera)
    # Its weights must be above the threshold.
    mesh = grid.extract_triangle_mesh(weight_threshold=2)
    apart, row = cKDTree(ours.xyz).query(mesh.vertex.positions.numpy())
    assert len(ours.xyz) == pytest.approx(len(row), rel=1e-3)
    assert ours.triangles is not None
    assert len(ours.triangles) == pytest.approx(len(mesh.triangle.indices), rel=1e-3)
    assert np.quantile(apart, 0.99) < 0.01 * ours.voxel_size
    assert np.quantile(np.abs(ours.rgb[row] - 255 * mesh.vertex.colors.numpy()), 0.99) < 1
    assert np.quantile(np.sum(ours.normals[row] * mesh.vertex.normals.numpy(), 1), 0.05) > 0.99


def test_wiring() -> None:
    wired = ports(tsdf.Model)
    assert wired.required == {"views": Views, "depth": DepthMaps}
    assert wired.makes == (Points,)


def test_depth_that_becomes_known_later_is_added(views: Views, depth: np.ndarray) -> None:
    stage = tsdf.Model(tsdf.Config(max_depth=100))
    stage.open(Context(threads=2))
    growing = dataclasses.replace(views, growing=True, incremental=True)
    half = depth.copy()
    half[:, :, : depth.shape[2] // 2] = np.nan
    first = stage.process(views=growing, depth=DepthMaps(depth=half))
    grid = stage._grown
    whole = stage.process(views=growing, depth=DepthMaps(depth=depth))
    assert stage._grown is grid, "what was known stays"
    assert len(whole.xyz) > 1.1 * len(first.xyz)
    at_once, _ = fused(views, depth, max_depth=100, voxel=first.voxel_size, min_views=1)
    assert cloud_score(whole.xyz, at_once.xyz, first.voxel_size).f > 0.98
    stage.close()


@pytest.mark.parametrize("voxel", [None, 0.1])
def test_a_place_that_widens_gets_the_surface_that_was_too_far(
    views: Views, voxel: float | None
) -> None:
    """The camera passes a near wall, and then one that is four times as far, above a ledge."""
    way = select_views(views, [0] * 50)
    poses = np.tile(np.eye(4), (50, 1, 1))
    poses[:, 0, 3] = np.cumsum(np.where(np.arange(50) < 15, 0.05, 0.4))
    way = dataclasses.replace(
        way, index=np.arange(50), T_world_camera=poses, growing=True, incremental=True
    )
    depth = np.ones(way.images.shape[:3], np.float32)
    depth[15:, : -depth.shape[1] // 6] = 4

    def last(*counts: int) -> Points:
        stage = tsdf.Model(tsdf.Config(voxel=voxel))
        stage.open(Context())
        states = ((select_views(way, range(n)), DepthMaps(depth=depth[:n])) for n in counts)
        return [stage.process(*state) for state in states][-1]

    grown, at_once = last(10, 25, 50), last(50)
    assert grown.voxel_size == pytest.approx(at_once.voxel_size, rel=0.3)
    assert cloud_score(grown.xyz, at_once.xyz, at_once.voxel_size).f > 0.96


def assert_like_a_complete_mesh(stage: tsdf.Model) -> None:
    """Only parts were extracted again, with the same result."""
    grid = stage._grown
    assert grid is not None
    parts, complete = grid.mesh.update(1.0, 0), GrowingMesh(grid.volume).update(1.0, 0)
    assert all(map(np.array_equal, parts, complete))


def test_a_surface_grows_and_follows_the_poses(views: Views, depth: np.ndarray) -> None:
    stage = tsdf.Model(tsdf.Config(max_depth=100))
    stage.open(Context(threads=2))

    def surface(count: int, shift: float = 0.0) -> Points:
        some = select_views(views, range(count))
        poses = some.T_world_camera.copy()
        poses[:, 0, 3] += shift
        some = dataclasses.replace(some, T_world_camera=poses, growing=True, incremental=True)
        return stage.process(views=some, depth=DepthMaps(depth=depth[:count]))

    first, whole = surface(5), surface(10)
    assert len(whole.xyz) > len(first.xyz)
    assert whole.voxel_size == first.voxel_size
    at_once, _ = fused(views, depth, max_depth=100, voxel=first.voxel_size, min_views=1)
    assert cloud_score(whole.xyz, at_once.xyz, first.voxel_size / 2).f > 0.99
    assert_like_a_complete_mesh(stage)
    moved = surface(10, shift=0.5)
    expected = whole.xyz + np.array([0.5, 0, 0], np.float32)
    assert cloud_score(moved.xyz, expected, first.voxel_size).f > 0.95
    # Less than half of a voxel is nothing, so only some of the views are taken back.
    surface(10, shift=0.5 + 0.4 * first.voxel_size)
    surface(10, shift=0.5 + 0.6 * first.voxel_size)
    assert_like_a_complete_mesh(stage)
    stage.close()


def test_only_what_moved_is_integrated_again(views: Views, depth: np.ndarray) -> None:
    stage = tsdf.Model(tsdf.Config(max_depth=100))
    stage.open(Context(threads=2))
    growing = dataclasses.replace(views, growing=True, incremental=True)
    right = stage.process(views=growing, depth=DepthMaps(depth=depth))
    stage.close()
    stage.open(Context(threads=2))
    poses = views.T_world_camera.copy()
    poses[6:9, :3, 3] += [0.0, 0.0, 5 * right.voxel_size]
    moved = dataclasses.replace(growing, T_world_camera=poses)
    wrong = stage.process(views=moved, depth=DepthMaps(depth=depth))
    assert cloud_score(wrong.xyz, right.xyz, right.voxel_size / 10).f < 0.8
    grid = stage._grown
    corrected = stage.process(views=growing, depth=DepthMaps(depth=depth))
    assert stage._grown is grid, "the others stay"
    assert cloud_score(corrected.xyz, right.xyz, right.voxel_size / 10).f > 0.99
    stage.close()


@pytest.mark.parametrize("first", [3, 8])
def test_the_surface_of_dropped_keyframes_goes_with_them(
    views: Views, depth: np.ndarray, first: int
) -> None:
    """Otherwise the grid of a long way would grow until its voxels had to be made larger."""
    growing = dataclasses.replace(views, growing=True, incremental=True)
    found = []
    for states in ([range(10), range(first, 10)], [range(first, 10)]):
        stage = tsdf.Model(tsdf.Config(max_depth=100, voxel=0.05))
        stage.open(Context(threads=2))
        for rows in states:
            some = DepthMaps(depth=depth[list(rows)])
            state = dataclasses.replace(growing, dropped_before=int(views.index[rows[0]]))
            last = stage.process(views=select_views(state, rows), depth=some)
        found.append(len(last.xyz))
        stage.close()
    assert found[0] == found[1]


def test_the_surface_of_views_that_leave_the_end_of_a_place_is_taken_back(
    views: Views, depth: np.ndarray
) -> None:
    """They were joined wrongly. That of views which are thinned out stays."""

    def surface(*states: list[int]) -> np.ndarray:
        stage = tsdf.Model(tsdf.Config(max_depth=100, voxel=0.05))
        stage.open(Context(threads=2))
        growing = dataclasses.replace(views, growing=True, incremental=True)
        made = [
            stage.process(views=select_views(growing, rows), depth=DepthMaps(depth=depth[rows]))
            for rows in states
        ]
        stage.close()
        return made[-1].xyz

    first, every = [*range(4)], [*range(10)]
    assert cloud_score(surface(first, every), surface(first), 0.01).f < 0.97
    assert cloud_score(surface(first, every, first), surface(first), 0.01).f > 0.99
    assert len(surface(every, [0, 1, 9])) == len(surface(every))


def test_small_corrections_wait_while_the_place_is_late(views: Views, depth: np.ndarray) -> None:
    delays_s = [0.0]
    stage = tsdf.Model(tsdf.Config(max_depth=100))
    stage.open(Context(delay_s=lambda: delays_s[-1]))
    growing = dataclasses.replace(views, growing=True, incremental=True)
    first = stage.process(views=growing, depth=DepthMaps(depth=depth))

    def changes(voxels: float, delay_s: float) -> bool:
        delays_s.append(delay_s)
        poses = views.T_world_camera.copy()
        poses[6:9, 2, 3] += voxels * first.voxel_size
        moved = dataclasses.replace(growing, T_world_camera=poses)
        points = stage.process(views=moved, depth=DepthMaps(depth=depth))
        return not np.array_equal(points.xyz, first.xyz)

    assert not changes(0.6, 2.0)
    assert changes(0.6, 0.0)
    first = stage.process(views=growing, depth=DepthMaps(depth=depth))
    assert changes(2.0, 2.0)


def grown_surface(depth: np.ndarray, voxel: float, *states: Views) -> np.ndarray:
    """Return the surface after some states, whose `index` counts the maps."""
    stage = tsdf.Model(tsdf.Config(max_depth=100, voxel=voxel))
    stage.open(Context())
    growing = (dataclasses.replace(one, growing=True, incremental=True) for one in states)
    return [stage.process(one, DepthMaps(depth=depth[one.index])) for one in growing][-1].xyz


@pytest.mark.parametrize(("turn_rad", "zoom"), [(0.05, 1.0), (0.0, 1.1)])
def test_a_surface_follows_rotations_and_focal_lengths_in_any_unit(
    views: Views, depth: np.ndarray, turn_rad: float, zoom: float
) -> None:
    poses, depth = views.T_world_camera[:3].copy(), 20 * depth
    poses[:, :3, 3] *= 20
    first = dataclasses.replace(select_views(views, range(3)), index=np.arange(3))
    first = dataclasses.replace(first, T_world_camera=poses.copy())
    poses[:, :3, :3] @= Rotation.from_rotvec([turn_rad, 0, 0]).as_matrix()
    intrinsics = first.intrinsics @ np.diag([zoom, zoom, 1])
    second = dataclasses.replace(first, T_world_camera=poses, intrinsics=intrinsics)
    followed, at_once = grown_surface(depth, 1, first, second), grown_surface(depth, 1, second)
    assert cloud_score(followed, at_once, 0.1).f > 0.99


def test_the_surface_of_thinned_views_does_not_stay_behind_when_a_loop_is_closed(
    views: Views, depth: np.ndarray
) -> None:
    """The last three views turn in a room above, and the middle one is thinned out."""
    rows = [0, 2, 4, 6, 0, 0, 0]
    poses = views.T_world_camera[rows]
    poses[4:, :3, :3] @= Rotation.from_rotvec(np.outer([0, 0.9, 1.8], [0, 1, 0])).as_matrix()
    poses[4:, 1, 3] += 20
    way = dataclasses.replace(select_views(views, rows), index=np.arange(7), T_world_camera=poses)
    thinned = select_views(way, [0, 1, 2, 3, 4, 6])
    shift = np.zeros((6, 4, 4))
    shift[4:, :3, 3] = 0.5
    closed = dataclasses.replace(thinned, T_world_camera=thinned.T_world_camera + shift)
    grown = grown_surface(depth[rows], 0.05, way, thinned, closed)
    assert cloud_score(grown, grown_surface(depth[rows], 0.05, closed), 0.05).precision > 0.99
