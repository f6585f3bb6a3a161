"""COLMAP models as arrays, against what pycolmap says of each point and keypoint."""

from collections.abc import Iterator

import numpy as np
import pycolmap
import pytest

from pipeline.errors import DiskFull, OutputError
from stages.pose._mapping.model_arrays import ModelArrays, observations_of
from tests.support.full_disk import file_size_limit


@pytest.fixture(scope="module")
def model() -> pycolmap.Reconstruction:
    options = pycolmap.SyntheticDatasetOptions()
    options.num_frames_per_rig, options.num_points3D = 4, 30
    return pycolmap.synthesize_dataset(options)


@pytest.fixture
def full_disk() -> Iterator[None]:
    """Files end after 1000 bytes; COLMAP does not check whether it could write them."""
    with file_size_limit(1000):
        yield


def test_they_hold_what_the_model_holds(model: pycolmap.Reconstruction) -> None:
    arrays = ModelArrays.of(model)
    ids = sorted(model.points3D)
    assert arrays.image_id.tolist() == sorted(model.reg_image_ids())
    np.testing.assert_array_equal(arrays.points, [model.points3D[i].xyz for i in ids])
    np.testing.assert_array_equal(arrays.error_px, [model.points3D[i].error for i in ids])
    seen = []
    for v, image_id in enumerate(arrays.image_id.tolist()):
        keypoints = model.image(image_id).points2D
        np.testing.assert_array_equal(arrays.xy[v], [one.xy for one in keypoints])
        rows = [ids.index(one.point3D_id) if one.has_point3D() else -1 for one in keypoints]
        assert arrays.point[v].tolist() == rows
        seen += [(row, v, k) for k, row in enumerate(rows) if row >= 0]
    point, view, keypoint, xy = arrays.observations()
    assert list(zip(point.tolist(), view.tolist(), keypoint.tolist(), strict=True)) == seen
    np.testing.assert_array_equal(xy[0], arrays.xy[view[0]][keypoint[0]])


@pytest.mark.usefixtures("full_disk")
def test_a_full_disk_is_no_smaller_model(model: pycolmap.Reconstruction) -> None:
    with pytest.raises(OutputError, match=r"no space is left there.*TMPDIR") as raised:
        ModelArrays.of(model)
    assert not isinstance(raised.value, DiskFull)


def test_a_large_model_gives_the_same_observations_point_by_point(
    model: pycolmap.Reconstruction, monkeypatch: pytest.MonkeyPatch
) -> None:
    some = sorted(model.reg_image_ids())[-1:]
    at_once = observations_of(model, some)
    monkeypatch.setattr("stages.pose._mapping.model_arrays.LARGE", 0)
    monkeypatch.delattr(ModelArrays, "of")
    assert len(at_once[0])
    for found, expected in zip(observations_of(model, some), at_once, strict=True):
        np.testing.assert_array_equal(found, expected)
