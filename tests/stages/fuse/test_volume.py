"""The volume and its surface, on fields whose answer is known."""

from collections import Counter
from dataclasses import replace

import numpy as np
import pytest

from stages.fuse._meshes import GrowingMesh
from stages.fuse._volume import BLOCK, DISTANCE, LARGEST, VIEWS, DepthImage, Volume


def wall(depth: float, at: float = 0.0) -> DepthImage:
    """Return a view of a wall at z = `at`."""
    T = np.eye(4)
    T[2, 3] = at - depth
    return DepthImage(
        depth=np.full((64, 64), depth, np.float32),
        image=np.full((64, 64, 3), (255, 1, 128), np.uint8),
        intrinsics=np.array([[50 * depth, 0, 32], [0, 50 * depth, 32], [0, 0, 1.0]]),
        T_world_camera=T,
    )


def volume_of(*views: DepthImage) -> Volume:
    volume = Volume(0.05, 200)
    for view in views:
        blocks = volume.allocate(view)
        assert blocks is not None
        volume.integrate(view, blocks)
    return volume


def test_the_surface_of_noise_is_closed() -> None:
    """Every case of a cube occurs, also across blocks."""
    volume = volume_of(wall(1))
    xyz = (
        BLOCK * volume.position[: volume.count, None]
        + np.indices((BLOCK,) * 3).reshape(3, -1)[::-1].T
    )
    inside = (np.abs(xyz) < (15, 15, 7)).all(axis=2)
    noise = np.random.default_rng(0).integers(LARGEST, size=inside.shape)
    volume.voxels[: volume.count, DISTANCE] = np.where(inside, noise, LARGEST)
    volume.voxels[: volume.count, VIEWS] = 1
    triangles = GrowingMesh(volume).update(1, 0).triangles
    assert len(triangles) > 30_000
    edges = Counter(zip(triangles.flat, np.roll(triangles, 1, axis=1).flat, strict=True))
    assert all(edges[b, a] == count for (a, b), count in edges.items())
    assert max(edges.values()) == 1, "each edge has one triangle on either side"


def test_as_many_views_as_asked_for_are_enough() -> None:
    mesh = GrowingMesh(volume_of(wall(1, 0.01), wall(1, 0.03)))
    assert mesh.update(2, 0).xyz[:, 2].mean() == pytest.approx(0.02, abs=1e-4)
    assert (mesh.update(2, 0).rgb == (255, 1, 128)).all()
    assert not len(mesh.update(3, 0).xyz)


def test_a_close_view_corrects_a_distant_one() -> None:
    views = (replace(view, reliable=1.0) for view in (wall(2, 0.085), wall(1)))
    surface = GrowingMesh(volume_of(*views)).update(2, 0).xyz
    assert np.median(surface[:, 2]) == pytest.approx(0.085 / 17, abs=1e-4)


@pytest.mark.parametrize("at", [np.nan, np.inf, 1e300])
def test_a_view_without_a_position_adds_nothing(at: float) -> None:
    blocks = Volume(0.05, 200).allocate(wall(1, at))
    assert blocks is not None
    assert not len(blocks)
