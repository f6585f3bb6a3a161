"""False points before the lens of a camera that turns on the spot."""

import numpy as np
import pycolmap
import pytest

from stages.pose._mapping.near_points import (
    SURFACE,
    near_points,
    near_points_of,
    remove_near_points,
)


def with_near_points(count: int) -> tuple[pycolmap.Reconstruction, list[int]]:
    """Return a model in which some points were moved along their rays, close to image 1."""
    pycolmap.set_random_seed(0)
    options = pycolmap.SyntheticDatasetOptions(num_rigs=1, num_frames_per_rig=2, num_points3D=60)
    model = pycolmap.synthesize_dataset(options)
    image = model.image(1)
    ids = sorted(one.point3D_id for one in image.get_observation_points2D())[:count]
    center = np.array(image.projection_center())
    for point in map(model.point3D, ids):
        point.xyz = center + 0.05 * (point.xyz - center)
    return model, ids


@pytest.mark.parametrize("count", [0, 1, SURFACE - 1])
def test_isolated_near_points_are_removed(count: int) -> None:
    model, ids = with_near_points(count)
    others = set(model.point3D_ids()) - set(ids)
    assert near_points_of(model, 1) == near_points(model) == ids
    remove_near_points(model)
    assert set(model.point3D_ids()) == others


def test_a_near_surface_stays() -> None:
    model, _ = with_near_points(SURFACE)
    assert near_points_of(model, 1) == near_points(model) == []
